//! Compares the voters by their links and disks, to find one that would lead better.
//!
//! A leader sees only its own links. Each process therefore pings the voters of its groups
//! (`node/pings.rs`), and each member reports the results in its heartbeat responses, as a
//! [`Fitness`]. From these reports, the leader derives two figures for each voter:
//!
//! - Its *connectivity*: the number of voters that it can call, and that can call it.
//! - Its *latency*: its round trip to a quorum, plus the time in which a quorum persists an entry.
//!   With a database, that quorum includes the voter, because such a leader commits only what it
//!   has persisted itself.
//!
//! A voter is *fitter* than another if it has a higher connectivity, or the same and a much lower
//! latency. This order has no cycles, and a successor is never less fit than a third voter, so the
//! leadership comes to rest. There is no fixed limit: if all members are slow, none is fitter.
//!
//! SOFAJRaft members report nothing, so they are neither fitter nor less fit than any other.

use std::time::Duration;

use jraft_spi::PeerId;
use jraft_spi::env::MonoTime;
use jraft_spi::message::Fitness;

use super::reason::HandoverReason;
use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;
use crate::replication::replicator::Replicator;

/// A latency is much lower than another if it is this many times lower, and by [`MIN_GAIN`].
const MIN_SPEEDUP: u32 = 4;
/// A smaller difference is not worth an election.
const MIN_GAIN: Duration = Duration::from_millis(50);
/// How often a node samples the results of its pings.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The round trip of the last ping to each other voter, or `None` if that ping has failed.
pub type RoundTrips = Vec<(PeerId, Option<Duration>)>;

/// A summary of [`RoundTrips`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Links {
    unreachable_voters: u64,
    quorum_round_trip: Duration,
}

/// How well a voter could serve as the leader.
#[derive(Clone, Copy, Debug)]
struct Score {
    connectivity: usize,
    latency: Duration,
}

impl Score {
    /// Returns in which respect `other` is fitter, if it is.
    fn shortfall(self, other: Self) -> Option<HandoverReason> {
        if other.connectivity > self.connectivity {
            return Some(HandoverReason::PoorlyConnected);
        }
        let is_slow =
            other.connectivity == self.connectivity && is_much_lower(other.latency, self.latency);
        is_slow.then_some(HandoverReason::Slow)
    }
}

/// The methods of every member.
impl NodeState {
    /// Records the results of this node's latest pings.
    pub(crate) fn on_pings(&mut self, round_trips: &RoundTrips) {
        let has_failed = |voter: &PeerId| {
            round_trips.iter().any(|(peer, round_trip)| peer == voter && round_trip.is_none())
        };
        let voters = &self.conf.conf;
        let mut unreachable_voters = 0;
        for (position, voter) in voters.peers().iter().enumerate() {
            if has_failed(voter) {
                unreachable_voters |= voter_bit(position);
            }
        }

        let mut times: Vec<Duration> = round_trips.iter().filter_map(|(_, time)| *time).collect();
        times.push(Duration::ZERO); // This node's own vote needs no round trip.
        let quorum_round_trip = time_to_quorum(times, voters.quorum());

        let handover = &mut self.handover;
        handover.links = Some(Links { unreachable_voters, quorum_round_trip });
        let is_leader_unreachable = self.leader.as_ref().is_some_and(has_failed);
        handover.failed_leader_pings =
            if is_leader_unreachable { handover.failed_leader_pings.saturating_add(1) } else { 0 };
    }

    /// Returns whether this member cannot call its leader. The first samples do not count, because
    /// their pings may predate a restart of that leader.
    pub(crate) const fn cannot_call_leader(&self) -> bool {
        self.handover.failed_leader_pings >= 3
    }

    /// Returns this node's measurements, once it has pinged each voter.
    pub(crate) fn own_fitness(&self, now: MonoTime) -> Option<Fitness> {
        let links = self.handover.links?;
        Some(Fitness {
            unreachable_voters: links.unreachable_voters,
            quorum_round_trip_ms: to_millis(links.quorum_round_trip),
            write_ms: to_millis(self.write_latency(now)),
        })
    }

    /// Returns for how long the state machine has been in one call of its database.
    pub(super) fn database_stall(&self) -> Duration {
        if self.has_database() { self.health.fsm.time_in_store() } else { Duration::ZERO }
    }

    fn write_latency(&self, now: MonoTime) -> Duration {
        let log = self.health.disk.write_latency(self.timing().election_timeout, now);
        log.max(self.database_stall())
    }
}

/// The methods of a leader.
impl NodeState {
    /// Updates what this leader derives from the measurements. Called every half election timeout.
    pub(crate) fn review_fitness(&mut self, now: MonoTime) {
        let is_less_fit = match self.compare_fitness(self.me(), now) {
            Some(HandoverReason::Slow) => !self.is_limited_by_bandwidth(now),
            shortfall => shortfall.is_some(),
        };
        let since = &mut self.leadership.required_mut().handover.less_fit_since;
        *since = is_less_fit.then(|| since.unwrap_or(now));
        self.estimate_commit_latency(now);
    }

    /// Returns in which respect another voter has been fitter than this leader for a while.
    ///
    /// The members notice a change of the network at different times: one ping fails at once, and
    /// another times out. A difference counts only if it outlasts that.
    pub(super) fn lasting_lack_of_fitness(&self, now: MonoTime) -> Option<HandoverReason> {
        let since = self.leadership.required().handover.less_fit_since?;
        let min_duration = self.timing().round_trip_timeout + 2 * SAMPLE_INTERVAL;
        self.compare_fitness(self.me(), now).filter(|_| now.since(since) >= min_duration)
    }

    /// Returns in which respect this leader or one of its rivals is fitter than `voter`, if any is.
    pub(super) fn compare_fitness(&self, voter: &PeerId, now: MonoTime) -> Option<HandoverReason> {
        let score = self.score(voter, now)?;
        let rivals = self.possible_successors(now).filter(|other| self.is_rival(other, now));
        let others = rivals.map(|rival| &rival.peer).chain([self.me()]);
        others.filter_map(|other| score.shortfall(self.score(other, now)?)).min()
    }

    /// Returns whether `voter` has reported its fitness, and could take over at once.
    ///
    /// Its own readiness does not matter, because it is not ready if it cannot call this leader.
    pub(super) fn is_rival(&self, voter: &Replicator, now: MonoTime) -> bool {
        self.fitness_of(&voter.peer, now).is_some()
            && voter.problem(self.timing(), now).is_none()
            && !self.is_low_on_space(&voter.peer)
            && !self.leadership.required().reports.is_quarantined(&voter.peer)
    }

    /// Returns whether the writes of `peer` take much less time than this leader's database has
    /// stalled. An entry that takes long to apply stalls all members alike.
    ///
    /// Only a stall that is reported now counts. Later, the call may have returned on all members.
    pub(super) fn writes_faster(&self, peer: &PeerId, now: MonoTime) -> bool {
        let Some(fitness) = self.leadership.required().reports.fitness(peer) else { return false };
        self.health.fsm.reported_at == now
            && is_much_lower(from_millis(fitness.write_ms), self.database_stall())
    }

    /// Returns whether this leader's own data can explain its round trips. Its pings then wait in a
    /// queue on the link, as those of any other leader would.
    fn is_limited_by_bandwidth(&self, now: MonoTime) -> bool {
        let replicators = &self.leadership.required().replicators;
        let live_peers = || replicators.values().filter(|peer| self.is_alive(&peer.peer, now));
        let is_voter_without_queue = |peer: &&Replicator| {
            let delay = peer.flow_control().max_queueing_delay(peer.inflight_bytes());
            self.conf.contains(&peer.peer) && 2 * delay < peer.heartbeats.round_trip.max(MIN_GAIN)
        };
        live_peers().filter(is_voter_without_queue).count() + 1 < self.conf.conf.quorum()
            || live_peers().any(Replicator::is_installing)
    }

    fn score(&self, voter: &PeerId, now: MonoTime) -> Option<Score> {
        let fitness = self.fitness_of(voter, now)?;
        let voters = &self.conf.conf;
        let is_connected =
            |other: &&PeerId| self.can_call(voter, other, now) && self.can_call(other, voter, now);
        let reports = voters.peers().iter().filter_map(|other| self.fitness_of(other, now));
        let writes = reports.map(|other| from_millis(other.write_ms)).collect();
        let own_write = from_millis(if self.has_database() { fitness.write_ms } else { 0 });
        let write = time_to_quorum(writes, voters.quorum()).max(own_write);
        Some(Score {
            connectivity: voters.peers().iter().filter(is_connected).count(),
            latency: from_millis(fitness.quorum_round_trip_ms) + write,
        })
    }

    /// Returns `false` if `from` has reported that `to` does not respond to its pings.
    fn can_call(&self, from: &PeerId, to: &PeerId, now: MonoTime) -> bool {
        let Some(fitness) = self.fitness_of(from, now) else { return true };
        let position = self.conf.conf.peers().iter().position(|voter| voter == to);
        position.is_none_or(|position| fitness.unreachable_voters & voter_bit(position) == 0)
    }

    /// Returns the measurements of `voter`, if they are recent and refer to the current voters.
    fn fitness_of(&self, voter: &PeerId, now: MonoTime) -> Option<Fitness> {
        if voter == self.me() {
            return self.own_fitness(now);
        }
        let leadership = self.leadership.required();
        let has_conf = leadership.replicators.get(voter)?.matched() >= self.conf.id.index;
        leadership.reports.fitness(voter).filter(|_| has_conf && self.is_alive(voter, now))
    }

    /// Estimates for each member how long the links and disks take to commit an entry, and to
    /// persist it there. Heartbeats announce the result. It excludes the time in queues, so a
    /// member can tell overload from a long link or a slow disk.
    fn estimate_commit_latency(&mut self, now: MonoTime) {
        let own_write = self.write_latency(now);
        let leadership = self.leadership.required_mut();
        let reports = &leadership.reports;
        let time_to_persist = |peer: &Replicator| {
            let round_trip = round_trip_without_queue(peer);
            let write_ms = reports.fitness(&peer.peer).map_or(0, |fitness| fitness.write_ms);
            round_trip + from_millis(write_ms)
        };

        let lease = self.setup.timing.leader_lease;
        let is_live_voter = |peer: &&Replicator| {
            self.conf.contains(&peer.peer) && peer.contact.has_responded_within(lease, now)
        };
        let voters = leadership.replicators.values().filter(is_live_voter);
        let times = voters.map(time_to_persist).chain([own_write]).collect();
        let commit = time_to_quorum(times, self.conf.conf.quorum()).max(own_write);

        for peer in leadership.replicators.values_mut() {
            peer.commit_latency_ms = to_millis(commit.max(time_to_persist(peer)));
        }
        self.health.record_commit_latency(to_millis(commit));
    }
}

/// Returns a lower bound of the round trip to `peer` on a link without a queue.
///
/// The recent minimum is one, but takes seconds to follow a link that has become slower. The part
/// of the last round trip that the data in flight cannot explain follows at once.
fn round_trip_without_queue(peer: &Replicator) -> Duration {
    let flow_control = peer.flow_control();
    let queueing_delay = flow_control.max_queueing_delay(peer.inflight_bytes());
    let recent_minimum = Duration::from_nanos(flow_control.round_trip().unwrap_or(0));
    recent_minimum.max(peer.heartbeats.round_trip.saturating_sub(queueing_delay))
}

fn is_much_lower(latency: Duration, other: Duration) -> bool {
    other > latency * MIN_SPEEDUP && other > latency + MIN_GAIN
}

/// Returns the time by which `quorum` of `times` have passed, or all of them if there are fewer.
fn time_to_quorum(mut times: Vec<Duration>, quorum: usize) -> Duration {
    times.sort_unstable();
    times.truncate(quorum);
    times.pop().unwrap_or_default()
}

/// Returns the bit of the voter at `position`. Voters beyond the 64th always count as reachable.
fn voter_bit(position: usize) -> u64 {
    if position < u64::BITS as usize { 1 << position } else { 0 }
}

fn to_millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

fn from_millis(millis: u32) -> Duration {
    Duration::from_millis(millis.into())
}
