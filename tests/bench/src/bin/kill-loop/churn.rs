//! Implements `--mode members`: random membership changes under load, with concurrent crashes.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use jraft_example::cluster::{Harness, INITIAL_CLUSTER_SIZE, format_duration};
use jraft_example::real_time;
use serde::Serialize;

/// Number of servers. At least three are members at any time.
const MAX_SERVERS: usize = INITIAL_CLUSTER_SIZE + 2;

/// Counts of membership changes and injected crashes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Changes {
    added: u32,
    removed: u32,
    replaced: u32,
    /// Removed or replaced members that were down throughout the change.
    removed_while_down: u32,
    /// Removed or replaced members that were leader when the change started.
    removed_leaders: u32,
    /// Servers killed during a change and restarted with their data.
    killed_during_change: u32,
}

/// Generates membership changes and tracks the current members.
pub(crate) struct Churn {
    members: BTreeSet<usize>,
    changes: Changes,
    rng: Box<dyn FnMut() -> u64 + Send>,
}

/// One membership change, and the fault to inject during it.
struct Plan {
    joining: Option<usize>,
    leaving: Option<usize>,
    fault: Fault,
}

enum Fault {
    None,
    /// The departing member is killed before the change, and stays down until it is removed.
    LeavingDown,
    /// This server is killed and restarted.
    Kill(usize),
}

impl Churn {
    /// Starts the spare servers, which are not members yet but can join in later rounds.
    pub(crate) async fn start(
        harness: &mut Harness,
        rng: Box<dyn FnMut() -> u64 + Send>,
    ) -> io::Result<Self> {
        while harness.cluster.size() < MAX_SERVERS {
            harness.cluster.add_server().await?;
        }
        // Reset the longest interval between acknowledged writes, so that startup does not count.
        harness.workload_stats.take_longest_gap();
        let members = (0..INITIAL_CLUSTER_SIZE).collect();
        Ok(Self { members, changes: Changes::default(), rng })
    }

    /// Runs one membership change. Returns the longest interval without an acknowledged write since
    /// the previous round.
    pub(crate) async fn run_round(
        &mut self,
        harness: &mut Harness,
        round: u32,
    ) -> io::Result<Duration> {
        // Fail if a server has exited unexpectedly.
        harness.cluster.check_no_unexpected_exit()?;
        let leader = harness.wait_for_leader().await?;
        let plan = self.plan(leader);
        let mut members = self.members.clone();
        members.extend(plan.joining);
        members.retain(|index| Some(*index) != plan.leaving);
        if let (Fault::LeavingDown, Some(lost)) = (&plan.fault, plan.leaving) {
            harness.cluster.kill(lost).await?;
            let pause = self.random_duration(1000);
            harness.run_for(pause).await?;
        }
        let change = harness.cluster.change_members(members.iter().copied());
        if let Fault::Kill(victim) = plan.fault {
            // Most changes take less than 50 ms.
            let [delay, downtime] = [self.random_duration(50), self.random_duration(1000)];
            real_time::sleep(delay).await;
            harness.cluster.kill(victim).await?;
            harness.run_for(downtime).await?;
            harness.cluster.server(victim).start().await?;
        }
        harness.wait_for_change(change).await?;
        self.members = members;
        // Wipe a server only after its removal: until then, the group relies on its votes and log.
        if let Some(removed) = plan.leaving {
            harness.cluster.wipe_and_restart(removed).await?;
        }
        harness.wait_for_ack().await?;
        let gap = harness.workload_stats.take_longest_gap();
        self.record(&plan, leader);
        let (text, size) = (describe(&plan, leader, harness), self.members.len());
        harness.report(&format!(
            "round {round}: {text}; {size} members; writes paused for {}",
            format_duration(gap)
        ));
        let pause = self.random_duration(1000);
        harness.run_for(pause).await?;
        Ok(gap)
    }

    /// Adds all servers to the group, so that the final verification covers them. Returns the
    /// counts of changes and crashes.
    pub(crate) async fn finish(self, harness: &mut Harness) -> io::Result<Changes> {
        let change = harness.cluster.change_members(0..MAX_SERVERS);
        harness.wait_for_change(change).await?;
        Ok(self.changes)
    }

    fn plan(&mut self, leader: usize) -> Plan {
        let non_members: Vec<usize> =
            (0..MAX_SERVERS).filter(|index| !self.members.contains(index)).collect();
        let members: Vec<usize> = self.members.iter().copied().collect();
        let (can_grow, can_shrink) =
            (!non_members.is_empty(), members.len() > INITIAL_CLUSTER_SIZE);
        let (grows, shrinks) = match (can_grow, can_shrink) {
            (true, false) => (true, self.one_in(2)),
            (false, _) => (false, true),
            (true, true) => [(true, false), (false, true), (true, true)][self.random_below(3)],
        };
        let joining = grows.then(|| non_members[self.random_below(non_members.len())]);
        let leaving = shrinks.then(|| members[self.random_below(members.len())]);
        let fault = match self.random_below(3) {
            0 => Fault::None,
            1 if leaving.is_some() => Fault::LeavingDown,
            _ if self.one_in(2) => Fault::Kill(leader),
            _ => {
                let candidates: Vec<usize> = members.iter().copied().chain(joining).collect();
                Fault::Kill(candidates[self.random_below(candidates.len())])
            }
        };
        Plan { joining, leaving, fault }
    }

    fn record(&mut self, plan: &Plan, leader: usize) {
        let changes = &mut self.changes;
        match (plan.joining, plan.leaving) {
            (Some(_), Some(_)) => changes.replaced += 1,
            (Some(_), None) => changes.added += 1,
            _ => changes.removed += 1,
        }
        changes.removed_leaders += u32::from(plan.leaving == Some(leader));
        changes.removed_while_down += u32::from(matches!(plan.fault, Fault::LeavingDown));
        changes.killed_during_change += u32::from(matches!(plan.fault, Fault::Kill(_)));
    }

    fn random_below(&mut self, count: usize) -> usize {
        ((self.rng)() % count as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.random_below(count) == 0
    }

    fn random_duration(&mut self, max_millis: u64) -> Duration {
        Duration::from_millis((self.rng)() % max_millis)
    }
}

fn describe(plan: &Plan, leader: usize, harness: &Harness) -> String {
    let name = |index: usize, is_dead| match (is_dead, index == leader) {
        (true, true) => format!("the dead leader {}", harness.address(index)),
        (true, false) => format!("the dead follower {}", harness.address(index)),
        (false, true) => format!("the leader {}", harness.address(index)),
        (false, false) => harness.address(index),
    };
    let old = plan.leaving.map(|old| name(old, matches!(plan.fault, Fault::LeavingDown)));
    let change = match (plan.joining, old) {
        (Some(new), Some(old)) => format!("{} replaced {old}", harness.address(new)),
        (Some(new), None) => format!("added {}", harness.address(new)),
        (None, old) => format!("removed {}", old.unwrap_or_default()),
    };
    match plan.fault {
        Fault::Kill(victim) => {
            format!("{change}, killed {} during the change", name(victim, /* is_dead */ false))
        }
        _ => change,
    }
}
