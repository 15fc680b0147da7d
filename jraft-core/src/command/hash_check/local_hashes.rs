//! This member's state hashes and sums, and when it has last computed a hash.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::LogIndex;
use jraft_spi::env::MonoTime;

use super::result::{HashContext, StateHash, StateHashes};
use super::sums::{Recent, Sums};
use crate::state_machine::{CheckDepth, SaveSnapshot, Shapes};
use crate::sync::Mutex;

/// The number of most recent hashes to keep.
const MAX_HASHES: usize = 16;

/// What the FSM worker shares with the hash check's tasks and request processor.
#[derive(Default)]
pub(crate) struct LocalHashes(Mutex<Local>);

#[derive(Default)]
struct Local {
    /// By the index of the hash check entry.
    hashes: BTreeMap<LogIndex, (StateHash, Option<HashContext>)>,
    recent: Recent,
    history: History,
}

/// What the time of the next check depends on. Every member keeps this, so a new leader continues
/// the schedule of its predecessor.
#[derive(Clone, Copy, Default)]
pub(super) struct History {
    pub(super) started_at: MonoTime,
    /// The last check of any depth, and the last thorough one.
    pub(super) last_at: Option<MonoTime>,
    pub(super) last_thorough_at: Option<MonoTime>,
    /// How long the last check of each depth has taken here.
    pub(super) quick_cost: Duration,
    pub(super) thorough_cost: Duration,
    /// Whether the state may have changed since the last check.
    pub(super) has_changed: bool,
    /// Whether a checker has received the result of the last check.
    pub(super) is_collected: bool,
    /// Whether replies have differed since the last thorough check.
    pub(super) is_suspect: bool,
    /// Whether the last check has left a question open, which the next should answer soon.
    pub(super) is_follow_up_due: bool,
    /// The last check after which no member was left with another state.
    pub(super) matched_at: LogIndex,
}

impl LocalHashes {
    pub(crate) fn on_start(&self, now: MonoTime) {
        self.update_history(|history| history.started_at = now);
    }

    /// Records that this member has begun to hash its state at `index`.
    pub(crate) fn on_check_started(&self, index: LogIndex, depth: CheckDepth, now: MonoTime) {
        self.put(index, StateHash::Pending, None);
        self.update_history(|history| {
            history.last_at = Some(now);
            history.has_changed = false;
            history.is_collected = false;
            history.is_follow_up_due = false;
            if depth == CheckDepth::Thorough {
                history.last_thorough_at = Some(now);
                history.is_suspect = false;
            }
        });
    }

    pub(crate) fn record_cost(&self, depth: CheckDepth, cost: Duration) {
        self.update_history(|history| match depth {
            CheckDepth::Quick => history.quick_cost = cost,
            CheckDepth::Thorough => history.thorough_cost = cost,
        });
    }

    /// Stores a result. `context` is `None` unless the member has tried to hash its state.
    pub(crate) fn put(&self, index: LogIndex, hash: StateHash, context: Option<HashContext>) {
        let hashes = &mut self.0.lock().hashes;
        hashes.insert(index, (hash, context));
        if hashes.len() > MAX_HASHES {
            hashes.pop_first();
        }
    }

    /// Records a batch of entries that may have changed the state.
    pub(crate) fn on_changed(&self, sums: &mut Sums, reply_shapes: Option<&Shapes>) {
        let mut local = self.0.lock();
        local.history.has_changed = true;
        sums.publish(&mut local.recent);
        if let Some(shapes) = reply_shapes.filter(|shapes| **shapes != local.recent.reply_shapes) {
            local.recent.reply_shapes.clone_from(shapes);
        }
    }

    /// Forgets the sums of the state that a snapshot up to `last` has replaced.
    pub(crate) fn on_snapshot_loaded(&self, last: LogIndex) {
        let mut local = self.0.lock();
        local.history.has_changed = true;
        local.recent = Recent { loaded: last, ..Recent::default() };
    }

    /// Returns the recent hashes for a checker.
    pub(super) fn collect(&self) -> (StateHashes, BTreeMap<LogIndex, HashContext>) {
        let Local { hashes, history, .. } = &mut *self.0.lock();
        history.is_collected =
            hashes.last_key_value().is_some_and(|(_, (hash, _))| *hash != StateHash::Pending);
        let contexts = hashes.iter().filter_map(|(index, (_, own))| Some((*index, own.clone()?)));
        let states = hashes.iter().map(|(index, (hash, _))| (*index, hash.clone()));
        (states.collect(), contexts.collect())
    }

    pub(super) fn last_check(&self) -> Option<LogIndex> {
        self.0.lock().hashes.keys().next_back().copied()
    }

    pub(super) fn last_command(&self) -> Option<LogIndex> {
        self.0.lock().recent.intervals.back().map(|interval| interval.last)
    }

    pub(super) fn recent(&self) -> Recent {
        self.0.lock().recent.clone()
    }

    pub(super) fn history(&self) -> History {
        self.0.lock().history
    }

    pub(super) fn update_history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T {
        change(&mut self.0.lock().history)
    }
}

/// Hashes the application's state by saving a snapshot whose contents are discarded. The hash is a
/// string with the name, size and CRC of each snapshot file. `metadata`, which is the library's
/// part of the replicated state, is hashed as one more file.
pub(crate) fn compute_hash(
    save: SaveSnapshot,
    depth: CheckDepth,
    app_version: u32,
    metadata: &[u8],
) -> (StateHash, Shapes) {
    let (files, shapes) = match save.hash(depth, |writer| writer.write("jraft", metadata)) {
        Ok(hashed) => hashed,
        Err(error) => return (StateHash::Unavailable(error.to_string()), Shapes::default()),
    };
    let file_hashes = files.iter().map(|file| match file.size_and_crc {
        Some((len, crc)) => format!("{}:{len}:{crc:08x}", file.name),
        None => file.name.clone(),
    });
    let hash = file_hashes.collect::<Vec<_>>().join(",");
    (StateHash::Computed { app_version, hash }, shapes)
}
