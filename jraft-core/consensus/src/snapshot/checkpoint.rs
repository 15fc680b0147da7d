//! What a node tracks if its state is in a database: its checkpoints, and whether it can export.

use jraft_spi::env::MonoTime;
use jraft_spi::{LogId, LogIndex};

/// What the application's database held at startup.
#[derive(Clone, Debug)]
pub struct OpenedDatabase {
    /// The last entry that it held.
    pub last: LogId,
    /// Whether the node can resume from it.
    pub state: DatabaseState,
    /// Whether the latest snapshot is a checkpoint.
    pub has_checkpoint: bool,
}

/// How a database relates to the latest checkpoint or snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseState {
    /// It holds everything that the checkpoint or snapshot covers, and only entries of this log.
    Current,
    /// It holds entries that the log has lost, and that a leader must send again.
    AheadOfLog,
    /// It must be replaced by the snapshot.
    BehindSnapshot,
    /// It lacks entries that only a checkpoint covers. The text names both positions.
    Lost(String),
    /// Its position is unknown, because of the corruption that the text describes.
    Corrupt(String),
}

/// The checkpoint state of a node whose state is in a database.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    /// Nothing can be saved until this entry is applied, because the database is ahead of the
    /// library's state.
    pub(crate) replay_until: LogId,
    /// The last entry that the database held at startup, if the log has it too. Otherwise zero.
    pub(crate) committed_at_start: LogIndex,
    /// Whether the latest snapshot has a copy of the database, so that a checkpoint must replace
    /// it.
    pub(crate) is_due: bool,
    /// The size of the largest export so far. A peer that has imported it may still be catching up.
    pub(crate) max_export_bytes: u64,
    /// No export for a peer starts before this time.
    pub(crate) no_export_before: MonoTime,
}

impl Checkpoints {
    /// `last` is the last entry of the latest checkpoint or snapshot.
    pub(crate) fn new(database: &OpenedDatabase, last: LogId, now: MonoTime) -> Self {
        let is_in_log = database.state == DatabaseState::Current;
        Self {
            replay_until: database.last,
            committed_at_start: if is_in_log { database.last.index } else { LogIndex::ZERO },
            is_due: last != LogId::NONE && !database.has_checkpoint,
            max_export_bytes: 0,
            no_export_before: now,
        }
    }
}
