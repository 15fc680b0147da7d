//! Compaction in a log that is shared with other groups: the group's share, and corrupt entries.

use super::*;
use crate::event::Event;
use crate::log::LogShare;

/// Returns a follower with 20 committed entries of 1 MiB, and the default retention of 64 MiB.
fn follower() -> SingleNode {
    follower_with(20, |_| {})
}

fn follower_with(committed: u64, configure: impl FnOnce(&mut NodeOptions)) -> SingleNode {
    let mut recovered = Recovered::empty();
    (1..=20).for_each(|index| recovered.push(&data(index, 3)));
    recovered.bytes = 20 << 20;
    let mut node = SingleNode::without_snapshot(recovered, |options| {
        *options = Default::default();
        configure(options);
    });
    node.step(NodeState::on_start);
    node.step(|state, step| state.commit_as_follower(LogIndex(committed), step));
    node
}

fn share(mib: u64) -> Event {
    Event::LogShare(Some(LogShare { bytes: mib << 20, limits_peers: false, is_exhausted: true }))
}

impl SingleNode {
    /// Handles `event`, and then checks for a due snapshot or compaction.
    fn check_after(&mut self, event: Event, applied: u64) -> Vec<Effect> {
        self.now = self.now + Duration::from_secs(1);
        self.step(|state, step| {
            state.handle_event(event, step);
            state.after_events(LogIndex(applied), step);
        })
    }

    /// Completes the save that `effects` started, and returns the compaction that follows.
    fn finish_save(&mut self, effects: &[Effect]) -> Vec<String> {
        self.on_event(job_id(effects), SnapshotEvent::Written(LogIndex(20)));
        let published = SnapshotEvent::Published { last: snapshot_meta(20, 3), bytes: 9 };
        self.on_event(job_id(effects), published);
        snapshot_actions(&self.check_after(Event::Tasks, 20))
    }
}

#[test]
fn group_over_its_share_saves_and_retains_a_quarter() {
    let mut node = follower();
    assert_eq!(snapshot_actions(&node.check_after(Event::LogShare(None), 20)), [""; 0]);
    assert_eq!(snapshot_actions(&node.check_after(share(64), 20)), [""; 0]);
    let save = node.check_after(share(8), 20);
    assert!(node.state.is_log_full());
    assert_eq!(node.finish_save(&save), ["compact 19"]);
    assert!(!node.state.is_log_full());
}

#[test]
fn group_rejects_entries_at_twice_its_share_once_margin_is_used_up() {
    let within_margin = || {
        Event::LogShare(Some(LogShare { bytes: 8 << 20, limits_peers: false, is_exhausted: false }))
    };
    let mut node = follower();
    for (event, is_full) in [
        (share(10), false),
        (within_margin(), false),
        (share(8), true),
        (within_margin(), true),
        (Event::LogShare(None), false),
    ] {
        node.check_after(event, 20);
        assert_eq!(node.state.is_log_full(), is_full);
    }
}

#[test]
fn uncommitted_entries_cause_no_backpressure() {
    let mut node = follower_with(5, |_| {});
    node.check_after(share(4), 5);
    assert!(!node.state.is_log_full());
}

#[test]
fn backpressure_does_not_wait_for_margin_of_entries() {
    let mut node = follower_with(20, |options| {
        options.snapshot_log_index_margin = 1000;
    });
    node.state.snapshots.push(at(1, 3), /* bytes */ 0);
    node.check_after(share(8), 20);
    let save = node.check_after(Event::Tasks, 20);
    assert_eq!(node.finish_save(&save), ["compact 19"]);
}

#[test]
fn compacts_past_corrupt_entry_once_it_is_applied() {
    let mut node = follower();
    assert_eq!(snapshot_actions(&node.check_after(Event::LogCorrupt(LogIndex(7)), 6)), [""; 0]);
    let save = node.check_after(Event::Tasks, 20);
    assert_eq!(node.finish_save(&save), ["compact 8"]);
}
