//! Tests of the leader's replication state for one peer: the limits on requests in flight (the
//! window), backtracking, backoff and sending the commit index.

use jraft_spi::Term;

use super::*;

/// The maximum number of requests in flight.
const WINDOW_REQUESTS: usize = 2;
/// The initial limit on bytes in flight.
const WINDOW_BYTES: usize = 256 << 10;
/// Passed as the last compacted index, to indicate that the leader has never compacted its log.
const NOTHING_COMPACTED: LogIndex = LogIndex::ZERO;
const NOW: MonoTime = MonoTime::from_nanos(1_000);

/// Returns a replicator version. A replicator gets a new version whenever it is reset, so that
/// responses to earlier requests can be recognized as stale.
const fn version(number: u64) -> Version {
    Version { term: Term(1), number }
}

/// Returns the replicator of a peer that has accepted a probe at index `last`.
///
/// The arguments of `record_sent` are a request's entry count and size in bytes, so
/// `record_sent(0, 0)` records a probe. `on_accepted` returns the match index if that index has
/// advanced. The second argument of `on_mismatch` is the last index that the peer reported.
fn replicating(last: u64) -> Replicator {
    let peer = "b:1".parse().unwrap();
    let mut replicator = Replicator::new(peer, version(1), LogIndex(last), NOW);
    let probe = replicator.record_sent(0, 0);
    assert_eq!(replicator.on_accepted(probe, NOW), None);
    replicator
}

#[test]
fn starts_with_one_probe_at_last_index() {
    let peer = "b:1".parse().unwrap();
    let mut replicator = Replicator::new(peer, version(1), LogIndex(10), NOW);
    assert!(replicator.wants_probe(NOW) && !replicator.wants_entries(NOW, WINDOW_REQUESTS));
    let probe = replicator.record_sent(0, 0);
    assert!(!replicator.wants_probe(NOW), "only one probe must be in flight");
    assert_eq!(replicator.on_accepted(probe, NOW), None, "a probe must acknowledge no entries");
    assert!(replicator.wants_entries(NOW, WINDOW_REQUESTS));
    assert_eq!((replicator.next_index(), replicator.matched()), (LogIndex(11), LogIndex(0)));
}

#[test]
fn window_is_bounded_by_count_and_bytes() {
    let mut replicator = replicating(0);
    replicator.record_sent(1, 10);
    assert!(replicator.wants_entries(NOW, WINDOW_REQUESTS));
    let second = replicator.record_sent(1, 10);
    assert!(
        !replicator.wants_entries(NOW, WINDOW_REQUESTS),
        "the request limit must close the window"
    );
    assert_eq!(replicator.on_accepted(second, NOW), Some(LogIndex(2)));
    let mut replicator = replicating(0);
    replicator.record_sent(1, WINDOW_BYTES + 1);
    assert!(
        !replicator.wants_entries(NOW, WINDOW_REQUESTS),
        "the byte limit must close the window"
    );
}

// SOFAJRaft: ReplicatorTest.testOnRpcReturnedOutOfOrder
#[test]
fn handles_reordered_and_duplicate_responses() {
    let mut replicator = replicating(0);
    let (first, second) = (replicator.record_sent(2, 1), replicator.record_sent(3, 1));
    assert_eq!(replicator.on_accepted(second, NOW), Some(LogIndex(5)));
    assert_eq!(replicator.on_accepted(first, NOW), None);
    assert_eq!(replicator.on_accepted(second, NOW), None);
    assert_eq!(replicator.matched(), LogIndex(5));
}

// SOFAJRaft: ReplicatorTest.testOnRpcReturnedMoreLogs, ReplicatorTest.testOnRpcReturnedLessLogs
#[test]
fn mismatch_decreases_next_index_down_to_one() {
    let next_index_after_mismatch = |last, peer_last| {
        let peer = "b:1".parse().unwrap();
        let mut replicator = Replicator::new(peer, version(1), LogIndex(last), NOW);
        let probe = replicator.record_sent(0, 0);
        replicator.on_mismatch(probe, LogIndex(peer_last), NOTHING_COMPACTED, version(2));
        replicator.next_index().0
    };
    assert_eq!(
        (
            next_index_after_mismatch(10, 10),
            next_index_after_mismatch(10, 99),
            next_index_after_mismatch(10, 4),
            next_index_after_mismatch(0, 0)
        ),
        (10, 10, 5, 1)
    );
}

#[test]
fn backtracks_exponentially() {
    let peer = "b:1".parse().unwrap();
    let mut replicator = Replicator::new(peer, version(1), LogIndex(1_000_000), NOW);
    let mut steps = |common_index: u64| {
        for steps in 0.. {
            let probe = replicator.record_sent(0, 0);
            if replicator.next_index().0 <= common_index {
                replicator.on_accepted(probe, NOW);
                return (steps, replicator.next_index().0);
            }
            replicator.on_mismatch(probe, LogIndex(2_000_000), NOTHING_COMPACTED, version(2));
        }
        unreachable!("the loop must end with a match");
    };
    // The stride (the distance between two probes) doubles after each mismatch, so 17 steps go back
    // 2^17 - 1 entries, to 868,930.
    assert_eq!(steps(900_000), (17, 1_000_001 - (1 << 17) + 1));
    assert_eq!(steps(868_929), (1, 868_929), "the stride must restart at one");
}

#[test]
fn resumes_from_oldest_request_after_failure() {
    let mut replicator = replicating(4);
    replicator.record_sent(2, 1);
    replicator.record_sent(2, 1);
    let until = MonoTime::from_nanos(2_000);
    replicator.pause_after_failure(version(2), until);
    assert_eq!((replicator.next_index(), replicator.error_count()), (LogIndex(5), 1));
    assert!(!replicator.wants_probe(NOW) && replicator.wants_probe(until));
}

#[test]
fn peer_with_lost_log_is_probed_again() {
    let mut replicator = replicating(0);
    let entries = replicator.record_sent(5, 1);
    assert_eq!(replicator.on_accepted(entries, NOW), Some(LogIndex(5)));
    // A rejected heartbeat reports that the peer's last index is 0. `true` means that a new probe
    // starts.
    assert!(replicator.on_heartbeat_mismatch(version(2), LogIndex(0)));
    assert_eq!((replicator.next_index(), replicator.matched()), (LogIndex(6), LogIndex(5)));
    let probe = replicator.record_sent(0, 0);
    replicator.on_mismatch(probe, LogIndex(0), NOTHING_COMPACTED, version(3));
    assert_eq!((replicator.next_index(), replicator.matched()), (LogIndex(1), LogIndex(0)));
}

#[test]
fn full_window_opens_on_response() {
    let mut replicator = replicating(0);
    let full_request = replicator.record_sent(1, WINDOW_BYTES);
    assert!(!replicator.wants_entries(NOW, WINDOW_REQUESTS));
    replicator.on_accepted(full_request, NOW);
    replicator.record_sent(1, WINDOW_BYTES - 1);
    assert!(
        replicator.wants_entries(NOW, WINDOW_REQUESTS),
        "acknowledged bytes must leave the window"
    );
}

#[test]
fn repeated_acknowledgement_keeps_match_index() {
    let mut replicator = replicating(0);
    let (first, second) = (replicator.record_sent(2, 1), replicator.record_sent(2, 1));
    assert_eq!(replicator.on_accepted(first, NOW), Some(LogIndex(2)));
    assert!(replicator.is_in_flight(second));
    replicator.next_index = LogIndex(2);
    let duplicate = replicator.record_sent(1, 1);
    assert_eq!(replicator.on_accepted(duplicate, NOW), None);
}

#[test]
fn sends_one_request_at_a_time_after_failure() {
    let mut replicator = replicating(0);
    for failures in 1..=3 {
        replicator.record_sent(1, 1);
        replicator.pause_after_failure(version(1 + u64::from(failures)), NOW);
        assert_eq!(replicator.error_count(), failures);
        let probe = replicator.record_sent(0, 0);
        replicator.on_accepted(probe, NOW);
        assert_eq!(replicator.error_count(), failures, "a probe must not reset the error count");
    }
    let entries = replicator.record_sent(1, 1);
    assert!(!replicator.wants_entries(NOW, WINDOW_REQUESTS));
    replicator.on_accepted(entries, NOW);
    assert_eq!(replicator.error_count(), 0);
    replicator.record_sent(1, 1);
    assert!(replicator.wants_entries(NOW, WINDOW_REQUESTS));
}

#[test]
fn request_limit_grows_back_after_failure() {
    let mut replicator = replicating(0);
    replicator.pause_after_failure(version(2), NOW);
    let probe = replicator.record_sent(0, 0);
    assert_eq!(replicator.on_accepted(probe, NOW), None);
    let mut in_flight = Vec::new();
    for _ in 0..4 {
        while replicator.wants_entries(NOW, 100) {
            in_flight.push(replicator.record_sent(1, 1));
        }
        replicator.on_accepted(in_flight.remove(0), NOW);
    }
    // The loop ends by acknowledging one request, so `in_flight` holds one request fewer than the
    // limit.
    assert_eq!(in_flight.len() + 1, 8, "the limit must double three times");
}

#[test]
fn heartbeat_mismatch_starts_one_probe() {
    for has_request_in_flight in [false, true] {
        let mut replicator = replicating(0);
        let entries = replicator.record_sent(5, 1);
        replicator.on_accepted(entries, NOW);
        if has_request_in_flight {
            replicator.record_sent(1, 1);
        }
        assert!(
            replicator.on_heartbeat_mismatch(version(2), LogIndex(4)),
            "the loss of entry 5 must start a probe"
        );
        assert!(replicator.wants_probe(NOW));
        assert!(
            !replicator.on_heartbeat_mismatch(version(3), LogIndex(4)),
            "a second mismatch must not start another probe"
        );
    }
}

#[test]
fn idle_peer_needs_commit_index_until_it_is_sent() {
    let mut replicator = replicating(0);
    let entries = replicator.record_sent(5, 1);
    assert!(
        !replicator.needs_commit_index(LogIndex(3)),
        "the commit index must not be sent before entries are acknowledged"
    );
    replicator.on_accepted(entries, NOW);
    assert!(replicator.needs_commit_index(LogIndex(3)));
    replicator.record_commit_sent(LogIndex(3));
    assert!(
        !replicator.needs_commit_index(LogIndex(3)) && replicator.needs_commit_index(LogIndex(9))
    );
    replicator.record_commit_sent(LogIndex(5));
    assert!(
        !replicator.needs_commit_index(LogIndex(9)),
        "the commit index must not be sent again once it covers the match index"
    );
    let next = replicator.record_sent(1, 1);
    replicator.on_accepted(next, NOW);
    replicator.record_sent(1, 1);
    assert!(
        !replicator.needs_commit_index(LogIndex(9)),
        "the commit index must not be sent separately while entries are in flight"
    );
}

#[test]
fn stale_mismatch_keeps_match_index() {
    let mut replicator = replicating(0);
    let (first, second) = (replicator.record_sent(2, 1), replicator.record_sent(2, 1));
    let third = replicator.record_sent(1, 1);
    assert_eq!(replicator.on_accepted(second, NOW), Some(LogIndex(4)));
    replicator.on_mismatch(third, LogIndex(0), NOTHING_COMPACTED, version(2));
    assert_eq!((replicator.next_index(), replicator.matched()), (LogIndex(5), LogIndex(4)));
    assert!(!replicator.is_in_flight(first));
}

#[test]
fn installed_snapshot_advances_match_index() {
    let mut replicator = replicating(0);
    replicator.on_snapshot_installed(LogIndex(7), version(2));
    assert_eq!((replicator.next_index(), replicator.matched()), (LogIndex(8), LogIndex(7)));
}
