//! Rolling upgrades to an application version with a new command.
#![cfg(feature = "app")]

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use jraft_core::members::Configuration;
use jraft_core::storage::LogId;
use jraft_core::{
    App, AppHandle, ApplyContext, ApplyError, Entries, ForwardingStateMachine, ProposeError,
    RaftGroupService, RequestId, StateMachine,
};
use serde::{Deserialize, Serialize};

use crate::halt::{Places, lead};
use crate::support::{LIMIT, PEERS, block, blocking_runtime, tick, until, within};

/// The old application.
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

/// The new application. It adds a `Double` command and counts its uses, and `Add` adds one more.
#[derive(Default, Serialize, Deserialize)]
struct New {
    total: i64,
    #[serde(default)]
    doubled: u32,
    /// The cluster version.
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
            // Old commands are replayed after a restart and must have their original effect.
            NewCommand::Add(by) if self.version < 2 => self.total += by,
            NewCommand::Add(by) => self.total += by + 1,
            NewCommand::Double => {
                self.total *= 2;
                self.doubled += 1;
            }
        }
        self.total
    }

    fn on_time(&mut self, now: &ApplyContext) {
        self.version = now.version;
    }

    fn required_version(command: &NewCommand) -> u32 {
        if matches!(command, NewCommand::Double) { 2 } else { 1 }
    }
}

/// A client's handle to a member of either version. It is empty while the member restarts.
#[derive(Clone)]
enum ClientEndpoint {
    Old(AppHandle<Old>),
    New(AppHandle<New>),
    Closed,
}

impl ClientEndpoint {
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

type ClientEndpoints = Arc<Mutex<Vec<ClientEndpoint>>>;

/// A client that retries each command on the next member until the outcome is known.
async fn client(
    endpoints: ClientEndpoints,
    first: usize,
    stop: Arc<AtomicBool>,
    acked: Arc<AtomicI64>,
) {
    let mut at = first;
    let endpoint = |at: usize| endpoints.lock().unwrap()[at % 3].clone();
    while !stop.load(Ordering::Relaxed) {
        let Some(id) = (0..3).find_map(|more| endpoint(at + more).new_request_id()) else {
            continue;
        };
        loop {
            match endpoint(at).add(id).await {
                Some(Ok(_)) => break,
                Some(Err(ProposeError::Rejected(reason)))
                    if !reason.to_string().contains("shut") =>
                {
                    panic!("{reason}")
                }
                _ => at += 1,
            }
            tick(1).await;
        }
        acked.fetch_add(1, Ordering::Relaxed);
        // Virtual time advances only while all tasks wait.
        tick(5).await;
    }
}

#[test]
fn rolling_upgrade_under_load_enables_the_new_command() {
    within(async {
        let places = Places::new();
        let builder = |at: usize| places.builder(at);
        let mut old = Vec::new();
        for at in 0..3 {
            old.push(builder(at).start_app(Old::default()).await.unwrap());
        }
        let open =
            old.iter().map(|service| ClientEndpoint::Old(service.handle().clone())).collect();
        let endpoints: ClientEndpoints = Arc::new(Mutex::new(open));
        let stop = Arc::new(AtomicBool::new(false));
        let acked = Arc::new(AtomicI64::new(0));
        #[allow(clippy::disallowed_methods, reason = "clients run beside the test")]
        let clients = (0..6).map(|number| {
            tokio::spawn(client(
                Arc::clone(&endpoints),
                number,
                Arc::clone(&stop),
                Arc::clone(&acked),
            ))
        });
        let clients: Vec<_> = clients.collect();

        let mut new: Vec<RaftGroupService<AppHandle<New>>> = Vec::new();
        for (at, service) in old.into_iter().enumerate() {
            tick(100).await;
            endpoints.lock().unwrap()[at] = ClientEndpoint::Closed;
            service.shutdown().await;
            new.push(builder(at).start_app(New::default()).await.unwrap());
            endpoints.lock().unwrap()[at] = ClientEndpoint::New(new[at].handle().clone());
            if at < 2 {
                let text = rejected(&new[at]).await;
                let names = |old: &&str| text.contains(&format!("upgrade {old} first"));
                assert!(PEERS[at + 1..].iter().any(names), "{text}");
                assert_eq!(new[at].handle().common_version(), 1);
            }
        }
        stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.await.unwrap();
        }
        let acked = acked.load(Ordering::Relaxed);
        assert!(acked > 0);
        until(|| new[0].handle().common_version() == 2).await;
        let doubled = new[0].handle().propose(NewCommand::Double).await.unwrap();
        assert_eq!(doubled, 2 * acked);
        assert_eq!(new[1].handle().propose(NewCommand::Add(1)).await.unwrap(), doubled + 2);
        // This member replays all commands.
        new.pop().unwrap().shutdown().await;
        new.push(builder(2).start_app(New::default()).await.unwrap());
        for service in &new {
            let seen = service.handle().read(|new| (new.total, new.doubled)).await.unwrap();
            assert_eq!(seen, (doubled + 2, 1));
        }
    });
}

type Upgraded = RaftGroupService<AppHandle<New>>;

async fn start_new(places: &Places, at: usize) -> Upgraded {
    places.builder(at).start_app(New::default()).await.unwrap()
}

/// Returns the reason for which the group rejects the new command.
async fn rejected(member: &Upgraded) -> String {
    let error = member.handle().propose(NewCommand::Double).await.unwrap_err();
    assert!(error.is_rejected(), "{error}");
    error.to_string()
}

#[test]
fn an_old_member_that_is_down_holds_the_version_back_until_it_is_removed() {
    within(async {
        let places = Places::new();
        let [a, b] = [start_new(&places, 0).await, start_new(&places, 1).await];
        let c = places.builder(2).start_app(Old::default()).await.unwrap();
        lead(a.node(), &[a.node(), b.node(), c.node()]).await;
        a.handle().propose(NewCommand::Add(5)).await.unwrap();
        c.shutdown().await;
        tick(30_000).await;
        let reason = rejected(&b).await;
        assert!(reason.contains("c:1 runs version 1: upgrade c:1 first, or remove it"), "{reason}");

        // The old binary can still run on every member.
        a.shutdown().await;
        b.shutdown().await;
        let a = start_new(&places, 0).await;
        let b = places.builder(1).start_app(Old::default()).await.unwrap();
        assert_eq!(b.handle().propose(OldCommand::Add(1)).await.unwrap(), 6);
        assert_eq!(b.handle().read(|old| old.total).await.unwrap(), 6);

        // No process that runs now has ever had a response from the old member.
        b.shutdown().await;
        let b = start_new(&places, 1).await;
        lead(b.node(), &[a.node(), b.node()]).await;
        tick(30_000).await;
        let reason = rejected(&a).await;
        assert!(
            reason.contains("c:1 has not reported its version: start it, or remove it"),
            "{reason}"
        );
        b.node().remove_peer(PEERS[2].parse().unwrap()).await.unwrap();
        assert_eq!(a.handle().propose(NewCommand::Double).await.unwrap(), 12);
    });
}

#[test]
fn the_version_does_not_rise_while_an_upgraded_member_is_down() {
    within(async {
        let places = Places::new();
        let [a, c] = [start_new(&places, 0).await, start_new(&places, 2).await];
        let b = places.builder(1).start_app(Old::default()).await.unwrap();
        lead(a.node(), &[a.node(), b.node(), c.node()]).await;
        tick(2000).await;
        c.shutdown().await;
        tick(30_000).await;
        let term = a.node().status().term;
        b.shutdown().await;
        let _b = start_new(&places, 1).await;
        tick(30_000).await;
        assert_eq!((a.node().is_leader(), a.node().status().term), (true, term));
        assert_eq!(a.handle().common_version(), 1);

        let _c = start_new(&places, 2).await;
        until(|| a.handle().common_version() == 2).await;
    });
}

#[test]
fn a_new_group_rejects_commands_until_its_learner_has_reported() {
    within(async {
        let places = Places::new();
        let start = async |at| {
            let builder = places.builder(at).initial_conf("a:1,b:1/learner");
            let gate = tokio::sync::watch::channel(true).1;
            builder.runtime(&blocking_runtime()).start_forwarding(Clock { gate }).await.unwrap()
        };
        let voter = start(0).await;
        let error = voter.handle().propose("").await.unwrap_err();
        assert!(error.to_string().contains("b:1 has not reported its version"), "{error}");

        let _learner = start(1).await;
        assert_ne!(
            voter.handle().propose("").await.unwrap()[..],
            [0; 8],
            "the command has no timestamp"
        );
    });
}

#[test]
fn a_version_that_was_reached_stays_while_a_member_is_down() {
    within(async {
        let places = Places::new();
        let [a, b] = [start_new(&places, 0).await, start_new(&places, 1).await];
        let c = start_new(&places, 2).await;
        until(|| a.handle().common_version() == 2).await;
        c.shutdown().await;
        assert_eq!(a.handle().propose(NewCommand::Add(0)).await.unwrap(), 1);
        for (leader, total) in [(&a, 2), (&b, 4)] {
            lead(leader.node(), &[a.node(), b.node()]).await;
            assert_eq!(leader.handle().propose(NewCommand::Double).await.unwrap(), total);
        }
        a.shutdown().await;
        b.shutdown().await;
        let [a, _b] = [start_new(&places, 0).await, start_new(&places, 1).await];
        assert_eq!(a.handle().propose(NewCommand::Double).await.unwrap(), 8);
    });
}

/// Request IDs and the group time need protocol version 2.
#[test]
fn cluster_version_of_idle_group_survives_restart_without_one_member() {
    within(async {
        let places = Places::new();
        let start = async |at| places.builder(at).start_app(Old::default()).await.unwrap();
        let members = [start(0).await, start(1).await, start(2).await];
        tick(5000).await;
        for member in members {
            member.shutdown().await;
        }
        let [a, _b] = [start(0).await, start(1).await];
        let id = a.handle().new_request_id();
        assert_eq!(a.handle().propose_once(id, OldCommand::Add(1)).await.unwrap(), 1);
    });
}

/// Replies with the time of each command. While `gate` is closed, its FSM worker is blocked.
struct Clock {
    gate: tokio::sync::watch::Receiver<bool>,
}

impl StateMachine for Clock {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            let time = entry.time().0.to_be_bytes();
            entry.reply(Bytes::copy_from_slice(&time));
        }
        Ok(())
    }

    fn on_configuration_committed(&mut self, _: &Configuration, _: LogId) {
        block(self.gate.wait_for(|is_open| *is_open)).unwrap();
    }
}

impl ForwardingStateMachine for Clock {}

#[test]
fn leader_timestamps_commands_before_replaying_the_version() {
    within(async {
        let places = Places::new();
        let runtime = blocking_runtime();
        let (open, gate) = tokio::sync::watch::channel(true);
        let start = async |at| {
            let builder = places.builder(at).runtime(&runtime);
            builder.start_forwarding(Clock { gate: gate.clone() }).await.unwrap()
        };
        let members = [start(0).await, start(1).await, start(2).await];
        let before = members[0].handle().propose("").await.unwrap();
        for member in members {
            member.shutdown().await;
        }
        tick(10_000).await;
        open.send_replace(false);
        let [a, _b] = [start(0).await, start(1).await];
        a.node().wait_for_leader(LIMIT).await.unwrap();
        let proposal = a.handle().propose("");
        tick(100).await;
        open.send_replace(true);
        let after = proposal.await.unwrap();
        let millis = |reply: &Bytes| u64::from_be_bytes(reply[..].try_into().unwrap());
        assert!(millis(&after) >= millis(&before) + 10_000);
    });
}
