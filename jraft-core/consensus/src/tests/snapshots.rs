//! Snapshots: saving, publishing, compaction and concurrent install requests.

mod checkpoints;
mod shared_log;
mod streams;

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{EntryBatch, InstallSnapshotRequest, RaftResponse, StartMethod};
use jraft_spi::storage::{RaftMeta, Recovered};
use jraft_spi::{
    Configuration, ConfigurationEntry, LogIndex, NodeId, NodeOptions, RaftError, Status, Term,
};
use tokio::sync::oneshot;

use super::support::{at, data, peer, reply_to};
use crate::effect::{
    Effect, LogChange, SnapshotEvent, SnapshotResponder, SnapshotWork, Step, Write,
};
use crate::ids::{JobId, WriteId};
use crate::log::EntrySlice;
use crate::node_state::{NodeState, RecoveredState};
use crate::node_status::{Halted, Role};
use crate::setup::Setup;
use crate::snapshot::{OpenedSnapshot, SnapshotPurpose};

/// A single node whose effects the test inspects instead of executing them.
struct SingleNode {
    state: NodeState,
    now: MonoTime,
}

type ResponseReceiver = oneshot::Receiver<Result<RaftResponse, Status>>;

/// Returns the metadata of a snapshot of a three-member group. The snapshot's last entry has the
/// given index and term.
fn snapshot_meta(index: u64, term: u64) -> ConfigurationEntry {
    ConfigurationEntry {
        conf: "a:1,b:1,c:1".parse().unwrap(),
        id: at(index, term),
        ..Default::default()
    }
}

impl SingleNode {
    /// Creates a follower in term 3 without a snapshot. Its log has one entry for each of `terms`.
    fn with_log(terms: &[u64]) -> Self {
        let mut recovered = Recovered::empty_after(LogIndex::ZERO);
        for (index, &term) in (1..).zip(terms) {
            recovered.push(&data(index, term));
        }
        Self::without_snapshot(recovered, |_| {})
    }

    fn without_snapshot(recovered: Recovered, configure: impl FnOnce(&mut NodeOptions)) -> Self {
        // `supported` means that the node has snapshot storage.
        let snapshot = OpenedSnapshot { supported: true, ..Default::default() };
        Self::recover(recovered, snapshot, configure)
    }

    /// Restarts a follower that crashed while it installed the snapshot that ends at `last`.
    fn after_interrupted_install(recovered: Recovered, last: ConfigurationEntry) -> Self {
        let snapshot = OpenedSnapshot {
            supported: true,
            last,
            is_install_interrupted: true,
            ..Default::default()
        };
        Self::recover(recovered, snapshot, |_| {})
    }

    fn recover(
        recovered: Recovered,
        snapshot: OpenedSnapshot,
        configure: impl FnOnce(&mut NodeOptions),
    ) -> Self {
        let mut options = NodeOptions::default();
        options.raft.log_retention_bytes = 0;
        configure(&mut options);
        Self::open(RaftMeta::new(Term(3), None), recovered, snapshot, options)
    }

    fn open(
        meta: RaftMeta,
        recovered: Recovered,
        snapshot: OpenedSnapshot,
        options: NodeOptions,
    ) -> Self {
        let initial_conf = "a:1,b:1,c:1".parse().unwrap();
        let has_database = snapshot.database.is_some();
        let start_method = if has_database { StartMethod::Stored } else { StartMethod::Start };
        let opened = RecoveredState { meta, recovered, initial_conf, snapshot };
        let (id, now) = (NodeId::new("g".parse().unwrap(), peer(0)), MonoTime::from_nanos(1));
        let state =
            NodeState::new(Setup { start_method, ..Setup::new(id, options.into()) }, opened, now);
        Self { state, now }
    }

    fn step(&mut self, handler: impl FnOnce(&mut NodeState, &mut Step)) -> Vec<Effect> {
        let mut step = Step { now: self.now, wall_ms: 0, effects: Vec::new() };
        handler(&mut self.state, &mut step);
        self.state.finish_step(&mut step);
        step.effects.retain(|effect| !matches!(effect, Effect::LogEvent(..) | Effect::Timer(..)));
        step.effects
    }

    /// Appends an entry and issues its write.
    fn append(&mut self, index: u64) {
        self.step(|state, step| {
            state.log.append(EntrySlice::new(EntryBatch::new(vec![data(index, 3)])));
            state.persist_new_entries(step);
        });
    }

    /// Delivers an InstallSnapshot request for a snapshot that ends at `index`.
    fn install(&mut self, index: u64) -> (Vec<Effect>, ResponseReceiver) {
        let (reply, response) = reply_to();
        let request = InstallSnapshotRequest {
            is_reservation: false,
            history_id: Default::default(),
            group: "g".parse().unwrap(),
            server: peer(1),
            peer: peer(0),
            term: Term(3),
            last: snapshot_meta(index, 3).into(),
            uri: "remote://b:1/7".parse().unwrap(),
        };
        let effects =
            self.step(|state, step| state.on_install_snapshot(request, reply, step.now, step));
        (effects, response)
    }

    fn on_event(&mut self, job_id: JobId, event: SnapshotEvent) -> Vec<Effect> {
        self.step(|state, step| state.on_snapshot_event(job_id, event, step))
    }

    /// Reports that all writes up to `write_id` are durable. The node numbers its writes from 1.
    fn mark_durable(&mut self, write_id: u64) -> Vec<Effect> {
        self.step(|state, step| state.on_durable(WriteId(write_id), step))
    }
}

/// Removes the InstallSnapshot responses from `effects`. Returns the `success` flag or error code
/// of each.
fn responses(effects: &mut Vec<Effect>) -> Vec<Result<bool, i32>> {
    let is_reply = |effect: &mut Effect| matches!(effect, Effect::Reply { .. });
    let replies = effects.extract_if(.., is_reply).map(|effect| match effect {
        Effect::Reply { result: Ok(RaftResponse::InstallSnapshot(response)), .. } => {
            Ok(response.success)
        }
        Effect::Reply { result: Err(reason), .. } => Err(reason.status().code()),
        other => panic!("{other:?}"),
    });
    replies.collect()
}

/// Describes the effects that concern snapshots. For example, "reset 10" empties the log so that
/// the next index is 10, "compact 3" keeps the entries from index 3, and "clearinstallmarker"
/// removes the on-disk marker of an unfinished install.
fn snapshot_actions(effects: &[Effect]) -> Vec<String> {
    let actions = effects.iter().filter_map(|effect| match effect {
        Effect::SaveSnapshot(..) => Some("save".to_owned()),
        Effect::LoadSnapshot(_) => Some("load".to_owned()),
        Effect::CancelSnapshot(_) => Some("interrupt".to_owned()),
        Effect::Snapshot(_, SnapshotWork::Fetch { last, .. }) => {
            Some(format!("fetch {}", last.id.index))
        }
        Effect::Snapshot(_, work) => Some(format!("{work:?}").to_lowercase()),
        Effect::Write { write: Write::Log(LogChange::Reset(next)), .. } => {
            Some(format!("reset {next}"))
        }
        Effect::Compact { first_kept } => Some(format!("compact {first_kept}")),
        _ => None,
    });
    actions.collect()
}

fn job_id(effects: &[Effect]) -> JobId {
    let job_id = effects.iter().find_map(|effect| match effect {
        Effect::SaveSnapshot(job_id) | Effect::Snapshot(job_id, _) => Some(*job_id),
        _ => None,
    });
    job_id.expect("a snapshot job must have started")
}

// SOFAJRaft: SnapshotExecutorTest.testDoSnapshot
#[test]
fn publishing_snapshot_waits_for_durable_log() {
    let mut node = SingleNode::with_log(&[1, 3, 3]);
    node.step(NodeState::on_start);
    for index in [4, 5] {
        node.append(index);
    }
    let (sender, mut response) = oneshot::channel();
    let effects = node.step(|state, step| {
        state.on_snapshot_request(
            SnapshotPurpose::Backup,
            SnapshotResponder(sender),
            LogIndex(4),
            step,
        );
    });
    assert_eq!(snapshot_actions(&effects), ["save"]);
    let job_id = job_id(&effects);
    let written = SnapshotEvent::Written(LogIndex(4));
    assert_eq!(
        snapshot_actions(&node.on_event(job_id, written)),
        [""; 0],
        "publishing must wait until entry 4 is durable"
    );
    assert_eq!(
        snapshot_actions(&node.mark_durable(1)),
        ["publish { is_from_leader: false }"],
        "publishing must not wait for entry 5"
    );
    assert!(response.try_recv().is_err());
    let effects =
        node.on_event(job_id, SnapshotEvent::Published { last: snapshot_meta(4, 3), bytes: 9 });
    assert!(
        matches!(&effects[..], [_, Effect::RespondSnapshot { result: Ok(last), .. }] if *last == at(4, 3))
    );
    assert_eq!(node.state.last_snapshot_id(), at(4, 3));
    assert!(
        node.on_event(job_id, SnapshotEvent::Written(LogIndex(4))).is_empty(),
        "a stale event must be ignored"
    );
}

// SOFAJRaft: LogManagerTest.testSetSnapshot
#[test]
fn log_is_compacted_only_up_to_snapshot() {
    let mut node = SingleNode::with_log(&[1, 3, 3]);
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit_as_follower(LogIndex(3), step));
    let save = node.step(|state, step| state.save_snapshot(step));
    node.on_event(job_id(&save), SnapshotEvent::Written(LogIndex(2)));
    node.on_event(job_id(&save), SnapshotEvent::Published { last: snapshot_meta(2, 3), bytes: 9 });
    node.now = node.now + Duration::from_secs(1);
    // The argument of `after_events` is the applied index.
    let effects = node.step(|state, step| state.after_events(LogIndex(3), step));
    assert_eq!(snapshot_actions(&effects), ["compact 3"]);
    node.now = node.now + Duration::from_secs(1);
    assert_eq!(
        snapshot_actions(&node.step(|state, step| state.after_events(LogIndex(3), step))),
        [""; 0]
    );
}

// SOFAJRaft: SnapshotExecutorTest.testInstallSnapshot
#[test]
fn install_replaces_shorter_log_and_responds_when_durable() {
    let mut node = SingleNode::with_log(&[1, 3]);
    node.step(NodeState::on_start);
    let (mut effects, _response) = node.install(9);
    assert_eq!(
        (snapshot_actions(&effects), responses(&mut effects)),
        (vec!["fetch 9".to_owned()], vec![])
    );
    let job_id = job_id(&effects);
    assert_eq!(
        snapshot_actions(&node.on_event(job_id, SnapshotEvent::Written(LogIndex(9)))),
        ["publish { is_from_leader: true }"]
    );
    let effects =
        node.on_event(job_id, SnapshotEvent::Published { last: snapshot_meta(9, 3), bytes: 5 });
    assert_eq!(snapshot_actions(&effects), ["reset 10", "load"]);
    assert_eq!((node.state.last_log(), node.state.committed()), (at(9, 3), LogIndex(9)));
    let mut load_effects = node.on_event(job_id, SnapshotEvent::Loaded);
    assert_eq!(
        responses(&mut load_effects),
        [],
        "the response must wait until the log reset is durable"
    );
    let mut sync_effects = node.mark_durable(1);
    assert_eq!(snapshot_actions(&sync_effects), ["clearinstallmarker"]);
    assert_eq!(responses(&mut sync_effects), [Ok(true)]);
}

#[test]
fn install_keeps_later_log_entries() {
    let mut node = SingleNode::with_log(&[1, 3, 3, 3]);
    node.step(NodeState::on_start);
    let (effects, _response) = node.install(3);
    let job_id = job_id(&effects);
    node.on_event(job_id, SnapshotEvent::Written(LogIndex(3)));
    let effects =
        node.on_event(job_id, SnapshotEvent::Published { last: snapshot_meta(3, 3), bytes: 5 });
    assert_eq!(snapshot_actions(&effects), ["clearinstallmarker", "load"]);
    assert_eq!((node.state.last_log(), node.state.committed()), (at(4, 3), LogIndex(3)));
    // A retry succeeds immediately.
    assert_eq!(responses(&mut node.install(3).0), [Ok(true)]);
}

#[test]
fn snapshot_conflicting_with_committed_entry_is_rejected() {
    let mut node = SingleNode::with_log(&[1, 2, 2]);
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit(LogIndex(2), step));
    assert_eq!(responses(&mut node.install(2).0), [Err(RaftError::EINVAL.number())]);
    node.mark_durable(1);
    assert_eq!(node.state.role(), Role::Error);
}

// SOFAJRaft: FSMCallerTest.testOnSnapshotLoadStale
#[test]
fn fetched_snapshot_is_discarded_if_already_committed() {
    let mut node = SingleNode::with_log(&[1, 3, 3, 3]);
    node.step(NodeState::on_start);
    let (effects, _response) = node.install(3);
    node.step(|state, step| state.commit_as_follower(LogIndex(4), step));
    let mut effects = node.on_event(job_id(&effects), SnapshotEvent::Written(LogIndex(3)));
    assert_eq!(
        (snapshot_actions(&effects), responses(&mut effects)),
        (vec!["discard".to_owned()], vec![Ok(true)])
    );
}

/// Covers the cases of SOFAJRaft's `registerDownloadingSnapshot`.
#[test]
fn concurrent_install_requests_are_arbitrated() {
    let code = RaftError::number;
    let mut node = SingleNode::with_log(&[1]);
    node.step(NodeState::on_start);
    let (first, _first_response) = node.install(5);
    assert_eq!(
        responses(&mut node.install(5).0),
        [Err(code(RaftError::EINTR))],
        "the retry must replace the earlier request"
    );
    assert_eq!(
        responses(&mut node.install(4).0),
        [Err(code(RaftError::EINVAL))],
        "an older snapshot must be rejected during an install"
    );
    let (mut newer_effects, _second_response) = node.install(8);
    assert_eq!(responses(&mut newer_effects), [Err(code(RaftError::EBUSY))]);
    assert_eq!(
        snapshot_actions(&newer_effects),
        ["interrupt"],
        "the older install must be interrupted"
    );
    let cancelled = Status::new(RaftError::ECANCELED, "Cancel the copier manually.");
    let mut failure_effects = node.on_event(job_id(&first), SnapshotEvent::Failed(cancelled));
    assert_eq!(responses(&mut failure_effects), [Err(code(RaftError::ECANCELED))]);
    let (effects, _third_response) = node.install(8);
    assert_eq!(snapshot_actions(&effects), ["fetch 8"]);
    node.on_event(job_id(&effects), SnapshotEvent::Written(LogIndex(8)));
    assert_eq!(snapshot_actions(&node.install(9).0), [""; 0], "publishing must not be interrupted");
}

#[test]
fn install_is_rejected_while_saving_or_if_unsupported() {
    let mut node = SingleNode::with_log(&[1]);
    node.step(NodeState::on_start);
    let save = node.step(|state, step| state.save_snapshot(step));
    assert_eq!(responses(&mut node.install(5).0), [Err(RaftError::EBUSY.number())]);
    node.on_event(job_id(&save), SnapshotEvent::NotSupported);
    assert_eq!(responses(&mut node.install(5).0), [Err(RaftError::EINVAL.number())]);
}

#[test]
fn higher_term_interrupts_snapshot_fetch() {
    let mut node = SingleNode::with_log(&[1]);
    node.step(NodeState::on_start);
    let (_effects, _response) = node.install(5);
    let reason = || crate::reason::Reason::NewLeader(peer(2));
    assert_eq!(
        snapshot_actions(&node.step(|state, step| state.step_down(Term(3), reason(), step))),
        [""; 0]
    );
    assert_eq!(
        snapshot_actions(&node.step(|state, step| state.step_down(Term(4), reason(), step))),
        ["interrupt"]
    );
}

#[test]
fn interrupted_install_is_finished_at_startup() {
    // The log ends before the snapshot.
    let mut short_log = Recovered::empty();
    [1, 3].iter().zip(1..).for_each(|(&term, index)| short_log.push(&data(index, term)));
    let mut node = SingleNode::after_interrupted_install(short_log.clone(), snapshot_meta(9, 3));
    assert_eq!(snapshot_actions(&node.step(NodeState::on_start)), ["reset 10"]);
    assert_eq!(snapshot_actions(&node.mark_durable(1)), ["clearinstallmarker"]);
    assert_eq!((node.state.last_log(), node.state.committed()), (at(9, 3), LogIndex(9)));
    // The log conflicts with the snapshot.
    let mut node = SingleNode::after_interrupted_install(short_log.clone(), snapshot_meta(2, 2));
    assert_eq!(snapshot_actions(&node.step(NodeState::on_start)), ["reset 3"]);
    // The log already matches the snapshot.
    let mut node = SingleNode::after_interrupted_install(short_log, snapshot_meta(2, 3));
    assert_eq!(snapshot_actions(&node.step(NodeState::on_start)), ["clearinstallmarker"]);
    assert_eq!(node.state.last_log(), at(2, 3));
}

/// Returns the seconds until a follower saves a snapshot automatically, or `None` if it saves none
/// within 100 seconds. Its log has 20 entries of 100 bytes, of which `applied` are applied.
fn secs_until_save(applied: u64, configure: impl FnOnce(&mut NodeOptions)) -> Option<u64> {
    let mut recovered = Recovered::empty();
    (1..=20).for_each(|index| recovered.push(&data(index, 3)));
    recovered.bytes = 2000;
    let mut node = SingleNode::without_snapshot(recovered, configure);
    node.step(NodeState::on_start);
    (1..=100).find(|_| {
        node.now = node.now + Duration::from_secs(1);
        let effects = node.step(|state, step| state.after_events(LogIndex(applied), step));
        snapshot_actions(&effects) == ["save"]
    })
}

// SOFAJRaft: SnapshotExecutorTest.testNotDoSnapshotWithIntervalDist,
// SnapshotExecutorTest.testDoSnapshotWithIntervalDist
#[test]
fn snapshot_is_saved_when_enough_entries_are_applied() {
    // The margin is the minimum number of entries that are applied between two snapshots.
    let with_margin = |margin| {
        move |options: &mut NodeOptions| {
            options.snapshot_interval_secs = 10;
            options.snapshot_log_index_margin = margin;
        }
    };
    assert_eq!(secs_until_save(1, with_margin(10)), None);
    assert_eq!(secs_until_save(6, with_margin(5)), Some(10));
    assert_eq!(
        secs_until_save(0, with_margin(0)),
        None,
        "a snapshot must not be saved before any entry is applied"
    );
    assert_eq!(secs_until_save(6, |options| options.snapshot_interval_secs = 0), None);
}

#[test]
fn snapshot_is_saved_when_log_reaches_size_limit() {
    let with_size_limit =
        |bytes| move |options: &mut NodeOptions| options.raft.snapshot_log_bytes = bytes;
    assert_eq!(secs_until_save(20, with_size_limit(2000)), Some(1));
    assert_eq!(secs_until_save(20, with_size_limit(2500)), None);
    assert_eq!(
        secs_until_save(20, with_size_limit(0)),
        None,
        "a limit of zero must disable the trigger"
    );
}

#[test]
fn dropped_snapshot_requests_do_not_accumulate() {
    let mut node = SingleNode::with_log(&[1, 3, 3]);
    node.step(NodeState::on_start);
    let mut request = || {
        let (sender, response) = oneshot::channel();
        node.step(|state, step| {
            state.on_snapshot_request(
                SnapshotPurpose::Backup,
                SnapshotResponder(sender),
                LogIndex(2),
                step,
            );
        });
        response
    };
    let _first = request();
    (0..10).for_each(|_| drop(request()));
    let _last = request();
    assert_eq!(node.state.snapshots.requests.len(), 2);
}

#[test]
fn failed_save_does_not_block_later_saves() {
    let mut node = SingleNode::with_log(&[1, 3, 3]);
    node.step(NodeState::on_start);
    let (sender, _response) = oneshot::channel();
    let save = node.step(|state, step| {
        state.on_snapshot_request(
            SnapshotPurpose::Backup,
            SnapshotResponder(sender),
            LogIndex(2),
            step,
        );
    });
    let disk_full = || Status::new(RaftError::EIO, "no space left");
    let effects = node.on_event(job_id(&save), SnapshotEvent::Failed(disk_full()));
    let is_failure = |effect: &Effect| match effect {
        Effect::RespondSnapshot { result: Err(reason), .. } => reason.status() == disk_full(),
        _ => false,
    };
    assert!(effects.iter().any(is_failure), "{effects:?}");
    let second_save = node.step(|state, step| state.save_snapshot(step));
    assert_eq!(snapshot_actions(&second_save), ["save"]);
    assert_ne!(job_id(&second_save), job_id(&save));
}

#[test]
fn forced_configuration_overrides_snapshot_configuration() {
    let mut node = SingleNode::with_log(&[1, 3, 3]);
    node.step(NodeState::on_start);
    let single_voter: Configuration = "a:1".parse().unwrap();
    let effects = node.step(|state, step| {
        state.on_reset_peers(single_voter.clone(), step).unwrap();
    });
    let saved_meta = effects.into_iter().find_map(|effect| match effect {
        Effect::Write { write: Write::Meta(meta), .. } => Some(meta),
        _ => None,
    });
    // Restart from a snapshot at index 3. A snapshot does not store the index of its configuration
    // entry, so its configuration can appear to be newer than the forced one.
    let snapshot =
        OpenedSnapshot { supported: true, last: snapshot_meta(3, 3), ..Default::default() };
    let (recovered, options) = (Recovered::empty_after(LogIndex(3)), NodeOptions::default());
    let restarted_node = SingleNode::open(
        *saved_meta.expect("the metadata must be saved"),
        recovered,
        snapshot,
        options,
    );
    assert_eq!(restarted_node.state.conf().conf, single_voter);
}

/// Returns a node that has committed four entries and whose state machine has halted at entry 2.
fn halted_node() -> SingleNode {
    let mut node = SingleNode::with_log(&[3; 4]);
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit(LogIndex(4), step));
    let reason = Status::new(RaftError::ESTATEMACHINE, "injected apply error");
    node.step(|state, step| state.on_halted(Halted::new(LogIndex(2), reason), step));
    node
}

#[test]
fn halted_node_does_not_fetch_snapshot_covered_by_log() {
    let (mut effects, _response) = halted_node().install(3);
    assert_eq!(responses(&mut effects), [Ok(true)]);
    assert_eq!(snapshot_actions(&effects), [""; 0]);
}

#[test]
fn idle_leader_replaces_corrupt_snapshot() {
    let last = ConfigurationEntry { conf: "a:1".parse().unwrap(), ..snapshot_meta(3, 3) };
    let snapshot = OpenedSnapshot { supported: true, last, ..Default::default() };
    let mut node = SingleNode::recover(Recovered::empty_after(LogIndex(3)), snapshot, |_| {});
    // Persists and applies everything, and returns whether the node starts to save a snapshot.
    let saves = |node: &mut SingleNode| {
        (0..3).any(|_| {
            node.now = node.now + Duration::from_millis(100);
            node.step(|state, step| state.on_durable(state.persist.writes.last_write_id(), step));
            let effects = node.step(|state, step| state.after_events(state.committed(), step));
            snapshot_actions(&effects).contains(&"save".to_owned())
        })
    };
    node.step(NodeState::on_start);
    assert!(!saves(&mut node));
    assert_eq!((node.state.role, node.state.committed()), (Role::Leader, LogIndex(4)));
    node.state.snapshots.push(at(4, 4), /* bytes */ 0);
    node.step(|state, step| state.on_snapshot_corrupt(LogIndex(3), "flipped".into(), step));
    assert!(!saves(&mut node), "a newer snapshot has already replaced this one");
    node.step(|state, step| state.on_snapshot_corrupt(LogIndex(4), "flipped".into(), step));
    assert!(saves(&mut node));
    assert_eq!(node.state.log.last().index, LogIndex(5));
}

#[test]
fn keeps_unpersisted_entry_that_commits_during_install() {
    let mut node = SingleNode::with_log(&[1, 3, 3]);
    node.step(NodeState::on_start);
    node.append(4);
    let (effects, _response) = node.install(4);
    let job_id = job_id(&effects);
    node.on_event(job_id, SnapshotEvent::Written(LogIndex(4)));
    node.step(|state, step| state.commit_as_follower(LogIndex(4), step));
    node.on_event(job_id, SnapshotEvent::Published { last: snapshot_meta(4, 3), bytes: 5 });
    node.now = node.now + Duration::from_secs(1);
    let effects = node.step(|state, step| state.after_events(LogIndex(4), step));
    assert_eq!(snapshot_actions(&effects), ["compact 4"]);
}

#[test]
fn second_install_is_published_after_marker_of_first_is_cleared() {
    let mut node = SingleNode::with_log(&[1]);
    node.step(NodeState::on_start);
    let first = job_id(&node.install(9).0);
    node.on_event(first, SnapshotEvent::Written(LogIndex(9)));
    node.on_event(first, SnapshotEvent::Published { last: snapshot_meta(9, 3), bytes: 1 });
    node.on_event(first, SnapshotEvent::Loaded);

    // The log reset of the first install is not durable yet.
    let second = job_id(&node.install(22).0);
    let mut effects = node.on_event(second, SnapshotEvent::Written(LogIndex(22)));
    effects.extend(node.mark_durable(node.state.persist.writes.last_write_id().0));
    assert_eq!(
        snapshot_actions(&effects),
        ["clearinstallmarker", "publish { is_from_leader: true }"]
    );
}
