//! Checks that the Rust snippets in the table of `docs/sofajraft.md` compile and work as described.
#![cfg(feature = "wal")]

use std::path::Path;
use std::sync::mpsc::channel;

use jraft_core::admin::CliService;
use jraft_core::members::{Configuration, Endpoint, GroupId};
use jraft_core::rpc::{Access, Replier, UserMessage, UserProcessor, UserRequest};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::task::RejectedTask;
use jraft_core::{
    ApplyError, Entries, Node, NodeOptions, Outcome, PeerId, RaftGroupService, Runtime,
    StateMachine, Task,
};

use crate::support::ports::ReservedPort;
use crate::support::{LIMIT, in_real_time};

type AnyError = Box<dyn std::error::Error>;

struct Counter(i64);

impl StateMachine for Counter {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.0 += i64::from_be_bytes(entry.data()[..].try_into()?);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let total = self.0.to_be_bytes();
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("total", &total)?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.0 = i64::from_be_bytes(snapshot.read("total")?[..].try_into()?);
        Ok(())
    }
}

/// Submits the request's command and responds from the closure, as in SOFAJRaft.
struct Add(Node);

impl UserProcessor for Add {
    fn request_name(&self) -> &str {
        "demo.Add"
    }

    fn access(&self) -> Access {
        Access::Anyone
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let task = Task::new(request.body).done(move |outcome| {
            reply.send(match outcome {
                Outcome::Committed(committed) => {
                    Ok(UserMessage::new("demo.Added", committed.id.index.to_string()))
                }
                other => Err(other.status().clone()),
            });
        });
        self.0.apply(task).unwrap_or_else(RejectedTask::run_callback);
    }
}

async fn start(
    runtime: &Runtime,
    me: PeerId,
    members: Configuration,
    data: &Path,
) -> Result<RaftGroupService, AnyError> {
    let machine = Counter(0);
    let processor = |node: &Node| Add(node.clone());
    let mut options = NodeOptions::default();
    let builder = RaftGroupService::builder("counter", me).runtime(runtime);
    options.election_timeout_ms = 500;
    let builder = builder.initial_conf(members);
    let builder = builder.data_dir(data);
    let builder = builder.user_processor(processor);
    let builder = builder.options(options);
    // No election timer fires during the test: only the transfer changes the leader.
    let builder = builder.configure(|options| options.election_timeout_ms = 600_000);
    let service = builder.start(machine).await?;
    Ok(service)
}

#[test]
fn the_lines_beside_those_of_java_do_the_same() {
    // The table shows the built-in TCP transport.
    let done = in_real_time(async {
        let runtime = Runtime::new()?;
        let folder = tempfile::tempdir()?;
        let limit = LIMIT;
        let ports = [ReservedPort::new(), ReservedPort::new()];
        let me: PeerId = ports[0].address().parse()?;
        let second: PeerId = ports[1].address().parse()?;
        let members: Configuration = me.to_string().parse()?;
        let first = start(&runtime, me, members.clone(), &folder.path().join("1")).await?;
        let other =
            start(&runtime, second.clone(), Configuration::default(), &folder.path().join("2"))
                .await?;
        let node = first.node();
        node.wait_for_leader(limit).await?;

        let command = 5_i64.to_be_bytes().to_vec();
        let (sender, outcome) = channel();
        let done = move |outcome: Outcome| sender.send(outcome.status().is_ok()).unwrap();
        node.apply(Task::new(command).done(done))?;
        assert!(outcome.recv()?);
        node.read_index().await?;
        node.snapshot().await?;
        let peer = second.clone();
        node.add_peer(peer).await?;
        let peer = second.clone();
        node.transfer_leadership(Some(peer), limit).await?;

        let cli = CliService::new(&runtime);
        let group: GroupId = "counter".parse()?;
        let leader = cli.get_leader(&group, &members).await?;
        assert_eq!(leader, second);
        let to: &Endpoint = leader.endpoint();
        let request = UserMessage::new("demo.Add", 5_i64.to_be_bytes().to_vec());
        let answer = runtime.user_client().invoke(to, request, limit).await?;
        // The closure may respond before the node publishes the applied index.
        let last = other.node().status().last_log.index;
        other.node().watch().until(|status| status.applied == last).await;
        assert_eq!(answer, UserMessage::new("demo.Added", last.to_string()));
        assert!(other.node().is_leader());
        runtime.shutdown().await;
        Ok::<(), AnyError>(())
    });
    done.unwrap();
}
