//! Decides which replicas move next.

use std::collections::BTreeSet;

use jraft_core::members::Endpoint;

use super::state::{Assignment, Group, Placement};
use super::survey::Survey;

/// The maximum number of replicas that move to one machine at a time. The limit is per machine, so
/// that one that has failed delays no other.
const MAX_INCOMING: usize = 4;

type Move = (Group, BTreeSet<Endpoint>);

/// Returns the groups whose replicas should change now, with the new replicas.
pub(super) fn plan(placement: &Placement, survey: &Survey) -> Vec<Move> {
    let (mut planner, mut moves) = (Planner { placement: placement.clone(), survey }, Vec::new());
    while let Some((group, replicas)) = planner.repair().or_else(|| planner.balance()) {
        planner.placement.assign(group, replicas.clone());
        moves.push((group, replicas));
    }
    moves
}

struct Planner<'a> {
    /// The placement after the moves that are planned so far.
    placement: Placement,
    survey: &'a Survey,
}

impl Planner<'_> {
    /// Replaces a replica on a draining machine.
    fn repair(&self) -> Option<Move> {
        let placement = &self.placement;
        self.movable_groups().find_map(|(group, assignment)| {
            let mut replicas = assignment.replicas.clone();
            let is_draining = |id: &&Endpoint| placement.machines[*id].is_draining;
            replicas.remove(assignment.replicas.iter().find(is_draining)?);
            let candidates = self.targets().filter(|id| !replicas.contains(*id));
            let target = candidates.min_by_key(|id| (placement.load(id), self.incoming(id)))?;
            replicas.insert(target.clone());
            // A move in progress may be unable to finish before this replica is replaced too.
            let has_room = self.incoming(target) < MAX_INCOMING || !assignment.is_settled();
            has_room.then_some((group, replicas))
        })
    }

    /// Moves a shard from the machine with the most replicas to the one with the fewest.
    fn balance(&self) -> Option<Move> {
        let placement = &self.placement;
        // While a machine is down, moves would only add to the risk. They might also be undone,
        // because the operator may be about to replace it.
        if self.targets().count() < placement.machines.len() {
            return None;
        }
        let from = self.targets().max_by_key(|id| placement.load(id))?;
        let to = self.targets().min_by_key(|id| (placement.load(id), self.incoming(id)))?;
        if placement.load(from) <= placement.load(to) + 1 || self.incoming(to) >= MAX_INCOMING {
            return None;
        }
        let (group, assignment) = self.movable_groups().find(|(group, it)| {
            let can_move = it.replicas.contains(from) && !it.replicas.contains(to);
            *group != Group::Placement && it.is_settled() && can_move
        })?;
        let others = assignment.replicas.iter().filter(|id| *id != from);
        Some((group, others.chain([to]).cloned().collect()))
    }

    /// Returns the groups that can complete a move. Any other would occupy its target indefinitely.
    fn movable_groups(&self) -> impl Iterator<Item = (Group, &Assignment)> {
        let has_leader = |group| self.survey.leaders.contains_key(&group);
        self.placement.groups().filter(move |(group, it)| has_leader(*group) && !it.is_new())
    }

    /// Returns the machines that can receive replicas.
    fn targets(&self) -> impl Iterator<Item = &Endpoint> {
        self.placement.active_machines().filter(|id| self.survey.is_up(id))
    }

    fn incoming(&self, machine: &Endpoint) -> usize {
        self.movable_groups().filter(|(_, it)| it.joining.contains(machine)).count()
    }
}
