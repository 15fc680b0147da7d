//! Tests of [`DurabilityTracker`], which tracks what a node wrote to its disk and which part is
//! durable. It reports a violation of invariant `crash_recovery` if a node restarts in a state that
//! no crash could produce.
//!
//! Disk operations are numbered. `on_log_flushed`, `on_log_synced`, `on_log_opened` and the
//! corresponding snapshot and metadata methods take the number of the latest disk operation.
//! Initially, every operation counts as durable; after `make_durable_below(n)`, only those numbered
//! below `n` do. The `on_*_opened` methods receive what a restarted node recovered.
//!
//! `entries(n, terms)` returns entries with these terms that follow index `n`.
//! `fingerprint(index, term, data)` identifies one entry. The data of all entries is "x".

use crate::checks::support::{FakeDisk, entries, fingerprint, peer};

use super::*;

fn tracker_and_disk() -> (DurabilityTracker, FakeDisk) {
    let disk = FakeDisk::default();
    (DurabilityTracker::new(disk.clone()), disk)
}

/// Returns the term of each entry in the durable log.
fn terms(tracker: &mut DurabilityTracker) -> Vec<u64> {
    tracker.durable_log().fingerprints.iter().map(|fingerprint| fingerprint.id.term.0).collect()
}

fn disk_log(fingerprints: &[Fingerprint]) -> DiskLog {
    DiskLog::new(LogIndex(1), fingerprints.to_vec())
}

#[test]
fn flushed_entries_are_durable_if_power_cannot_fail() {
    let (mut tracker, disk) = tracker_and_disk();
    disk.make_durable_below(0);
    tracker.on_log_appended(&entries(0, &[1, 1]));
    tracker.on_log_flushed(5, &Ok(()));
    assert!(terms(&mut tracker).is_empty(), "a flush must not be durable while power can fail");
    tracker.assume_no_power_loss();
    tracker.on_log_flushed(5, &Ok(()));
    assert_eq!(terms(&mut tracker), [1, 1]);
    tracker.on_log_appended(&entries(2, &[1]));
    assert_eq!(terms(&mut tracker), [1, 1]);
}

#[test]
fn entry_is_durable_after_fsync() {
    let (mut tracker, disk) = tracker_and_disk();
    disk.make_durable_below(5);
    tracker.on_log_appended(&entries(0, &[1, 1]));
    tracker.on_log_synced(5, &Ok(()));
    assert!(terms(&mut tracker).is_empty());
    disk.make_durable_below(6);
    assert_eq!(terms(&mut tracker), [1, 1]);
    assert_eq!(tracker.durable_term_at(LogIndex(3)), None);
    assert_eq!(tracker.durable_term_at(LogIndex(0)), Some(Term::ZERO));
}

#[test]
fn entries_being_truncated_are_not_durable() {
    let (mut tracker, disk) = tracker_and_disk();
    tracker.on_log_appended(&entries(0, &[1, 1, 1]));
    tracker.on_log_synced(1, &Ok(()));
    tracker.on_log_truncated(/* last_kept */ LogIndex(1));
    tracker.on_log_appended(&entries(1, &[2]));
    assert_eq!(terms(&mut tracker), [1]);
    disk.make_durable_below(0);
    tracker.on_log_opened(&disk_log(&[fingerprint(1, 1, "x"), fingerprint(2, 2, "x")]), 7);
    assert!(!tracker.lost_writes_on_restart());
    disk.make_durable_below(u64::MAX);
    assert_eq!(terms(&mut tracker), [1], "the engine may only have buffered the entry");
    tracker.on_log_synced(8, &Ok(()));
    assert_eq!(terms(&mut tracker), [1, 2]);
}

#[test]
fn allows_torn_tail_but_not_lost_entries() {
    let (mut tracker, disk) = tracker_and_disk();
    tracker.on_log_appended(&entries(0, &[1]));
    tracker.on_log_synced(1, &Ok(()));
    disk.make_durable_below(2);
    tracker.on_log_appended(&entries(1, &[1, 1]));
    tracker.on_log_opened(&disk_log(&[fingerprint(1, 1, "x"), fingerprint(2, 1, "x")]), 2);
    assert!(tracker.lost_writes_on_restart() && tracker.take_violation().is_none());
    tracker.on_log_opened(&disk_log(&[]), 3);
    assert!(tracker.take_violation().unwrap().starts_with("crash_recovery: "));
}

#[test]
fn crash_may_undo_unsynced_compaction_or_reset() {
    for (change, first) in [
        (DurabilityTracker::on_log_compacted as fn(&mut DurabilityTracker, LogIndex), 2),
        (DurabilityTracker::on_log_reset, 9),
    ] {
        let (mut tracker, disk) = tracker_and_disk();
        tracker.on_log_appended(&entries(0, &[1, 1]));
        tracker.on_log_synced(1, &Ok(()));
        disk.make_durable_below(2);
        change(&mut tracker, LogIndex(first));
        tracker.on_log_synced(2, &Ok(()));
        assert_eq!(tracker.durable_log().first, LogIndex(first));
        tracker.on_log_opened(&disk_log(&[fingerprint(1, 1, "x"), fingerprint(2, 1, "x")]), 3);
        assert!(tracker.lost_writes_on_restart() && tracker.take_violation().is_none());
        disk.make_durable_below(u64::MAX);
        change(&mut tracker, LogIndex(first));
        tracker.on_log_synced(4, &Ok(()));
        tracker.on_log_opened(&disk_log(&[fingerprint(1, 1, "x"), fingerprint(2, 1, "x")]), 5);
        assert!(tracker.take_violation().unwrap().starts_with("crash_recovery: "));
    }
}

#[test]
fn tracks_durable_snapshot() {
    let (mut tracker, disk) = tracker_and_disk();
    let last_id = |index| LogId::new(LogIndex(index), Term(1));
    disk.make_durable_below(3);
    // A sealed snapshot is completely written. Publishing makes it the current snapshot.
    tracker.on_snapshot_sealed(last_id(4));
    tracker.on_snapshot_published(last_id(4), 3);
    assert_eq!(
        (tracker.durable_snapshot(), tracker.durable_last_index()),
        (LogId::NONE, LogIndex(0))
    );
    tracker.on_snapshot_opened(last_id(4), 3);
    assert!(tracker.take_violation().is_none());
    disk.make_durable_below(4);
    assert_eq!(
        (tracker.durable_snapshot(), tracker.durable_last_index()),
        (last_id(4), LogIndex(4))
    );
    assert_eq!(tracker.durable_term_at(LogIndex(4)), Some(Term(1)));
    tracker.on_snapshot_opened(LogId::NONE, 5);
    assert!(tracker.take_violation().unwrap().starts_with("crash_recovery: "));
}

#[test]
fn each_fault_allows_one_new_incarnation() {
    let (mut tracker, _) = tracker_and_disk();
    let is_renewal_allowed = |tracker: &mut DurabilityTracker, incarnation| {
        let mut meta = RaftMeta::new(Term(1), None);
        meta.incarnation = incarnation;
        tracker.on_meta_written(&meta);
        tracker.on_log_synced(1, &Ok(()));
        assert_eq!(tracker.incarnation(), incarnation);
        tracker.take_violation().is_none()
    };
    assert!(!is_renewal_allowed(&mut tracker, 7));
    tracker.archive_log();
    assert!(is_renewal_allowed(&mut tracker, 8));
    assert!(!is_renewal_allowed(&mut tracker, 9));
}

#[test]
fn claim_of_lost_data_does_not_allow_new_incarnation() {
    let (mut tracker, _) = tracker_and_disk();
    let mut meta = RaftMeta::new(Term(1), None);
    meta.lost_data = true;
    for (incarnation, is_allowed) in [(0, true), (7, false)] {
        meta.incarnation = incarnation;
        tracker.on_meta_written(&meta);
        tracker.on_log_synced(1, &Ok(()));
        assert_eq!(tracker.incarnation(), incarnation);
        assert_eq!(tracker.take_violation().is_none(), is_allowed);
    }
}

#[test]
fn lasting_corruption_excuses_only_one_lost_snapshot() {
    let (mut tracker, _) = tracker_and_disk();
    tracker.set_may_lose_data(true);
    tracker.mark_corrupt();
    for (index, is_excused) in [(4, true), (8, false)] {
        let last = LogId::new(LogIndex(index), Term(1));
        tracker.on_snapshot_sealed(last);
        tracker.on_snapshot_published(last, index);
        tracker.on_snapshot_opened(LogId::NONE, index + 1);
        assert_eq!(tracker.take_violation().is_none(), is_excused);
    }
}

#[test]
fn failed_read_excuses_lost_snapshot_only_at_next_start() {
    let last = LogId::new(LogIndex(4), Term(1));
    for has_started_since in [false, true] {
        let (mut tracker, _) = tracker_and_disk();
        tracker.on_snapshot_sealed(last);
        tracker.on_snapshot_published(last, 1);
        tracker.mark_corrupt();
        if has_started_since {
            tracker.on_snapshot_opened(last, 2);
        }
        tracker.on_snapshot_opened(LogId::NONE, 3);
        assert_eq!(tracker.take_violation().is_some(), has_started_since);
    }
}

#[test]
fn retains_votes_of_older_terms() {
    let (mut tracker, disk) = tracker_and_disk();
    let meta = |term, vote: Option<usize>| RaftMeta::new(Term(term), vote.map(peer));
    tracker.on_meta_written(&meta(3, Some(1)));
    assert!(!tracker.was_vote_durable(Term(3), &peer(1)));
    tracker.on_log_synced(1, &Ok(()));
    assert!(tracker.was_vote_durable(Term(3), &peer(1)));
    disk.make_durable_below(2);
    tracker.on_meta_written(&meta(4, None));
    tracker.on_log_synced(2, &Ok(()));
    assert_eq!(tracker.durable_meta_term(), Term(3));
    disk.make_durable_below(u64::MAX);
    assert_eq!(tracker.durable_meta(), meta(4, None));
    assert!(
        tracker.was_vote_durable(Term(3), &peer(1)) && !tracker.was_vote_durable(Term(3), &peer(2))
    );
}

#[test]
fn older_vote_is_recovered_only_with_reported_loss() {
    let meta = |term| RaftMeta::new(Term(term), None);
    for (has_lost_data, recovered, is_valid) in
        [(false, 3, true), (false, 2, false), (true, 2, true), (true, 1, false)]
    {
        let (mut tracker, _) = tracker_and_disk();
        [2, 3].iter().for_each(|&term| tracker.on_meta_written(&meta(term)));
        tracker.on_log_synced(1, &Ok(()));
        tracker.on_meta_loaded(Some(&meta(recovered)), has_lost_data, 2);
        assert_eq!(tracker.take_violation().is_none(), is_valid, "{has_lost_data}, {recovered}");
    }
}

#[test]
fn entry_must_not_survive_without_its_term() {
    let (mut tracker, _) = tracker_and_disk();
    tracker.on_meta_written(&RaftMeta::new(Term(1), None));
    tracker.on_log_appended(&entries(0, &[1]));
    tracker.on_log_opened(&disk_log(&[fingerprint(1, 1, "x")]), 1);
    tracker.on_meta_loaded(None, /* has_lost_data */ false, 1);
    assert!(tracker.take_violation().unwrap().ends_with("before its term"));
}

#[test]
fn fingerprint_covers_members() {
    let fingerprint_with_member = |node| {
        let peers = jraft_core::Configuration::new(vec![peer(node)], Vec::new());
        let conf =
            jraft_core::members::ConfigurationEntry::new(LogId::NONE, peers, Default::default());
        Fingerprint::from_entry(&LogEntry::configuration(LogId::NONE, conf.to_peers()))
    };
    assert_eq!(fingerprint_with_member(1), fingerprint_with_member(1));
    assert_ne!(fingerprint_with_member(1), fingerprint_with_member(2));
}
