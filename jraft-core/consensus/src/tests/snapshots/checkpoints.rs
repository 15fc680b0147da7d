//! When a node whose state machine is on disk saves checkpoints and full snapshots.

use super::*;
use crate::snapshot::checkpoint::{Database, DatabaseState};

/// Returns a follower with 20 committed entries of `mib` MiB, whose database holds `index`.
fn follower(mib: u64, index: u64) -> SingleNode {
    let mut recovered = Recovered::empty();
    (1..=20).for_each(|index| recovered.push(&data(index, 3)));
    recovered.bytes = (20 * mib) << 20;
    let state = DatabaseState::Current;
    let database = Some(Database { last: data(index, 3).id, state, has_checkpoint: false });
    let snapshot = OpenedSnapshot { supported: true, database, ..Default::default() };
    let mut node = SingleNode::recover(recovered, snapshot, |_| {});
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit_as_follower(LogIndex(20), step));
    node
}

fn saved_kind(effects: &[Effect]) -> Option<SnapshotKind> {
    effects.iter().find_map(|effect| match effect {
        Effect::SaveSnapshot(_, kind) => Some(*kind),
        _ => None,
    })
}

impl SingleNode {
    fn iterate_after(&mut self, secs: u64, applied: u64) -> Vec<Effect> {
        self.now = self.now + Duration::from_secs(secs);
        self.step(|state, step| state.after_events(LogIndex(applied), step))
    }

    fn request_backup(&mut self, applied: u64) -> Vec<Effect> {
        let responder = SnapshotResponder(oneshot::channel().0);
        self.step(|state, step| {
            state.on_snapshot_request(SnapshotPurpose::Backup, responder, LogIndex(applied), step);
        })
    }

    fn publish(&mut self, save: &[Effect]) -> Vec<Effect> {
        self.on_event(job_id(save), SnapshotEvent::Written(LogIndex(20)));
        self.on_event(
            job_id(save),
            SnapshotEvent::Published { last: snapshot_meta(20, 3), bytes: 9 },
        )
    }
}

#[test]
fn checkpoint_is_due_after_32_mib_but_not_during_replay() {
    assert_eq!(saved_kind(&follower(1, 0).iterate_after(1, 20)), None);
    let mut node = follower(2, 15);
    assert_eq!(saved_kind(&node.iterate_after(1, 14)), None);
    assert!(matches!(
        node.request_backup(14)[..],
        [Effect::RespondSnapshot { result: Err(_), .. }]
    ));
    assert_eq!(saved_kind(&node.iterate_after(1, 15)), Some(SnapshotKind::Checkpoint));
}

#[test]
fn backup_requested_during_checkpoint_follows_it_and_is_kept_for_an_hour() {
    let mut node = follower(2, 0);
    let checkpoint = node.iterate_after(1, 20);
    assert!(node.request_backup(20).is_empty());
    let full = node.publish(&checkpoint);
    assert!(matches!(full[..], [Effect::SaveSnapshot(_, SnapshotKind::Full)]), "{full:?}");
    assert!(matches!(node.publish(&full)[..], [_, Effect::RespondSnapshot { result: Ok(_), .. }]));
    assert_eq!(snapshot_actions(&node.iterate_after(3599, 20)), ["compact 21"]);
    assert_eq!(
        snapshot_actions(&node.iterate_after(1, 20)),
        ["releasebackup", "release(logindex(20))"]
    );
    assert_eq!(saved_kind(&node.request_backup(20)), Some(SnapshotKind::Full));
}

#[test]
fn checkpoint_suspends_save_for_peer_whose_entries_are_retained() {
    let mut node = follower(2, 0);
    let started = |effects: Vec<Effect>, expected| match effects[..] {
        [Effect::SaveSnapshotForTransfer(job_id, kind)] if kind == expected => job_id,
        _ => panic!("{effects:?}"),
    };
    let published = |index| SnapshotEvent::Published { last: snapshot_meta(index, 3), bytes: 9 };
    assert!(!node.state.snapshots.has_copy_for_peers());
    let full = started(node.step(NodeState::save_snapshot_for_transfer), SnapshotKind::Full);
    let checkpoint = started(node.iterate_after(1, 20), SnapshotKind::Checkpoint);
    assert!(node.on_event(full, SnapshotEvent::Written(LogIndex(10))).is_empty());
    node.on_event(checkpoint, SnapshotEvent::Written(LogIndex(20)));
    assert_eq!(job_id(&node.on_event(checkpoint, published(20))), full);
    assert_eq!(node.state.snapshots.covered(), LogIndex::ZERO);
    assert!(node.state.snapshots.has_copy_for_peers());
    node.on_event(full, published(10));
    assert!(node.state.snapshots.has_copy_for_peers());
}

#[test]
fn only_failed_save_delays_snapshot_for_peer() {
    let mut node = follower(2, 0);
    let disk_full = || SnapshotEvent::Failed(Status::new(RaftError::EIO, "no space left"));
    let (install, _response) = node.install(30);
    node.on_event(job_id(&install), disk_full());
    assert!(node.state.can_save_full_snapshot(node.now));

    let save = node.request_backup(20);
    node.on_event(job_id(&save), disk_full());
    assert!(!node.state.can_save_full_snapshot(node.now));
}
