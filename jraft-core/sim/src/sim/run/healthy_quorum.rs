//! The second phase of a run: a quorum of the voters, the *core*, is healthy, and all other nodes
//! are down or partitioned. The core must elect a stable leader and serve clients (I-27, I-28).
//!
//! The seed selects the core and the outage of each other node. In some runs the group is idle
//! before and during this phase. An isolated node then has an up-to-date log, so its pre-votes must
//! be rejected only because the leader is alive.
//!
//! With `raft.step_down_when_vote_timedout` off, a candidate can increase its term forever. In such
//! groups the nodes outside cannot send to the core.

use std::sync::Arc;

use jraft_core::status::Role;
use jraft_core::storage::{LogIndex, Term};

use super::{await_or_fail, describe, is_converged};
use crate::checks::Observation;
use crate::sim::plan::Load;
use crate::sim::rng::SimRng;
use crate::sim::world::World;

/// A leader is stable after this many election timeouts. Without a quorum it would step down
/// earlier.
const STABLE_TIMEOUTS: u64 = 2;
/// A stable leader must then keep its leadership for this many election timeouts.
const OBSERVED_TIMEOUTS: u64 = 6;
/// The time limit for a node to shut down and restart.
const RESTART_TIMEOUT_NANOS: u64 = 30_000_000_000;

/// The fault of a node outside the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// The node is down.
    Down,
    /// The node can neither send to the core nor receive from it.
    Isolated,
    /// The node receives from the core, but cannot send to it.
    ReceiveOnly,
    /// The node sends to the core, but cannot receive from it.
    SendOnly,
    /// The node is connected to only this node of the core.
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

    /// Returns the closest outage in which the node cannot send to the core.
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
struct Core {
    members: Vec<usize>,
    outside: Vec<(usize, Outage)>,
    /// Whether the nodes outside are connected to each other.
    outside_connected: bool,
    /// Whether the phase starts from a converged group with paused clients.
    idle: bool,
    rng: SimRng,
}

/// Runs the phase. Afterwards all nodes are healthy.
pub(crate) fn run(world: &Arc<World>, load: Load) {
    // Without clients nothing is committed. With two voters, the quorum is the whole group.
    if load.clients == 0 || world.voters() < 3 {
        return;
    }
    // Without a committed entry the group has not bootstrapped, and bootstrap needs all members.
    if world.observer.checker.lock().facts.committed_at(LogIndex(1)).is_none() {
        return;
    }
    let idle =
        SimRng::new(world.executor.seed, "idle core").chance(500) && await_convergence(world);
    let core = Core::generate(world, idle);
    if core.is_none() || !idle || world.executor.violation().is_some() {
        world.history.set_paused(false);
    }
    let Some(mut core) = core else { return };
    core.begin(world);
    if core.await_start(world)
        && core.await_stable_leader(world)
        && core.check_leader_serves(world, load)
    {
        core.heal_others(world);
    }
}

/// Heals all nodes, pauses the clients, and returns whether the logs converge. If they do not, the
/// last phase reports the violation.
fn await_convergence(world: &Arc<World>) -> bool {
    world.history.set_paused(true);
    world.heal_network();
    let heal_all =
        |world: &Arc<World>| (0..world.nodes.len()).for_each(|node| world.heal_node(node));
    heal_all(world);
    world.run_until(world.executor.now() + rpc_timeout(world), |_| false);
    world.run_until(world.executor.now() + world.election_bound(), |world| {
        heal_all(world);
        is_converged(world)
    })
}

/// Returns the RPC timeout in nanoseconds, which bounds how long a request is in flight.
const fn rpc_timeout(world: &World) -> u64 {
    world.options().rpc.rpc_default_timeout * 1_000_000
}

impl Core {
    /// Selects the core and the outages. Returns `None` if no quorum has intact disks.
    fn generate(world: &World, idle: bool) -> Option<Self> {
        let voters = world.voters();
        let quorum = voters / 2 + 1;
        let mut rng = SimRng::new(world.executor.seed, "core");
        let is_intact =
            |node: &usize| !world.failed_to_start(*node) && !*world.nodes[*node].damaged.lock();
        let mut members: Vec<usize> = (0..voters).filter(is_intact).collect();
        if members.len() < quorum {
            return None;
        }
        let max_size = members.len().min(voters - 1);
        let size = if rng.chance(700) {
            quorum
        } else {
            rng.within(quorum as u64, max_size as u64) as usize
        };
        // Often exclude the leader, since those runs find the most bugs.
        let leader = Self::leader(world).map(|(leader, _)| leader);
        let excluded = leader.filter(|_| members.len() > size && rng.chance(400));
        members.retain(|&node| Some(node) != excluded);
        while members.len() > size {
            members.remove(rng.index(members.len()));
        }
        // In some runs, all nodes outside are connected to the same node of the core.
        let bridges: Vec<usize> =
            members.iter().copied().filter(|&node| Some(node) != leader).collect();
        let bridge = rng.choose(&bridges);
        let is_bridge = rng.chance(400);
        let may_send = world.options().raft.step_down_when_vote_timedout;
        let others = (0..world.nodes.len()).filter(|node| !members.contains(node));
        let outside = others.map(|node| {
            let outage = Outage::generate(&mut rng, &members);
            let outage = if is_bridge { Outage::Bridged(bridge) } else { outage };
            (node, if may_send { outage } else { outage.without_sending() })
        });
        let mut outside: Vec<(usize, Outage)> = outside.collect();
        let mut stall_rng = SimRng::new(world.executor.seed, "stuck");
        if !idle && stall_rng.chance(100) {
            outside.iter_mut().for_each(|(_, outage)| *outage = Outage::DiskStalled);
        }
        let outside_connected = is_bridge || rng.chance(500);
        Some(Self { members, outside, outside_connected, idle, rng })
    }

    fn outage(&self, node: usize) -> Option<Outage> {
        self.outside.iter().find(|(other, _)| *other == node).map(|&(_, outage)| outage)
    }

    /// Returns whether `from` can send to `to`.
    fn reaches(&self, from: usize, to: usize) -> bool {
        match (self.outage(from), self.outage(to)) {
            (None, None) => true,
            (Some(Outage::SendOnly | Outage::DiskStalled), None) => true,
            (None, Some(Outage::ReceiveOnly | Outage::DiskStalled)) => true,
            (Some(Outage::Bridged(over)), None) => over == to,
            (None, Some(Outage::Bridged(over))) => over == from,
            (Some(_), Some(_)) => self.outside_connected,
            _ => false,
        }
    }

    fn cut_links(&self, world: &World) {
        let mut links = world.net.links.lock();
        let nodes = world.nodes.len();
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
            links.set_cut(from, to, from != to && !self.reaches(from, to));
        }
    }

    fn begin(&self, world: &Arc<World>) {
        world.note(None, || {
            format!("healthy quorum {:?}; outages: {:?}", self.members, self.outside)
        });
        world.heal_network();
        if self.idle {
            // The bandwidth limit can stay, since no node must catch up before an entry can commit.
            world.keep_bandwidth_limits();
        }
        self.cut_links(world);
        for &(node, outage) in &self.outside {
            world.faults.lock().count(outage.kind());
            match outage {
                Outage::Down => world.crash(node, crate::sim::plan::CrashMode::Kill),
                // Its only fault is the partition, so it may become leader.
                Outage::Bridged(_) => world.heal_node(node),
                Outage::DiskStalled => {
                    world.heal_node(node);
                    world.executor.stall_disk(node);
                }
                _ if world.failed_to_start(node) => {}
                _ => world.boot(node),
            }
        }
        self.members.iter().for_each(|&node| world.heal_node(node));
    }

    /// Restarts the nodes of the core that have failed, or were shutting down when the phase began.
    fn restart_down_nodes(&self, world: &Arc<World>) {
        let intact = self.members.iter().filter(|&&node| !world.failed_to_start(node));
        intact.for_each(|&node| world.boot(node));
    }

    fn await_start(&self, world: &Arc<World>) -> bool {
        let all = |world: &Arc<World>| {
            self.restart_down_nodes(world);
            self.members.iter().all(|&node| world.is_healthy(node))
        };
        await_or_fail(world, RESTART_TIMEOUT_NANOS, all, || {
            "I-27: the healthy quorum did not start".to_owned()
        })
    }

    /// Returns the leader that a majority follows, and its term.
    fn leader(world: &World) -> Option<(usize, Term)> {
        let status = |node: usize| world.observer.node(node).map(|node| node.status());
        let known: Vec<_> = (0..world.voters()).map(status).collect();
        let leads = |node: &usize| {
            let Some(status_of_node) = known[*node].as_ref() else { return false };
            let peer = Some(&world.peers()[*node]);
            let follows = known
                .iter()
                .flatten()
                .filter(|other| other.term == status_of_node.term && other.leader.as_ref() == peer);
            status_of_node.role == Role::Leader && follows.count() > known.len() / 2
        };
        let leader = (0..known.len()).find(leads)?;
        Some((leader, known[leader].as_ref()?.term))
    }

    /// Waits for a stable leader, and for all requests from before the phase to time out.
    fn await_stable_leader(&self, world: &Arc<World>) -> bool {
        world.observer.observe(&Observation::HealthyQuorum { members: &self.members });
        let keeps_leading = Self::leader(world).is_some_and(|(leader, _)| {
            self.members.contains(&leader) && !world.may_transfer(leader)
        });
        if self.idle && keeps_leading {
            // The group was healthy before, so this leader must not change from now on.
            world.observer.observe(&Observation::StableLeader);
        }
        let longest = world.election_timeout().as_nanos() as u64;
        let rpc_timeout = if self.idle { 0 } else { rpc_timeout(world) };
        let begun = world.executor.now();
        let mut last = None;
        let mut since = begun;
        let is_stable = |world: &Arc<World>| {
            self.restart_down_nodes(world);
            // A leader with a stalled disk must step down.
            let is_eligible =
                |leader: &(usize, Term)| self.outage(leader.0) != Some(Outage::DiskStalled);
            let (now, leader) = (world.executor.now(), Self::leader(world).filter(is_eligible));
            if leader.is_none() || leader != last {
                (last, since) = (leader, now);
            }
            now - since >= STABLE_TIMEOUTS * longest && now - begun >= rpc_timeout
        };
        let timeout = world.election_bound() + STABLE_TIMEOUTS * longest + self::rpc_timeout(world);
        await_or_fail(world, timeout, is_stable, || {
            let millis = timeout / 1_000_000;
            format!(
                "I-28: the healthy quorum {:?} elected no stable leader within {millis} ms",
                self.members
            )
        })
    }

    /// Runs while the progress check (I-28) verifies that the leader does not change, and then
    /// checks that it serves clients.
    fn check_leader_serves(&self, world: &Arc<World>, load: Load) -> bool {
        let may_transfer = Self::leader(world).is_none_or(|(leader, _)| world.may_transfer(leader));
        if !may_transfer {
            world.observer.observe(&Observation::StableLeader);
        }
        let timeout = world.election_timeout().as_nanos() as u64;
        let observed = OBSERVED_TIMEOUTS * timeout;
        // Allow time for one request to the wrong node, and for the next operation. A partitioned
        // follower rejects tasks immediately, but forwards reads to its leader, so they time out.
        let attempts = if load.read_index { 2 } else { 1 };
        // Members of a forwarding group reject nothing immediately, and clients try each in turn.
        let attempts =
            if world.plan().forwarding { 3 + self.outside.len() as u64 } else { attempts };
        let client = attempts * (load.timeout_ms * 1_000_000 + load.think.1 * 1000);
        // The target of a leadership transfer may be unable to lead.
        let client = if may_transfer { client + OBSERVED_TIMEOUTS * timeout } else { client };
        world.run_until(world.executor.now() + observed, |_| false);
        world.history.set_paused(false);
        let before = world.history.counts().answered;
        world.run_until(world.executor.now() + client, |_| false);
        if world.executor.violation().is_some() {
            return false;
        }
        if world.history.counts().answered == before {
            let (state, members) = (describe(world), &self.members);
            world
                .executor
                .fail(format!("I-27: the healthy quorum {members:?} served no client: {state}"));
            return false;
        }
        true
    }

    /// Heals the nodes outside, one at a time.
    fn heal_others(&mut self, world: &Arc<World>) {
        let longest = world.election_timeout().as_nanos() as u64;
        while !self.outside.is_empty() && world.executor.violation().is_none() {
            let place = self.rng.index(self.outside.len());
            let (node, _) = self.outside.remove(place);
            world.note(None, || format!("node {node} is healed"));
            self.members.push(node);
            self.cut_links(world);
            world.heal_node(node);
            world.observer.observe(&Observation::HealthyQuorum { members: &self.members });
            let wait = self.rng.within(0, 2 * longest);
            world.run_until(world.executor.now() + wait, |world| {
                self.restart_down_nodes(world);
                false
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::plan::Plan;
    use crate::sim::run::run;

    fn core(outage: Outage) -> Core {
        let outside = vec![(3, outage), (4, Outage::Isolated)];
        let rng = SimRng::new(1, "core");
        Core { members: vec![0, 1, 2], outside, outside_connected: false, idle: false, rng }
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
            let core = core(outage);
            let reachable =
                |stats: &dyn Fn(usize) -> bool| (0..3).filter(|&one| stats(one)).collect();
            let (in_, out): (Vec<_>, Vec<_>) =
                (reachable(&|one| core.reaches(one, 3)), reachable(&|one| core.reaches(3, one)));
            assert_eq!((in_, out), (receives_from, sends_to), "{outage:?}");
            assert!(core.reaches(0, 2) && core.reaches(2, 0) && !core.reaches(4, 0));
            assert!(!core.reaches(3, 4) && !core.reaches(4, 3));
            let intact = Core { outside_connected: true, ..core };
            assert!(intact.reaches(3, 4) && intact.reaches(4, 3) && !intact.reaches(4, 0));
        }
        for outage in [Outage::SendOnly, Outage::Bridged(1)] {
            let core = core(outage.without_sending());
            assert!((0..3).all(|one| !core.reaches(3, one)), "{outage:?}");
        }
    }

    /// Runs `plan` and returns the number of nodes outside the core.
    fn count_outside(plan: &Plan) -> u64 {
        let report = run(plan, false).unwrap();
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
    #[ignore = "takes some seconds"]
    fn runs_only_if_enabled_and_excludes_a_minority() {
        let option = |name: &str, value: u64| (name.to_owned(), value.to_string());
        let options = vec![
            option("election_timeout_ms", 200),
            option("raft.max_election_delay_ms", 50),
            option("rpc.rpc_default_timeout", 1000),
        ];
        let load = Load { clients: 1, think: (50_000, 90_000), ..Plan::default().load };
        let plan = Plan {
            fault_ms: 500,
            nodes: 5,
            healthy_quorum: true,
            options,
            load,
            ..Plan::default()
        };
        let counts: Vec<u64> =
            (1..3).map(|seed| count_outside(&Plan { seed, ..plan.clone() })).collect();
        assert!(counts.iter().all(|count| (1..=2).contains(count)), "{counts:?}");
        assert_eq!(count_outside(&Plan { healthy_quorum: false, ..plan.clone() }), 0);
        assert_eq!(count_outside(&Plan { nodes: 2, ..plan.clone() }), 0);
        let no_clients = Plan { load: Load { clients: 0, ..plan.load }, ..plan };
        assert_eq!(count_outside(&no_clients), 0);
    }
}
