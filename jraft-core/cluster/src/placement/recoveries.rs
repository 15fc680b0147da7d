//! Decides which of two placements of one cluster is in force.
//!
//! Within a generation, the placement group orders all changes. A recovery bypasses that group, so
//! it may be based on an outdated copy: an operator can start a machine that has long been drained,
//! and recover it on its own. Each placement therefore lists the recoveries from which it descends,
//! and a machine obeys a recovery only if its own placement does not prove it outdated.

use jraft_core::members::Endpoint;

use super::state::{Assignment, Placement, RecoveryRecord};

/// How a placement that was received relates to the known one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Newer,
    /// It is the same, older, or of another cluster.
    NotNewer,
    /// It comes from a recovery that the known placement does not obey.
    Conflicting,
    /// It proves that the known placement comes from an outdated recovery.
    Refuting,
}

impl Placement {
    /// Starts `generation` with the present machines as the survivors.
    pub(crate) fn record_recovery(&mut self, generation: u64) {
        assert!(generation > self.version.generation, "a recovery starts a later generation");
        let with_shards = self.machines.iter().filter(|(address, _)| self.stores_shard(address));
        self.recoveries.push(RecoveryRecord {
            generation,
            changes: self.version.changes,
            survivors: self.machines.values().map(|machine| machine.id).collect(),
            survivors_with_shards: with_shards.map(|(_, machine)| machine.id).collect(),
        });
        self.version.generation = generation;
    }

    pub(crate) fn relation_to(&self, known: &Self) -> Relation {
        let by_version = if self.version.supersedes(Some(known.version)) {
            Relation::Newer
        } else {
            Relation::NotNewer
        };
        if self.version.cluster_id != known.version.cluster_id {
            return by_version;
        }
        match (self.first_recovery_unknown_to(known), known.first_recovery_unknown_to(self)) {
            // A recovery that has found no data takes effect only once its shards are filled.
            (Some(own), None)
                if known.refutes(own) || (self.has_no_data() && !known.has_no_data()) =>
            {
                Relation::Conflicting
            }
            (None, Some(other)) if self.refutes(other) => {
                // If machines have joined it, the operator means to keep the recovered cluster.
                let has_grown =
                    known.machines.values().any(|machine| !other.survivors.contains(&machine.id));
                if has_grown { Relation::Conflicting } else { Relation::Refuting }
            }
            // Two recoveries have started from one generation. One is a repetition of the other
            // only if it has no further survivors. Otherwise two sides of a partition continue.
            (Some(own), Some(other)) if own.survivors != other.survivors => {
                if own.survivors.is_subset(&other.survivors) && !known.refutes(own) {
                    Relation::Newer
                } else if other.survivors.is_subset(&own.survivors) && !self.refutes(other) {
                    Relation::NotNewer
                } else {
                    Relation::Conflicting
                }
            }
            _ => by_version,
        }
    }

    fn first_recovery_unknown_to(&self, other: &Self) -> Option<&RecoveryRecord> {
        self.recoveries.iter().find(|recovery| !other.recoveries.contains(recovery))
    }

    /// Returns whether this placement is at least as new as the one on which `recovery` was based,
    /// and each survivor has since been removed, or has had all its shards moved to other machines.
    fn refutes(&self, recovery: &RecoveryRecord) -> bool {
        let has_current_survivor = self.machines.iter().any(|(address, machine)| {
            let is_replaced =
                recovery.survivors_with_shards.contains(&machine.id) && !self.stores_shard(address);
            recovery.survivors.contains(&machine.id) && !is_replaced
        });
        self.version.changes >= recovery.changes && !has_current_survivor
    }

    fn has_no_data(&self) -> bool {
        self.shards.iter().all(Assignment::is_missing)
    }

    pub(crate) fn stores_shard(&self, machine: &Endpoint) -> bool {
        self.shards.iter().any(|shard| shard.is_hosted_on(machine))
    }
}
