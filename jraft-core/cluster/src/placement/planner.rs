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
    loads: BTreeMap<Endpoint, Load>,
    moves: Vec<(Group, Replicas)>,
}

/// The work of one machine. Loads are compared by their shards first.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    /// The number of shards of which it is a desired replica.
    shards: usize,
    /// The number of replicas that are moving to it.
    incoming: usize,
}

/// The drawbacks of giving a machine the next replica of a group, most important first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_draining: bool,
    /// The number of the replicas chosen so far that are in its zone.
    replicas_in_zone: usize,
    is_new_replica: bool,
    /// Whether it must download the group. One that is leaving still has its copy.
    needs_copy: bool,
    is_down: bool,
    load: Load,
}

impl Placement {
    /// Returns whether no replica is moving, and none would move if all machines were healthy.
    pub fn is_balanced(&self) -> bool {
        self.groups().all(|(_, assignment)| assignment.is_settled())
            && Planner::new(self, &Availability::default()).next_change().is_none()
    }
}

impl<'a> Planner<'a> {
    pub(crate) fn new(placement: &Placement, availability: &'a Availability) -> Self {
        let mut planner = Self {
            placement: placement.clone(),
            availability,
            loads: BTreeMap::new(),
            moves: Vec::new(),
        };
        planner.count_loads();
        planner
    }

    /// Returns what the leader of the placement group should propose now.
    pub(crate) fn next_change(mut self) -> Option<Change> {
        if let Some(machine) = self.machine_to_replace() {
            return Some(Change::Drain([machine.clone()].into()));
        }

        let groups: Vec<_> =
            self.movable_groups().map(|(group, assignment)| (group, assignment.clone())).collect();
        for (group, assignment) in &groups {
            self.repair(*group, assignment);
        }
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
        let placement = &self.placement;
        let limit = placement.settings.replace_after?;
        if placement.is_any_machine_draining()
            || self.targets().count() < placement.settings.replicas
        {
            return None;
        }
        placement.machines.keys().find(|machine| {
            self.is_down_for(machine, limit) && self.has_leader_in_all_groups(machine)
        })
    }

    fn has_leader_in_all_groups(&self, machine: &Endpoint) -> bool {
        let groups = self.placement.groups_where(|assignment| assignment.is_hosted_on(machine));
        groups.iter().all(|group| !self.availability.leaderless.contains(group))
    }

    /// Moves a group off draining machines, spreads it over zones, and corrects its size.
    fn repair(&mut self, group: Group, current: &Assignment) {
        let best = self.best_replicas(current);

        // A move in progress may be unable to finish before this change.
        let may_start = !current.is_settled()
            || best.difference(&current.replicas).all(|machine| self.can_start_move_to(machine));
        let min_len = current.replicas.len().min(self.placement.settings.replicas);
        if best != current.replicas && best.len() >= min_len && may_start {
            self.assign(group, best);
        }
    }

    /// Chooses the replicas of a group one by one. Returns fewer if there are too few candidates.
    fn best_replicas(&self, current: &Assignment) -> Replicas {
        let mut best = Replicas::new();
        for _ in 0..self.placement.settings.replicas {
            let staying = current.hosts().filter(|machine| self.can_stay(machine, current));
            let candidates =
                staying.chain(self.targets()).filter(|machine| !best.contains(*machine));
            let Some(next) = candidates.min_by_key(|machine| self.rank(machine, current, &best))
            else {
                break;
            };
            best.insert(next.clone());
        }
        best
    }

    /// Returns whether a host of a group is a member, or can still become one.
    fn can_stay(&self, machine: &Endpoint, current: &Assignment) -> bool {
        let is_stuck = self.is_down_for(machine, REDIRECT_AFTER)
            || self.availability.low_on_space.contains(machine);
        current.relies_on(machine) || !is_stuck
    }

    fn rank(&self, machine: &Endpoint, current: &Assignment, chosen: &Replicas) -> Rank {
        Rank {
            is_draining: !self.placement.is_active(machine),
            replicas_in_zone: self.placement.count_in_zone_of(machine, chosen),
            is_new_replica: !current.replicas.contains(machine),
            needs_copy: !current.is_hosted_on(machine),
            is_down: self.availability.down.contains_key(machine),
            load: self.load(machine),
        }
    }

    /// Moves a shard to a machine with at least two shards fewer, unless that is worse for zones.
    fn balance(&self) -> Option<(Group, Replicas)> {
        // While a machine is down or draining, moves would add to the risk, and might be undone.
        if self.placement.is_any_machine_draining() || !self.availability.down.is_empty() {
            return None;
        }

        let mut machines: Vec<_> = self.placement.machines.keys().collect();
        machines.sort_by_key(|machine| self.load(machine));
        for to in machines.iter().filter(|machine| self.is_target(machine)) {
            let min_shards = self.load(to).shards + 2;
            let mut sources =
                machines.iter().rev().take_while(|from| self.load(from).shards >= min_shards);
            if let Some(next_move) = sources.find_map(|from| self.shard_to_move(from, to)) {
                return self.can_start_move_to(to).then_some(next_move);
            }
        }
        None
    }

    /// Returns a shard that can move between these machines, and its replicas after the move.
    fn shard_to_move(&self, from: &Endpoint, to: &Endpoint) -> Option<(Group, Replicas)> {
        for (group, assignment) in self.movable_groups() {
            let can_move = group != Group::Placement
                && assignment.is_settled()
                && assignment.relies_on(from)
                && !assignment.relies_on(to);
            if !can_move {
                continue;
            }

            let mut replicas = assignment.replicas.clone();
            replicas.remove(from);
            let in_old_zone = self.placement.count_in_zone_of(from, &replicas);
            let in_new_zone = self.placement.count_in_zone_of(to, &replicas);
            if in_new_zone <= in_old_zone {
                replicas.insert(to.clone());
                assert_eq!(
                    replicas.len(),
                    assignment.replicas.len(),
                    "a move keeps the size of a group"
                );
                return Some((group, replicas));
            }
        }
        None
    }

    fn assign(&mut self, group: Group, replicas: Replicas) {
        debug_assert!(
            self.are_new_hosts_targets(group, &replicas),
            "only a healthy machine receives a replica"
        );
        if let Some(assignment) = self.placement.assignment_mut(group) {
            assignment.set_replicas(replicas.clone());
            self.moves.push((group, replicas));
            self.count_loads();
        }
    }

    fn are_new_hosts_targets(&self, group: Group, replicas: &Replicas) -> bool {
        let Some(current) = self.placement.assignment(group) else { return true };
        replicas.iter().all(|machine| current.is_hosted_on(machine) || self.is_target(machine))
    }

    fn count_loads(&mut self) {
        let mut loads = BTreeMap::<_, Load>::new();
        for machine in self.placement.shards.iter().flat_map(|shard| &shard.replicas) {
            loads.entry(machine.clone()).or_default().shards += 1;
        }
        for machine in self.movable_groups().flat_map(|(_, assignment)| &assignment.joining) {
            loads.entry(machine.clone()).or_default().incoming += 1;
        }
        self.loads = loads;
    }

    fn load(&self, machine: &Endpoint) -> Load {
        self.loads.get(machine).copied().unwrap_or_default()
    }

    fn can_start_move_to(&self, machine: &Endpoint) -> bool {
        self.load(machine).incoming < MAX_INCOMING
    }

    /// Returns the groups that can complete a move. Any other would occupy its target indefinitely.
    fn movable_groups(&self) -> impl Iterator<Item = (Group, &Assignment)> {
        let leaderless = &self.availability.leaderless;
        self.placement
            .groups()
            .filter(|(group, assignment)| !leaderless.contains(group) && !assignment.is_missing())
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
