//! The second phase of a run: a majority of the voters, the *core*, is healthy. All other nodes are down or cut off in some way.
//! The core must elect a leader that stays, and answer its clients (I-27, I-28).
//!
//! The seed decides which nodes form the core, and how the others are cut off. In some runs the group is idle before and during
//! this phase. In an idle group the log of an isolated node is up to date, so the live leader is the only reason to refuse
//! its pre-vote. That is what we test.
//!
//! Nodes with `raft.step_down_when_vote_timedout` off may raise their term for ever once they stand for election. So the core
//! never hears them here.

use std::sync::Arc;

use jraft_core::status::Role;
use jraft_core::storage::{LogIndex, Term};

use super::dice::Dice;
use super::plan::Load;
use super::run::{describe, is_even, is_up_to};
use super::world::World;
use crate::checks::Seen;

/// A leader is stable when it has led for this many election timeouts. A leader that hears no answers resigns earlier.
const LASTING: u64 = 2;
/// A stable leader must go on to lead for this many election timeouts.
const CALM: u64 = 6;
/// A node shuts down and starts again in less than this, in nanoseconds.
const LONGEST_START: u64 = 30_000_000_000;

/// How a node outside of the core is cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Away {
    /// It is down.
    Down,
    /// It hears nothing of the core, nor is it heard.
    Cut,
    /// It hears, and is not heard.
    Mute,
    /// It is heard, and hears nothing.
    Deaf,
    /// It hears this one of the core, and is heard by it.
    Bridged(usize),
    /// Its disk answers nothing; it hears and is heard.
    Stuck,
}

impl Away {
    fn draw(dice: &mut Dice, members: &[usize]) -> Self {
        let bridge = members[dice.place(members.len())];
        dice.one(&[
            Self::Down,
            Self::Cut,
            Self::Mute,
            Self::Deaf,
            Self::Deaf,
            Self::Bridged(bridge),
            Self::Bridged(bridge),
        ])
    }

    /// The same for a node that may be heard by nobody.
    const fn unheard(self) -> Self {
        match self {
            Self::Deaf => Self::Mute,
            Self::Bridged(_) => Self::Cut,
            other => other,
        }
    }

    /// The kind of fault.
    const fn kind(self) -> &'static str {
        match self {
            Self::Down => "left down",
            Self::Cut => "left cut off",
            Self::Mute => "left mute",
            Self::Deaf => "left deaf",
            Self::Bridged(_) => "left bridged",
            Self::Stuck => "left with a hung disk",
        }
    }
}

/// The healthy majority, and what is wrong with all other nodes.
struct Core {
    members: Vec<usize>,
    outside: Vec<(usize, Away)>,
    /// The nodes outside are connected to each other.
    whole_outside: bool,
    /// All nodes were healthy and had equal logs before, and no client works.
    idle: bool,
    dice: Dice,
}

/// Runs the phase. At its end all nodes are healthy.
pub(super) fn hold_out(world: &Arc<World>, load: Load) {
    // Without clients nothing is committed. With two voters a majority is all of them.
    if load.clients == 0 || world.voters() < 3 {
        return;
    }
    // Without a committed entry there is no group yet, and to found one needs all.
    if world.watch.judge.lock().facts.truth(LogIndex(1)).is_none() {
        return;
    }
    let idle = Dice::new(world.hub.seed, "idle core").chance(500) && comes_to_rest(world);
    let core = Core::draw(world, idle);
    if core.is_none() || !idle || world.hub.broken().is_some() {
        world.history.lull(false);
    }
    let Some(mut core) = core else { return };
    core.begin(world);
    if core.gets_up(world) && core.finds_a_leader(world) && core.keeps_it(world, load) {
        core.takes_back(world);
    }
}

/// Makes all nodes healthy and lets clients pause. Returns whether all logs become equal. If not, the last phase reports why.
fn comes_to_rest(world: &Arc<World>) -> bool {
    world.history.lull(true);
    world.ease();
    let mend = |world: &Arc<World>| (0..world.nodes.len()).for_each(|node| world.mend(node));
    mend(world);
    world.run_until(world.hub.now() + under_way(world), |_| false);
    world.run_until(world.hub.now() + world.patience(), |world| {
        mend(world);
        is_even(world)
    })
}

/// How long a request may be on its way before its sender stops waiting for the answer.
const fn under_way(world: &World) -> u64 {
    world.options().rpc.rpc_default_timeout * 1_000_000
}

impl Core {
    /// None if there is no majority of undamaged disks.
    fn draw(world: &World, idle: bool) -> Option<Self> {
        let voters = world.voters();
        let quorum = voters / 2 + 1;
        let mut dice = Dice::new(world.hub.seed, "core");
        let is_whole =
            |node: &usize| !world.is_refused(*node) && !*world.nodes[*node].damaged.lock();
        let mut members: Vec<usize> = (0..voters).filter(is_whole).collect();
        if members.len() < quorum {
            return None;
        }
        let most = members.len().min(voters - 1);
        let size = if dice.chance(700) {
            quorum
        } else {
            dice.within(quorum as u64, most as u64) as usize
        };
        // In many runs the leader itself is cut off: those find the most.
        let leader = Self::leader(world).map(|(leader, _)| leader);
        let cut_off = leader.filter(|_| members.len() > size && dice.chance(400));
        members.retain(|&node| Some(node) != cut_off);
        while members.len() > size {
            members.remove(dice.place(members.len()));
        }
        // In some runs all other nodes are connected to the same node of the core.
        let bridges: Vec<usize> =
            members.iter().copied().filter(|&node| Some(node) != leader).collect();
        let bridge = dice.one(&bridges);
        let is_bridge = dice.chance(400);
        let may_be_heard = world.options().raft.step_down_when_vote_timedout;
        let others = (0..world.nodes.len()).filter(|node| !members.contains(node));
        let outside = others.map(|node| {
            let away = Away::draw(&mut dice, &members);
            let away = if is_bridge { Away::Bridged(bridge) } else { away };
            (node, if may_be_heard { away } else { away.unheard() })
        });
        let mut outside: Vec<(usize, Away)> = outside.collect();
        let mut stuck = Dice::new(world.hub.seed, "stuck");
        if !idle && stuck.chance(100) {
            outside.iter_mut().for_each(|(_, away)| *away = Away::Stuck);
        }
        let whole_outside = is_bridge || dice.chance(500);
        Some(Self { members, outside, whole_outside, idle, dice })
    }

    fn away(&self, node: usize) -> Option<Away> {
        self.outside.iter().find(|(other, _)| *other == node).map(|&(_, away)| away)
    }

    /// Whether messages of one node get to another.
    fn reaches(&self, from: usize, to: usize) -> bool {
        match (self.away(from), self.away(to)) {
            (None, None) => true,
            (Some(Away::Deaf | Away::Stuck), None) => true,
            (None, Some(Away::Mute | Away::Stuck)) => true,
            (Some(Away::Bridged(over)), None) => over == to,
            (None, Some(Away::Bridged(over))) => over == from,
            (Some(_), Some(_)) => self.whole_outside,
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
            format!("the core {:?} is well; outside: {:?}", self.members, self.outside)
        });
        world.ease();
        if self.idle {
            // Slow lines may stay slow: no node has to catch up over them before an entry can be committed.
            world.keep_slow_lines();
        }
        self.cut_links(world);
        for &(node, away) in &self.outside {
            world.faults.lock().count(away.kind());
            match away {
                Away::Down => world.crash(node, super::plan::Death::Kill),
                // Only its links are cut, so it may lead.
                Away::Bridged(_) => world.mend(node),
                Away::Stuck => {
                    world.mend(node);
                    world.hub.hang_disk(node);
                }
                _ if world.is_refused(node) => {}
                _ => world.boot(node),
            }
        }
        self.members.iter().for_each(|&node| world.mend(node));
    }

    /// Starts the nodes of the core that failed, or that were shutting down when the phase began.
    fn keep_up(&self, world: &Arc<World>) {
        let whole = self.members.iter().filter(|&&node| !world.is_refused(node));
        whole.for_each(|&node| world.boot(node));
    }

    fn gets_up(&self, world: &Arc<World>) -> bool {
        let all = |world: &Arc<World>| {
            self.keep_up(world);
            self.members.iter().all(|&node| world.is_well(node))
        };
        is_up_to(world, LONGEST_START, all, || "I-27: the core does not start".to_owned())
    }

    /// The leader that a majority follows, and its term.
    fn leader(world: &World) -> Option<(usize, Term)> {
        let status = |node: usize| world.watch.node(node).map(|node| node.status());
        let known: Vec<_> = (0..world.voters()).map(status).collect();
        let leads = |node: &usize| {
            let Some(mine) = known[*node].as_ref() else { return false };
            let peer = Some(&world.peers()[*node]);
            let follows = known
                .iter()
                .flatten()
                .filter(|other| other.term == mine.term && other.leader.as_ref() == peer);
            mine.role == Role::Leader && follows.count() > known.len() / 2
        };
        let leader = (0..known.len()).find(leads)?;
        Some((leader, known[leader].as_ref()?.term))
    }

    /// Waits for a stable leader, and until no message from before the phase is on its way any more.
    fn finds_a_leader(&self, world: &Arc<World>) -> bool {
        world.watch.see(&Seen::Core { members: &self.members });
        let stays = Self::leader(world).is_some_and(|(leader, _)| {
            self.members.contains(&leader) && !world.may_hand_over(leader)
        });
        if self.idle && stays {
            // The group was healthy before, so this leader must stay from now on.
            world.watch.see(&Seen::Calm);
        }
        let longest = world.election_timeout().as_nanos() as u64;
        let under_way = if self.idle { 0 } else { under_way(world) };
        let begun = world.hub.now();
        let mut last = None;
        let mut since = begun;
        let lasts = |world: &Arc<World>| {
            self.keep_up(world);
            // A leader whose disk hangs must resign.
            let lasting = |leader: &(usize, Term)| self.away(leader.0) != Some(Away::Stuck);
            let (now, leader) = (world.hub.now(), Self::leader(world).filter(lasting));
            if leader.is_none() || leader != last {
                (last, since) = (leader, now);
            }
            now - since >= LASTING * longest && now - begun >= under_way
        };
        let patience = world.patience() + LASTING * longest + self::under_way(world);
        is_up_to(world, patience, lasts, || {
            let millis = patience / 1_000_000;
            format!("I-28: no leader of the core {:?} lasts within {millis} ms", self.members)
        })
    }

    /// Lets the leader lead on, which the check of I-28 watches, and then lets it answer clients.
    fn keeps_it(&self, world: &Arc<World>, load: Load) -> bool {
        let moves = Self::leader(world).is_none_or(|(leader, _)| world.may_hand_over(leader));
        if !moves {
            world.watch.see(&Seen::Calm);
        }
        let timeout = world.election_timeout().as_nanos() as u64;
        let calm = CALM * timeout;
        // Time for a client that has asked the wrong node, and for its next operation. A follower that is cut off does not refuse reads at
        // once, as it does with tasks: it asks its leader.
        let attempts = if load.read_index { 2 } else { 1 };
        // Members of a routed group refuse nothing at once, and clients try one after the other.
        let attempts = if world.plan().routed { 3 + self.outside.len() as u64 } else { attempts };
        let client = attempts * (load.patience * 1_000_000 + load.think.1 * 1000);
        // The member that it hands over to may be unable to lead.
        let client = if moves { client + CALM * timeout } else { client };
        world.run_until(world.hub.now() + calm, |_| false);
        world.history.lull(false);
        let before = world.history.counts().answered;
        world.run_until(world.hub.now() + client, |_| false);
        if world.hub.broken().is_some() {
            return false;
        }
        if world.history.counts().answered == before {
            let (state, members) = (describe(world), &self.members);
            world.hub.fail(format!("I-27: the core {members:?} answers no client: {state}"));
            return false;
        }
        true
    }

    /// Makes the other nodes healthy, one after the other.
    fn takes_back(&mut self, world: &Arc<World>) {
        let longest = world.election_timeout().as_nanos() as u64;
        while !self.outside.is_empty() && world.hub.broken().is_none() {
            let place = self.dice.place(self.outside.len());
            let (node, _) = self.outside.remove(place);
            world.note(None, || format!("{node} is well again"));
            self.members.push(node);
            self.cut_links(world);
            world.mend(node);
            world.watch.see(&Seen::Core { members: &self.members });
            let wait = self.dice.within(0, 2 * longest);
            world.run_until(world.hub.now() + wait, |world| {
                self.keep_up(world);
                false
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::Plan;
    use super::super::run::run;
    use super::*;

    fn core(away: Away) -> Core {
        let outside = vec![(3, away), (4, Away::Cut)];
        let dice = Dice::new(1, "core");
        Core { members: vec![0, 1, 2], outside, whole_outside: false, idle: false, dice }
    }

    #[test]
    fn the_core_is_whole_and_the_rest_is_cut_off_as_it_is_said() {
        for (away, hears, is_heard) in [
            (Away::Down, vec![], vec![]),
            (Away::Cut, vec![], vec![]),
            (Away::Mute, vec![0, 1, 2], vec![]),
            (Away::Deaf, vec![], vec![0, 1, 2]),
            (Away::Bridged(1), vec![1], vec![1]),
        ] {
            let core = core(away);
            let ways = |reach: &dyn Fn(usize) -> bool| (0..3).filter(|&one| reach(one)).collect();
            let (in_, out): (Vec<_>, Vec<_>) =
                (ways(&|one| core.reaches(one, 3)), ways(&|one| core.reaches(3, one)));
            assert_eq!((in_, out), (hears, is_heard), "{away:?}");
            assert!(core.reaches(0, 2) && core.reaches(2, 0) && !core.reaches(4, 0));
            assert!(!core.reaches(3, 4) && !core.reaches(4, 3));
            let whole = Core { whole_outside: true, ..core };
            assert!(whole.reaches(3, 4) && whole.reaches(4, 3) && !whole.reaches(4, 0));
        }
        for away in [Away::Deaf, Away::Bridged(1)] {
            let core = core(away.unheard());
            assert!((0..3).all(|one| !core.reaches(3, one)), "{away:?}");
        }
    }

    /// Which kinds of nodes were left outside in a run, and how many.
    fn left(plan: &Plan) -> u64 {
        let report = run(plan, false).unwrap();
        assert_eq!(report.broken, None, "{plan}");
        report.faults.0.iter().filter(|(kind, _)| kind.starts_with("left ")).map(|(_, n)| n).sum()
    }

    #[test]
    #[ignore = "takes some seconds"]
    fn a_plan_switches_it_on_and_a_minority_is_outside() {
        let option = |name: &str, value: u64| (name.to_owned(), value.to_string());
        let options = vec![
            option("election_timeout_ms", 200),
            option("raft.max_election_delay_ms", 50),
            option("rpc.rpc_default_timeout", 1000),
        ];
        let load = Load { clients: 1, think: (50_000, 90_000), ..Plan::default().load };
        let plan = Plan { hurt: 500, nodes: 5, partial: true, options, load, ..Plan::default() };
        let counts: Vec<u64> = (1..3).map(|seed| left(&Plan { seed, ..plan.clone() })).collect();
        assert!(counts.iter().all(|count| (1..=2).contains(count)), "{counts:?}");
        assert_eq!(left(&Plan { partial: false, ..plan.clone() }), 0);
        assert_eq!(left(&Plan { nodes: 2, ..plan.clone() }), 0);
        let nobody = Plan { load: Load { clients: 0, ..plan.load }, ..plan };
        assert_eq!(left(&nobody), 0);
    }
}
