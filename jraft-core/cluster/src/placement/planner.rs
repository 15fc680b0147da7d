//! Decides which replicas move next. It never removes a machine.

use std::collections::{BTreeMap, BTreeSet};

use jraft_core::members::Endpoint;

use super::change::Change;
use super::space::{Shortfall, Space};
use super::state::{Assignment, Group, Placement};

/// The maximum number of replicas that move to one machine at a time. The limit is per machine, so
/// that one that has failed delays no other.
const MAX_INCOMING: usize = 4;

type Replicas = BTreeSet<Endpoint>;

/// What does not work at the moment. The default is a healthy cluster.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Availability {
    /// The machines that do not respond.
    pub(crate) down: BTreeSet<Endpoint>,
    /// The machines whose disk is almost full, has stalled, or rejects writes.
    pub(crate) bad_disk: BTreeSet<Endpoint>,
    /// The machines that have had a fault recently. They receive only replicas that must move.
    pub(crate) unstable: BTreeSet<Endpoint>,
    /// The groups without a leader that can commit.
    pub(crate) leaderless: BTreeSet<Group>,
    /// The replicas that have been unhealthy for so long that a move to them is redirected.
    pub(crate) stuck: BTreeSet<(Endpoint, Group)>,
    /// The replicas that have been unhealthy for longer than `Settings::replace_after`.
    pub(crate) overdue: BTreeSet<(Endpoint, Group)>,
    pub(crate) space: Space,
}

pub(crate) struct Planner<'a> {
    /// The placement after the moves that are planned so far.
    pub(crate) placement: Placement,
    availability: &'a Availability,
    /// The machine whose overdue replicas are rebuilt.
    replaced: Option<&'a Endpoint>,
    loads: BTreeMap<Endpoint, Load>,
    /// The disk space that each machine has left after its moves, if it has been measured.
    rooms: BTreeMap<Endpoint, u64>,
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
    /// Whether it is draining, or its replica is to be rebuilt.
    must_leave: bool,
    /// Whether it is no replica yet, and has had a fault recently.
    is_risky_target: bool,
    /// The number of the replicas chosen so far that are in its zone.
    replicas_in_zone: usize,
    is_new_replica: bool,
    /// Whether it must download the group. One that is leaving still has its copy.
    needs_copy: bool,
    is_unstable: bool,
    load: Load,
}

/// Forecasts of what the planner would do if all machines were healthy.
impl Placement {
    /// Returns whether no replica is moving, and none would move.
    pub(crate) fn is_balanced(&self, space: &Space) -> bool {
        self.groups().all(|(_, assignment)| assignment.is_settled())
            && Planner::new(self, &Availability::with_space(space)).next_change().is_none()
    }

    /// Returns the replicas that would find no room, if `leaving` were drained in addition to the
    /// machines that are draining. Returns `None` if there are none.
    pub(crate) fn shortfall(&self, space: &Space, leaving: &[Endpoint]) -> Option<Shortfall> {
        let availability = Availability::with_space(space);
        let mut planner = Planner::new(self, &availability);
        for address in leaving {
            if let Some(machine) = planner.placement.machines.get_mut(address) {
                machine.is_draining = true;
            }
        }
        let shortfall = planner.place_missing_replicas();
        (!shortfall.groups.is_empty()).then_some(shortfall)
    }
}

impl Availability {
    fn with_space(space: &Space) -> Self {
        Self { space: space.clone().optimistic(), ..Self::default() }
    }
}

impl<'a> Planner<'a> {
    pub(crate) fn new(placement: &Placement, availability: &'a Availability) -> Self {
        let mut planner = Self {
            placement: placement.clone(),
            availability,
            replaced: None,
            loads: BTreeMap::new(),
            rooms: availability.space.rooms(placement),
            moves: Vec::new(),
        };
        for (group, assignment) in placement.groups() {
            planner.change_loads(group, assignment, /* difference */ 1);
        }
        planner
    }

    /// Returns what the leader of the placement group should propose now.
    pub(crate) fn next_change(mut self) -> Option<Change> {
        self.replaced = self.machine_to_replace();
        for (group, assignment) in self.movable_groups() {
            self.repair(group, &assignment);
        }
        while let Some((group, replicas)) = self.balance() {
            self.assign(group, replicas);
        }
        (!self.moves.is_empty()).then_some(Change::Assign(self.moves))
    }

    /// Gives a group the best replicas that are available, and returns its assignment.
    pub(crate) fn fill(&mut self, group: Group) -> Option<&mut Assignment> {
        self.assign(group, self.best_replicas(group, self.placement.assignment(group)?));
        self.placement.assignment_mut(group)
    }

    /// Plans all moves that give groups their number of active replicas, without waiting for any.
    fn place_missing_replicas(&mut self) -> Shortfall {
        let wanted = self.placement.settings.replicas.min(self.placement.count_active_machines());
        let lacks_replica = |placement: &Placement, replicas: &Replicas| {
            replicas.iter().filter(|machine| placement.is_active(machine)).count() < wanted
        };
        let mut groups = self.movable_groups();
        groups.retain(|(_, assignment)| lacks_replica(&self.placement, &assignment.replicas));

        let mut shortfall = Shortfall::default();
        let mut full = BTreeSet::new();
        for (group, assignment) in groups {
            let best = self.best_replicas(group, &assignment);
            if lacks_replica(&self.placement, &best) {
                shortfall.groups.push(group);
                shortfall.bytes += self.availability.space.bytes_of(group);
                full.extend(self.targets().filter(|machine| !best.contains(*machine)).cloned());
            }
            self.assign(group, best);
        }
        shortfall.rooms = self.rooms.clone();
        shortfall.rooms.retain(|machine, _| full.contains(machine));
        shortfall
    }

    /// Returns the one machine whose overdue replicas may be rebuilt now. One whose replicas are
    /// already moving comes first.
    fn machine_to_replace(&self) -> Option<&'a Endpoint> {
        let mut next = None;
        for (machine, group) in &self.availability.overdue {
            let Some(current) = self.placement.assignment(*group) else { continue };
            if self.availability.leaderless.contains(group) {
                continue;
            }
            if current.leaving.contains(machine) {
                return Some(machine);
            }
            if current.relies_on(machine) && self.new_hosts(*group, current).next().is_some() {
                next = next.or(Some(machine));
            }
        }
        next
    }

    /// Moves a group off draining and failed machines, spreads it over zones, and corrects its
    /// size.
    fn repair(&mut self, group: Group, current: &Assignment) {
        let best = self.best_replicas(group, current);

        // A move in progress may be unable to finish before this change.
        let may_start = !current.is_settled()
            || best.difference(&current.replicas).all(|machine| self.can_start_move_to(machine));
        let min_len = current.replicas.len().min(self.placement.settings.replicas);
        if best != current.replicas && best.len() >= min_len && may_start {
            self.assign(group, best);
        }
    }

    /// Chooses the replicas of a group one by one. Returns fewer if there are too few candidates.
    fn best_replicas(&self, group: Group, current: &Assignment) -> Replicas {
        let candidates = self.candidates(group, current);
        let mut best = Replicas::new();
        for _ in 0..self.placement.settings.replicas {
            let remaining = candidates.iter().copied().filter(|machine| !best.contains(*machine));
            let Some(next) =
                remaining.min_by_key(|machine| self.rank(machine, group, current, &best))
            else {
                break;
            };
            best.insert(next.clone());
        }
        best
    }

    /// Returns the members of a group, and the machines that can become one.
    fn candidates<'b>(&'b self, group: Group, current: &'b Assignment) -> Vec<&'b Endpoint> {
        let can_stay = |machine: &&Endpoint| self.can_stay(machine, group, current);
        let staying = current.replicas.iter().filter(can_stay);
        let staying = staying.filter(|machine| !self.must_leave(machine, group));
        let needs_replica = staying.count() < self.placement.settings.replicas;

        let mut candidates: Vec<_> = current.hosts().filter(can_stay).collect();
        candidates.extend(self.new_hosts(group, current));
        candidates.retain(|machine| {
            needs_replica || current.replicas.contains(*machine) || self.is_stable(machine)
        });
        candidates
    }

    /// Returns whether a host of a group is a member, or can still become one.
    fn can_stay(&self, machine: &Endpoint, group: Group, current: &Assignment) -> bool {
        let is_stuck = self.availability.stuck.contains(&(machine.clone(), group))
            || self.availability.bad_disk.contains(machine);
        // A move that was redirected no longer has its space set aside.
        let has_room = current.replicas.contains(machine) || self.has_room(machine, group);
        current.relies_on(machine) || (!is_stuck && has_room)
    }

    fn must_leave(&self, machine: &Endpoint, group: Group) -> bool {
        let is_replaced = self.replaced == Some(machine)
            && self.availability.overdue.contains(&(machine.clone(), group));
        is_replaced || !self.placement.is_active(machine)
    }

    fn rank(
        &self,
        machine: &Endpoint,
        group: Group,
        current: &Assignment,
        chosen: &Replicas,
    ) -> Rank {
        Rank {
            must_leave: self.must_leave(machine, group),
            is_risky_target: !current.replicas.contains(machine) && !self.is_stable(machine),
            replicas_in_zone: self.placement.count_in_zone_of(machine, chosen),
            is_new_replica: !current.replicas.contains(machine),
            needs_copy: !current.is_hosted_on(machine),
            is_unstable: !self.is_stable(machine),
            load: self.load(machine),
        }
    }

    /// Moves a shard to a machine with at least two shards fewer, unless that is worse for zones.
    fn balance(&self) -> Option<(Group, Replicas)> {
        // While replicas are down or draining, moves would add to the risk, and might be undone.
        let are_replicas_down =
            self.availability.down.iter().any(|machine| self.placement.stores_shard(machine));
        if self.placement.is_any_machine_draining() || are_replicas_down {
            return None;
        }

        let mut machines: Vec<_> = self.placement.machines.keys().collect();
        machines.sort_by_key(|machine| self.load(machine));
        for to in
            machines.iter().filter(|machine| self.is_target(machine) && self.is_stable(machine))
        {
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
        for (group, assignment) in self.placement.groups() {
            let can_move = group != Group::Placement
                && assignment.is_settled()
                && assignment.relies_on(from)
                && !assignment.relies_on(to)
                && self.is_movable(group, assignment)
                && self.has_room(to, group);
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
        let Some(old) = self.placement.assignment(group).cloned() else { return };
        for machine in replicas.iter().filter(|machine| !old.is_hosted_on(machine)) {
            assert!(self.is_target(machine), "only a healthy machine receives a replica");
            assert!(self.has_room(machine, group), "a replica moves only to where it fits");
        }
        for machine in replicas.difference(&old.replicas) {
            let bytes = self.availability.space.missing_bytes(machine, group);
            if let Some((room, bytes)) = self.rooms.get_mut(machine).zip(bytes) {
                *room = room.saturating_sub(bytes);
            }
        }

        let mut new = old.clone();
        new.set_replicas(replicas.clone());
        self.change_loads(group, &old, /* difference */ -1);
        self.change_loads(group, &new, /* difference */ 1);
        *self.placement.assignment_mut(group).expect("the group exists") = new;
        self.moves.push((group, replicas));
    }

    /// Adds `difference` to the loads that `assignment` causes.
    fn change_loads(&mut self, group: Group, assignment: &Assignment, difference: isize) {
        let is_movable = self.is_movable(group, assignment);
        for machine in &assignment.replicas {
            let load = self.loads.entry(machine.clone()).or_default();
            if group != Group::Placement {
                load.shards = load.shards.saturating_add_signed(difference);
            }
            if is_movable && assignment.joining.contains(machine) {
                load.incoming = load.incoming.saturating_add_signed(difference);
            }
        }
    }

    fn load(&self, machine: &Endpoint) -> Load {
        self.loads.get(machine).copied().unwrap_or_default()
    }

    fn can_start_move_to(&self, machine: &Endpoint) -> bool {
        self.load(machine).incoming < MAX_INCOMING
    }

    fn movable_groups(&self) -> Vec<(Group, Assignment)> {
        let groups = self.placement.groups();
        let movable = groups.filter(|(group, assignment)| self.is_movable(*group, assignment));
        movable.map(|(group, assignment)| (group, assignment.clone())).collect()
    }

    /// Returns whether a group can complete a move. Any other would occupy its target indefinitely.
    fn is_movable(&self, group: Group, assignment: &Assignment) -> bool {
        !self.availability.leaderless.contains(&group) && !assignment.is_missing()
    }

    /// Returns the machines that can receive a further replica of `group`.
    fn new_hosts<'b>(
        &'b self,
        group: Group,
        current: &'b Assignment,
    ) -> impl Iterator<Item = &'b Endpoint> {
        self.targets()
            .filter(move |machine| !current.is_hosted_on(machine) && self.has_room(machine, group))
    }

    fn has_room(&self, machine: &Endpoint, group: Group) -> bool {
        self.availability.space.fits(machine, group, self.rooms.get(machine).copied())
    }

    fn targets(&self) -> impl Iterator<Item = &Endpoint> {
        self.placement.machines.keys().filter(|machine| self.is_target(machine))
    }

    /// Returns whether a machine can receive replicas.
    fn is_target(&self, machine: &Endpoint) -> bool {
        self.placement.is_active(machine)
            && !self.availability.down.contains(machine)
            && !self.availability.bad_disk.contains(machine)
    }

    fn is_stable(&self, machine: &Endpoint) -> bool {
        !self.availability.down.contains(machine) && !self.availability.unstable.contains(machine)
    }
}
