//! The invariants that hold at all times, besides `election_safety` and `log_matching`.

use std::collections::BTreeSet;
use std::sync::Arc;

use jraft_core::status::NodeReport;
use jraft_core::{LogId, LogIndex};
use parking_lot::Mutex;

use super::world::Check;

/// What the clients of all members have seen.
#[derive(Default)]
pub(super) struct Writes {
    last_number: u32,
    pub(super) acknowledged: BTreeSet<u32>,
    /// A number that a read lacked, although it had been acknowledged before.
    pub(super) lost: Option<u32>,
}

impl Writes {
    pub(super) const fn next_number(&mut self) -> u32 {
        self.last_number += 1;
        self.last_number
    }
}

#[derive(Default)]
pub(super) struct Checks {
    pub(super) writes: Arc<Mutex<Writes>>,
    /// The history ID that the bootstrap has generated.
    first_history: Option<u64>,
    /// The incarnations that the operator has removed, each with an entry after the removal.
    pub(super) removed: Vec<(u64, LogId)>,
}

impl Checks {
    pub(super) fn check(&mut self, node: &NodeReport) -> Check {
        let lost = self.writes.lock().lost;
        if let Some(number) = lost {
            return Err(format!("linearizability: the acknowledged number {number} is lost"));
        }
        self.check_one_history(node)?;
        check_one_voter_per_directory(node)?;
        self.check_removals_last(node)
    }

    fn check_one_history(&mut self, node: &NodeReport) -> Check {
        let status = &node.status;
        let history = status.history_id;
        // An entry that is not committed may be lost in a crash, together with its ID.
        if history.current == 0 || history.parent != 0 || status.committed == LogIndex::ZERO {
            return Ok(());
        }
        if *self.first_history.get_or_insert(history.current) != history.current {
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
