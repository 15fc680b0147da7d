//! Finds what deserves attention in the placement of a healthy cluster.

use std::collections::BTreeSet;

use crate::admin::survey::Survey;
use crate::error::list;
use crate::placement::{Placement, Space};

/// The number of shards per machine with which a cluster can be balanced well.
const SHARDS_PER_MACHINE: usize = 4;

pub(super) fn of_placement(placement: &Placement) -> impl Iterator<Item = String> {
    zones_warning(placement).into_iter().chain(too_few_shards_warning(placement))
}

/// Warns if the other machines lack the space to rebuild the replicas of those that are down, or
/// else of any one machine.
pub(super) fn spare_room_warning(survey: &Survey, space: &Space) -> Option<String> {
    const ADVICE: &str = "Add a machine, or enlarge the disks";
    let placement = &survey.placement;
    // What fits nowhere even now is a problem of its own.
    if placement.shortfall(space, /* leaving */ &[]).is_some() {
        return None;
    }
    let down: Vec<_> =
        placement.machines.keys().filter(|machine| !survey.is_up(machine)).cloned().collect();
    if let Some(shortfall) = placement.shortfall(space, &down) {
        let down = list(&down);
        return Some(format!(
            "the replicas of {down} cannot be rebuilt for lack of space: {shortfall}. {ADVICE}"
        ));
    }

    let mut shortfalls = Vec::new();
    for machine in placement.machines.keys().filter(|machine| placement.is_active(machine)) {
        let shortfall = placement.shortfall(space, std::slice::from_ref(machine));
        shortfalls.extend(shortfall.map(|shortfall| (machine, shortfall)));
    }
    let (worst, shortfall) = shortfalls.iter().max_by_key(|(_, shortfall)| shortfall.bytes)?;
    let which = match shortfalls.len() {
        1 => worst.to_string(),
        count => format!("any of {count} machines, such as {worst},"),
    };
    Some(format!(
        "the loss of {which} could not be repaired for lack of space: {shortfall}. {ADVICE}"
    ))
}

/// Warns if only some machines have a zone, or if all have the same.
fn zones_warning(placement: &Placement) -> Option<String> {
    let zones: BTreeSet<_> =
        placement.machines.keys().filter_map(|machine| placement.zone(machine)).collect();
    let without_zone =
        list(placement.machines.keys().filter(|machine| placement.zone(machine).is_none()));
    let first_zone = zones.first()?;
    if !without_zone.is_empty() {
        return Some(format!("no zone is set on {without_zone}"));
    }
    (zones.len() == 1).then(|| format!("all machines are in zone {first_zone}"))
}

/// Warns if there are more machines than replicas of all shards together.
fn too_few_shards_warning(placement: &Placement) -> Option<String> {
    let machines = placement.count_active_machines();
    let shards = placement.shards.len();
    let used = shards * placement.settings.replicas;
    let suggested = (SHARDS_PER_MACHINE * machines / shards) * shards;
    (used < machines).then(|| {
        format!(
            "too few shards: only {used} of {machines} machines can store data. To use all, run \
             `cluster backup DIR`, and then `cluster restore DIR --shards {suggested}` on a new \
             cluster"
        )
    })
}
