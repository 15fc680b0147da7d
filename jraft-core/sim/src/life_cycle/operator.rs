//! Changes the members of production in episodes, and follows the advice of their status.

use std::collections::BTreeSet;
use std::time::Duration;

use jraft_core::admin::CliService;
use jraft_core::status::NodeReport;
use jraft_core::{Configuration, GroupId, PeerId, RaftError};

use super::Totals;
use super::checks::Deployment;
use super::world::{Check, Command, GROUP, HOSTS, SEEDS, World, list, peer};

const EPISODES: usize = 4;
const MIN_VOTERS: usize = 3;
const MAX_MEMBERS: usize = 6;
/// The seconds within which the group must have the expected members, once the faults have ended.
const PROGRESS_LIMIT: u64 = 60;
/// The seconds for which a new member may stay a learner.
const LEARNER_TIME: u64 = 60;

/// What happens to one member in an episode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    /// It restarts with an empty disk.
    Wipe,
    /// It restarts with its disk at another address.
    Move,
    /// A copy of its disk starts at another address.
    Copy,
    /// It loses its disk, and restarts at another address. The operator removes the old one.
    Replace,
    /// The operator removes it, and it restarts at some address.
    Remove,
    /// Another member starts.
    Add,
    /// The operator runs `init` again by mistake.
    InitAgain,
}

impl Action {
    pub(super) const ALL: [Self; 7] = [
        Self::Wipe,
        Self::Move,
        Self::Copy,
        Self::Replace,
        Self::Remove,
        Self::Add,
        Self::InitAgain,
    ];
}

/// What the actions of one episode have done so far.
#[derive(Default)]
pub(super) struct Episode {
    /// The hosts that no further action may use.
    pub(super) touched: BTreeSet<usize>,
    /// The hosts that a voter has left with its disk, and to which another can move.
    vacated: Vec<usize>,
    /// Each original, with its copy. Either may be the member in the end.
    copies: Vec<(usize, usize)>,
    /// The hosts that are still listed, although their data will not return.
    lost: Vec<usize>,
    has_lost_disk: bool,
    pub(super) has_moved_voter: bool,
}

pub(super) struct Operator {
    pub(super) world: World,
    /// The hosts of which the group should consist.
    pub(super) members: BTreeSet<usize>,
    /// The seeds of production.
    pub(super) seeds: String,
}

impl Operator {
    pub(super) fn new(seed: u64) -> Self {
        Self { world: World::new(seed), members: BTreeSet::new(), seeds: list(0..SEEDS) }
    }

    pub(super) fn run(&mut self, totals: &mut Totals) -> Check {
        self.create(totals)?;
        for _ in 0..EPISODES {
            let mut episode = Episode::default();
            self.world.has_faults = self.world.rng.chance(800);
            self.maybe_remove(&mut episode, totals)?;
            for _ in 0..self.world.rng.within(1, 4) {
                let action = self.world.rng.choose(&Action::ALL);
                if self.act(action, &mut episode)? {
                    *totals.actions.entry(action).or_default() += 1;
                }
                let max_ms = self.world.rng.choose(&[1, 1, 500, 5000]);
                self.world.sleep(max_ms)?;
            }
            self.world.sleep(10_000)?;
            self.world.has_faults = false;
            self.recover(&episode, totals)?;
            self.maybe_make_mistake(totals)?;
        }
        totals.simulated += self.world.site.now();
        let writes = self.world.checks.writes(Deployment::Production);
        totals.acknowledged_writes += writes.lock().acknowledged.len();
        Ok(())
    }

    /// Returns the command of a voter of production.
    pub(super) fn command(&self) -> Command {
        Command::new(Deployment::Production, &self.seeds)
    }

    /// Applies `action` to a member that the episode has not touched. Returns whether it could.
    fn act(&mut self, action: Action, episode: &mut Episode) -> Check<bool> {
        let Some(member) = self.untouched_member(episode) else { return Ok(false) };
        let Some(spare) = self.spare(episode) else { return Ok(false) };
        // A new member finds the group only through a seed, which must therefore stay.
        let is_seed =
            |host: &usize| *host < SEEDS && *host != member && !episode.touched.contains(host);
        let seed = self.voters().into_iter().find(is_seed);
        let may_grow = seed.is_some() && self.members.len() + episode.lost.len() < MAX_MEMBERS;
        match action {
            Action::Wipe if !episode.has_lost_disk => {
                episode.has_lost_disk = true;
                self.world.take_disk(member);
                self.world.start(member);
            }
            Action::Move => {
                self.move_member(member, spare, episode);
                return Ok(true);
            }
            Action::Copy => {
                self.world.hosts[spare].disk = self.world.hosts[member].disk.fork();
                self.start_like(spare, member);
                episode.copies.push((member, spare));
            }
            Action::Replace if may_grow && !episode.has_lost_disk => {
                episode.has_lost_disk = true;
                episode.lost.push(member);
                episode.touched.extend(seed);
                self.world.take_disk(member);
                self.start_like(spare, member);
                self.members.remove(&member);
                self.members.insert(spare);
            }
            Action::Add if may_grow => {
                episode.touched.extend(seed);
                let is_learner = self.world.rng.chance(300);
                self.world.start_with(spare, Command { is_learner, ..self.command() });
                self.members.insert(spare);
            }
            Action::InitAgain if member < SEEDS => {
                let count = Some(self.members.len());
                if self.world.block_on(self.init(&peer(member).to_string(), count))?.is_ok() {
                    return Err("explicit_creation: a second `init` has succeeded".to_owned());
                }
            }
            _ => return Ok(false),
        }
        self.world.note(format_args!("{action:?} m{member} (spare: m{spare})"));
        episode.touched.extend([member, spare]);
        Ok(true)
    }

    /// Moves `member` to `spare`, or to an address that another member has just left.
    pub(super) fn move_member(&mut self, member: usize, spare: usize, episode: &mut Episode) {
        // The leader knows a learner only by its address, so that must not be shared even briefly.
        let is_voter = !self.world.hosts[member].command.is_learner;
        let reuses_address = self.world.rng.chance(500) && is_voter;
        let target = episode.vacated.pop_if(|_| reuses_address).unwrap_or(spare);
        self.world.note(format_args!("Move m{member} to m{target}"));
        self.world.hosts[target].disk = self.world.take_disk(member);
        self.start_like(target, member);
        self.members.remove(&member);
        self.members.insert(target);
        episode.touched.extend([member, target]);
        episode.vacated.extend(is_voter.then_some(member));
        episode.has_moved_voter |= is_voter;
    }

    /// Sometimes removes a voter, while it runs or while it is down, and then restarts it.
    fn maybe_remove(&mut self, episode: &mut Episode, totals: &mut Totals) -> Check {
        let voters = self.voters();
        let member = self.world.rng.choose(&voters);
        if voters.len() <= MIN_VOTERS || !self.world.rng.chance(400) {
            return Ok(());
        }
        *totals.actions.entry(Action::Remove).or_default() += 1;
        let incarnation = self.world.report(member).expect("a member runs").incarnation;
        if self.world.rng.chance(500) {
            self.world.stop(member);
        }
        self.members.remove(&member);
        let leader = self.remove(member)?;
        self.world.checks.removed.push((incarnation, leader.status.last_log));

        episode.touched.insert(member);
        let spare = self.spare(episode).filter(|_| self.world.rng.chance(500)).unwrap_or(member);
        self.world.note(format_args!("the removed m{member} restarts as m{spare}"));
        self.world.hosts[spare].disk = self.world.take_disk(member);
        self.start_like(spare, member);
        episode.touched.insert(spare);
        Ok(())
    }

    /// Removes `host` from the group, and returns the report of a leader that has committed that.
    pub(super) fn remove(&mut self, host: usize) -> Check<NodeReport> {
        self.world.note(format_args!("remove m{host}"));
        let deadline = self.world.site.now() + Duration::from_secs(PROGRESS_LIMIT);
        while self.world.site.now() < deadline {
            let cli = self.cli();
            let conf = conf_of(0..HOSTS);
            let leader = leader_of(&self.world);
            let is_learner = leader.is_some_and(|node| node.status.conf.is_learner(&peer(host)));
            drop(self.world.block_on(async move {
                if is_learner {
                    return cli.remove_learners(&group(), &conf, &[peer(host)]).await;
                }
                cli.remove_peer(&group(), &conf, &peer(host)).await
            })?);
            let has_removed = |leader: &NodeReport| {
                let status = &leader.status;
                status.members().all(|member| *member != peer(host))
                    && status.committed == status.last_log.index
            };
            let leader = |world: &World| leader_of(world).filter(has_removed).ok_or(());
            if let Ok(leader) = self.world.within(/* seconds */ 1, leader)? {
                return Ok(leader);
            }
        }
        Err(format!("progress: m{host} cannot be removed"))
    }

    /// Does what the documentation asks of an operator, and waits until the group is healthy.
    pub(super) fn recover(&mut self, episode: &Episode, totals: &mut Totals) -> Check {
        // A leader that has lost its quorum needs a moment to step down.
        self.world.run_for(Duration::from_secs(5))?;
        if self.world.within(/* seconds */ 20, |world| leader_of(world).ok_or(()))?.is_err() {
            totals.forced_configurations += 1;
            self.force_running_members(episode)?;
        }
        for host in &episode.lost {
            self.remove(*host)?;
        }
        self.wait_for_members(episode)?;

        for host in (0..HOSTS).filter(|host| !self.members.contains(host)) {
            self.world.take_disk(host);
        }
        Ok(())
    }

    /// Forces a configuration of all voters at their current addresses. That removes the learners.
    fn force_running_members(&mut self, episode: &Episode) -> Check {
        if !episode.has_moved_voter && episode.lost.is_empty() && episode.copies.is_empty() {
            return Err("progress: there is no leader, although no member has moved".to_owned());
        }
        for (original, copy) in &episode.copies {
            self.keep_one_of(*original, *copy);
        }
        for learner in self.members.clone().difference(&self.voters().into_iter().collect()) {
            self.world.stop(*learner);
            self.members.remove(learner);
        }
        let conf = conf_of(self.members.clone());
        self.world.note(format_args!("reset-peers {conf}"));
        let cli = self.cli();
        self.world.block_on(async move {
            for voter in conf.peers() {
                // This fails once the others have elected a leader.
                drop(cli.reset_peer(&group(), voter, conf.peers()).await);
            }
        })
    }

    /// Stops one of two hosts with copies of one disk: the one that has failed, or else the copy.
    fn keep_one_of(&mut self, original: usize, copy: usize) {
        let last_log = |host| self.world.report(host).map(|node| node.status.last_log);
        let keeps_copy = self.world.exit(copy).is_none() && last_log(copy) > last_log(original);
        let (kept, stopped) = if keeps_copy { (copy, original) } else { (original, copy) };
        self.world.stop(stopped);
        self.members.remove(&stopped);
        self.members.insert(kept);
    }

    /// Waits until the leader lists exactly the expected members, and all of them are ready.
    pub(super) fn wait_for_members(&mut self, episode: &Episode) -> Check {
        let expected = self.members.clone();
        let result = self.world.within(PROGRESS_LIMIT + LEARNER_TIME, |world| {
            let leader = leader_of(world).ok_or("there is no leader")?;
            let members = with_surviving_copies(&expected, episode, &leader);
            check_members(world, &members, &leader).map(|()| members)
        })?;
        self.members = result.map_err(|problem| {
            let states = (0..HOSTS).filter_map(|host| self.world.report(host));
            let states =
                states.map(|node| format!("\n{}: {:?}", node.status.id, node.failed_checks));
            format!("progress: {problem}{}", states.collect::<String>())
        })?;

        for host in 0..HOSTS {
            let is_copy = episode.copies.iter().any(|pair| pair.0 == host || pair.1 == host);
            let is_expected = |error: &jraft_core::Status| is_copy && error.is(RaftError::EEXISTS);
            if let Some(error) = self.world.exit(host).filter(|error| !is_expected(error)) {
                return Err(format!("member_exit: m{host} has stopped: {error}"));
            }
        }
        Ok(())
    }

    /// Starts `host` with the command of `other`.
    pub(super) fn start_like(&mut self, host: usize, other: usize) {
        self.world.start_with(host, self.world.hosts[other].command.clone());
    }

    fn untouched_member(&mut self, episode: &Episode) -> Option<usize> {
        let hosts: Vec<usize> = self.members.difference(&episode.touched).copied().collect();
        (!hosts.is_empty()).then(|| self.world.rng.choose(&hosts))
    }

    /// Returns a host that runs nothing and has an empty disk, preferably a seed.
    pub(super) fn spare(&mut self, episode: &Episode) -> Option<usize> {
        let is_free =
            |host: &usize| !self.members.contains(host) && !episode.touched.contains(host);
        let hosts: Vec<usize> = (0..HOSTS).filter(is_free).take(3).collect();
        (!hosts.is_empty()).then(|| self.world.rng.choose(&hosts))
    }

    pub(super) fn voters(&self) -> Vec<usize> {
        self.members
            .iter()
            .copied()
            .filter(|host| !self.world.hosts[*host].command.is_learner)
            .collect()
    }

    pub(super) fn cli(&self) -> CliService {
        CliService::new(&self.world.operator).change_timeout(Duration::from_secs(10))
    }
}

/// Returns `members`, with each copy in the place of its original if the leader lists the copy.
fn with_surviving_copies(
    members: &BTreeSet<usize>,
    episode: &Episode,
    leader: &NodeReport,
) -> BTreeSet<usize> {
    let mut members = members.clone();
    for (original, copy) in &episode.copies {
        if leader.status.members().any(|member| *member == peer(*copy)) {
            members.remove(original);
            members.insert(*copy);
        }
    }
    members
}

fn check_members(world: &World, members: &BTreeSet<usize>, leader: &NodeReport) -> Check {
    let (learners, voters): (Vec<usize>, Vec<usize>) =
        members.iter().partition(|host| world.hosts[**host].command.is_learner);
    let peers = |hosts: Vec<usize>| hosts.into_iter().map(peer).collect();
    let expected = Configuration::new(peers(voters), peers(learners));
    let status = &leader.status;
    if !status.conf.has_same_members(&expected) || !status.old_conf.is_empty() {
        return Err(format!("the members are {}, and not {expected}", status.conf));
    }
    let is_ready = |host: &&usize| world.report(**host).is_some_and(|node| node.is_ready());
    match members.iter().find(|host| !is_ready(host)) {
        Some(host) => Err(format!("m{host} is not ready")),
        None => Ok(()),
    }
}

/// Returns the report of the leader with the highest term.
pub(super) fn leader_of(world: &World) -> Option<NodeReport> {
    let nodes = (0..HOSTS).filter_map(|host| world.report(host));
    nodes.filter(|node| node.status.is_leader()).max_by_key(|node| node.status.term)
}

pub(super) fn conf_of(hosts: impl IntoIterator<Item = usize>) -> Configuration {
    Configuration::new(hosts.into_iter().map(peer).collect::<Vec<PeerId>>(), Vec::new())
}

pub(super) fn group() -> GroupId {
    GROUP.parse().expect("the name is valid")
}
