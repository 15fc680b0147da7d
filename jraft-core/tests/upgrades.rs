//! A group is upgraded to a program with a new command, one member after the other, under load.
#![cfg(all(feature = "wal", feature = "app"))]

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use jraft_core::{
    App, AppHandle, Moment, ProposeError, RaftGroupBuilder, RaftGroupService, RequestId, Runtime,
};
use serde::{Deserialize, Serialize};

use crate::kit::{in_real_time as within, tick};

/// The old program.
#[derive(Default, Serialize, Deserialize)]
struct Old {
    total: i64,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(i64),
}

impl App for Old {
    type Cmd = OldCommand;
    type Out = i64;

    fn apply(&mut self, OldCommand::Add(by): OldCommand) -> i64 {
        self.total += by;
        self.total
    }
}

/// The new one: it can also double, and counts how often it did. And it adds one more than it was told.
#[derive(Default, Serialize, Deserialize)]
struct New {
    total: i64,
    #[serde(default)]
    doubled: u32,
    /// What all members run.
    #[serde(default)]
    version: u32,
}

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add(i64),
    Double,
}

impl App for New {
    type Cmd = NewCommand;
    type Out = i64;
    const VERSION: u32 = 2;

    fn apply(&mut self, command: NewCommand) -> i64 {
        match command {
            // Old commands are applied again after a restart, and must do what they did.
            NewCommand::Add(by) if self.version < 2 => self.total += by,
            NewCommand::Add(by) => self.total += by + 1,
            NewCommand::Double => {
                self.total *= 2;
                self.doubled += 1;
            }
        }
        self.total
    }

    fn on_moment(&mut self, now: &Moment) {
        self.version = now.version;
    }

    fn needs(command: &NewCommand) -> u32 {
        if matches!(command, NewCommand::Double) { 2 } else { 1 }
    }
}

/// The door to a member, of whichever program. Nobody is behind it while the member restarts.
#[derive(Clone)]
enum Door {
    Old(AppHandle<Old>),
    New(AppHandle<New>),
    Closed,
}

impl Door {
    async fn add(&self, id: RequestId) -> Option<Result<i64, ProposeError>> {
        match self {
            Self::Old(handle) => Some(handle.propose_once(id, OldCommand::Add(1)).await),
            Self::New(handle) => Some(handle.propose_once(id, NewCommand::Add(1)).await),
            Self::Closed => None,
        }
    }

    fn new_request_id(&self) -> Option<RequestId> {
        match self {
            Self::Old(handle) => Some(handle.new_request_id()),
            Self::New(handle) => Some(handle.new_request_id()),
            Self::Closed => None,
        }
    }
}

type Doors = Arc<Mutex<Vec<Door>>>;

/// A client that repeats what it was not told, at the next member, until it knows.
async fn client(doors: Doors, first: usize, stop: Arc<AtomicBool>, acked: Arc<AtomicI64>) {
    let mut at = first;
    let door = |at: usize| doors.lock().unwrap()[at % 3].clone();
    while !stop.load(Ordering::Relaxed) {
        let Some(id) = (0..3).find_map(|more| door(at + more).new_request_id()) else { continue };
        loop {
            match door(at).add(id).await {
                Some(Ok(_)) => break,
                Some(Err(ProposeError::Refused(why))) if !why.to_string().contains("shut") => {
                    panic!("{why}")
                }
                _ => at += 1,
            }
            tick(1).await;
        }
        acked.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn a_group_is_upgraded_under_load_and_takes_the_new_command_when_all_can_read_it() {
    within(async {
        let runtime = Runtime::new().unwrap();
        let dirs = tempfile::tempdir().unwrap();
        let ports = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let names = ports.map(|port| port.local_addr().unwrap().to_string());
        let builder = |at: usize| member(&runtime, &names, at, dirs.path());
        let mut old = Vec::new();
        for at in 0..3 {
            old.push(builder(at).start_app(Old::default()).await.unwrap());
        }
        let open = old.iter().map(|service| Door::Old(service.handle().clone())).collect();
        let doors: Doors = Arc::new(Mutex::new(open));
        let stop = Arc::new(AtomicBool::new(false));
        let acked = Arc::new(AtomicI64::new(0));
        #[allow(clippy::disallowed_methods, reason = "clients run beside the test")]
        let clients = (0..6).map(|number| {
            tokio::spawn(client(Arc::clone(&doors), number, Arc::clone(&stop), Arc::clone(&acked)))
        });
        let clients: Vec<_> = clients.collect();

        let mut new: Vec<RaftGroupService<AppHandle<New>>> = Vec::new();
        for (at, service) in old.into_iter().enumerate() {
            tick(100).await;
            doors.lock().unwrap()[at] = Door::Closed;
            service.shutdown().await;
            new.push(builder(at).start_app(New::default()).await.unwrap());
            doors.lock().unwrap()[at] = Door::New(new[at].handle().clone());
            if at < 2 {
                let refused = new[at].handle().propose(NewCommand::Double).await.unwrap_err();
                let text = refused.to_string();
                assert!(refused.is_refused() && text.contains("upgrade 127.0.0.1:"), "{text}");
                assert_eq!(new[at].handle().common_version(), 1);
            }
        }
        stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.await.unwrap();
        }
        let acked = acked.load(Ordering::Relaxed);
        while new[0].handle().common_version() < 2 {
            tick(10).await;
        }
        let doubled = new[0].handle().propose(NewCommand::Double).await.unwrap();
        assert_eq!(doubled, 2 * acked);
        assert_eq!(new[1].handle().propose(NewCommand::Add(1)).await.unwrap(), doubled + 2);
        // This one applies all commands again.
        new.pop().unwrap().shutdown().await;
        new.push(builder(2).start_app(New::default()).await.unwrap());
        for service in &new {
            let seen = service.handle().read(|new| (new.total, new.doubled)).await.unwrap();
            assert_eq!(seen, (doubled + 2, 1));
        }
        runtime.shutdown().await;
    });
}

fn member(runtime: &Runtime, names: &[String; 3], at: usize, dirs: &Path) -> RaftGroupBuilder {
    let builder = RaftGroupService::builder("upgrade", &names[at][..]).runtime(runtime);
    let builder = builder.initial_conf(names.join(",")).data_dir(dirs.join(at.to_string()));
    builder.configure(|options| {
        options.election_timeout_ms = 1000;
        options.raft.wal_segment_bytes = 1 << 20;
    })
}
