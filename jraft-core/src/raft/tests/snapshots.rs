//! Snapshots: saving, publishing, compaction and concurrent install requests.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{EntryBatch, InstallSnapshotRequest, RaftResponse};
use jraft_spi::storage::{RaftMeta, Recovered};
use jraft_spi::{
    Configuration, ConfigurationEntry, LogIndex, NodeId, NodeOptions, RaftError, Status, Term,
};
use tokio::sync::oneshot;

use super::support::{at, data, peer, reply_to};
use crate::node_status::{Halted, Role};
use crate::raft::state::effect::{
    Effect, LogChange, SnapshotEvent, SnapshotResponder, SnapshotWork, Step, Write,
};
use crate::raft::state::ids::{JobId, WriteId};
use crate::raft::state::log::EntrySlice;
use crate::raft::state::node_state::{NodeState, RecoveredState};
use crate::raft::state::setup::Setup;
use crate::raft::state::snapshot::OpenedSnapshot;

/// A single node whose effects the test inspects instead of executing them.
struct SingleNode {
    state: NodeState,
    now: MonoTime,
}

type ResponseReceiver = oneshot::Receiver<Result<RaftResponse, Status>>;

fn members(index: u64, term: u64) -> ConfigurationEntry {
    ConfigurationEntry {
        conf: "a:1,b:1,c:1".parse().unwrap(),
        id: at(index, term),
        ..Default::default()
    }
}

impl SingleNode {
    /// Creates a follower in term 3 whose log has entries of these `terms` after `snapshot`.
    fn new(snapshot: ConfigurationEntry, terms: &[u64], installed: bool) -> Self {
        let mut recovered = Recovered::empty_after(snapshot.id.index);
        for (index, &term) in (snapshot.id.index.0 + 1..).zip(terms) {
            recovered.push(&data(index, term));
        }
        Self::from(recovered, snapshot, installed)
    }

    fn from(recovered: Recovered, last: ConfigurationEntry, installed: bool) -> Self {
        Self::with(recovered, last, installed, |_| {})
    }

    fn with(
        recovered: Recovered,
        last: ConfigurationEntry,
        installed: bool,
        change: impl FnOnce(&mut NodeOptions),
    ) -> Self {
        let mut options = NodeOptions::default();
        options.raft.log_retention_bytes = 0;
        change(&mut options);
        let meta = RaftMeta::new(Term(3), None);
        let snapshot = OpenedSnapshot { supported: true, last, installed, ..Default::default() };
        Self::open(meta, recovered, snapshot, options)
    }

    fn open(
        meta: RaftMeta,
        recovered: Recovered,
        snapshot: OpenedSnapshot,
        options: NodeOptions,
    ) -> Self {
        let initial_conf = "a:1,b:1,c:1".parse().unwrap();
        let opened = RecoveredState { meta, recovered, initial_conf, snapshot };
        let (id, now) = (NodeId::new("g".parse().unwrap(), peer(0)), MonoTime::from_nanos(1));
        let state = NodeState::new(Setup::new(id, options.into()), opened, now);
        Self { state, now }
    }

    fn step(&mut self, decide: impl FnOnce(&mut NodeState, &mut Step)) -> Vec<Effect> {
        let mut step = Step { now: self.now, effects: Vec::new() };
        decide(&mut self.state, &mut step);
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

    fn install(&mut self, index: u64) -> (Vec<Effect>, ResponseReceiver) {
        let (reply, response) = reply_to();
        let request = InstallSnapshotRequest {
            cluster_id: Default::default(),
            group: "g".parse().unwrap(),
            server: peer(1),
            peer: peer(0),
            term: Term(3),
            last: members(index, 3).into(),
            uri: "remote://b:1/7".parse().unwrap(),
        };
        let effects =
            self.step(|state, step| state.on_install_snapshot(request, reply, step.now, step));
        (effects, response)
    }

    fn on_event(&mut self, job: JobId, event: SnapshotEvent) -> Vec<Effect> {
        self.step(|state, step| state.on_snapshot_event(job, event, step))
    }

    /// Reports that all writes up to `write_id` are durable.
    fn sync(&mut self, write_id: u64) -> Vec<Effect> {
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

/// Describes the effects that concern snapshots.
fn work(effects: &[Effect]) -> Vec<String> {
    let works = effects.iter().filter_map(|effect| match effect {
        Effect::SaveState(_) => Some("save".to_owned()),
        Effect::LoadState(_) => Some("load".to_owned()),
        Effect::StopFetch(_) => Some("interrupt".to_owned()),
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
    works.collect()
}

fn job(effects: &[Effect]) -> JobId {
    let number = effects.iter().find_map(|effect| match effect {
        Effect::SaveState(number) | Effect::Snapshot(number, _) => Some(*number),
        _ => None,
    });
    number.expect("a snapshot job")
}

#[test]
fn snapshot_is_published_once_log_is_durable_to_its_index() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1, 3, 3], false);
    node.step(NodeState::on_start);
    for index in [4, 5] {
        node.append(index);
    }
    let (sender, mut response) = oneshot::channel();
    let effects = node.step(|state, step| {
        state.on_snapshot_request(SnapshotResponder(sender), LogIndex(4), step);
    });
    assert_eq!(work(&effects), ["save"]);
    let job = job(&effects);
    let written = SnapshotEvent::Written(LogIndex(4));
    assert_eq!(work(&node.on_event(job, written)), [""; 0], "entry 4 is not durable yet");
    assert_eq!(
        work(&node.sync(1)),
        ["publish { installed: false }"],
        "entry 5 need not be durable"
    );
    assert!(response.try_recv().is_err());
    let done = node.on_event(job, SnapshotEvent::Published { last: members(4, 3), bytes: 9 });
    assert!(
        matches!(&done[..], [Effect::RespondSnapshot { result: Ok(last), .. }] if *last == at(4, 3))
    );
    assert_eq!(node.state.snapshot(), at(4, 3));
    assert!(
        node.on_event(job, SnapshotEvent::Written(LogIndex(4))).is_empty(),
        "a stale event is ignored"
    );
}

#[test]
fn log_is_compacted_only_up_to_snapshot() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1, 3, 3], false);
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit_as_follower(LogIndex(3), step));
    let save = node.step(|state, step| state.save_snapshot(step));
    node.on_event(job(&save), SnapshotEvent::Written(LogIndex(2)));
    node.on_event(job(&save), SnapshotEvent::Published { last: members(2, 3), bytes: 9 });
    node.now = node.now + Duration::from_secs(1);
    let effects = node.step(|state, step| state.on_iteration_end(LogIndex(3), step));
    assert_eq!(work(&effects), ["compact 3"]);
    node.now = node.now + Duration::from_secs(1);
    assert_eq!(work(&node.step(|state, step| state.on_iteration_end(LogIndex(3), step))), [""; 0]);
}

#[test]
fn install_replaces_shorter_log_and_responds_when_durable() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1, 3], false);
    node.step(NodeState::on_start);
    let (mut effects, _response) = node.install(9);
    assert_eq!((work(&effects), responses(&mut effects)), (vec!["fetch 9".to_owned()], vec![]));
    let job = job(&effects);
    assert_eq!(
        work(&node.on_event(job, SnapshotEvent::Written(LogIndex(9)))),
        ["publish { installed: true }"]
    );
    let effects = node.on_event(job, SnapshotEvent::Published { last: members(9, 3), bytes: 5 });
    assert_eq!(work(&effects), ["reset 10", "load"]);
    assert_eq!((node.state.last_log(), node.state.committed()), (at(9, 3), LogIndex(9)));
    let mut loaded = node.on_event(job, SnapshotEvent::Loaded);
    assert_eq!(responses(&mut loaded), [], "the log reset is not durable yet");
    let mut durable = node.sync(1);
    assert_eq!(work(&durable), ["clearmarker"]);
    assert_eq!(responses(&mut durable), [Ok(true)]);
}

#[test]
fn install_keeps_later_log_entries() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1, 3, 3, 3], false);
    node.step(NodeState::on_start);
    let (effects, _response) = node.install(3);
    let job = job(&effects);
    node.on_event(job, SnapshotEvent::Written(LogIndex(3)));
    let effects = node.on_event(job, SnapshotEvent::Published { last: members(3, 3), bytes: 5 });
    assert_eq!(work(&effects), ["clearmarker", "load"]);
    assert_eq!((node.state.last_log(), node.state.committed()), (at(4, 3), LogIndex(3)));
    // A retry succeeds immediately.
    assert_eq!(responses(&mut node.install(3).0), [Ok(true)]);
}

#[test]
fn snapshot_conflicting_with_committed_entry_is_rejected() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1, 2, 2], false);
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit(LogIndex(2), step));
    assert_eq!(responses(&mut node.install(2).0), [Err(RaftError::EINVAL.number())]);
    node.sync(1);
    assert_eq!(node.state.role(), Role::Error);
}

#[test]
fn install_is_discarded_if_commit_index_passes_it() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1, 3, 3, 3], false);
    node.step(NodeState::on_start);
    let (effects, _response) = node.install(3);
    node.step(|state, step| state.commit_as_follower(LogIndex(4), step));
    let mut effects = node.on_event(job(&effects), SnapshotEvent::Written(LogIndex(3)));
    assert_eq!(
        (work(&effects), responses(&mut effects)),
        (vec!["discard".to_owned()], vec![Ok(true)])
    );
}

/// Covers the cases of SOFAJRaft's `registerDownloadingSnapshot`.
#[test]
fn concurrent_install_requests_are_arbitrated() {
    let code = RaftError::number;
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1], false);
    node.step(NodeState::on_start);
    let (first, _one) = node.install(5);
    assert_eq!(
        responses(&mut node.install(5).0),
        [Err(code(RaftError::EINTR))],
        "the retry replaces the earlier request"
    );
    assert_eq!(
        responses(&mut node.install(4).0),
        [Err(code(RaftError::EINVAL))],
        "a newer install is in progress"
    );
    let (mut newer, _two) = node.install(8);
    assert_eq!(responses(&mut newer), [Err(code(RaftError::EBUSY))]);
    assert_eq!(work(&newer), ["interrupt"], "the older install is interrupted");
    let cancelled = Status::new(RaftError::ECANCELED, "Cancel the copier manually.");
    let mut ended = node.on_event(job(&first), SnapshotEvent::Failed(cancelled));
    assert_eq!(responses(&mut ended), [Err(code(RaftError::ECANCELED))]);
    let (effects, _three) = node.install(8);
    assert_eq!(work(&effects), ["fetch 8"]);
    node.on_event(job(&effects), SnapshotEvent::Written(LogIndex(8)));
    assert_eq!(work(&node.install(9).0), [""; 0], "publishing is not interrupted");
}

#[test]
fn install_is_rejected_while_saving_or_if_unsupported() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1], false);
    node.step(NodeState::on_start);
    let save = node.step(|state, step| state.save_snapshot(step));
    assert_eq!(responses(&mut node.install(5).0), [Err(RaftError::EBUSY.number())]);
    node.on_event(job(&save), SnapshotEvent::NotSupported);
    assert_eq!(responses(&mut node.install(5).0), [Err(RaftError::EINVAL.number())]);
}

#[test]
fn higher_term_interrupts_snapshot_fetch() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1], false);
    node.step(NodeState::on_start);
    let (_effects, _response) = node.install(5);
    let reason = || crate::raft::state::reason::Reason::NewLeader(peer(2));
    assert_eq!(work(&node.step(|state, step| state.step_down(Term(3), reason(), step))), [""; 0]);
    assert_eq!(
        work(&node.step(|state, step| state.step_down(Term(4), reason(), step))),
        ["interrupt"]
    );
}

#[test]
fn interrupted_install_is_finished_at_startup() {
    // The log ends before the snapshot.
    let mut short = Recovered::empty();
    [1, 3].iter().zip(1..).for_each(|(&term, index)| short.push(&data(index, term)));
    let mut node = SingleNode::from(short.clone(), members(9, 3), true);
    assert_eq!(work(&node.step(NodeState::on_start)), ["reset 10"]);
    assert_eq!(work(&node.sync(1)), ["clearmarker"]);
    assert_eq!((node.state.last_log(), node.state.committed()), (at(9, 3), LogIndex(9)));
    // The log conflicts with the snapshot.
    let mut node = SingleNode::from(short.clone(), members(2, 2), true);
    assert_eq!(work(&node.step(NodeState::on_start)), ["reset 3"]);
    // The log already matches the snapshot.
    let mut node = SingleNode::from(short, members(2, 3), true);
    assert_eq!(work(&node.step(NodeState::on_start)), ["clearmarker"]);
    assert_eq!(node.state.last_log(), at(2, 3));
}

/// Returns the seconds until a follower with 20 entries of 100 bytes saves a snapshot
/// automatically, or `None` if it saves none within 100 seconds.
fn saves_after(applied: u64, change: impl FnOnce(&mut NodeOptions)) -> Option<u64> {
    let mut recovered = Recovered::empty();
    (1..=20).for_each(|index| recovered.push(&data(index, 3)));
    recovered.bytes = 2000;
    let mut node = SingleNode::with(recovered, ConfigurationEntry::default(), false, change);
    node.step(NodeState::on_start);
    (1..=100).find(|_| {
        node.now = node.now + Duration::from_secs(1);
        let effects = node.step(|state, step| state.on_iteration_end(LogIndex(applied), step));
        work(&effects) == ["save"]
    })
}

#[test]
fn snapshot_is_saved_when_enough_entries_are_applied() {
    let with = |margin| {
        move |options: &mut NodeOptions| {
            options.snapshot_interval_secs = 10;
            options.snapshot_log_index_margin = margin;
        }
    };
    assert_eq!(saves_after(1, with(10)), None);
    assert_eq!(saves_after(6, with(5)), Some(10));
    assert_eq!(saves_after(0, with(0)), None, "there is nothing to save");
    assert_eq!(saves_after(6, |options| options.snapshot_interval_secs = 0), None);
}

#[test]
fn snapshot_is_saved_when_log_reaches_size_limit() {
    let with = |bytes| move |options: &mut NodeOptions| options.raft.snapshot_log_bytes = bytes;
    assert_eq!(saves_after(20, with(2000)), Some(1));
    assert_eq!(saves_after(20, with(2500)), None);
    assert_eq!(saves_after(20, with(0)), None, "disabled");
}

#[test]
fn failed_save_does_not_block_later_saves() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1, 3, 3], false);
    node.step(NodeState::on_start);
    let (sender, _response) = oneshot::channel();
    let save = node.step(|state, step| {
        state.on_snapshot_request(SnapshotResponder(sender), LogIndex(2), step);
    });
    let full = || Status::new(RaftError::EIO, "no space left");
    let effects = node.on_event(job(&save), SnapshotEvent::Failed(full()));
    let is_failure = |effect: &Effect| match effect {
        Effect::RespondSnapshot { result: Err(reason), .. } => reason.status() == full(),
        _ => false,
    };
    assert!(effects.iter().any(is_failure), "{effects:?}");
    let again = node.step(|state, step| state.save_snapshot(step));
    assert_eq!(work(&again), ["save"]);
    assert_ne!(job(&again), job(&save));
}

#[test]
fn forced_configuration_overrides_snapshot_configuration() {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[1, 3, 3], false);
    node.step(NodeState::on_start);
    let alone: Configuration = "a:1".parse().unwrap();
    let effects = node.step(|state, step| {
        state.on_reset_peers(alone.clone(), step).unwrap();
    });
    let saved = effects.into_iter().find_map(|effect| match effect {
        Effect::Write { write: Write::Meta(meta), .. } => Some(meta),
        _ => None,
    });
    // A snapshot stores the configuration at its last index, but not the index of the configuration
    // entry.
    let snapshot = OpenedSnapshot { supported: true, last: members(3, 3), ..Default::default() };
    let (recovered, options) = (Recovered::empty_after(LogIndex(3)), NodeOptions::default());
    let again =
        SingleNode::open(saved.expect("the metadata is saved"), recovered, snapshot, options);
    assert_eq!(again.state.conf().conf, alone);
}

/// Returns a node that has committed four entries and whose state machine has halted at entry 2.
fn halted() -> SingleNode {
    let mut node = SingleNode::new(ConfigurationEntry::default(), &[3; 4], false);
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit(LogIndex(4), step));
    let reason = Status::new(RaftError::ESTATEMACHINE, "too new");
    node.step(|state, step| state.on_halted(Halted::new(LogIndex(2), reason), step));
    node
}

#[test]
fn halted_node_does_not_fetch_snapshot_covered_by_log() {
    let (mut effects, _response) = halted().install(3);
    assert_eq!(responses(&mut effects), [Ok(true)]);
    assert_eq!(work(&effects), [""; 0]);
}
