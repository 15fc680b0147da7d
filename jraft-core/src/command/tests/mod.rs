//! Tests of groups whose members forward proposals to the leader, run in one process: idempotent
//! requests, hash checks (which compare hashes of the members' states) and clock skew.

mod batches;
mod faults;
mod raw_handle;
mod request_ids;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use jraft_consensus::Role;
use jraft_consensus::admission::batch::{BatchHeader, BatchOutcome};
use jraft_spi::Status;
use jraft_spi::env::{BoxFuture, Clock, MonoTime};
use jraft_spi::rpc::{RaftClientService, UserMessage};
use parking_lot::Mutex;

use super::forward::batch::{self, BatchCommand, BatchResponse};
use super::{RawHandle, RequestId};
use crate::admin::CliService;
use crate::app::tests::{Counter, TestHost, in_virtual_time};
use crate::error::Error;
use crate::node::Node;
use crate::service::{RaftGroupBuilder, RaftGroupService};
use crate::state_machine::{
    ApplyError, Entries, ForwardingStateMachine, SaveSnapshot, SnapshotReader, StateMachine,
};
use crate::support::runtime_builder;

/// Sends an envelope to a leader, in a batch of its own. Fails if the command is invalid.
pub(crate) async fn send_forward_request(
    node: &Node,
    client: &dyn RaftClientService,
    envelope: Vec<u8>,
) -> Result<(), Status> {
    let (term, history_id) = (node.status().term, node.status().history_id);
    let sender = node.id().clone();
    let header = BatchHeader { term, history_id, sender, origin: 2, epoch: 1, sequence: 0 };
    let command = BatchCommand { number: 1, age_ms: 0, envelope: &envelope, requirements: None };
    let name = batch::request_name(node.group(), node.id());
    let request = UserMessage::new(name, batch::encode_request(&header, &[command]));
    let response = client.invoke(node.id().endpoint(), request, Duration::from_secs(30));
    match BatchResponse::decode(&response.await.unwrap().body).unwrap() {
        BatchResponse::Outcome(BatchOutcome::Committed(_)) => Ok(()),
        BatchResponse::Invalid(mut invalid) => Err(invalid.remove(0).status),
        BatchResponse::Outcome(other) => panic!("{other:?}"),
    }
}

/// A state machine that keeps a list of its commands. Each reply is the number of commands so far,
/// followed by the command, such as `1 buy`.
#[derive(Default)]
struct Journal(Arc<Mutex<Vec<String>>>);

impl StateMachine for Journal {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let mut lines = self.0.lock();
        for entry in entries {
            lines.push(String::from_utf8_lossy(entry.data()).into_owned());
            entry.reply(Bytes::from(format!("{} {}", lines.len(), lines.last().unwrap())));
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let lines = self.0.lock().join("\n");
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("lines", lines.as_bytes())?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let lines = String::from_utf8(snapshot.read("lines")?)?;
        *self.0.lock() = lines.lines().map(str::to_owned).collect();
        Ok(())
    }
}

impl ForwardingStateMachine for Journal {}

async fn start_three(host: &TestHost) -> Vec<RaftGroupService<RawHandle>> {
    let mut members = Vec::new();
    for address in ["a:1", "b:1", "c:1"] {
        let builder = host.builder(address, "a:1,b:1,c:1");
        members.push(builder.start_raw(Journal::default()).await.unwrap());
    }
    members
}

#[test]
fn retried_request_is_applied_once_on_any_member() {
    in_virtual_time(async {
        let host = TestHost::new();
        let members = start_three(&host).await;
        let id = members[0].handle().new_request_id();
        let mut replies = Vec::new();
        // The first two attempts are concurrent. `with_index` makes each result a pair of the reply
        // and the command's log index.
        let first = members[0].handle().propose_once(id, "buy").with_index();
        let second = members[1].handle().propose_once(id, "buy").with_index();
        replies.push(first.await.unwrap());
        replies.push(second.await.unwrap());
        for member in &members {
            replies.push(member.handle().propose_once(id, "buy").with_index().await.unwrap());
            let error = member.handle().propose_once(id, "sell").await.unwrap_err();
            let first_index = replies[0].1;
            assert!(
                matches!(error, Error::Rejected(crate::Rejection::RequestIdReused { index, .. }) if index == first_index),
                "{error}"
            );
        }
        for reply in &replies {
            assert_eq!(reply, &replies[0]);
            assert_eq!(reply.0, "1 buy");
        }
        let other_id = members[2].handle().new_request_id();
        assert_eq!(members[2].handle().propose_once(other_id, "buy").await.unwrap(), "2 buy");
        assert_eq!(members[1].handle().propose("buy").await.unwrap(), "3 buy");
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn snapshot_restores_dedup_table() {
    in_virtual_time(async {
        let host = TestHost::new();
        let builder = host.builder("a:1", "a:1");
        let builder = builder.configure(|options| options.raft.log_retention_bytes = 0);
        let leader = builder.start_raw(Journal::default()).await.unwrap();
        let id = leader.handle().new_request_id();
        assert_eq!(leader.handle().propose_once(id, "buy").await.unwrap(), "1 buy");
        leader.node().snapshot().await.unwrap();
        // Wait for compaction.
        host.runtime.env().sleep(Duration::from_millis(300)).await;
        assert_eq!(leader.handle().propose("sell").await.unwrap(), "2 sell");
        // A joining node has an empty initial configuration.
        let joiner = host.builder("b:1", "").start_raw(Journal::default()).await.unwrap();
        leader.node().add_peer("b:1".parse().unwrap()).await.unwrap();
        leader.node().transfer_leadership(None, Duration::from_secs(10)).await.unwrap();
        joiner.node().watch().until(|status| status.role == Role::Leader).await.unwrap();
        assert_eq!(joiner.handle().propose_once(id, "buy").await.unwrap(), "1 buy");
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn rejects_request_id_with_future_timestamp() {
    in_virtual_time(async {
        let host = TestHost::new();
        let member = host.builder("a:1", "a:1").start_raw(Journal::default()).await.unwrap();
        // The leading 48 bits of a request ID are its timestamp.
        let future_id: RequestId = "7fffffff-ffff-7000-8000-000000000000".parse().unwrap();
        let error = member.handle().propose_once(future_id, "buy").await.unwrap_err();
        assert!(
            error.is_rejected() && error.to_string().contains("ahead of the group time"),
            "{error}"
        );
        member.shutdown().await.unwrap();
    });
}

/// Starts three members, all running. The third uses `third_machine` as its state machine.
async fn start_three_members_with_third_running(
    host: &TestHost,
    third_machine: Journal,
) -> Vec<RaftGroupService<RawHandle>> {
    let mut members = Vec::new();
    for (address, machine) in
        [("a:1", Journal::default()), ("b:1", Journal::default()), ("c:1", third_machine)]
    {
        let builder = host.builder(address, "a:1,b:1,c:1");
        members.push(builder.start_raw(machine).await.unwrap());
    }
    members
}

/// Starts three members that have applied a command, and whose states then all differ.
async fn start_three_without_majority(
    host: &TestHost,
) -> (Vec<RaftGroupService<RawHandle>>, [Journal; 3]) {
    let journals = [(); 3].map(|()| Journal::default());
    let mut members = Vec::new();
    for (address, journal) in ["a:1", "b:1", "c:1"].into_iter().zip(&journals) {
        let machine = Journal(Arc::clone(&journal.0));
        members.push(host.builder(address, "a:1,b:1,c:1").start_raw(machine).await.unwrap());
    }
    members[0].handle().propose("one").await.unwrap();
    for (count, (member, journal)) in members.iter().zip(&journals).enumerate() {
        member.handle().read_index().await.unwrap();
        journal.0.lock().extend(vec!["injected".to_owned(); count]);
    }
    (members, journals)
}

#[test]
fn hash_check_names_diverged_member() {
    in_virtual_time(async {
        let host = TestHost::new();
        let journal = Journal::default();
        let lines = Arc::clone(&journal.0);
        let members = start_three_members_with_third_running(&host, journal).await;
        members[0].handle().propose("one").await.unwrap();
        let cli = CliService::new(&host.runtime);
        let group = "g".parse().unwrap();
        let conf = "a:1,b:1,c:1".parse().unwrap();
        let passed_check = cli.check_hash(&group, &conf).await.unwrap();
        assert!(passed_check.is_consistent(), "{passed_check}");
        lines.lock().push("injected".to_owned());
        let failed_check = cli.check_hash(&group, &conf).await.unwrap();
        let (index, last_match) = (failed_check.index, passed_check.index);
        let expected = format!(
            "c:1 diverged from a:1 and b:1 at index {index}; all states matched at index {last_match}."
        );
        assert!(failed_check.to_string().starts_with(&expected), "{failed_check}");
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn divergence_is_reported_until_check_passes() {
    in_virtual_time(async {
        let host = TestHost::new();
        let (members, journals) = start_three_without_majority(&host).await;
        let cli = CliService::new(&host.runtime);
        let (group, conf) = ("g".parse().unwrap(), "a:1,b:1,c:1".parse().unwrap());
        let wait_for_reporters = |count| {
            let (env, members) = (host.runtime.env(), &members);
            let reports_divergence = |member: &&RaftGroupService<RawHandle>| {
                member.node().report().has_fault(crate::status::ProblemKind::Diverged)
            };
            async move {
                while members.iter().filter(reports_divergence).count() != count {
                    env.sleep(Duration::from_millis(20)).await;
                }
            }
        };
        assert!(cli.check_hash(&group, &conf).await.unwrap().has_diverged());
        wait_for_reporters(1).await;
        let leader = cli.get_leader(&group, &conf).await.unwrap();
        cli.transfer_leader(&group, &conf, None).await.unwrap();
        members[0]
            .node()
            .watch()
            .until(|status| status.leader.as_ref().is_some_and(|current| *current != leader))
            .await
            .unwrap();
        // Only the leader reports a divergence, so the report must now come from the new leader.
        wait_for_reporters(1).await;
        journals.iter().for_each(|journal| journal.0.lock().retain(|line| line != "injected"));
        let passed_check = cli.check_hash(&group, &conf).await.unwrap();
        assert!(passed_check.is_consistent(), "{passed_check}");
        wait_for_reporters(0).await;
        host.runtime.shutdown().await.unwrap();
    });
}

/// After a divergence, the log may contain a nondeterministic command. A member with an empty disk
/// must therefore receive a snapshot, because replaying the log could make it diverge again.
#[test]
fn empty_member_receives_snapshot_after_divergence() {
    in_virtual_time(async {
        let host = TestHost::new();
        let (mut members, _) = start_three_without_majority(&host).await;
        let cli = CliService::new(&host.runtime);
        let (group, conf) = ("g".parse().unwrap(), "a:1,b:1,c:1".parse().unwrap());
        let check = cli.check_hash(&group, &conf).await.unwrap();
        assert!(check.has_diverged(), "{check}");
        members.pop().unwrap().shutdown().await.unwrap();
        let empty_member = host.builder("c:1", "a:1,b:1,c:1").start_raw(Journal::default());
        let empty_member = empty_member.await.unwrap();
        // `log.snapshot` is the last index that the member's snapshot includes.
        while empty_member.node().status().snapshot.index.0 < check.index.0 {
            host.runtime.env().sleep(Duration::from_millis(20)).await;
        }
        host.runtime.shutdown().await.unwrap();
    });
}

fn with_frequent_hash_check(builder: RaftGroupBuilder) -> RaftGroupBuilder {
    builder.configure(|options| options.hash_check_interval_secs = 1)
}

#[test]
fn periodic_hash_check_finds_different_initial_state() {
    in_virtual_time(async {
        let host = TestHost::new();
        let (log_tx, log_rx) = std::sync::mpsc::channel();
        let mut members = Vec::new();
        for (address, count) in [("a:1", 0), ("b:1", 0), ("c:1", 7)] {
            let log = slog::Logger::root(WarningDrain(log_tx.clone()), slog::o!());
            let builder =
                with_frequent_hash_check(host.builder(address, "a:1,b:1,c:1")).logger(log);
            members.push(builder.start_app(Counter(count)).await.unwrap());
        }
        loop {
            let logged: Vec<String> = log_rx.try_iter().collect();
            if logged.iter().any(|line| line.starts_with("c:1 diverged from a:1 and b:1 at")) {
                break;
            }
            host.runtime.env().sleep(Duration::from_millis(20)).await;
        }
        while !members[2].node().report().has_fault(crate::status::ProblemKind::Repaired) {
            host.runtime.env().sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(members[2].handle().read(|counter| counter.0).await.unwrap(), 0);
        host.runtime.shutdown().await.unwrap();
    });
}

/// Collects logged warnings and errors.
struct WarningDrain(std::sync::mpsc::Sender<String>);

impl slog::Drain for WarningDrain {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        if record.level().is_at_least(slog::Level::Warning) {
            // The test may have finished and dropped the receiver.
            drop(self.0.send(record.msg().to_string()));
        }
        Ok(())
    }
}

/// A wall clock that is decades ahead.
struct SkewedClock(Arc<dyn Clock>);

impl Clock for SkewedClock {
    fn now(&self) -> MonoTime {
        self.0.now()
    }

    fn wall(&self) -> SystemTime {
        self.0.wall() + Duration::from_secs(63 * 365 * 24 * 3600)
    }

    fn sleep_until(&self, at: MonoTime) -> BoxFuture<'static, ()> {
        self.0.sleep_until(at)
    }
}

#[test]
fn request_id_does_not_depend_on_wall_clock() {
    in_virtual_time(async {
        let host = TestHost::new();
        let conf = "a:1,b:1/learner";
        let leader = host.builder("a:1", conf).start_raw(Journal::default()).await.unwrap();
        let mut env = host.runtime.env();
        env.clock = Arc::new(SkewedClock(env.clock));
        let skewed_runtime = runtime_builder().env(env).build().unwrap();
        let learner = host.builder("b:1", conf).runtime(&skewed_runtime);
        let learner = learner.start_raw(Journal::default()).await.unwrap();
        let valid_id = leader.handle().new_request_id();
        assert_eq!(learner.handle().propose_once(valid_id, "buy").await.unwrap(), "1 buy");
        let id = learner.handle().new_request_id();
        assert!(id.created_at() - valid_id.created_at() < Duration::from_secs(10), "{id}");
        assert_eq!(learner.handle().propose_once(id, "buy").await.unwrap(), "2 buy");
        learner.shutdown().await.unwrap();
        host.runtime.shutdown().await.unwrap();
    });
}
