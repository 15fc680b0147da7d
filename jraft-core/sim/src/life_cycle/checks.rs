//! The invariants that hold at all times, besides `election_safety` and `log_matching`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jraft_core::status::NodeReport;
use jraft_core::{LogId, LogIndex};
use parking_lot::Mutex;

use super::world::Check;

/// One of two groups with the same name. Production writes even numbers, and staging odd ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Deployment {
    Production,
    Staging,
}

/// What the clients of one deployment have seen.
#[derive(Default)]
pub(super) struct Writes {
    last_number: u32,
    pub(super) acknowledged: BTreeSet<u32>,
    /// The first wrong result of a read.
    violation: Option<String>,
}

impl Writes {
    pub(super) const fn next_number(&mut self) -> u32 {
        self.last_number += 2;
        self.last_number
    }

    /// Checks what a read has `found`, given the numbers that were `acknowledged` before it began.
    pub(super) fn check_read(&mut self, acknowledged: &BTreeSet<u32>, found: &BTreeSet<u32>) {
        if let Some(number) = found.iter().find(|number| *number % 2 != self.last_number % 2) {
            let violation = format!("own_group: {number} is in the wrong group");
            self.violation.get_or_insert(violation);
        }
        if let Some(number) = acknowledged.difference(found).next() {
            let violation = format!("linearizability: the acknowledged number {number} is lost");
            self.violation.get_or_insert(violation);
        }
    }
}

#[derive(Default)]
pub(super) struct Checks {
    writes: BTreeMap<Deployment, Arc<Mutex<Writes>>>,
    /// The history ID that each bootstrap has generated.
    first_histories: BTreeMap<Deployment, u64>,
    /// The deployment of the first node that had each history ID.
    owners: BTreeMap<u64, Deployment>,
    /// The incarnations that the operator has removed, each with an entry after the removal.
    pub(super) removed: Vec<(u64, LogId)>,
}

impl Checks {
    pub(super) fn writes(&mut self, deployment: Deployment) -> Arc<Mutex<Writes>> {
        let new = || Mutex::new(Writes { last_number: deployment as u32, ..Writes::default() });
        Arc::clone(self.writes.entry(deployment).or_insert_with(|| new().into()))
    }

    pub(super) fn check(&mut self, deployment: Deployment, node: &NodeReport) -> Check {
        self.writes(deployment).lock().violation.clone().map_or(Ok(()), Err)?;
        // A copy has the history of its original, but must not find a leader.
        if node.status.leader.is_some() {
            self.check_own_group(deployment, node)?;
            self.check_one_history(deployment, node)?;
        }
        check_one_voter_per_directory(node)?;
        self.check_removals_last(node)
    }

    fn check_own_group(&mut self, deployment: Deployment, node: &NodeReport) -> Check {
        let history = node.status.history_id.current;
        if history != 0 && *self.owners.entry(history).or_insert(deployment) != deployment {
            return Err(format!("own_group: {} of {deployment:?} is in the other", node.status.id));
        }
        Ok(())
    }

    fn check_one_history(&mut self, deployment: Deployment, node: &NodeReport) -> Check {
        let status = &node.status;
        let history = status.history_id;
        // An entry that is not committed may be lost in a crash, together with its ID.
        if history.current == 0 || history.parent != 0 || status.committed == LogIndex::ZERO {
            return Ok(());
        }
        if *self.first_histories.entry(deployment).or_insert(history.current) != history.current {
            return Err(format!("explicit_creation: {} is in a second group", status.id));
        }
        Ok(())
    }

    fn check_removals_last(&self, node: &NodeReport) -> Check {
        for (voter, incarnation) in &node.recorded_incarnations {
            let is_removed = |(removed, after): &(u64, LogId)| {
                removed == incarnation && node.status.last_log >= *after
            };
            if self.removed.iter().any(is_removed) {
                return Err(format!("lasting_removal: {voter} has added itself again"));
            }
        }
        Ok(())
    }
}

fn check_one_voter_per_directory(node: &NodeReport) -> Check {
    let mut directories = BTreeSet::new();
    for voter in node.status.conf.peers() {
        let incarnation = node.recorded_incarnations.get(voter);
        if incarnation.is_some_and(|incarnation| !directories.insert(*incarnation)) {
            return Err(format!("one_voter_per_directory: {voter} has the directory of another"));
        }
    }
    Ok(())
}
