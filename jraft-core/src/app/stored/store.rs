//! The interface between a `StoredApp` and its database.

use std::io::{self, BufRead, Write};
use std::time::Duration;

use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;

use crate::app::views::Interrupt;
use crate::command::sql::SqlResult;
use crate::service::Location;
use crate::state_machine::{ApplyError, GroupTime};

const NO_SQL: &str = "the store of this group does not support SQL";

/// The database of one group, in which a [`StoredApp`](crate::StoredApp) keeps its state.
///
/// The crate `jraft-db` has stores for SQLite and for ordered rows. Implement this trait for
/// another database, and test it with `jraft_db::contract`. `jraft-example/examples/redb_store.rs`
/// is a short example.
///
/// A store holds the application's *data*, and the library's *header*: a byte string of less than
/// 100 bytes, which the application cannot change.
///
/// # Recording and replaying
/// The leader runs the application in a transaction, [records](Self::record) its writes, and rolls
/// the transaction back. Every member then [replays](Self::replay) those writes from the log, on
/// the same data, and commits. The store chooses their encoding. It must stay readable in later
/// releases, because an upgraded member replays its old log.
///
/// # Durability
/// A commit need not be durable, nor `import` or `clear`, because the Raft log is. After a crash or
/// a power failure, the store must hold a prefix of the commits, which includes all before the last
/// [`sync`](Self::sync).
///
/// **No failed fsync may go unnoticed.** On Linux, the affected pages stay readable for a while,
/// and the next fsync succeeds without writing them. Therefore:
///
/// - After any failed fsync, also one that the database runs by itself, every `sync` must fail
///   until the store is opened again. The library then stops the node, and keeps its log.
/// - Until then, the store must keep any other copy of those pages, such as a write-ahead log.
/// - The first `sync` must also persist what [`open`](Self::open) has found. Unless the store knows
///   those pages to be durable, it must write them again, or discard their commits.
///
/// # Concurrency
/// All methods may block. The library calls them one at a time, though from varying threads, and
/// while a transaction is open, calls only those that take it. There are two exceptions:
/// [`sync`](Self::sync), [`size`](Self::size) and [`problems`](Self::problems) run concurrently
/// with the others, and views are read, exported and dropped at any time. A view may outlive its
/// store. Its reads may then fail, but it must not keep the store from being reopened.
///
/// # Full disks and passing errors
/// If a call has had no effect and can be repeated, return [`io::ErrorKind::StorageFull`] or
/// [`io::ErrorKind::QuotaExceeded`] for a full disk, and [`io::ErrorKind::ResourceBusy`] for any
/// other error that passes by itself, such as a lack of file descriptors. The library then waits,
/// and repeats the call or the whole transaction. Only a call of the application that fills the
/// leader's disk fails instead. Any other error, except corruption, stops the member from applying
/// commands until it restarts.
///
/// # Corruption
/// Any method but `open` reports a corrupt database with [`io::ErrorKind::InvalidData`]. That fails
/// only the call, so keep the rest of the data available, and delete nothing. If another member is
/// intact, the library then replaces the data, with [`clear`](Self::clear) and
/// [`import`](Self::import). Both must work whatever is corrupt. A member that cannot store a
/// committed entry halts until that repair.
pub trait Store: Send + Sync + 'static {
    /// What the application writes through. It sees its own writes. Dropping it rolls it back.
    type Transaction;
    /// A consistent, read-only state of the data. It does not delay commits, and neither they nor
    /// [`clear`](Self::clear) change what it shows.
    type View: Send + 'static;

    /// Opens the store, or creates an empty one. Its files belong in [`Location::dir`].
    ///
    /// # Errors
    /// Fails if another process uses the database. Must also fail if the store did not create the
    /// files that it finds, because the library clears a store without a header before it writes to
    /// it. An error keeps the member from starting. To have a database repaired that is too corrupt
    /// to open, succeed, and fail in [`header`](Self::header).
    fn open(location: &Location) -> io::Result<Self>
    where
        Self: Sized;

    /// Converts files that an older release has written. Called once at the start of a member whose
    /// store has a header, before any transaction. The default does nothing.
    ///
    /// The conversion must be atomic under a power loss. If it lacks space, keep the old files,
    /// succeed, and say so in [`problems`](Self::problems).
    ///
    /// # Errors
    /// Fails if the store can use neither the old files nor the new ones.
    fn upgrade(&self, _log: &slog::Logger) -> io::Result<()> {
        Ok(())
    }

    /// Starts a transaction.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn begin(&self) -> io::Result<Self::Transaction>;

    /// Calls `run` once, in which the application uses `transaction`, and returns its writes. If
    /// `run` fails or exceeds a limit of `call`, undoes its writes and returns why.
    ///
    /// Later calls in the same transaction see the writes. `run` does not panic, but it catches the
    /// application's panics, which may have unwound through any method of the transaction.
    ///
    /// # Errors
    /// Fails if the database itself has failed during the call, as with an I/O error or corruption,
    /// even if the application has ignored that. The library then drops the transaction.
    ///
    /// Return [`io::ErrorKind::StorageFull`] if the disk would have no room to commit the writes.
    /// Once they are in the log, every member must store them.
    fn record(
        &self,
        transaction: &Self::Transaction,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording>;

    /// Repeats the writes of one [`record`](Self::record), on the data on which they were recorded.
    /// The result must be the same, however the recordings are divided into transactions.
    ///
    /// A leader may go on to record calls in the same transaction, which must see these writes.
    ///
    /// # Errors
    /// Fails on an I/O error, or if `writes` is malformed. The library then drops the transaction.
    ///
    /// Return [`io::ErrorKind::InvalidInput`] if `writes` has another effect than on the leader.
    /// The member then halts, until the library has replaced its data with the leader's. No other
    /// error may have that kind, which Rust also gives to `EINVAL`.
    fn replay(&self, transaction: &Self::Transaction, writes: &[u8]) -> io::Result<()>;

    /// Like [`replay`](Self::replay), on the member whose data is right by definition: the one
    /// that has recorded `writes`, or one that restores a backup.
    /// A store that compares the values it computes with the recorded ones must accept other values
    /// here. No member could otherwise apply an entry whose values depend on a clock. The default
    /// calls `replay`.
    ///
    /// # Errors
    /// Fails like `replay`.
    fn replay_as_reference(
        &self,
        transaction: &Self::Transaction,
        writes: &[u8],
    ) -> io::Result<()> {
        self.replay(transaction, writes)
    }

    /// Commits `transaction`, and atomically replaces the header.
    ///
    /// # Errors
    /// Fails on an I/O error. If the database rejects writes that the leader has accepted, as with
    /// a deferred constraint, return [`io::ErrorKind::InvalidInput`] like [`replay`](Self::replay).
    fn commit(&self, transaction: Self::Transaction, header: &[u8]) -> io::Result<()>;

    /// Returns the header of the last commit, or `None` if the store is new or has been cleared.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn header(&self) -> io::Result<Option<Vec<u8>>>;

    /// Returns a view of exactly the commits so far.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn view(&self) -> io::Result<Self::View>;

    /// Makes everything durable that was completed before the call. It may wait for the open
    /// transaction and delay the next, at the expense of latency.
    ///
    /// # Errors
    /// Fails on an I/O error. Never report a failed fsync as a full disk: a second fsync can
    /// succeed although data was lost.
    fn sync(&self) -> io::Result<()>;

    /// Writes all data of `view`, without the header, for a snapshot.
    ///
    /// The same writes must give the same bytes, however they were divided into transactions, and
    /// also after an import. Write the rows in key order, not a copy of a file. Start with the name
    /// of the format, and keep it stable, for backups and rolling upgrades. `output` is buffered.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the database is corrupt.
    fn export(view: &Self::View, output: &mut dyn Write) -> io::Result<()>
    where
        Self: Sized;

    /// Writes what a hash check compares between the members. The default is the
    /// [`export`](Self::export). Override it if that has parts whose bytes differ between versions
    /// of the database, although their meaning is the same.
    ///
    /// # Errors
    /// Fails like `export`.
    fn export_for_hash(view: &Self::View, output: &mut dyn Write) -> io::Result<()>
    where
        Self: Sized,
    {
        Self::export(view, output)
    }

    /// Stores the result of an [`export`](Self::export), which may be larger than memory.
    ///
    /// The store is empty. Read `input` to its end, which is that of the export. The library
    /// detects its corruption, and fails an import that leaves a part unread. The import may use
    /// several commits: the library discards data that has no header, also after an error.
    ///
    /// `input` comes from the network, so a read may block for seconds, or fail. Do not hold a lock
    /// that other groups need while you read.
    ///
    /// # Errors
    /// Fails on an I/O error, or if `input` is not an export of this type of store.
    fn import(&self, input: &mut dyn BufRead) -> io::Result<()>;

    /// Deletes the data and the header. If that takes several commits, the first must delete the
    /// header.
    ///
    /// # Errors
    /// Fails on an I/O error. Windows may refuse to delete the files of an open view: return
    /// [`io::ErrorKind::ResourceBusy`] then.
    fn clear(&self) -> io::Result<()>;

    /// Returns unused space to the file system. Called every two seconds. No command is applied
    /// meanwhile, so do a bounded amount of work. The default does nothing.
    ///
    /// # Errors
    /// After a full disk or a [transient error](crate::store::is_transient_error), the next call
    /// is the retry. Any other error, except corruption, stops the node.
    fn maintain(&self) -> io::Result<()> {
        Ok(())
    }

    /// Called before the application reads `view`, but not before an export. Returns the function
    /// with which the library interrupts that read if its caller leaves. The store may also
    /// interrupt it, if it holds too much space. By default, a read cannot be interrupted.
    fn start_read(_view: &Self::View) -> Interrupt
    where
        Self: Sized,
    {
        Box::new(|| {})
    }

    /// Called after the application has read `view`. An error replaces the result of that read. The
    /// default never fails.
    ///
    /// # Errors
    /// Fails if the read has met corruption, even if the application has ignored that. The next
    /// [`maintain`](Self::maintain) must then report it too, which starts the repair. A store may
    /// also fail here to explain why it has interrupted the read.
    fn end_read(_view: &Self::View) -> io::Result<()>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Returns whether `view` can serve another read, which is many times faster than opening a new
    /// view. Default: `false`.
    ///
    /// Called after a read that has succeeded, and whose interrupt was dropped without a call. If
    /// this returns `true`, [`start_read`](Self::start_read) may follow. Nothing that the earlier
    /// read has done or kept may affect the next one, or be affected by it.
    fn is_reusable(_view: &Self::View) -> bool
    where
        Self: Sized,
    {
        false
    }

    /// Returns the statement in which the last call of [`record`](Self::record) has spent the most
    /// time. Called only after a slow call. The text is logged, so it must contain no values.
    /// Default: `None`.
    fn slowest_statement(_transaction: &Self::Transaction) -> Option<String>
    where
        Self: Sized,
    {
        None
    }

    /// Like [`slowest_statement`](Self::slowest_statement), after the application has read `view`.
    fn slowest_query(_view: &Self::View) -> Option<String>
    where
        Self: Sized,
    {
        None
    }

    /// Checks what an [`export`](Self::export) does not read, such as indexes. Called in the
    /// background for each thorough hash check, and before this member repairs another. The default
    /// checks nothing.
    ///
    /// All members run this at the same entry. If they could all find the same thing, report it in
    /// [`problems`](Self::problems), because an error would mark all of them as corrupt.
    ///
    /// # Errors
    /// Fails like `export`.
    fn verify(_view: &Self::View) -> io::Result<()>
    where
        Self: Sized,
    {
        Ok(())
    }

    /// Estimates the disk space, in bytes, that a copy of the data takes on another member.
    ///
    /// The library uses this to decide whether a transfer fits, and to show its progress. During an
    /// import, it includes what has been imported so far. This must not wait for other calls. The
    /// default, `None`, stands for the size of all files in [`Location::dir`].
    fn size(&self) -> Option<u64> {
        None
    }

    /// Returns the name and version of the database library, for the status. Default: `None`.
    fn engine(&self) -> Option<String> {
        None
    }

    /// Describes the current problems that do not stop the member, each with its remedy. The status
    /// shows them, and each new text is logged. This must not block. By default there are none.
    fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    /// Runs an operator's queries, for `jraft-admin sql`.
    ///
    /// # Errors
    /// Fails if a statement fails or would write, or as soon as the [size](SqlResult::add_row) of
    /// the result exceeds its limit. The default always fails.
    fn query_sql(_view: &Self::View, _script: &str, _: &mut SqlResult) -> Result<(), ApplyError>
    where
        Self: Sized,
    {
        Err(NO_SQL.into())
    }

    /// Runs an operator's statements as one command, within [`record`](Self::record).
    ///
    /// # Errors
    /// Fails like [`query_sql`](Self::query_sql), except that the statements may write.
    fn write_sql(
        _transaction: &Self::Transaction,
        _script: &str,
        _: &mut SqlResult,
    ) -> Result<(), ApplyError>
    where
        Self: Sized,
    {
        Err(NO_SQL.into())
    }

    /// Called after a running group was destroyed, and its store dropped. Only a store with a
    /// [shared](Location::shared) database needs this. The default does nothing.
    ///
    /// # Errors
    /// Fails on an I/O error.
    fn on_destroyed(_location: &Location) -> io::Result<()>
    where
        Self: Sized,
    {
        Ok(())
    }
}

/// Describes one call of the application to [`Store::record`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Call {
    /// Which function of the application runs.
    pub kind: CallKind,
    /// The protocol version of jraft that all members support. A store that writes for more than
    /// one build uses a new encoding only from the version that has introduced it.
    pub protocol_version: u32,
    /// Whether some member may have another [engine](Store::engine) than this one. A store whose
    /// replay computes values should then record enough to notice a different result.
    pub has_mixed_engines: bool,
    /// Whether the members replay the writes. They do not for `wake_at`, or in a conversion.
    pub is_replayed: bool,
    /// What the database reports as the current time, also in the replay.
    pub time: GroupTime,
    /// Seeds the random numbers that the database generates, also in the replay. Applications use
    /// them as secrets, so make this the key of a cryptographically secure generator. The calls of
    /// one entry have related seeds, and that of `wake_at` is 0.
    pub seed: u128,
    /// The [fencing token](jraft_spi::LogId::fencing_token) of the entry, for a store that offers
    /// it to the application. It is that of the backup's last entry in a conversion, and 0 in
    /// `wake_at`.
    pub fencing_token: u64,
    /// The call fails if its encoded writes exceed this size. Stop recording there, so that it
    /// cannot exhaust the memory.
    pub max_bytes: usize,
    /// The call is [aborted](Recording::Aborted) if it still uses the database after this time.
    /// `None` means no limit. A store that cannot interrupt the application may ignore this.
    pub timeout: Option<Duration>,
}

impl Call {
    /// Describes a call without limits, at time 0, with the seed 0 and the newest protocol version.
    pub const fn new(kind: CallKind) -> Self {
        Self {
            kind,
            protocol_version: PROTOCOL_VERSION,
            has_mixed_engines: false,
            is_replayed: !matches!(kind, CallKind::Conversion),
            time: GroupTime(0),
            seed: 0,
            fencing_token: 0,
            max_bytes: usize::MAX,
            timeout: None,
        }
    }
}

/// The function of a [`StoredApp`](crate::StoredApp) that a [`Call`] runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// `apply`, `on_time` or `wake_at`.
    Command,
    /// `migrate`, for one version. A new [protocol version](Call::protocol_version) also has such a
    /// call, in which the application does nothing.
    Migration,
    /// `convert`. It runs on every member, and its transaction is committed. Its writes are never
    /// replayed and may be as large as the database, so the store should return none.
    Conversion,
}

/// The result of [`Store::record`].
#[derive(Debug)]
pub enum Recording {
    /// The call has succeeded, with these writes. They are empty if it has written nothing.
    Writes(Vec<u8>),
    /// The call has failed, and its writes are undone.
    Failed(ApplyError),
    /// The call has failed, and the transaction can only be dropped. The writes that were recorded
    /// before this call remain valid.
    Aborted(ApplyError),
    /// Like `Aborted`, for a call that has exceeded its time limit, but made no progress for a long
    /// part of it. The process or the disk may have been frozen, so the library runs it once more.
    Paused(ApplyError),
}
