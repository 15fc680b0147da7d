//! The application of the restore phase, and the check that histories do not mix
//! (`single_history`).
//!
//! A *history* is a sequence of committed entries. A bootstrap, a restore or a forced configuration
//! starts a new one.

use std::collections::BTreeMap;

use jraft_core::{App, ApplyContext, LogId};
use serde::{Deserialize, Serialize};

use crate::rng::KeyedRng;

/// A state that depends on every command that was applied, and on their order.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The hash of the state after each command.
    hashes: Vec<u64>,
    last: Version,
    /// The entry that is being applied.
    entry: LogId,
}

/// The state of a [`Ledger`] after one command.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Version {
    /// The command, a number that no other command of the run has.
    command: u64,
    /// The command's log entry.
    pub(super) entry: LogId,
    /// The number of commands so far.
    count: usize,
    hash: u64,
}

impl App for Ledger {
    type Command = u64;
    type Reply = Version;

    fn apply(&mut self, command: u64) -> Version {
        let hash = KeyedRng::new(self.last.hash, command).number();
        self.hashes.push(hash);
        self.last = Version { command, entry: self.entry, count: self.hashes.len(), hash };
        self.last
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.entry = context.id;
    }
}

impl Ledger {
    pub(super) const fn version(&self) -> Version {
        self.last
    }

    /// Returns whether this state is `earlier`, or results from it by further commands.
    pub(super) fn descends_from(&self, earlier: Version) -> bool {
        earlier.count.checked_sub(1).is_none_or(|last| self.hashes.get(last) == Some(&earlier.hash))
    }
}

/// The versions that clients have seen, in all histories.
#[derive(Default)]
pub(super) struct Versions {
    /// The hash that resulted from each command and entry.
    hashes: BTreeMap<(u64, LogId), u64>,
    /// The highest fencing token.
    pub(super) max_token: u64,
}

impl Versions {
    /// Records a version that `node` has served. Fails if the version's entry led to a different
    /// state elsewhere, which means that the entry was applied on top of two histories.
    pub(super) fn record(&mut self, node: usize, version: Version) -> Result<(), String> {
        let Version { command, entry, hash, .. } = version;
        self.max_token = self.max_token.max(entry.fencing_token());
        if *self.hashes.entry((command, entry)).or_insert(hash) == hash {
            return Ok(());
        }
        Err(format!(
            "single_history: node {node} applied entry {entry} to the state of another history"
        ))
    }
}
