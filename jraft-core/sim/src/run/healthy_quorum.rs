//! The second phase of a run, which follows the plan's faults. A quorum of the voters is healthy,
//! and all other nodes, the *outsiders*, are down, are partitioned or have a stalled disk. The
//! quorum must serve clients (invariant `progress`) and elect a stable leader
//! (`election_termination`).
//!
//! The seed selects the quorum and the outage of each outsider. In some runs the clients are paused
//! before and during this phase, so the log of an isolated node stays up to date. These runs test
//! that the quorum rejects pre-votes while it has a live leader, even if the candidate's log is not
//! stale.
//!
//! The health signals (readiness and the failure tolerance) must not count an outsider that is
//! disconnected or lagging (`readiness`). In plans with a rolling restart, most outsiders are then
//! healed, and one member of the quorum is killed as soon as the signals indicate that this is
//! safe. The group must still commit (`failure_tolerance`).
//!
//! With `raft.step_down_when_vote_timedout` off, a candidate that receives no responses increases
//! its term forever, and its requests would depose every leader. In such groups, the partitions
//! therefore prevent the outsiders from sending to the quorum.

use std::sync::Arc;

use jraft_core::status::Role;
use jraft_core::{LogId, LogIndex, Term};

use super::convergence::is_converged;
use super::health::{Signals, await_permission, lacks_entry, last_commit, last_commits};
use crate::checks::Observation;
use crate::group::SimGroup;
use crate::plan::{CrashMode, Workload};
use crate::rng::SimRng;
use crate::timeline::columns::LineKind;
use crate::world::World;

/// A leader counts as stable after leading for this many election timeouts. A leader without a
/// quorum would have stepped down by then.
const STABLE_TIMEOUTS: u64 = 2;
/// A stable leader must then keep its leadership for this many election timeouts.
const OBSERVED_TIMEOUTS: u64 = 6;
/// The time limit for a node to shut down and restart.
const RESTART_TIMEOUT_NANOS: u64 = 30_000_000_000;

/// The fault of a node outside the healthy quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// The node is down.
    Down,
    /// The node can neither send to the quorum nor receive from it.
    Isolated,
    /// The node receives from the quorum, but cannot send to it.
    ReceiveOnly,
    /// The node sends to the quorum, but cannot receive from it.
    SendOnly,
    /// The node is connected to only this member of the quorum.
    Bridged(usize),
    /// The node is connected, but its disk is stalled.
    DiskStalled,
}

impl Outage {
    fn generate(rng: &mut SimRng, members: &[usize]) -> Self {
        let bridge = members[rng.index(members.len())];
        rng.choose(&[
            Self::Down,
            Self::Isolated,
            Self::ReceiveOnly,
            Self::SendOnly,
            Self::SendOnly,
            Self::Bridged(bridge),
            Self::Bridged(bridge),
        ])
    }

    /// Returns the most similar outage in which the node cannot send to the quorum.
    const fn without_sending(self) -> Self {
        match self {
            Self::SendOnly => Self::ReceiveOnly,
            Self::Bridged(_) => Self::Isolated,
            other => other,
        }
    }

    /// Returns the name under which the fault is counted.
    const fn kind(self) -> &'static str {
        match self {
            Self::Down => "minority down",
            Self::Isolated => "minority isolated",
            Self::ReceiveOnly => "minority receive-only",
            Self::SendOnly => "minority send-only",
            Self::Bridged(_) => "minority bridged",
            Self::DiskStalled => "minority disk stall",
        }
    }
}

/// The healthy quorum, and the outages of all other nodes.
struct HealthyQuorum {
    /// The nodes of the healthy quorum.
    members: Vec<usize>,
    outages: Vec<(usize, Outage)>,
    /// Whether the outsiders are connected to each other.
    are_outsiders_connected: bool,
    /// Whether the phase starts from a converged group with paused clients.
    is_idle: bool,
    rng: SimRng,
}

/// Runs the phase. Afterwards all nodes are healthy.
pub(crate) fn run(world: &Arc<World>, load: Workload) {
    // Skip the phase without clients, because nothing would be committed, and with fewer than three
    // voters, because the quorum would be the whole group.
    if load.clients == 0 || world.voter_count() < 3 {
        return;
    }
    // Skip it too if no entry is committed: the group still has to bootstrap, which needs the votes
    // of all members, not only of a quorum.
    if !world.all_groups(|group| group.checker.lock().facts.committed_at(LogIndex(1)).is_some()) {
        return;
    }
    // `chance` takes a probability per mille. The names of the random streams in this file ("idle
    // core", "core" and "stuck") are arbitrary, and must not change (see `rng.rs`).
    let is_idle =
        SimRng::new(world.executor.seed, "idle core").chance(500) && await_convergence(world);
    let quorum = HealthyQuorum::generate(world, is_idle);
    if quorum.is_none() || !is_idle || world.executor.violation().is_some() {
        world.set_clients_paused(false);
    }
    let Some(mut quorum) = quorum else { return };
    quorum.start_phase(world);
    if !quorum.await_start(world) || !quorum.await_stable_leader(world) {
        return;
    }
    let old_commits = last_commits(world);
    if quorum.check_leader_serves(world, load) {
        if world.plan().rolling_restart {
            quorum.stop_member_when_permitted(world, old_commits);
        }
        quorum.heal_outsiders(world);
    }
}

/// Heals all nodes, pauses the clients, and returns whether the logs converge. A failure to
/// converge is not reported here, because the last phase of the run checks convergence again.
fn await_convergence(world: &Arc<World>) -> bool {
    world.set_clients_paused(true);
    world.heal_network();
    let heal_all = |world: &Arc<World>| {
        for node in 0..world.nodes.len() {
            world.heal_node(node);
        }
    };
    heal_all(world);
    world.run_until(world.executor.now() + rpc_timeout(world), |_| false);
    world.run_until(world.executor.now() + world.election_and_commit_limit_nanos(), |world| {
        heal_all(world);
        world.all_groups(|group| is_converged(world, group))
    })
}

/// Returns the RPC timeout in nanoseconds, which bounds how long a request is in flight.
const fn rpc_timeout(world: &World) -> u64 {
    world.options().rpc_default_timeout * 1_000_000
}

impl HealthyQuorum {
    /// Selects the quorum and the outages. Returns `None` if too few voters have intact disks to
    /// form a quorum.
    fn generate(world: &World, is_idle: bool) -> Option<Self> {
        let voters = world.voter_count();
        let quorum_size = voters / 2 + 1;
        let mut rng = SimRng::new(world.executor.seed, "core");
        let is_intact = |node: &usize| {
            !world.failed_to_start(*node) && !world.nodes[*node].may_find_corruption()
        };
        let mut members: Vec<usize> = (0..voters).filter(is_intact).collect();
        if members.len() < quorum_size {
            return None;
        }

        let max_size = members.len().min(voters - 1);
        let size = if rng.chance(700) {
            quorum_size
        } else {
            rng.within(quorum_size as u64, max_size as u64) as usize
        };
        // Often make the leader an outsider, since those runs find the most bugs.
        let leader = Self::leader(world, &world.groups[0]).map(|(leader, _)| leader);
        if let Some(leader) = leader
            && members.len() > size
            && rng.chance(400)
        {
            members.retain(|&node| node != leader);
        }
        while members.len() > size {
            members.remove(rng.index(members.len()));
        }

        // In some runs, all outsiders are connected to the same member of the quorum.
        let bridges: Vec<usize> =
            members.iter().copied().filter(|&node| Some(node) != leader).collect();
        let bridge = rng.choose(&bridges);
        let has_common_bridge = rng.chance(400);
        // The module documentation explains why this depends on the option.
        let outsiders_may_send = world.options().raft.step_down_when_vote_timedout;
        let mut outages = Vec::new();
        for node in (0..world.nodes.len()).filter(|node| !members.contains(node)) {
            let mut outage = Outage::generate(&mut rng, &members);
            if has_common_bridge {
                outage = Outage::Bridged(bridge);
            }
            if !outsiders_may_send {
                outage = outage.without_sending();
            }
            outages.push((node, outage));
        }

        let mut stall_rng = SimRng::new(world.executor.seed, "stuck");
        if !is_idle && stall_rng.chance(100) {
            for (_, outage) in &mut outages {
                *outage = Outage::DiskStalled;
            }
        }
        let are_outsiders_connected = has_common_bridge || rng.chance(500);
        Some(Self { members, outages, are_outsiders_connected, is_idle, rng })
    }

    fn outage(&self, node: usize) -> Option<Outage> {
        self.outages.iter().find(|(other, _)| *other == node).map(|&(_, outage)| outage)
    }

    /// Returns whether `from` can send to `to`.
    fn can_send(&self, from: usize, to: usize) -> bool {
        match (self.outage(from), self.outage(to)) {
            (None, None) => true,
            (Some(Outage::SendOnly | Outage::DiskStalled), None) => true,
            (None, Some(Outage::ReceiveOnly | Outage::DiskStalled)) => true,
            (Some(Outage::Bridged(bridge)), None) => bridge == to,
            (None, Some(Outage::Bridged(bridge))) => bridge == from,
            (Some(_), Some(_)) => self.are_outsiders_connected,
            _ => false,
        }
    }

    fn cut_links(&self, world: &World) {
        let mut links = world.net.links.lock();
        let nodes = world.nodes.len();
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
            links.set_cut(from, to, from != to && !self.can_send(from, to));
        }
    }

    fn start_phase(&self, world: &Arc<World>) {
        world.record_event(/* node */ None, LineKind::Other, || {
            format!("healthy quorum {:?}; outages: {:?}", self.members, self.outages)
        });
        world.heal_network();
        if self.is_idle {
            // Keep the plan's bandwidth limit. The logs have converged, so entries can commit
            // without waiting for a node to catch up over a slow link.
            world.reset_net_except_bandwidth();
        }
        self.cut_links(world);
        for &(node, outage) in &self.outages {
            world.fault_counts.lock().increment(outage.kind());
            match outage {
                Outage::Down => world.crash(node, CrashMode::Kill),
                // A bridged node may become leader, so remove all of its faults except the
                // partition.
                Outage::Bridged(_) => world.heal_node(node),
                Outage::DiskStalled => {
                    world.heal_node(node);
                    world.executor.stall_disk(node);
                }
                _ if world.failed_to_start(node) => {}
                _ => world.ensure_running(node),
            }
        }
        for &node in &self.members {
            world.heal_node(node);
        }
    }

    /// Restarts the members of the quorum that have failed, or were shutting down when the phase
    /// began.
    fn restart_down_nodes(&self, world: &Arc<World>) {
        for &node in &self.members {
            if !world.failed_to_start(node) {
                world.ensure_running(node);
            }
        }
    }

    /// Waits until all members of the quorum are running. Fails the run and returns `false` on
    /// timeout.
    fn await_start(&self, world: &Arc<World>) -> bool {
        let is_started = |world: &Arc<World>| {
            self.restart_down_nodes(world);
            self.members.iter().all(|&node| world.is_healthy(node))
        };
        world.await_or_fail(RESTART_TIMEOUT_NANOS, is_started, || {
            "progress: the healthy quorum did not start".to_owned()
        })
    }

    /// Returns the leader that a majority follows, and its term.
    fn leader(world: &World, group: &SimGroup) -> Option<(usize, Term)> {
        let status = |node: usize| group.node(node).map(|node| node.status());
        let statuses: Vec<_> = (0..world.voter_count()).map(status).collect();
        let is_leader = |node: &usize| {
            let Some(node_status) = statuses[*node].as_ref() else { return false };
            let peer = Some(&world.peers()[*node]);
            let followers = statuses
                .iter()
                .flatten()
                .filter(|other| other.term == node_status.term && other.leader.as_ref() == peer);
            node_status.role == Role::Leader && followers.count() > statuses.len() / 2
        };
        let leader = (0..statuses.len()).find(is_leader)?;
        Some((leader, statuses[leader].as_ref()?.term))
    }

    /// Like [`Self::leader`], but ignores a leader with a stalled disk, which must step down.
    fn eligible_leader(&self, world: &World, group: &SimGroup) -> Option<(usize, Term)> {
        Self::leader(world, group)
            .filter(|&(leader, _)| self.outage(leader) != Some(Outage::DiskStalled))
    }

    /// Waits for a stable leader, and for all requests from before the phase to time out.
    fn await_stable_leader(&self, world: &Arc<World>) -> bool {
        world.observe(&Observation::HealthyQuorum { members: &self.members });
        for group in &world.groups {
            let must_keep_leading = Self::leader(world, group).is_some_and(|(leader, _)| {
                self.members.contains(&leader) && !world.might_transfer_for_priority(leader)
            });
            if self.is_idle && must_keep_leading {
                // The group was healthy before, so this leader must not change from now on.
                group.observe(&Observation::StableLeader);
            }
        }

        let election_timeout = world.max_election_timeout().as_nanos() as u64;
        let rpc_timeout = if self.is_idle { 0 } else { rpc_timeout(world) };
        let started_at = world.executor.now();
        let mut last_leaders = None;
        let mut stable_since = started_at;
        let is_stable = |world: &Arc<World>| {
            self.restart_down_nodes(world);
            let now = world.executor.now();
            let leaders: Option<Vec<_>> =
                world.groups.iter().map(|group| self.eligible_leader(world, group)).collect();
            if leaders.is_none() || leaders != last_leaders {
                last_leaders = leaders;
                stable_since = now;
            }
            now - stable_since >= STABLE_TIMEOUTS * election_timeout
                && now - started_at >= rpc_timeout
        };
        let timeout = world.election_and_commit_limit_nanos()
            + STABLE_TIMEOUTS * election_timeout
            + self::rpc_timeout(world);
        world.await_or_fail(timeout, is_stable, || {
            let millis = timeout / 1_000_000;
            format!(
                "election_termination: the healthy quorum {:?} elected no stable leader within \
                 {millis} ms",
                self.members
            )
        })
    }

    /// Lets the group run for `OBSERVED_TIMEOUTS` election timeouts, during which the progress
    /// check (`election_termination`) verifies that the leader does not change. Then checks that
    /// the leader serves clients.
    fn check_leader_serves(&self, world: &Arc<World>, load: Workload) -> bool {
        let mut may_transfer = false;
        for group in &world.groups {
            match Self::leader(world, group) {
                Some((leader, _)) if !world.might_transfer_for_priority(leader) => {
                    group.observe(&Observation::StableLeader)
                }
                _ => may_transfer = true,
            }
        }

        let timeout = world.max_election_timeout().as_nanos() as u64;
        let observation_time = OBSERVED_TIMEOUTS * timeout;
        // If clients read with ReadIndex, allow time for two operations, because the first
        // operation may go to a partitioned follower. That follower rejects writes immediately, but
        // forwards reads to its unreachable leader, so the reads time out.
        let attempts = if load.read_index { 2 } else { 1 };
        // If members forward proposals, writes time out on a partitioned member too. Clients try
        // each member in turn, so allow three attempts, plus one for each outsider.
        let attempts =
            if world.plan().forwarding { 3 + self.outages.len() as u64 } else { attempts };
        let slowest_load = if world.plan().quiet_groups > 0 { load.quiet() } else { load };
        let (_, max_think_micros) = slowest_load.think_time;
        let client_time = attempts * (load.timeout_ms * 1_000_000 + max_think_micros * 1000);
        // Allow extra time for a failed leadership transfer, since the target may be an outsider
        // that is unable to lead.
        let client_time =
            if may_transfer { client_time + OBSERVED_TIMEOUTS * timeout } else { client_time };

        self.observe_and_check_signals(world, observation_time);
        world.set_clients_paused(false);
        let replies = |group: &Arc<SimGroup>| group.history.counts().succeeded;
        let replies_before: Vec<u64> = world.groups.iter().map(replies).collect();
        world.run_for(client_time);
        for (group, before) in world.groups.iter().zip(replies_before) {
            if replies(group) == before {
                let state = group.describe();
                let members = &self.members;
                group.fail(format!(
                    "progress: the healthy quorum {members:?} served no client: {state}"
                ));
            }
        }
        world.is_ok()
    }

    /// Runs for `nanos`, and then checks the health signals (`readiness`).
    fn observe_and_check_signals(&self, world: &Arc<World>, nanos: u64) {
        let started_at = world.executor.now();
        let old_commits = last_commits(world);
        let leaders: Vec<_> = world.groups.iter().map(|group| Self::leader(world, group)).collect();
        world.run_for(nanos);
        for (group, leader) in world.groups.iter().zip(leaders) {
            // The signals can be briefly out of date after a leader change, or after the arrival of
            // a message that a fault has delayed. Guarantee: they assume that "Faults are at least
            // three election timeouts old".
            let is_settled =
                leader == Self::leader(world, group) && world.last_delayed_arrival() <= started_at;
            let Some((leader, _)) = leader.filter(|_| is_settled) else { continue };
            let defect = |node, needs_responses: bool| {
                let is_connected = self.can_send(leader, node)
                    && (self.can_send(node, leader) || !needs_responses);
                if node != leader && (!is_connected || group.node(node).is_none()) {
                    return Some("it is not connected to the leader".to_owned());
                }
                lacks_entry(group, node, old_commits[group.number])
            };
            // Only the leader can detect that a follower's responses are lost. It notifies the
            // follower, unless one of the two runs SOFAJRaft, which has no readiness of its own.
            // Guarantee: "Under a SOFAJRaft leader, an idle member cannot detect that its responses
            // are lost".
            let is_notified =
                |node| [leader, node].iter().all(|node| !world.plan().sofajraft.contains(node));
            let signals = Signals::read(world, group);
            signals.check_readiness(group, |node| defect(node, is_notified(node)));
            signals.check_tolerance(group, |node| defect(node, /* needs_responses */ true));
        }
    }

    /// Heals most outsiders at once, and kills a member of the quorum as soon as the health signals
    /// permit it. The group must then commit an entry (`failure_tolerance`). `old_commits` were
    /// committed before the observation of the stable leader began.
    fn stop_member_when_permitted(&mut self, world: &Arc<World>, old_commits: Vec<LogId>) {
        let mut rng = SimRng::new(world.executor.seed, "rolling restart victim");
        let victim = rng.choose(&self.members);
        // Some outsiders stay down or stalled. No signal can reveal a stalled disk that has had
        // nothing to write, or a broken link between two followers.
        let mut healed = Vec::new();
        for (node, outage) in std::mem::take(&mut self.outages) {
            let is_lagging = world
                .all_groups(|group| lacks_entry(group, node, old_commits[group.number]).is_some());
            let may_remain =
                outage == Outage::Down || (outage == Outage::DiskStalled && is_lagging);
            if may_remain && rng.chance(300) {
                self.outages.push((node, outage));
            } else {
                healed.push(node);
            }
        }
        self.members.extend(&healed);
        self.cut_links(world);
        for node in healed {
            world.heal_node(node);
        }
        world.observe(&Observation::HealthyQuorum { members: &self.members });
        if !await_permission(world, victim, old_commits, |world| self.restart_down_nodes(world)) {
            return;
        }

        world.fault_counts.lock().increment("rolling restart");
        world.crash(victim, CrashMode::Kill);
        self.members.retain(|&node| node != victim);
        self.outages.push((victim, Outage::Down));
        world.observe(&Observation::HealthyQuorum { members: &self.members });
        let before = last_commits(world);
        let has_committed = |world: &Arc<World>| {
            self.restart_down_nodes(world);
            world.all_groups(|group| last_commit(group) != before[group.number])
        };
        let timeout = world.election_and_commit_limit_nanos() + rpc_timeout(world);
        world.await_or_fail(timeout, has_committed, || {
            format!(
                "failure_tolerance: the signals permitted stopping node {victim}, but nothing \
                 commits without it"
            )
        });
    }

    /// Heals the outsiders, one at a time.
    fn heal_outsiders(&mut self, world: &Arc<World>) {
        let election_timeout = world.max_election_timeout().as_nanos() as u64;
        while !self.outages.is_empty() && world.executor.violation().is_none() {
            let index = self.rng.index(self.outages.len());
            let (node, _) = self.outages.remove(index);
            world.record_event(None, LineKind::Other, || format!("node {node} is healed"));
            self.members.push(node);
            self.cut_links(world);
            world.heal_node(node);
            world.observe(&Observation::HealthyQuorum { members: &self.members });
            let delay = self.rng.within(0, 2 * election_timeout);
            world.run_until(world.executor.now() + delay, |world| {
                self.restart_down_nodes(world);
                false
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use crate::run::run;

    fn quorum(outage: Outage) -> HealthyQuorum {
        let outages = vec![(3, outage), (4, Outage::Isolated)];
        let rng = SimRng::new(1, "core");
        HealthyQuorum {
            members: vec![0, 1, 2],
            outages,
            are_outsiders_connected: false,
            is_idle: false,
            rng,
        }
    }

    #[test]
    fn reachability_follows_outage() {
        for (outage, receives_from, sends_to) in [
            (Outage::Down, vec![], vec![]),
            (Outage::Isolated, vec![], vec![]),
            (Outage::ReceiveOnly, vec![0, 1, 2], vec![]),
            (Outage::SendOnly, vec![], vec![0, 1, 2]),
            (Outage::Bridged(1), vec![1], vec![1]),
        ] {
            let quorum = quorum(outage);
            let reachable = |is_reachable: &dyn Fn(usize) -> bool| {
                (0..3).filter(|&node| is_reachable(node)).collect()
            };
            let (senders, receivers): (Vec<_>, Vec<_>) = (
                reachable(&|node| quorum.can_send(node, 3)),
                reachable(&|node| quorum.can_send(3, node)),
            );
            assert_eq!((senders, receivers), (receives_from, sends_to), "{outage:?}");
            assert!(quorum.can_send(0, 2) && quorum.can_send(2, 0) && !quorum.can_send(4, 0));
            assert!(!quorum.can_send(3, 4) && !quorum.can_send(4, 3));
            let connected_quorum = HealthyQuorum { are_outsiders_connected: true, ..quorum };
            assert!(
                connected_quorum.can_send(3, 4)
                    && connected_quorum.can_send(4, 3)
                    && !connected_quorum.can_send(4, 0)
            );
        }
        for outage in [Outage::SendOnly, Outage::Bridged(1)] {
            let quorum = quorum(outage.without_sending());
            assert!((0..3).all(|node| !quorum.can_send(3, node)), "{outage:?}");
        }
    }

    /// Runs `plan` and returns the number of outsiders.
    fn count_outsiders(plan: &Plan) -> u64 {
        let with_timeline = false;
        let report = run(plan, with_timeline).unwrap();
        assert_eq!(report.violation, None, "{plan}");
        report
            .faults
            .0
            .iter()
            .filter(|(kind, _)| kind.starts_with("minority "))
            .map(|(_, n)| n)
            .sum()
    }

    #[test]
    #[ignore = "takes several seconds"]
    fn phase_runs_only_if_applicable_and_outsiders_are_minority() {
        let option = |name: &str, value: u64| (name.to_owned(), value.to_string());
        let options = vec![
            option("election_timeout_ms", 200),
            option("raft.max_election_delay_ms", 50),
            option("rpc_default_timeout", 1000),
            option("request_timeout_ms", 1000),
        ];
        let load = Workload { clients: 1, think_time: (50_000, 90_000), ..Plan::default().load };
        let plan = Plan {
            fault_ms: 500,
            nodes: 5,
            healthy_quorum: true,
            options,
            load,
            ..Plan::default()
        };
        let counts: Vec<u64> =
            (1..3).map(|seed| count_outsiders(&Plan { seed, ..plan.clone() })).collect();
        assert!(counts.iter().all(|count| (1..=2).contains(count)), "{counts:?}");
        assert_eq!(count_outsiders(&Plan { healthy_quorum: false, ..plan.clone() }), 0);
        assert_eq!(count_outsiders(&Plan { nodes: 2, ..plan.clone() }), 0);
        let no_clients = Plan { load: Workload { clients: 0, ..plan.load }, ..plan };
        assert_eq!(count_outsiders(&no_clients), 0);
    }
}
