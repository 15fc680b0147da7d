//! Checks invariants `time_upper_rate`, `time_lower_rate` and `time_jumps`: the group time advances
//! at the rate of real time, and is set from the wall clocks only if no voter has an estimate of
//! it.
//!
//! Like a client, the checks know only that a command gets its timestamp at some moment between
//! being sent and being applied. They assume accurate monotonic clocks, and are disabled once such
//! a clock drifts or jumps. Times are in nanoseconds.

use std::collections::BTreeMap;

use jraft_core::sim::NodeView;
use jraft_core::{GroupTime, LogId, Term};
use jraft_spi::message::{RaftRequest, RaftResponse};

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// The wall-clock time at the start of a run (2023-11-14), in nanoseconds since the Unix epoch.
pub(crate) const START_WALL_NANOS: i64 = 1_700_000_000_000_000_000;
const MILLISECOND: i128 = 1_000_000;
/// How far the time of a command may be off, in addition to 1% of the elapsed time.
const TOLERANCE: i128 = 10 * MILLISECOND;
/// How far the leader may overestimate a wall clock. The error depends on the message delay.
const WALL_CLOCK_TOLERANCE: i128 = 10_000 * MILLISECOND;

/// Checks the rate of the group time (`time_upper_rate`, `time_lower_rate`) and its jumps
/// (`time_jumps`).
#[derive(Default)]
pub struct TimeRate {
    /// When each leader first sent each value of the group time.
    sent_at: BTreeMap<(Term, u64), u64>,
    /// The last group time that each node's process has sent or acknowledged.
    samples: BTreeMap<usize, Sample>,
    /// The granted votes, by term and candidate.
    votes: BTreeMap<(Term, usize), Vec<Vote>>,
    elections: BTreeMap<Term, Election>,
    /// The entry of the last command.
    last_entry: LogId,
    /// When the first command in the term of `last_entry` was applied.
    term_first_applied_at: u64,
    /// The group time must not exceed this value plus 101% of the simulated time.
    upper_bound: Option<i128>,
    /// The group time must reach this value plus 99% of the simulated time.
    lower_bound: Option<i128>,
    /// The furthest that a quorum of wall clocks had been ahead of real time, as of the elections
    /// that may have initialized the group time from the wall clocks.
    max_skew_ms: i64,
}

/// A message that carried the group time.
#[derive(Clone, Copy)]
struct Sample {
    term: Term,
    sent_at: u64,
    delay: u64,
}

struct Vote {
    voter: usize,
    sample: Option<Sample>,
    at: u64,
}

/// What a new leader could know about the group time.
struct Election {
    /// The leader had an estimate from this term or a later one. Zero if the leader may have had no
    /// estimate.
    estimate_term: Term,
    /// How far that estimate can lag behind the group time.
    max_estimate_lag: u64,
    voters: Vec<usize>,
}

impl Check for TimeRate {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        // Guarantee: "The group time advances at the rate of real time" assumes accurate clocks.
        if facts.has_inaccurate_clock {
            return Ok(());
        }
        match observation {
            Observation::Started { node } => drop(self.samples.remove(node)),
            Observation::Sends { node, request: RaftRequest::AppendEntries(request) } => {
                if let Some(time @ 1..) = request.group_time_us {
                    self.sent_at.entry((request.term, time)).or_insert(facts.now);
                    let sample = Sample { term: request.term, sent_at: facts.now, delay: 0 };
                    self.samples.insert(*node, sample);
                }
            }
            Observation::Responds { node, request, response, .. } => {
                self.on_response(*node, request, response, facts);
            }
            Observation::Inspected { node, view }
                if view.role().is_leader_like() && !self.elections.contains_key(&view.term()) =>
            {
                self.on_election(*node, *view, facts);
            }
            Observation::TimeDelivered { at, time, sent_at: Some(sent_at), .. }
                if at.index > self.last_entry.index && *time != GroupTime(0) =>
            {
                return self.on_command(*at, *time, *sent_at, facts);
            }
            _ => {}
        }
        Ok(())
    }
}

impl TimeRate {
    fn on_response(
        &mut self,
        node: usize,
        request: &RaftRequest,
        response: &RaftResponse,
        facts: &Facts,
    ) {
        match (request, response) {
            (RaftRequest::AppendEntries(request), RaftResponse::AppendEntries(response))
                if response.term == request.term =>
            {
                let key = (request.term, request.group_time_us.unwrap_or(0));
                if let Some(&sent_at) = self.sent_at.get(&key) {
                    let sample = Sample { term: request.term, sent_at, delay: facts.now - sent_at };
                    self.samples.insert(node, sample);
                }
            }
            (RaftRequest::RequestVote(request), RaftResponse::RequestVote(response))
                if response.granted && !request.pre_vote =>
            {
                let Some(candidate) = facts.node_index(&request.server) else { return };
                let sample = self.samples.get(&node).copied();
                let vote = Vote { voter: node, sample, at: facts.now };
                self.votes.entry((request.term, candidate)).or_default().push(vote);
            }
            _ => {}
        }
    }

    fn on_election(&mut self, leader: usize, view: &dyn NodeView, facts: &Facts) {
        let peers = view.conf().conf.peers();
        let voters: Vec<_> = peers.iter().filter_map(|peer| facts.node_index(peer)).collect();
        let mut votes = self.votes.remove(&(view.term(), leader)).unwrap_or_default();
        let own = Vote { voter: leader, sample: self.samples.get(&leader).copied(), at: facts.now };
        let lag = |vote: &Vote| {
            let sample = vote.sample?;
            Some(sample.delay + (facts.now - vote.at) + (facts.now - sample.sent_at) / 50)
        };
        let max_estimate_lag = votes.iter().chain([&own]).filter_map(lag).max().unwrap_or(0);

        // The leader may have received only a quorum of the votes, so assume that it received those
        // with the oldest estimates. If a voter responded twice to a duplicated request, use the
        // response with the older estimate.
        let term = |vote: &Vote| vote.sample.map_or(Term::ZERO, |sample| sample.term);
        votes.sort_by_key(|vote| (vote.voter, term(vote)));
        votes.dedup_by_key(|vote| vote.voter);
        votes.sort_by_key(term);
        let estimate_term =
            votes.iter().take(voters.len() / 2).map(term).fold(term(&own), Term::max);
        self.elections.insert(view.term(), Election { estimate_term, max_estimate_lag, voters });
    }

    /// Checks a command when the first member applies it.
    fn on_command(&mut self, at: LogId, time: GroupTime, sent_at: u64, facts: &Facts) -> Verdict {
        let nanos = i128::from(time.0) * MILLISECOND;
        let sent = i128::from(sent_at);
        let applied = i128::from(facts.now);
        if at.term != self.last_entry.term {
            self.relax_bounds(at.term, facts);
            self.term_first_applied_at = facts.now;
        }
        self.last_entry = at;

        let wall_bound = i128::from(START_WALL_NANOS) + i128::from(self.max_skew_ms) * MILLISECOND;
        let checks = [
            (
                self.upper_bound.map(|bound| nanos - bound - applied * 101 / 100),
                "time_upper_rate",
                "ahead of an earlier command's time plus the real time since",
            ),
            (
                self.lower_bound.map(|bound| bound + sent * 99 / 100 - nanos),
                "time_lower_rate",
                "behind an earlier command's time plus the real time since",
            ),
            (
                Some(nanos - wall_bound - WALL_CLOCK_TOLERANCE - applied * 101 / 100),
                "time_jumps",
                "ahead of what a quorum of wall clocks has reached",
            ),
        ];
        for (excess, invariant, text) in checks {
            if let Some(excess) = excess.filter(|excess| *excess > TOLERANCE) {
                let ms = excess / MILLISECOND;
                return Err(format!("{invariant}: the time at entry {at} is {ms} ms {text}"));
            }
        }

        let upper = nanos - sent * 101 / 100;
        self.upper_bound = Some(self.upper_bound.map_or(upper, |bound| bound.min(upper)));
        // A new leader's clock can be behind the highest time in the log. Its first commands then
        // get that time instead, so they give no lower bound for its clock.
        if sent_at > self.term_first_applied_at {
            self.lower_bound = self.lower_bound.max(Some(nanos - applied * 99 / 100));
        }
        Ok(())
    }

    /// Adjusts the bounds for the leader changes between the last command and `term`.
    fn relax_bounds(&mut self, term: Term, facts: &Facts) {
        let last_term = self.last_entry.term;
        for (_, election) in
            self.elections.range(last_term.next()..).filter(|(elected_in, _)| **elected_in <= term)
        {
            self.lower_bound =
                self.lower_bound.map(|bound| bound - i128::from(election.max_estimate_lag));
            if election.estimate_term == Term::ZERO {
                let skew = |voter: &usize| facts.nodes[*voter].max_wall_skew_ms;
                let mut skews: Vec<_> = election.voters.iter().map(skew).collect();
                skews.sort_unstable();
                self.max_skew_ms = self.max_skew_ms.max(skews[(skews.len() - 1) / 2]);
            }
            // The bounds no longer apply if it is possible that no voter had an estimate from the
            // term of the last command.
            if election.estimate_term < last_term || election.estimate_term == Term::ZERO {
                self.upper_bound = None;
                self.lower_bound = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::support::{World, assert_violates, id};
    use super::*;

    /// Applies a command at `now_ms`, whose time is `error_ms` ahead of the correct time.
    fn apply(world: &mut World<TimeRate>, index: u64, now_ms: u64, error_ms: i64) -> Verdict {
        world.facts.now = now_ms * 1_000_000;
        let time_ms = START_WALL_NANOS / 1_000_000 + now_ms.cast_signed() + error_ms;
        let (time, sent_at) = (GroupTime(time_ms.cast_unsigned()), Some(world.facts.now));
        world.observe(&Observation::TimeDelivered { node: 0, at: id(index, 1), time, sent_at })
    }

    #[test]
    fn detects_fast_or_slow_time() {
        for (error_ms, invariant) in
            [(20, None), (-20, None), (21, Some("time_upper_rate")), (-21, Some("time_lower_rate"))]
        {
            let mut world = World::new(TimeRate::default());
            apply(&mut world, 2, 999, 0).unwrap();
            apply(&mut world, 3, 1000, 0).unwrap();
            let verdict = apply(&mut world, 4, 2000, error_ms);
            match invariant {
                Some(invariant) => assert_violates(&verdict, invariant),
                None => verdict.unwrap(),
            }
        }
    }

    #[test]
    fn detects_time_ahead_of_wall_clocks() {
        apply(&mut World::new(TimeRate::default()), 2, 1000, 10_000).unwrap();
        assert_violates(
            &apply(&mut World::new(TimeRate::default()), 2, 1000, 11_000),
            "time_jumps",
        );
    }
}
