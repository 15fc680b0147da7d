//! The state that a node needs if its state machine is on disk.
//!
//! Checkpoints are described in `raft::handler::snapshot`, and the repair of a lost database in
//! `raft::handler::membership::lost_database`.

use jraft_spi::env::MonoTime;
use jraft_spi::{LogId, LogIndex};

/// What the application's database held at startup.
#[derive(Clone, Debug)]
pub(crate) struct Database {
    /// The index of the last entry that it held.
    pub(crate) index: LogIndex,
    pub(crate) state: DatabaseState,
    /// Whether the latest snapshot is a checkpoint.
    pub(crate) has_checkpoint: bool,
}

/// How a database relates to the latest checkpoint or snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseState {
    /// It holds everything that the checkpoint or snapshot covers, and only entries of this log.
    Current,
    /// It holds entries that the log has lost, and that a leader must send again.
    AheadOfLog,
    /// It must be replaced by the snapshot.
    BehindSnapshot,
    /// It lacks entries that only a checkpoint covers. The text names both positions.
    Lost(String),
}

/// What a snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotKind {
    /// All of the replicated state.
    Full,
    /// The library's state, and the position that the database has persisted.
    Checkpoint,
}

/// The checkpoint state of a node whose state machine is on disk.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    /// Nothing can be saved until this index is applied, because the database is ahead of the
    /// library's state.
    pub(crate) replay_until: LogIndex,
    /// The last entry that the database held at startup, if the log has it too. Otherwise zero.
    pub(crate) committed_at_start: LogIndex,
    /// Whether the latest snapshot is a full one, which a checkpoint must replace.
    pub(crate) is_due: bool,
    /// The latest full snapshot, while it is kept.
    pub(crate) full: Option<KeptSnapshot>,
    /// The size of the last full snapshot, even after it was deleted. A peer that has installed it
    /// may still be catching up.
    pub(crate) full_bytes: u64,
    /// No full snapshot is saved for a peer before this time.
    pub(crate) no_full_before: MonoTime,
}

/// A full snapshot that is kept although a later snapshot or checkpoint exists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeptSnapshot {
    pub(crate) last: LogId,
    pub(crate) keep_until: MonoTime,
}

impl Checkpoints {
    /// `last` and `bytes` describe the latest checkpoint or snapshot.
    pub(crate) fn new(database: &Database, last: LogId, bytes: u64, now: MonoTime) -> Self {
        let is_full = last != LogId::NONE && !database.has_checkpoint;
        let is_in_log = database.state == DatabaseState::Current;
        Self {
            replay_until: database.index,
            committed_at_start: if is_in_log { database.index } else { LogIndex::ZERO },
            is_due: is_full,
            full: is_full.then_some(KeptSnapshot { last, keep_until: now }),
            full_bytes: if is_full { bytes } else { 0 },
            no_full_before: now,
        }
    }
}
