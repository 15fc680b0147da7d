//! Members come and go under load, while processes are killed: what `--how members` does.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use jraft_example::cluster::{SERVERS, Stage, short};
use jraft_example::real_time;
use serde::Serialize;

/// Servers, of which at least three are members at any time.
const PLACES: usize = SERVERS + 2;

/// How many changes were made, and how many processes were killed meanwhile.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Changes {
    added: u32,
    removed: u32,
    replaced: u32,
    /// How many of the removed and replaced ones were dead, and did not come back before the change was made.
    dead: u32,
    /// How many of them led when the change began.
    leaders: u32,
    /// SIGKILLs for others, in the middle of a change. They came back with their data.
    killed_meanwhile: u32,
}

/// Who belongs to the group.
pub(crate) struct Turnover {
    members: BTreeSet<usize>,
    changes: Changes,
    chance: Box<dyn FnMut() -> u64 + Send>,
}

/// One change, and what goes wrong meanwhile.
struct Plan {
    joins: Option<usize>,
    leaves: Option<usize>,
    accident: Accident,
}

enum Accident {
    Nothing,
    /// The one that leaves is dead, and its disk is lost.
    Loss,
    /// This server is killed, and started again.
    Kill(usize),
}

impl Turnover {
    /// Starts the servers that will join.
    pub(crate) async fn start(
        stage: &mut Stage,
        chance: Box<dyn FnMut() -> u64 + Send>,
    ) -> io::Result<Self> {
        while stage.cluster.size() < PLACES {
            stage.cluster.grow().await?;
        }
        stage.tally.take_longest_gap();
        let members = (0..SERVERS).collect();
        Ok(Self { members, changes: Changes::default(), chance })
    }

    /// Makes one change. Answers the longest time without an acknowledgement since the last one.
    pub(crate) async fn round(&mut self, stage: &mut Stage, round: u32) -> io::Result<Duration> {
        stage.cluster.check()?;
        let leader = stage.leader().await?;
        let plan = self.plan(leader);
        let mut members = self.members.clone();
        members.extend(plan.joins);
        members.retain(|at| Some(*at) != plan.leaves);
        if let (Accident::Loss, Some(lost)) = (&plan.accident, plan.leaves) {
            stage.cluster.kill(lost).await?;
            let pause = self.up_to(1000);
            stage.run_for(pause).await?;
        }
        let change = stage.cluster.change_members(members.iter().copied());
        if let Accident::Kill(victim) = plan.accident {
            // Most changes take less than 50 ms.
            let [before, dead] = [self.up_to(50), self.up_to(1000)];
            real_time::sleep(before).await;
            stage.cluster.kill(victim).await?;
            stage.run_for(dead).await?;
            stage.cluster.server(victim).start().await?;
        }
        stage.end_of(change).await?;
        self.members = members;
        // Only now: as long as it was a member, the others counted on what it had promised.
        if let Some(gone) = plan.leaves {
            stage.cluster.begin_anew(gone).await?;
        }
        stage.next_answer().await?;
        let gap = stage.tally.take_longest_gap();
        self.count(&plan, leader);
        let (text, size) = (in_words(&plan, leader, stage), self.members.len());
        stage.say(&format!(
            "round {round}: {text}; {size} members, {} without an answer",
            short(gap)
        ));
        let pause = self.up_to(1000);
        stage.run_for(pause).await?;
        Ok(gap)
    }

    /// Makes all servers members, so that all must hold the same in the end. Answers what was done.
    pub(crate) async fn end(self, stage: &mut Stage) -> io::Result<Changes> {
        let all = stage.cluster.change_members(0..PLACES);
        stage.end_of(all).await?;
        Ok(self.changes)
    }

    fn plan(&mut self, leader: usize) -> Plan {
        let outside: Vec<usize> = (0..PLACES).filter(|at| !self.members.contains(at)).collect();
        let inside: Vec<usize> = self.members.iter().copied().collect();
        let (may_grow, may_shrink) = (!outside.is_empty(), inside.len() > SERVERS);
        let (grows, shrinks) = match (may_grow, may_shrink) {
            (true, false) => (true, self.one_in(2)),
            (false, _) => (false, true),
            (true, true) => [(true, false), (false, true), (true, true)][self.below(3)],
        };
        let joins = grows.then(|| outside[self.below(outside.len())]);
        let leaves = shrinks.then(|| inside[self.below(inside.len())]);
        let accident = match self.below(3) {
            0 => Accident::Nothing,
            1 if leaves.is_some() => Accident::Loss,
            _ if self.one_in(2) => Accident::Kill(leader),
            _ => {
                let concerned: Vec<usize> = inside.iter().copied().chain(joins).collect();
                Accident::Kill(concerned[self.below(concerned.len())])
            }
        };
        Plan { joins, leaves, accident }
    }

    fn count(&mut self, plan: &Plan, leader: usize) {
        let changes = &mut self.changes;
        match (plan.joins, plan.leaves) {
            (Some(_), Some(_)) => changes.replaced += 1,
            (Some(_), None) => changes.added += 1,
            _ => changes.removed += 1,
        }
        changes.leaders += u32::from(plan.leaves == Some(leader));
        changes.dead += u32::from(matches!(plan.accident, Accident::Loss));
        changes.killed_meanwhile += u32::from(matches!(plan.accident, Accident::Kill(_)));
    }

    fn below(&mut self, count: usize) -> usize {
        ((self.chance)() % count as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn up_to(&mut self, millis: u64) -> Duration {
        Duration::from_millis((self.chance)() % millis)
    }
}

fn in_words(plan: &Plan, leader: usize, stage: &Stage) -> String {
    let name = |at: usize, is_dead| match (is_dead, at == leader) {
        (true, true) => format!("the dead leader {}", stage.name(at)),
        (true, false) => format!("the dead {}", stage.name(at)),
        (false, true) => format!("the leader {}", stage.name(at)),
        (false, false) => stage.name(at),
    };
    let old = plan.leaves.map(|old| name(old, matches!(plan.accident, Accident::Loss)));
    let change = match (plan.joins, old) {
        (Some(new), Some(old)) => format!("{} replaced {old}", stage.name(new)),
        (Some(new), None) => format!("added {}", stage.name(new)),
        (None, old) => format!("removed {}", old.unwrap_or_default()),
    };
    match plan.accident {
        Accident::Kill(victim) => {
            format!("{change}, SIGKILL for {} meanwhile", name(victim, false))
        }
        _ => change,
    }
}
