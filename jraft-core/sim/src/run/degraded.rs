//! The phase of a plan's [`Degradation`], during which the group must serve (`degraded_service`),
//! and its leadership must come to rest (`needless_election`).
//!
//! The other phases check progress once the faults have ended. This one checks it while they last.

mod bursts;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::Term;

use super::convergence::await_convergence;
use crate::checks::Observation;
use crate::executor::scheduler::Policy;
use crate::net::links::NetProfile;
use crate::plan::degradations::Degradation;
use crate::plan::{Action, Callback, DiskLatency};
use crate::workload::remote::steady_client;
use crate::workload::steady::{Caller, EndedCall, Ending, SteadyLoad};
use crate::world::World;

const SECOND: u64 = 1_000_000_000;
/// The pause of a caller that waits for each result.
const THINK_TIME: Duration = Duration::from_millis(40);
/// The duration over which a throughput is measured.
const MEASUREMENT_NANOS: u64 = 2 * SECOND;
/// How long the leadership must then stay. This is shorter than the quarantine of the old leader.
const REST_NANOS: u64 = 30 * SECOND;
/// The share of its usual throughput, or of its capacity, that the group must reach.
const MIN_THROUGHPUT_PERCENT: usize = 80;

/// The commands per second that an overloaded group can complete.
const CAPACITY: u64 = 200;
/// An overloaded group is offered this many times its capacity.
const OVERLOAD_FACTOR: u64 = 4;
const OVERLOAD_NANOS: u64 = 12 * SECOND;
/// The padding of the commands that overload a link, in bytes.
const LINK_PADDING: u64 = 2000;
/// A call of a group that has recovered from an overload takes less than this.
const NORMAL_LATENCY_NANOS: u64 = SECOND / 10;

/// Runs the phase. Afterwards all nodes are healthy.
pub(super) fn run(world: &Arc<World>, degradation: Degradation) {
    world.set_clients_paused(true);
    world.heal();
    // Requests from before have timed out by then, and priorities have moved the leadership.
    world.run_for(12 * SECOND);
    await_convergence(world, world.election_and_commit_limit_nanos());
    let Some(leader) = world.groups[0].leaders().next() else {
        world.executor.fail("progress: the group has no leader before its degradation");
        return;
    };
    world.observe(&Observation::FaultsResume);
    world.fault_counts.lock().increment(degradation.keyword());

    let phase = Phase { world, degradation, leader };
    match degradation {
        Degradation::SlowDisks | Degradation::LongLinks => phase.check_equal_slowness(),
        Degradation::Overload
        | Degradation::ClientOverload
        | Degradation::PauseInOverload
        | Degradation::OverloadWithShortTimeout
        | Degradation::LinkOverload => {
            phase.check_overload();
        }
        Degradation::HungLeader => phase.check_hang(),
        Degradation::Bursts => phase.check_bursts(),
        Degradation::Import => phase.check_import(),
        _ => phase.check_handover(),
    }
    world.heal();
    world.set_clients_paused(false);
}

struct Phase<'a> {
    world: &'a Arc<World>,
    degradation: Degradation,
    /// The member that led when the phase began.
    leader: usize,
}

impl Phase<'_> {
    /// Checks that each healthy caller regains its throughput in time, after at most one handover.
    fn check_handover(&self) {
        let is_store_stalled = self.degradation == Degradation::StalledStore;
        let recovery_nanos = if is_store_stalled { 4 * SECOND } else { 10 * SECOND };
        let usual = self.now()..self.now() + MEASUREMENT_NANOS;
        let recovered = usual.end + recovery_nanos..usual.end + recovery_nanos + MEASUREMENT_NANOS;

        let padding = if self.degradation == Degradation::LostLargePackets { 5000 } else { 0 };
        let load = SteadyLoad::new(&self.world.groups[0], padding);
        let members = self.healthy_members();
        for member in &members {
            load.start_closed_loop(Caller::Member(*member), THINK_TIME, recovered.end);
        }
        if is_store_stalled {
            load.start_closed_loop(self.client(), THINK_TIME, recovered.end);
        }
        self.run_until(usual.end);
        let term = self.highest_term();
        self.inject();
        self.run_until(recovered.end);

        let calls = load.ended.lock().clone();
        let callers = members.into_iter().map(Some).chain(is_store_stalled.then_some(None));
        for caller in callers {
            let own: Vec<_> = calls.iter().copied().filter(|call| call.member == caller).collect();
            self.check_throughput(successes(&own, &recovered), successes(&own, &usual), caller);
        }
        let is_failed_client_call =
            |call: &&EndedCall| call.member.is_none() && call.ending != Ending::Succeeded;
        if let Some(call) = calls.iter().find(is_failed_client_call) {
            self.fail(&format!("a call of the remote client has failed: {call:?}"));
        }

        load.start_closed_loop(
            Caller::Member(self.follower(1)),
            THINK_TIME * 10,
            self.now() + REST_NANOS,
        );
        self.world.run_for(REST_NANOS);
        self.check_new_terms(term, 1);
    }

    /// Checks that all calls succeed under a load that does not wait, and that the leader stays.
    fn check_equal_slowness(&self) {
        let term = self.highest_term();
        self.inject();
        // Until the leader has measured the new latency, a member may take it for a queue.
        let load = SteadyLoad::new(&self.world.groups[0], /* padding */ 0);
        let measured_at = self.now() + 4 * SECOND;
        let until = measured_at + REST_NANOS / 2;
        for member in 0..self.world.nodes.len() {
            load.start_open_loop(Caller::Member(member), THINK_TIME * 2, until);
        }
        self.run_until(until + 6 * SECOND);

        self.check_all_succeeded(&load, measured_at);
        self.check_new_terms(term, 0);
    }

    /// Checks that the calls on a follower and of a remote client wait for the election of another
    /// leader.
    fn check_hang(&self) {
        let load = SteadyLoad::new(&self.world.groups[0], /* padding */ 0);
        let until = self.now() + REST_NANOS / 2;
        for caller in [Caller::Member(self.follower(1)), self.client()] {
            load.start_open_loop(caller, THINK_TIME * 10, until);
        }
        self.world.run_for(SECOND);
        self.world.inject(&Action::Pause(self.leader, REST_NANOS / 1000));
        self.world.run_for(REST_NANOS);
        self.check_all_succeeded(&load, /* since */ 0);
    }

    /// Checks that the calls that have started `since` that time have all ended, and succeeded.
    fn check_all_succeeded(&self, load: &SteadyLoad, since: u64) {
        let is_failed =
            |call: &&EndedCall| call.started_at >= since && call.ending != Ending::Succeeded;
        if let Some(call) = load.ended.lock().iter().find(is_failed) {
            self.fail(&format!("a call has failed: {call:?}"));
        }
        if load.pending() > 0 {
            self.fail(&format!("{} calls have not ended", load.pending()));
        }
    }

    /// Checks that admitted calls succeed, that the others are rejected, and that the group is back
    /// to normal two seconds after the overload.
    fn check_overload(&self) {
        let term = self.highest_term();
        self.inject();
        let is_link_limit = self.degradation == Degradation::LinkOverload;
        let padding = if is_link_limit { LINK_PADDING } else { 0 };
        let load = SteadyLoad::new(&self.world.groups[0], padding);
        let callers: Vec<Caller> = match self.degradation.remote_clients() {
            0 => (0..self.world.nodes.len()).map(Caller::Member).collect(),
            count => (0..count).map(|_| self.client()).collect(),
        };

        let overload = self.now()..self.now() + OVERLOAD_NANOS;
        let interval = SECOND * callers.len() as u64 / (CAPACITY * OVERLOAD_FACTOR);
        for caller in &callers {
            load.start_open_loop(caller.clone(), Duration::from_nanos(interval), overload.end);
        }
        if self.degradation == Degradation::PauseInOverload {
            self.world.run_for(SECOND / 10);
            self.world.inject(&Action::Pause(self.leader, 700_000));
        }
        let recovered_at = overload.end + 2 * SECOND;
        self.run_until(recovered_at);
        for caller in callers.into_iter().take(5) {
            load.start_closed_loop(caller, THINK_TIME * 5, recovered_at + SECOND);
        }
        self.run_until(recovered_at + 2 * SECOND);

        self.check_overloaded_calls(&load.ended.lock(), &overload, recovered_at);
        self.check_new_terms(term, 0);
        self.set_command_time(None);
    }

    fn check_overloaded_calls(
        &self,
        calls: &[EndedCall],
        overload: &Range<u64>,
        recovered_at: u64,
    ) {
        let capacity = (CAPACITY * OVERLOAD_NANOS / SECOND) as usize;
        self.check_throughput(successes(calls, overload), capacity, None);
        // What is admitted before the limit applies can outlast a short timeout, and a pause adds
        // to it. Such calls may end in any way, and only the goodput counts.
        let has_large_backlog = matches!(
            self.degradation,
            Degradation::PauseInOverload | Degradation::OverloadWithShortTimeout
        );
        let settled_at = overload.start + if has_large_backlog { 4 * SECOND } else { 0 };
        let is_early = |call: &EndedCall| call.started_at < settled_at;
        let is_late = |call: &&EndedCall| {
            let is_after_recovery = call.started_at >= recovered_at;
            let limit = if is_after_recovery { NORMAL_LATENCY_NANOS } else { 4 * SECOND };
            !is_early(call) && call.ended_at - call.started_at > limit
        };
        if let Some(call) = calls.iter().find(is_late) {
            self.fail(&format!("a call has taken too long: {call:?}"));
        }
        let is_wrong = |call: &&EndedCall| match call.ending {
            Ending::Succeeded => false,
            Ending::Rejected => call.started_at >= recovered_at,
            Ending::Unknown => !is_early(call),
        };
        if let Some(call) = calls.iter().find(is_wrong) {
            self.fail(&format!("a call has failed: {call:?}"));
        }
        if !calls.iter().any(|call| call.started_at >= recovered_at) {
            self.fail("no call has ended after the overload");
        }
    }

    fn inject(&self) {
        let world = self.world;
        let leader = self.leader;
        let nodes = world.nodes.len();
        let mut links = world.net.links.lock();
        match self.degradation {
            Degradation::LostLargePackets => {
                links.interfaces[leader].max_request_bytes = Some(1400)
            }
            Degradation::BlockedPort => links.interfaces[leader].is_port_blocked = true,
            Degradation::SlowLeaderLinks => links.interfaces[leader].extra_delay = 300_000,
            Degradation::LongLinks => links.profile.delay = (300_000, 305_000),
            Degradation::CutLink | Degradation::TwoCutLinks => {
                for (from, to) in self.cut_links() {
                    links.set_cut(from, to, true);
                    links.set_cut(to, from, true);
                }
            }
            _ => {}
        }
        drop(links);

        match self.degradation {
            Degradation::SlowLeaderDisk => self.slow_down_disk(leader, 200_000),
            Degradation::SlowDisks => {
                (0..nodes).for_each(|node| self.slow_down_disk(node, 1_200_000));
            }
            Degradation::StalledStore => {
                world.stall_callback(leader, 0, Callback::Apply, Some(3_600_000_000));
            }
            Degradation::StarvedLeader => {
                world.executor.set_policy(Policy::StarveNode(leader, 100_000))
            }
            Degradation::ThrottledLeader => self.throttle_leader(),
            Degradation::Overload
            | Degradation::ClientOverload
            | Degradation::PauseInOverload
            | Degradation::OverloadWithShortTimeout => {
                self.set_command_time(Some(SECOND / CAPACITY));
            }
            Degradation::LinkOverload => {
                // An entry has about 150 bytes besides its padding.
                let uplink = CAPACITY * (LINK_PADDING + 150) * (nodes as u64 - 1);
                world.set_net_profile(NetProfile { uplink, ..NetProfile::default() });
            }
            _ => {}
        }
    }

    fn throttle_leader(&self) {
        const PERIOD_NANOS: usize = 420_000_000;
        for delay in (0..REST_NANOS).step_by(PERIOD_NANOS) {
            let world = Arc::clone(self.world);
            let pause = Action::Pause(self.leader, 400_000);
            self.world.executor.schedule_after(delay, move || world.inject(&pause));
        }
    }

    /// Returns the links to cut. Of three members, one is then isolated by two.
    fn cut_links(&self) -> Vec<(usize, usize)> {
        let mut links = vec![(self.leader, self.follower(1))];
        if self.degradation == Degradation::TwoCutLinks {
            let nodes = self.world.nodes.len();
            links.push((self.follower(nodes - 2), self.follower(nodes - 1)));
        }
        links
    }

    /// Returns the members whose callers must be served.
    fn healthy_members(&self) -> Vec<usize> {
        let nodes = self.world.nodes.len();
        let followers = (1..nodes).map(|distance| self.follower(distance));
        match self.degradation {
            Degradation::CutLink => (0..nodes).collect(),
            Degradation::TwoCutLinks if nodes == 3 => vec![self.leader, self.follower(2)],
            Degradation::TwoCutLinks => (0..nodes).collect(),
            _ => followers.collect(),
        }
    }

    /// The simulator waits both before an fsync and before it reports the completion.
    fn slow_down_disk(&self, node: usize, fsync_micros: u64) {
        let latency = (fsync_micros / 2, fsync_micros / 2 + 1000);
        *self.world.nodes[node].latency.lock() = DiskLatency { log: latency, meta: latency };
    }

    fn set_command_time(&self, nanos: Option<u64>) {
        for (node, member) in self.world.groups[0].members.iter().enumerate() {
            *member.command_time.lock() = nanos;
            self.world.update_stalls(node);
        }
    }

    fn check_throughput(&self, actual: usize, expected: usize, member: Option<usize>) {
        if expected == 0 || actual * 100 < expected * MIN_THROUGHPUT_PERCENT {
            let on_member = member.map_or_else(String::new, |node| format!(" on node {node}"));
            self.fail(&format!("{actual} calls have succeeded{on_member}, instead of {expected}"));
        }
    }

    fn check_new_terms(&self, before: Term, max_new_terms: u64) {
        let term = self.highest_term();
        if term.0 > before.0 + max_new_terms {
            let degradation = self.degradation.keyword();
            let violation = format!(
                "needless_election: with {degradation}, the term went from {before} to {term}"
            );
            self.world.executor.fail(violation);
        }
    }

    fn highest_term(&self) -> Term {
        let members =
            (0..self.world.nodes.len()).filter_map(|node| self.world.groups[0].node(node));
        members.map(|member| member.status().term).max().unwrap_or_default()
    }

    /// Returns the member that is `distance` places after the first leader.
    fn follower(&self, distance: usize) -> usize {
        (self.leader + distance) % self.world.nodes.len()
    }

    fn client(&self) -> Caller {
        let is_short = self.degradation == Degradation::OverloadWithShortTimeout;
        let timeout = is_short.then_some(Duration::from_secs(1));
        let World { groups, transport, .. } = &**self.world;
        Caller::Client(steady_client(&groups[0], transport, self.follower(1), timeout))
    }

    fn fail(&self, problem: &str) {
        let degradation = self.degradation.keyword();
        let state = self.world.describe();
        self.world
            .executor
            .fail(format!("degraded_service: with {degradation}, {problem}: {state}"));
    }

    fn run_until(&self, time: u64) {
        self.world.run_for(time.saturating_sub(self.now()));
    }

    fn now(&self) -> u64 {
        self.world.executor.now()
    }
}

/// Returns how many of `calls` have succeeded during `period`.
fn successes(calls: &[EndedCall], period: &Range<u64>) -> usize {
    let is_success =
        |call: &&EndedCall| call.ending == Ending::Succeeded && period.contains(&call.ended_at);
    calls.iter().filter(is_success).count()
}
