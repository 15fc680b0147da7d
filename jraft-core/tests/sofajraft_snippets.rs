//! Checks that the Rust snippets in the Java/Rust comparison table of `docs/reference/sofajraft.md`
//! compile and work as described. Each snippet must appear here verbatim, which explains the
//! redundant bindings.
#![cfg(feature = "wal")]

use std::path::Path;
use std::sync::mpsc::channel;

use jraft_core::admin::CliService;
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Access, Replier, UserMessage, UserProcessor, UserRequest};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::task::{Outcome, RejectedTask, Task};
use jraft_core::{
    ApplyError, Configuration, Entries, GroupId, Node, NodeOptions, PeerId, RaftGroupService,
    Runtime, StateMachine,
};

use crate::support::ports::ReservedPort;
use crate::support::{TEST_TIMEOUT, in_real_time};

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

/// Submits the request's command and responds from the task's callback, as in SOFAJRaft.
struct AddProcessor(Node);

impl UserProcessor for AddProcessor {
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

async fn start_node(
    runtime: &Runtime,
    address: PeerId,
    members: Configuration,
    data: &Path,
) -> Result<RaftGroupService, AnyError> {
    let machine = Counter(0);
    let processor = |node: &Node| AddProcessor(node.clone());
    let mut options = NodeOptions::default();
    let builder = RaftGroupService::builder("counter", address).runtime(runtime);
    options.election_timeout_ms = 500;
    let builder = builder.initial_conf(members);
    let builder = builder.data_dir(data);
    let builder = builder.user_processor(processor);
    let builder = builder.options(options);
    // Override the documented timeout, so that no election timer fires during the test and only the
    // leadership transfer changes the leader. Keep the heartbeats frequent, because `add_peer`
    // waits for one.
    let builder = builder.configure(|options| {
        options.election_timeout_ms = 600_000;
        options.raft.election_heartbeat_factor = 12_000;
    });
    let service = builder.start(machine).await?;
    Ok(service)
}

#[test]
fn documented_rust_equivalents_work() {
    // Uses real time, because the documented snippets use the built-in TCP transport.
    let result = in_real_time(async {
        let runtime = Runtime::new()?;
        let dir = tempfile::tempdir()?;
        let limit = TEST_TIMEOUT;
        let ports = [ReservedPort::new(), ReservedPort::new()];
        let address: PeerId = ports[0].address().parse()?;
        let second_peer: PeerId = ports[1].address().parse()?;
        let members: Configuration = address.to_string().parse()?;
        let first_service =
            start_node(&runtime, address, members.clone(), &dir.path().join("1")).await?;
        let second_service = start_node(
            &runtime,
            second_peer.clone(),
            Configuration::default(),
            &dir.path().join("2"),
        )
        .await?;
        let node = first_service.node();
        node.wait_for_leader(limit).await?;

        let command = 5_i64.to_be_bytes().to_vec();
        let (sender, outcome) = channel();
        let done = move |outcome: Outcome| sender.send(outcome.status().is_ok()).unwrap();
        node.apply(Task::new(command).done(done))?;
        assert!(outcome.recv()?);
        node.read_index().await?;
        node.snapshot().await?;
        let peer = second_peer.clone();
        node.add_peer(peer).await?;
        let peer = second_peer.clone();
        node.transfer_leadership(Some(peer), limit).await?;

        let cli = CliService::new(&runtime);
        let group: GroupId = "counter".parse()?;
        let leader = cli.get_leader(&group, &members).await?;
        assert_eq!(leader, second_peer);
        let endpoint: &Endpoint = leader.endpoint();
        let request = UserMessage::new("demo.Add", 5_i64.to_be_bytes().to_vec());
        let response = runtime.user_client().invoke(endpoint, request, limit).await?;
        // The response can arrive before the node publishes its new applied index, so wait for that
        // index.
        let last_index = second_service.node().status().last_log.index;
        second_service.node().watch().until(|status| status.applied == last_index).await.unwrap();
        assert_eq!(response, UserMessage::new("demo.Added", last_index.to_string()));
        assert!(second_service.node().is_leader());
        runtime.shutdown().await.unwrap();
        Ok::<(), AnyError>(())
    });
    result.unwrap();
}
