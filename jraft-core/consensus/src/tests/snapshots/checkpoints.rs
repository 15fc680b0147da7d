//! When a node whose state is in a database saves checkpoints, and can export.

use super::*;
use crate::snapshot::checkpoint::{DatabaseState, OpenedDatabase};

/// Returns a follower with 20 committed entries of `mib` MiB, whose database holds `index`.
fn follower(mib: u64, index: u64) -> SingleNode {
    let mut recovered = Recovered::empty();
    (1..=20).for_each(|index| recovered.push(&data(index, 3)));
    recovered.bytes = (20 * mib) << 20;
    let state = DatabaseState::Current;
    let database = Some(OpenedDatabase { last: data(index, 3).id, state, has_checkpoint: false });
    let snapshot = OpenedSnapshot { supported: true, database, ..Default::default() };
    let mut node = SingleNode::recover(recovered, snapshot, |_| {});
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit_as_follower(LogIndex(20), step));
    node
}

fn starts_save(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::SaveSnapshot(_)))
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
    assert!(!starts_save(&follower(1, 0).iterate_after(1, 20)));
    let mut node = follower(2, 15);
    assert!(!starts_save(&node.iterate_after(1, 14)));
    assert!(matches!(
        node.request_backup(14)[..],
        [Effect::RespondSnapshot { result: Err(_), .. }]
    ));
    assert!(starts_save(&node.iterate_after(1, 15)));
}

#[test]
fn running_checkpoint_serves_request_and_is_not_kept_as_backup() {
    let mut node = follower(2, 0);
    let checkpoint = node.iterate_after(1, 20);
    assert!(node.request_backup(20).is_empty());
    let effects = node.publish(&checkpoint);
    assert!(matches!(effects[..], [Effect::RespondSnapshot { result: Ok(_), .. }]), "{effects:?}");
    assert_eq!(snapshot_actions(&node.iterate_after(3600, 20)), ["compact 21"]);
}

#[test]
fn only_failed_save_delays_snapshot_for_peer() {
    let mut node = follower(2, 0);
    let disk_full = || SnapshotEvent::Failed(Status::new(RaftError::EIO, "no space left"));
    let (install, _response) = node.install(30);
    node.on_event(job_id(&install), disk_full());
    assert!(node.state.can_provide_snapshot(node.now));

    let save = node.request_backup(20);
    node.on_event(job_id(&save), disk_full());
    assert!(!node.state.can_provide_snapshot(node.now));
}
