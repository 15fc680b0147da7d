//! Tests of the group time that need control over individual messages. `tests/group_time.rs` has
//! the tests with whole nodes.

use jraft_spi::NodeOptions;
use jraft_spi::message::{RaftRequest, StartMethod};

use super::net::{Packet, Payload};
use super::support::Group;
use super::time::START_MS;
use crate::effect::TimerKind;
use crate::event::Event;

const HOUR_MS: i64 = 3_600_000;

impl Group {
    /// Creates a group of three whose leader, node 0, has sent the group time to all members.
    fn with_group_time() -> Self {
        let mut group = Self::bootstrapped(3, NodeOptions::default());
        group.start_method = StartMethod::App;
        (0..3).for_each(|i| group.restart(i));
        group.elect(0);
        group.report_log_time(0, 0);
        group.run_heartbeats(0, 2, 100);
        group.assert_time_error(2, 0, 0);
        group
    }

    pub(super) fn report_log_time(&mut self, i: usize, time_ms: u64) {
        let term = self.state(i).term();
        self.act(i, |state, step| state.handle_event(Event::LogTimeKnown { term, time_ms }, step));
        self.settle();
    }

    fn run_heartbeats(&mut self, leader: usize, count: u64, interval_ms: u64) {
        for _ in 0..count {
            self.advance_ms(interval_ms);
            self.fire(leader, TimerKind::Heartbeat);
            self.settle();
        }
    }

    /// Sends one round of heartbeats, and replaces the time in each with the result of `change`.
    fn send_changed_heartbeats(&mut self, leader: usize, change: impl Fn(u64) -> u64) {
        self.advance_ms(100);
        self.fire(leader, TimerKind::Heartbeat);
        for packet in &mut self.net {
            if let Payload::Request(RaftRequest::AppendEntries(request)) = &mut packet.payload {
                request.group_time_us = request.group_time_us.map(&change);
            }
        }
        self.settle();
    }

    fn correct_time_ms(&self) -> u64 {
        START_MS + self.now.as_nanos() / 1_000_000
    }

    /// Returns how far the group time on node `i` is ahead of the correct time, in milliseconds.
    fn time_error_ms(&self, i: usize) -> Option<i64> {
        let time_ms = self.state(i).group_clock()?.time(self.now) / 1000;
        Some(time_ms.cast_signed() - self.correct_time_ms().cast_signed())
    }

    #[track_caller]
    fn assert_time_error(&self, i: usize, min_ms: i64, max_ms: i64) {
        let error_ms = self.time_error_ms(i).expect("the node must have the group time");
        assert!((min_ms..=max_ms).contains(&error_ms), "the time is wrong by {error_ms} ms");
    }

    fn set_clock_offsets(&mut self, offsets_ms: [i64; 3]) {
        for (member, offset_ms) in self.members.iter_mut().zip(offsets_ms) {
            member.clock_offset_ms = offset_ms;
        }
    }
}

#[test]
fn only_quorum_of_wall_clocks_slews_group_time() {
    let cases = [
        ([HOUR_MS, 0, 0], 0),
        ([0, -HOUR_MS, i64::MAX], 0),
        ([0, HOUR_MS, i64::MAX], 50),
        ([-HOUR_MS, -5000, 0], -50),
    ];
    for (offsets_ms, expected_ms) in cases {
        let mut group = Group::with_group_time();
        group.set_clock_offsets(offsets_ms);
        // The first round collects the clocks, and the others cover 10 s.
        group.run_heartbeats(0, 101, 100);
        (0..3).for_each(|i| group.assert_time_error(i, expected_ms, expected_ms));
    }
}

#[test]
fn slewing_stops_near_wall_clocks() {
    let mut group = Group::with_group_time();
    group.set_clock_offsets([300; 3]);
    group.run_heartbeats(0, 100, 1000);
    group.assert_time_error(0, 200, 205);
}

#[test]
fn paused_leader_does_not_step_back() {
    let mut group = Group::with_group_time();
    group.set_clock_offsets([-HOUR_MS; 3]);
    group.run_heartbeats(0, 1, 100);
    group.run_heartbeats(0, 1, 600_000);
    group.assert_time_error(0, -5, 0);
}

#[test]
fn stale_estimate_does_not_advance_group_time() {
    // Node 2 misses 100 s during which the leader runs the group time slowly.
    for (candidate, restarts_node_1) in [(2, false), (2, true), (1, true)] {
        let mut group = Group::with_group_time();
        group.set_clock_offsets([-HOUR_MS, -HOUR_MS, 0]);
        group.isolate(2);
        group.run_heartbeats(0, 101, 1000);
        group.assert_time_error(0, -500, -500);
        group.crash(0);
        group.heal();
        if restarts_node_1 {
            group.restart(1);
        }
        group.elect(candidate);
        // The new leader loses 0.7% of the age of the best estimate.
        group.assert_time_error(candidate, if restarts_node_1 { -730 } else { -525 }, -500);
    }
}

#[test]
fn estimate_of_later_term_wins() {
    let mut group = Group::with_group_time();
    // While node 0 is isolated, the others restart with slow clocks.
    group.isolate(0);
    group.set_clock_offsets([0, -HOUR_MS, -HOUR_MS]);
    (1..3).for_each(|i| group.restart(i));
    group.elect(1);
    group.report_log_time(1, 0);
    group.run_heartbeats(1, 6, 100);
    group.assert_time_error(2, -HOUR_MS, -HOUR_MS);
    group.check_quorum_twice(0);
    group.crash(1);
    group.heal();
    group.elect(2);
    group.assert_time_error(2, -HOUR_MS - 25, -HOUR_MS);
}

#[test]
fn follower_ignores_heartbeats_that_it_reads_after_a_pause() {
    let mut group = Group::with_group_time();
    group.fire(0, TimerKind::Heartbeat);
    group.advance_ms(10_000);
    assert_eq!(group.deliver_if(Packet::is_request), 2);
    group.crash(0);
    group.elect(1);
    group.assert_time_error(1, -100, 0);
}

#[test]
fn follower_abandons_estimate_that_stays_ahead_of_leader() {
    let mut group = Group::with_group_time();
    // To a follower, this is the same as a jump of its monotonic clock.
    group.send_changed_heartbeats(0, |time| time + 60_000_000);
    group.run_heartbeats(0, 20, 100);
    group.assert_time_error(1, 60_000, 60_000);
    group.run_heartbeats(0, 1, 100);
    group.assert_time_error(1, 0, 0);
}

#[test]
fn new_leader_continues_from_log_if_it_is_ahead() {
    let mut group = Group::with_group_time();
    group.crash(0);
    group.elect(1);
    group.report_log_time(1, group.correct_time_ms() + 5000);
    (1..3).for_each(|i| group.assert_time_error(i, 5000, 5000));
}

#[test]
fn initialization_waits_for_log_and_remaining_voter() {
    // Node 2 responds late. It supplies either its estimate or the deciding wall clock.
    for (restarts_node_2, offsets_ms) in [(true, [0, -HOUR_MS, 0]), (false, [HOUR_MS; 3])] {
        let mut group = Group::with_group_time();
        (0..if restarts_node_2 { 3 } else { 2 }).for_each(|i| group.restart(i));
        group.set_clock_offsets(offsets_ms);
        group.isolate(2);
        group.elect(0);
        group.run_heartbeats(0, 1, 100);
        group.report_log_time(0, 0);
        assert_eq!(group.time_error_ms(0), None);
        assert!((0..2).all(|i| group.state(i).group_time_problem().is_some()));
        group.heal();
        group.run_heartbeats(0, 2, 100);
        (0..3).for_each(|i| group.assert_time_error(i, -30, 0));
    }
    let mut group = Group::with_group_time();
    (0..3).for_each(|i| group.restart(i));
    group.elect(0);
    group.run_heartbeats(0, 20, 100);
    assert_eq!(group.time_error_ms(0), None, "the log may contain a higher time");
}

#[test]
fn plain_group_sends_no_group_time() {
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.elect(0);
    group.fire(0, TimerKind::Heartbeat);
    assert!(!group.net.is_empty());
    for packet in &group.net {
        let Payload::Request(RaftRequest::AppendEntries(request)) = &packet.payload else {
            panic!("expected a heartbeat")
        };
        assert_eq!(request.group_time_us, None);
    }
    group.settle();
    assert!((0..3).all(|i| group.state(i).group_time_problem().is_none()));
}
