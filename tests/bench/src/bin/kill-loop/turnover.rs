//! Implements `--how members`: random membership changes under load, with concurrent crashes.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use jraft_example::cluster::{Harness, SERVERS, short};
use jraft_example::real_time;
use serde::Serialize;

/// Number of servers. At least three are members at any time.
const MAX_SERVERS: usize = SERVERS + 2;

/// Counts of membership changes and injected crashes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Changes {
    added: u32,
    removed: u32,
    replaced: u32,
    /// Removed or replaced members that were down throughout the change.
    dead: u32,
    /// Removed or replaced members that were leader when the change started.
    leaders: u32,
    /// Servers killed during a change and restarted with their data.
    killed_meanwhile: u32,
}

/// Generates membership changes and tracks the current members.
pub(crate) struct Turnover {
    members: BTreeSet<usize>,
    changes: Changes,
    rng: Box<dyn FnMut() -> u64 + Send>,
}

/// One membership change, and the fault to inject during it.
struct Plan {
    joins: Option<usize>,
    leaves: Option<usize>,
    fault: Fault,
}

enum Fault {
    None,
    /// The departing member crashes and loses its disk.
    Loss,
    /// This server is killed and restarted.
    Kill(usize),
}

impl Turnover {
    /// Starts the servers that will join.
    pub(crate) async fn start(
        harness: &mut Harness,
        rng: Box<dyn FnMut() -> u64 + Send>,
    ) -> io::Result<Self> {
        while harness.cluster.size() < MAX_SERVERS {
            harness.cluster.grow().await?;
        }
        harness.tally.take_longest_gap();
        let members = (0..SERVERS).collect();
        Ok(Self { members, changes: Changes::default(), rng })
    }

    /// Runs one change. Returns the longest interval without an acknowledgement since the last
    /// round.
    pub(crate) async fn round(
        &mut self,
        harness: &mut Harness,
        round: u32,
    ) -> io::Result<Duration> {
        harness.cluster.check()?;
        let leader = harness.leader().await?;
        let plan = self.plan(leader);
        let mut members = self.members.clone();
        members.extend(plan.joins);
        members.retain(|at| Some(*at) != plan.leaves);
        if let (Fault::Loss, Some(lost)) = (&plan.fault, plan.leaves) {
            harness.cluster.kill(lost).await?;
            let pause = self.up_to(1000);
            harness.run_for(pause).await?;
        }
        let change = harness.cluster.change_members(members.iter().copied());
        if let Fault::Kill(victim) = plan.fault {
            // Most changes take less than 50 ms.
            let [before, dead] = [self.up_to(50), self.up_to(1000)];
            real_time::sleep(before).await;
            harness.cluster.kill(victim).await?;
            harness.run_for(dead).await?;
            harness.cluster.server(victim).start().await?;
        }
        harness.wait_for_change(change).await?;
        self.members = members;
        // Wipe it only after its removal: until then, the group relies on its votes and log.
        if let Some(removed) = plan.leaves {
            harness.cluster.wipe_and_restart(removed).await?;
        }
        harness.wait_for_ack().await?;
        let gap = harness.tally.take_longest_gap();
        self.count(&plan, leader);
        let (text, size) = (describe(&plan, leader, harness), self.members.len());
        harness.report(&format!(
            "round {round}: {text}; {size} members; writes paused for {}",
            short(gap)
        ));
        let pause = self.up_to(1000);
        harness.run_for(pause).await?;
        Ok(gap)
    }

    /// Adds all servers to the group, so that verification covers them. Returns the counts.
    pub(crate) async fn end(self, harness: &mut Harness) -> io::Result<Changes> {
        let all = harness.cluster.change_members(0..MAX_SERVERS);
        harness.wait_for_change(all).await?;
        Ok(self.changes)
    }

    fn plan(&mut self, leader: usize) -> Plan {
        let outside: Vec<usize> =
            (0..MAX_SERVERS).filter(|at| !self.members.contains(at)).collect();
        let inside: Vec<usize> = self.members.iter().copied().collect();
        let (may_grow, may_shrink) = (!outside.is_empty(), inside.len() > SERVERS);
        let (grows, shrinks) = match (may_grow, may_shrink) {
            (true, false) => (true, self.one_in(2)),
            (false, _) => (false, true),
            (true, true) => [(true, false), (false, true), (true, true)][self.below(3)],
        };
        let joins = grows.then(|| outside[self.below(outside.len())]);
        let leaves = shrinks.then(|| inside[self.below(inside.len())]);
        let fault = match self.below(3) {
            0 => Fault::None,
            1 if leaves.is_some() => Fault::Loss,
            _ if self.one_in(2) => Fault::Kill(leader),
            _ => {
                let concerned: Vec<usize> = inside.iter().copied().chain(joins).collect();
                Fault::Kill(concerned[self.below(concerned.len())])
            }
        };
        Plan { joins, leaves, fault }
    }

    fn count(&mut self, plan: &Plan, leader: usize) {
        let changes = &mut self.changes;
        match (plan.joins, plan.leaves) {
            (Some(_), Some(_)) => changes.replaced += 1,
            (Some(_), None) => changes.added += 1,
            _ => changes.removed += 1,
        }
        changes.leaders += u32::from(plan.leaves == Some(leader));
        changes.dead += u32::from(matches!(plan.fault, Fault::Loss));
        changes.killed_meanwhile += u32::from(matches!(plan.fault, Fault::Kill(_)));
    }

    fn below(&mut self, count: usize) -> usize {
        ((self.rng)() % count as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn up_to(&mut self, millis: u64) -> Duration {
        Duration::from_millis((self.rng)() % millis)
    }
}

fn describe(plan: &Plan, leader: usize, harness: &Harness) -> String {
    let name = |at: usize, is_dead| match (is_dead, at == leader) {
        (true, true) => format!("the dead leader {}", harness.name(at)),
        (true, false) => format!("the dead {}", harness.name(at)),
        (false, true) => format!("the leader {}", harness.name(at)),
        (false, false) => harness.name(at),
    };
    let old = plan.leaves.map(|old| name(old, matches!(plan.fault, Fault::Loss)));
    let change = match (plan.joins, old) {
        (Some(new), Some(old)) => format!("{} replaced {old}", harness.name(new)),
        (Some(new), None) => format!("added {}", harness.name(new)),
        (None, old) => format!("removed {}", old.unwrap_or_default()),
    };
    match plan.fault {
        Fault::Kill(victim) => {
            format!("{change}, SIGKILL for {} meanwhile", name(victim, false))
        }
        _ => change,
    }
}
