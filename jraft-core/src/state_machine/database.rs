//! The interface of a state that is in a database, and whose commands run only on the leader.
//!
//! The leader *evaluates* commands: it runs them, records their writes, and discards the changes.
//! The log carries the writes, and every member *replays* them, the leader too. The encoding of the
//! writes is up to the database. `command::stored` calls this interface.
#![cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports these"))]
#![cfg_attr(not(feature = "wal"), allow(dead_code, reason = "a store needs a directory"))]

use std::io::{self, BufRead};
use std::time::Duration;

use bytes::Bytes;
use jraft_spi::Status;
use jraft_spi::storage::is_disk_full;

use super::error::ApplyError;
use super::position::Position;
use super::snapshot::{SaveSnapshot, SnapshotReader};
use super::time::{ApplyContext, GroupTime};

/// Makes everything durable that a database held when it returned this closure.
///
/// It runs on another thread, while later entries are replayed. An error or a panic stops the node.
pub type PendingSync = Box<dyn FnOnce() -> Result<(), ApplyError> + Send>;

/// Evaluates commands on the leader, and replays their writes on every member.
///
/// A database stores a [`Position`] in each transaction, so a restart resumes where it has stopped.
/// After a crash, it must hold a prefix of its transactions, including all that were synced. The
/// methods run one at a time on the FSM worker, and may block.
pub trait Database: Send + 'static {
    /// Opens the database, and returns the position that it has stored last. This is the first
    /// call. Without a position, returns [`Position::NONE`]. The later calls must then not see what
    /// an interrupted import has left.
    ///
    /// # Errors
    /// An error keeps the node from starting.
    fn open(&mut self) -> Result<Position, ApplyError>;

    /// Converts the files of an older release. Follows [`open`](Self::open), if that has found a
    /// position. The default does nothing.
    ///
    /// # Errors
    /// An error keeps the node from starting.
    fn upgrade(&mut self, _log: &slog::Logger) -> Result<(), ApplyError> {
        Ok(())
    }

    /// Describes the first bad page that a call has met since the last [`load`](Self::load). A
    /// database that is too corrupt to [open](Self::open) has no position. The default is `None`.
    fn corruption(&self) -> Option<String> {
        None
    }

    /// Starts a round on the current state.
    ///
    /// # Errors
    /// Fails like the methods of [`RoundEvaluator`].
    fn begin_round(&mut self) -> io::Result<Box<dyn RoundEvaluator + '_>>;

    /// Stores the writes of the first entries, in one transaction with the position of the last of
    /// them. Returns their number, which is at least 1. `entries` is never empty.
    ///
    /// To report an entry that cannot be replayed, store the entries before it. It is then the
    /// first entry of the next call.
    ///
    /// # Errors
    /// An error halts the state machine at the first entry.
    fn replay(&mut self, entries: &[EntryWrites]) -> Result<usize, ApplyError>;

    /// Prepares an fsync. The log is compacted only after that has succeeded.
    fn sync(&mut self) -> PendingSync;

    /// Captures the data for a peer, a backup or a hash check. The result writes it to the file
    /// [`DATABASE_FILE`](super::DATABASE_FILE), while later entries are replayed.
    fn export(&mut self) -> SaveSnapshot;

    /// Durably replaces the data with `input`, the file `database` of a snapshot, and deletes the
    /// position. [`load`](Self::load) follows, unless the transfer fails.
    ///
    /// # Errors
    /// An error halts the state machine, unless it is one of `input`, a full disk or a busy
    /// resource.
    fn import(&mut self, input: &mut dyn BufRead) -> io::Result<()>;

    /// Replaces the data with that of `snapshot`, unless it was just imported, and stores
    /// `position`. `context` has the group time and the application version of the snapshot.
    ///
    /// # Errors
    /// An error halts the state machine, or keeps the node from starting.
    fn load(
        &mut self,
        snapshot: &SnapshotReader,
        context: &ApplyContext,
        protocol_version: u32,
        position: Position,
    ) -> Result<(), ApplyError>;

    /// Called when this member has become the leader, with the group time of the last entry.
    fn on_leader_start(&mut self, _time: GroupTime) {}

    /// Called when this member stops serving as the leader.
    fn on_leader_stop(&mut self) {}

    /// Returns the next time at which the leader must evaluate the
    /// [passing of time](RoundEvaluator::time). Called after each batch. The default is `None`.
    fn wake_at(&self) -> Option<GroupTime> {
        None
    }
}

/// One round. Each call sees the writes of the calls before it. Dropping it discards all of them.
///
/// The application's errors and panics are results. An `io::Error` is a fault of the database, and
/// discards the whole round. It halts this member, unless it is a full disk, a busy resource or
/// corruption.
#[allow(clippy::missing_errors_doc, reason = "the trait describes the errors")]
pub trait RoundEvaluator {
    /// Repeats the writes of an entry that this leader has appended, but not applied yet. These
    /// calls precede all others, and `writes` is never empty or a migration.
    fn repeat(&mut self, context: &ApplyContext, writes: &Bytes) -> io::Result<()>;

    /// Returns the time limit of an encoded command, if it has its own in place of the usual one.
    fn time_limit(&self, _command: &[u8]) -> Option<Duration> {
        None
    }

    /// Evaluates an encoded command.
    fn command(&mut self, context: &EvaluationContext, command: &[u8]) -> io::Result<Evaluation>;

    /// Evaluates the passing of time, for an entry that the leader appends because of `wake_at`.
    /// The reply is ignored.
    fn time(&mut self, context: &EvaluationContext) -> io::Result<Evaluation>;

    /// Evaluates the migrations from version `from` to that of `context`. Returns their writes, or
    /// why they have failed. This is the only call of its round. The two versions are equal if the
    /// entry raises only the protocol version.
    fn migrate(
        &mut self,
        context: &EvaluationContext,
        from: u32,
    ) -> io::Result<Result<Vec<u8>, String>>;
}

/// Returns whether a database reports with `error` that the call has had no effect, and can succeed
/// later.
pub(crate) fn can_retry(error: &io::Error) -> bool {
    is_disk_full(error) || error.kind() == io::ErrorKind::ResourceBusy
}

/// Returns whether a database reports with `error` that it is corrupt.
pub(crate) fn is_corruption(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// The entry that an evaluation is for, and its limits.
#[derive(Clone, Copy, Debug)]
pub struct EvaluationContext {
    /// The ID, time and version that the entry has if it is appended.
    pub entry: ApplyContext,
    /// The protocol version that the log records at the entry.
    pub protocol_version: u32,
    /// Whether some member may have another version of the database library.
    pub has_mixed_engines: bool,
    /// A random value.
    pub seed: u128,
    /// The maximum total size of the writes and the reply.
    pub max_bytes: usize,
    /// The option `evaluation_timeout_ms`.
    pub timeout: Duration,
    /// Whether the application's `on_time` is skipped.
    pub are_timers_paused: bool,
}

/// The effect of a command.
#[derive(Debug, Default)]
pub struct Evaluation {
    /// What every member replays. If this is empty, the entry is not passed to `replay`.
    pub writes: Vec<u8>,
    /// The encoded reply or error.
    pub reply: Bytes,
    /// Whether the round must end, because its state is not the result of the writes so far.
    pub ends_round: bool,
    /// Set if this leader cannot run the command, although another may. Nothing else then counts.
    pub rejection: Option<Status>,
}

/// The writes of a committed entry.
#[derive(Clone, Debug)]
pub struct EntryWrites {
    /// The context of the evaluation.
    pub context: ApplyContext,
    /// The position to store with these writes.
    pub position: Position,
    /// The writes, which are not empty.
    pub writes: Bytes,
    /// Whether this member's result counts even if it has other values than the evaluation, because
    /// the member is the leader or restores a backup.
    pub is_reference: bool,
}
