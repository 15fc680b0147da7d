//! Decides which machines are replaced, and which replicas move next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jraft_core::members::Endpoint;

use super::change::Change;
use super::state::{Assignment, Group, Placement};

/// The maximum number of replicas that move to one machine at a time. The limit is per machine, so
/// that one that has failed delays no other.
const MAX_INCOMING: usize = 4;
/// How long a machine must be down until the moves to it are redirected.
const REDIRECT_AFTER: Duration = Duration::from_secs(10);

type Replicas = BTreeSet<Endpoint>;

/// What does not work at the moment. The default is a healthy cluster.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Availability {
    /// The machines that do not respond, and for how long they have not.
    pub(crate) down: BTreeMap<Endpoint, Duration>,
    pub(crate) low_on_space: BTreeSet<Endpoint>,
    pub(crate) leaderless: BTreeSet<Group>,
}

pub(crate) struct Planner<'a> {
    /// The placement after the moves that are planned so far.
    pub(crate) placement: Placement,
    availability: &'a Availability,
    /// For each machine, the number of its shards, and of the replicas that are moving to it.
    loads: BTreeMap<Endpoint, (usize, usize)>,
    moves: Vec<(Group, Replicas)>,
}

impl Placement {
    /// Returns whether no replica is moving, and none would move if all machines were healthy.
    pub fn is_balanced(&self) -> bool {
        self.groups().all(|(_, it)| it.is_settled())
            && Planner::new(self, &Availability::default()).next_change().is_none()
    }
}

impl<'a> Planner<'a> {
    pub(crate) fn new(placement: &Placement, availability: &'a Availability) -> Self {
        let (placement, loads, moves) = (placement.clone(), BTreeMap::new(), Vec::new());
        let mut planner = Self { placement, availability, loads, moves };
        planner.count_loads();
        planner
    }

    /// Returns what the leader of the placement group should propose now.
    pub(crate) fn next_change(mut self) -> Option<Change> {
        if let Some(machine) = self.machine_to_replace() {
            return Some(Change::Drain([machine.clone()].into()));
        }
        let groups: Vec<_> = self.movable_groups().map(|(group, it)| (group, it.clone())).collect();
        groups.iter().for_each(|(group, assignment)| self.repair(*group, assignment));
        while let Some((group, replicas)) = self.balance() {
            self.assign(group, replicas);
        }
        (!self.moves.is_empty()).then_some(Change::Assign(self.moves))
    }

    /// Gives a group the best replicas that are available, and returns its assignment.
    pub(crate) fn fill(&mut self, group: Group) -> Option<&mut Assignment> {
        self.assign(group, self.best_replicas(self.placement.assignment(group)?));
        self.placement.assignment_mut(group)
    }

    /// Returns a machine that has been down for too long, if its drain can complete.
    fn machine_to_replace(&self) -> Option<&Endpoint> {
        let Self { placement, availability, .. } = self;
        let limit = placement.settings.replace_after?;
        let is_draining = placement.machines.values().any(|it| it.is_draining);
        if is_draining || self.targets().count() < placement.settings.replicas {
            return None;
        }
        let has_quorums = |machine: &&Endpoint| {
            let groups = placement.groups_where(|it| it.is_hosted_on(machine));
            groups.iter().all(|group| !availability.leaderless.contains(group))
        };
        placement.machines.keys().filter(|it| self.is_down_for(it, limit)).find(has_quorums)
    }

    /// Moves a group off draining machines, spreads it over zones, and corrects its size.
    fn repair(&mut self, group: Group, current: &Assignment) {
        let best = self.best_replicas(current);
        let has_room = |machine| self.load(machine).1 < MAX_INCOMING;
        // A move in progress may be unable to finish before this change.
        let may_start = !current.is_settled() || best.difference(&current.replicas).all(has_room);
        let min_len = current.replicas.len().min(self.placement.settings.replicas);
        if best != current.replicas && best.len() >= min_len && may_start {
            self.assign(group, best);
        }
    }

    fn best_replicas(&self, current: &Assignment) -> Replicas {
        let placement = &self.placement;
        let can_stay = |machine: &&Endpoint| {
            let is_stuck = self.is_down_for(machine, REDIRECT_AFTER)
                || self.availability.low_on_space.contains(*machine);
            current.relies_on(machine) || !is_stuck
        };
        let mut best = Replicas::new();
        for _ in 0..placement.settings.replicas {
            let rank = |machine: &&Endpoint| {
                let risk =
                    (!placement.is_active(machine), placement.count_in_zone_of(machine, &best));
                let cost = (!current.replicas.contains(*machine), !current.is_hosted_on(machine));
                (risk, cost, self.availability.down.contains_key(*machine), self.load(machine))
            };
            let candidates = current.hosts().filter(can_stay).chain(self.targets());
            let next = candidates.filter(|it| !best.contains(*it)).min_by_key(rank).cloned();
            best.extend(next);
        }
        best
    }

    /// Moves a shard to a machine with at least two shards fewer, unless that is worse for zones.
    fn balance(&self) -> Option<(Group, Replicas)> {
        // While a machine is down or draining, moves would add to the risk, and might be undone.
        let is_draining = self.placement.machines.values().any(|it| it.is_draining);
        if is_draining || !self.availability.down.is_empty() {
            return None;
        }
        let mut machines = Vec::from_iter(self.placement.machines.keys());
        machines.sort_by_key(|machine| self.load(machine));
        let targets = machines.iter().filter(|to| self.is_target(to));
        let (to, next) = targets.into_iter().find_map(|to| {
            let is_fuller = |from: &&&Endpoint| self.load(from).0 > self.load(to).0 + 1;
            let mut sources = machines.iter().rev().take_while(is_fuller);
            Some((to, sources.find_map(|from| self.shard_to_move(from, to))?))
        })?;
        (self.load(to).1 < MAX_INCOMING).then_some(next)
    }

    fn shard_to_move(&self, from: &Endpoint, to: &Endpoint) -> Option<(Group, Replicas)> {
        let shards = self.movable_groups().filter(|(group, _)| *group != Group::Placement);
        let can_move = |it: &Assignment| it.is_settled() && it.relies_on(from) && !it.relies_on(to);
        shards.filter(|(_, it)| can_move(it)).find_map(|(group, it)| {
            let mut replicas = it.replicas.clone();
            replicas.remove(from);
            let [before, after] =
                [from, to].map(|it| self.placement.count_in_zone_of(it, &replicas));
            replicas.insert(to.clone());
            (after <= before).then_some((group, replicas))
        })
    }

    fn assign(&mut self, group: Group, replicas: Replicas) {
        if let Some(assignment) = self.placement.assignment_mut(group) {
            assignment.set_replicas(replicas.clone());
            self.moves.push((group, replicas));
            self.count_loads();
        }
    }

    fn count_loads(&mut self) {
        let mut loads = BTreeMap::<_, (usize, usize)>::new();
        for machine in self.placement.shards.iter().flat_map(|it| &it.replicas) {
            loads.entry(machine.clone()).or_default().0 += 1;
        }
        for machine in self.movable_groups().flat_map(|(_, it)| &it.joining) {
            loads.entry(machine.clone()).or_default().1 += 1;
        }
        self.loads = loads;
    }

    fn load(&self, machine: &Endpoint) -> (usize, usize) {
        self.loads.get(machine).copied().unwrap_or_default()
    }

    /// Returns the groups that can complete a move. Any other would occupy its target indefinitely.
    fn movable_groups(&self) -> impl Iterator<Item = (Group, &Assignment)> {
        let leaderless = &self.availability.leaderless;
        self.placement
            .groups()
            .filter(|(group, it)| !leaderless.contains(group) && !it.is_missing())
    }

    fn targets(&self) -> impl Iterator<Item = &Endpoint> {
        self.placement.machines.keys().filter(|machine| self.is_target(machine))
    }

    /// Returns whether a machine can receive replicas.
    fn is_target(&self, machine: &Endpoint) -> bool {
        self.placement.is_active(machine)
            && !self.availability.down.contains_key(machine)
            && !self.availability.low_on_space.contains(machine)
    }

    fn is_down_for(&self, machine: &Endpoint, time: Duration) -> bool {
        self.availability.down.get(machine).is_some_and(|down_for| *down_for >= time)
    }
}
