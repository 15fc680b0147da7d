//! When the receiver of a streamed snapshot may discard its database.

use super::*;
use crate::snapshot::checkpoint::{DatabaseState, OpenedDatabase};

const JOB: JobId = JobId(1);

/// Returns a follower of a `StoredApp` that has five entries, of which its database holds two.
fn follower() -> SingleNode {
    let mut recovered = Recovered::empty();
    (1..=5).for_each(|index| recovered.push(&data(index, 3)));
    let state = DatabaseState::Current;
    let database = Some(OpenedDatabase { last: data(2, 3).id, state, has_checkpoint: false });
    let snapshot = OpenedSnapshot { supported: true, database, ..Default::default() };
    let mut node = SingleNode::recover(recovered, snapshot, |_| {});
    node.step(NodeState::on_start);
    node
}

#[test]
fn follower_that_has_last_entry_keeps_its_database() {
    let mut node = follower();
    node.install(5);
    assert!(node.state.snapshots.is_idle());

    // The entry arrives after the download has started.
    node.install(6);
    node.append(6);
    let effects = node.on_event(JOB, SnapshotEvent::ReadyToImport);
    assert!(matches!(effects[..], [Effect::CancelSnapshot(JOB)]), "{effects:?}");
    assert_eq!(node.state.lost_checkpoint(), None);
}

#[test]
fn follower_has_no_database_from_import_until_install_succeeds() {
    let mut node = follower();
    node.install(9);
    assert_eq!(node.state.lost_checkpoint(), None, "no data has arrived yet");
    let effects = node.on_event(JOB, SnapshotEvent::ReadyToImport);
    assert!(matches!(effects[..], [Effect::ImportDatabase(JOB)]), "{effects:?}");

    node.on_event(JOB, SnapshotEvent::Failed(Status::new(RaftError::EIO, "no connection")));
    node.step(|state, step| state.commit_as_follower(LogIndex(5), step));
    assert_eq!(node.state.lost_checkpoint(), Some(LogIndex(2)));
    assert!(!node.state.can_save_snapshot(node.now));
    assert!(node.state.lost_database_reason().unwrap().to_string().contains("no connection"));

    // Its log is now of no use without a snapshot.
    node.install(5);
    assert!(node.state.snapshots.is_installing());
}

#[test]
fn corrupt_database_is_discarded_only_during_offer() {
    for is_offered in [false, true] {
        let mut node = follower();
        node.step(|state, step| state.on_database_corrupt("page 7".to_owned(), step));
        node.state.set_repair_offered(true, MonoTime::ZERO);
        let (effects, _) = node.install(if is_offered { 5 } else { 9 });
        let keeps_it_if_there_is_room = |effect: &Effect| {
            matches!(
                effect,
                Effect::Snapshot(_, SnapshotWork::Fetch { has_own_database: true, .. })
            )
        };
        assert!(effects.iter().any(keeps_it_if_there_is_room), "{effects:?}");

        node.state.set_repair_offered(is_offered, MonoTime::ZERO);
        let effects = node.on_event(JOB, SnapshotEvent::ReadyToImport);
        assert_eq!(matches!(effects[..], [Effect::ImportDatabase(JOB)]), is_offered);
    }
}
