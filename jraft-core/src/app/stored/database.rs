//! Adapts a `StoredApp` to the `Database` trait: opens its store, replays writes into it, and
//! exports and imports its data. [`evaluation`](super::evaluation) runs the application itself.
//!
//! Each transaction also writes the *header*: format u8, schema version u32, position.

use std::io::{self, BufRead, BufReader};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Buf;
use jraft_spi::format::Format;
use jraft_spi::{RaftError, Status};

use super::backoff::{AbortBackoff, PauseRetry};
use super::corruption::{self, Corruption};
use super::evaluation::{self, StoredRound};
use super::space::{FullDiskRetry, UntilDiskFull};
use super::{Store, StoredApp, TransactionOf, ViewOf};
use crate::app::read::Reader;
use crate::app::views::{ViewSource, Views};
use crate::command::wire::get_bytes;
use crate::node::{AppPart, AppStatus, CallTimer, Node};
use crate::service::Location;
use crate::state_machine::{
    ApplyContext, ApplyError, CheckDepth, DATABASE_FILE, Database, EntryWrites, GroupTime,
    PendingSync, Position, RoundEvaluator, SaveSnapshot, SnapshotReader, SnapshotWriter, can_retry,
    is_corruption,
};
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::worker::fsm::shutdown_status;

/// Its version is the first byte of the header.
const FORMAT: Format = Format::new("header of the database", 2..=2);
/// The free space is measured once per this many bytes of an import.
const IMPORT_BUFFER_BYTES: usize = 128 << 10;
const OPENED_FIRST: &str = "`open` must be the first call";

/// The store of `A`, or the simulator's wrapper around it.
pub(super) type DynStore<A> = dyn Store<Transaction = TransactionOf<A>, View = ViewOf<A>>;
pub(in crate::app) type OpenStore<A> =
    Box<dyn Fn(&A, &Location) -> io::Result<Arc<DynStore<A>>> + Send>;

pub(in crate::app) struct StoredDatabase<A: StoredApp> {
    app: Arc<A>,
    location: Location,
    open: OpenStore<A>,
    /// Unset during the start, in a test, and in a simulation.
    pub(super) node: Arc<OnceLock<Node>>,
    pub(super) status: Arc<AppStatus>,
    pub(super) timer: CallTimer,
    /// Set by `open`.
    store: Option<Arc<DynStore<A>>>,
    /// The same store for handles, which must not keep it open after a shutdown.
    weak_store: Arc<OnceLock<Weak<DynStore<A>>>>,
    /// Whether the database had a schema when it was opened. Shared with the handles.
    was_migrated: Arc<AtomicBool>,
    /// An I/O error of the database that no entry has caused. The next maintenance stops the node.
    fault: Arc<OnceLock<String>>,
    corruption: Corruption,
    /// The last migration that the database holds.
    schema_version: u32,
    /// Whether the store was opened without a header, and has not been cleared since.
    needs_clear: bool,
    /// Whether the store already has the data of the snapshot that is loaded next.
    is_imported: bool,
    /// The group time of the last writes, or at the start of this leadership.
    time: GroupTime,
    is_leader: bool,
    /// The last result of `wake_at`. Only a leader has one.
    wake_at: Option<GroupTime>,
    on_time_backoff: AbortBackoff,
    wake_at_backoff: AbortBackoff,
    pause_retry: PauseRetry,
}

/// Why the writes of a transaction were not stored.
enum ReplayError {
    /// The entry at this position has failed. Nothing was committed.
    Entry(usize, io::Error),
    Transaction(io::Error),
}

impl<A: StoredApp> StoredDatabase<A> {
    pub(in crate::app) fn new(app: Arc<A>, location: Location, open: OpenStore<A>) -> Self {
        let node = Arc::default();
        Self {
            app,
            location,
            open,
            corruption: Corruption::new(&node),
            node,
            status: Arc::default(),
            timer: CallTimer::default(),
            store: None,
            weak_store: Arc::default(),
            was_migrated: Arc::new(AtomicBool::new(false)),
            fault: Arc::default(),
            schema_version: 0,
            needs_clear: false,
            is_imported: false,
            time: GroupTime(0),
            is_leader: false,
            wake_at: None,
            on_time_backoff: AbortBackoff::default(),
            wake_at_backoff: AbortBackoff::default(),
            pause_retry: PauseRetry::default(),
        }
    }

    /// Creates the adapter for the store that `app` opens.
    pub(super) fn at(app: A, location: Location) -> Self {
        let open: OpenStore<A> = Box::new(|app, location| {
            location.prepare()?;
            Ok(Arc::new(app.open(location)?))
        });
        Self::new(Arc::new(app), location, open)
    }

    pub(in crate::app) fn reader(&self) -> Reader<ViewOf<A>> {
        let store = Arc::clone(&self.weak_store);
        let corruption = self.corruption.clone();
        let open = move || {
            let store = store.get().and_then(Weak::upgrade).ok_or_else(shutdown_status)?;
            corruption.watch(store.view()).map_err(read_error)
        };
        let source = ViewSource {
            open: Box::new(open),
            start_read: A::Store::start_read,
            end_read: |view| A::Store::end_read(view).map_err(read_error),
            is_reusable: A::Store::is_reusable,
            slowest_query: A::Store::slowest_query,
        };
        Reader::Database(Arc::new(Views::new(source, Arc::clone(&self.was_migrated))))
    }

    pub(super) fn maintenance(&self) -> impl Fn() -> io::Result<()> + use<A> {
        let store = Arc::clone(&self.weak_store);
        let fault = Arc::clone(&self.fault);
        let corruption = self.corruption.clone();
        let report_problems = self.problem_reporter();
        move || {
            report_problems();
            if let Some(message) = fault.get() {
                return Err(io::Error::other(message.clone()));
            }
            let result =
                store.get().and_then(Weak::upgrade).map_or(Ok(()), |store| store.maintain());
            result.or_else(|error| if corruption.record(&error) { Ok(()) } else { Err(error) })
        }
    }

    pub(super) fn size(&self) -> impl Fn() -> Option<u64> + use<A> {
        let store = Arc::clone(&self.weak_store);
        move || store.get()?.upgrade()?.size()
    }

    /// Returns a function that copies the problems of the store into the status.
    fn problem_reporter(&self) -> impl Fn() + use<A> {
        let store = Arc::clone(&self.weak_store);
        let node = Arc::clone(&self.node);
        let status = Arc::clone(&self.status);
        move || {
            if let Some((store, node)) = store.get().and_then(Weak::upgrade).zip(node.get()) {
                status.set_database_problems(&store.problems(), &node.inner().env);
            }
        }
    }

    fn full_disk_retry(&self) -> FullDiskRetry {
        FullDiskRetry::new(&self.node, &self.location)
    }

    pub(super) fn store(&self) -> &Arc<DynStore<A>> {
        self.store.as_ref().expect(OPENED_FIRST)
    }

    /// Returns the schema version and the position, unless the database holds no entry, or is too
    /// corrupt to show it.
    fn read_header(&self) -> Result<Option<(u32, Position)>, ApplyError> {
        let header = match self.store().header() {
            Err(error) if self.corruption.record(&error) => None,
            result => result?,
        };
        let Some(header) = header else { return Ok(None) };
        let (version, position) = parse_header(&header)?;
        if version > A::VERSION {
            return Err(ApplyError::new(format!(
                "the database has version {version} of the application, but this binary is version \
                 {}: upgrade it",
                A::VERSION
            )));
        }
        Ok(Some((version, position)))
    }

    /// Deletes data that has no header, before the store is first used.
    ///
    /// Such data is usually from an interrupted import. But a store that fails to find its header
    /// looks the same, on all members at once. The data is therefore kept until the log or a
    /// snapshot can replace it.
    fn clear_if_needed(&mut self) -> io::Result<()> {
        if self.needs_clear {
            self.store().clear()?;
            self.needs_clear = false;
        }
        Ok(())
    }

    /// Replays `entries` in one transaction.
    fn try_replay(&mut self, entries: &[EntryWrites]) -> Result<(), ReplayError> {
        self.clear_if_needed().map_err(ReplayError::Transaction)?;
        let store = self.store();
        let transaction = store.begin().map_err(ReplayError::Transaction)?;
        for (position, entry) in entries.iter().enumerate() {
            replay_entry::<A>(&**store, &transaction, &entry.writes, entry.is_reference)
                .map_err(|error| ReplayError::Entry(position, error))?;
        }
        let last = entries.last().expect("a transaction must have an entry");
        let header = header(last.context.version, last.position);
        store.commit(transaction, &header).map_err(ReplayError::Transaction)
    }

    /// Asks the application for its next wake-up, if this member is the leader.
    fn update_wake_at(&mut self) -> io::Result<()> {
        if !self.is_leader
            || self.schema_version == 0
            || !self.wake_at_backoff.allows_call_at(self.time)
        {
            return Ok(());
        }
        let timeout_ms = self.node.get().map(|node| node.options().evaluation_timeout_ms);
        let timeout = timeout_ms.map(Duration::from_millis);
        let store = self.store.as_deref().expect(OPENED_FIRST);
        let backoff = &mut self.wake_at_backoff;
        let result = evaluation::wake_at(
            &*self.app,
            store,
            &mut self.timer,
            self.schema_version,
            self.time,
            timeout,
            backoff,
        );
        let result = match result {
            // The next entry causes another attempt.
            Err(error) if can_retry(&error) || self.corruption.record(&error) => return Ok(()),
            result => result?,
        };
        self.wake_at = result.as_ref().ok().copied().flatten();
        self.status.set_failure(AppPart::WakeAt, result.err());
        Ok(())
    }

    /// Like [`Self::update_wake_at`], but leaves a fault of the database to the next maintenance,
    /// because no entry is at fault.
    fn update_wake_at_or_fail_later(&mut self) {
        if let Err(error) = self.update_wake_at() {
            self.fault.get_or_init(|| error.to_string());
        }
    }

    /// Replaces the data with that of `snapshot`, whose version and time are in `context`.
    fn try_load(
        &self,
        snapshot: &SnapshotReader,
        context: &ApplyContext,
        protocol_version: u32,
        position: Position,
    ) -> io::Result<()> {
        let store = self.store();
        let has_export = snapshot.has_file(DATABASE_FILE);
        let needs_conversion = !has_export && !self.is_imported;
        if has_export && !self.is_imported {
            self.replace_data(&mut snapshot.open(DATABASE_FILE)?)?;
        } else if needs_conversion {
            store.clear()?;
        }
        let transaction = store.begin()?;
        if needs_conversion {
            evaluation::convert(
                &*self.app,
                &**store,
                &transaction,
                snapshot,
                context,
                protocol_version,
            )?;
        }
        store.commit(transaction, &header(context.version, position))
    }

    /// Durably replaces the data with an export, and deletes the header.
    fn replace_data(&self, input: &mut dyn BufRead) -> io::Result<()> {
        let store = self.store();
        store.clear()?;
        // The import needs the space, which a store may release only once the deletion is durable.
        store.sync()?;
        let input = UntilDiskFull { inner: input, location: &self.location };
        let mut input = BufReader::with_capacity(IMPORT_BUFFER_BYTES, input);
        if let Err(error) = store.import(&mut input).and_then(|()| check_consumed(&mut input)) {
            // This only frees space. The first error is the one that explains the failure.
            drop(store.clear());
            return Err(error);
        }
        store.sync()
    }
}

fn read_error(error: io::Error) -> Status {
    let message = match is_corruption(&error) {
        true => corruption::describe(&error),
        false => format!("cannot read the database: {error}"),
    };
    Status::new(RaftError::EIO, message)
}

/// Fails if an import has left a part of `input` unread. The store would then lack data.
fn check_consumed(input: &mut dyn BufRead) -> io::Result<()> {
    if input.fill_buf()?.is_empty() {
        return Ok(());
    }
    Err(io::Error::other("`Store::import` has returned before the end of its input"))
}

/// Writes `view` into a stream or a hash check.
fn export<S: Store>(view: &S::View, writer: &mut SnapshotWriter<'_>) -> io::Result<()> {
    if let Some(depth) = writer.hash_check {
        if depth == CheckDepth::Thorough {
            S::verify(view)?;
        }
        return S::export_for_hash(view, &mut writer.create(DATABASE_FILE)?);
    }
    S::export(view, &mut writer.create(DATABASE_FILE)?)
}

/// Returns the schema version and the position.
pub(crate) fn parse_header(mut header: &[u8]) -> Result<(u32, Position), ApplyError> {
    FORMAT.check(header.try_get_u8()?)?;
    let version = header.try_get_u32()?;
    Ok((version, Position::from_bytes(header)?))
}

pub(super) fn header(version: u32, position: Position) -> Vec<u8> {
    [&[FORMAT.newest()][..], &version.to_be_bytes(), &position.to_bytes()].concat()
}

/// Replays the recordings of one entry, each of which is a string.
pub(super) fn replay_entry<A: StoredApp>(
    store: &DynStore<A>,
    transaction: &TransactionOf<A>,
    mut recordings: &[u8],
    is_reference: bool,
) -> io::Result<()> {
    while !recordings.is_empty() {
        let writes = get_bytes(&mut recordings)?;
        match writes {
            [] => {}
            _ if is_reference => store.replay_as_reference(transaction, writes)?,
            _ => store.replay(transaction, writes)?,
        }
    }
    Ok(())
}

impl<A: StoredApp> Database for StoredDatabase<A> {
    fn open(&mut self) -> Result<Position, ApplyError> {
        let name = format!("the database of {:?}", self.location);
        let store =
            (self.open)(&self.app, &self.location).map_err(|error| format!("{name}: {error}"))?;
        self.weak_store.get_or_init(|| Arc::downgrade(&store));
        if let Some(engine) = store.engine() {
            self.status.set_database_engine(engine);
        }
        self.store = Some(store);
        let header = self.read_header().map_err(|error| format!("{name}: {error}"))?;
        if let Some((version, position)) = header {
            self.schema_version = version;
            self.was_migrated.store(version > 0, Ordering::Relaxed);
            return Ok(position);
        }
        self.needs_clear = self.corruption().is_none();
        Ok(Position::NONE)
    }

    fn upgrade(&mut self, log: &slog::Logger) -> Result<(), ApplyError> {
        let describe = |error| format!("the database of {:?}: {error}", self.location);
        Ok(self.store().upgrade(log).map_err(describe)?)
    }

    fn corruption(&self) -> Option<String> {
        self.corruption.description()
    }

    fn begin_round(&mut self) -> io::Result<Box<dyn RoundEvaluator + '_>> {
        self.clear_if_needed()?;
        let store = self.store.as_deref().expect(OPENED_FIRST);
        let Self { app, status, corruption, timer, on_time_backoff, pause_retry, .. } = self;
        let round = StoredRound::begin(
            &**app,
            store,
            status,
            corruption,
            timer,
            on_time_backoff,
            pause_retry,
        )?;
        Ok(Box::new(round))
    }

    fn replay(&mut self, mut entries: &[EntryWrites]) -> Result<usize, ApplyError> {
        let mut retry = self.full_disk_retry();
        while let Err(failure) = self.try_replay(entries) {
            match failure {
                ReplayError::Entry(position, error) if position > 0 && !can_retry(&error) => {
                    entries = &entries[..position];
                }
                ReplayError::Entry(_, error) | ReplayError::Transaction(error) => {
                    if self.corruption.record(&error) {
                        let reason = corruption::describe(&error);
                        return Err(format!("cannot store its writes, because {reason}").into());
                    }
                    let describe = |error| format!("cannot store its writes: {error}");
                    if error.kind() == io::ErrorKind::InvalidInput {
                        return Err(ApplyError::divergence(describe(error)));
                    }
                    retry.wait_after(error).map_err(describe)?;
                }
            }
        }

        let last = entries.last().expect("a transaction must have an entry");
        self.schema_version = last.context.version;
        self.time = last.context.time;
        self.update_wake_at_or_fail_later();
        Ok(entries.len())
    }

    fn sync(&mut self) -> PendingSync {
        let store = Arc::clone(self.store());
        let mut retry = self.full_disk_retry();
        let corruption = self.corruption.of_current_data();
        Box::new(move || match retry.run(|| store.sync()) {
            Err(error) if corruption.record(&error) => {
                Err(ApplyError::corruption(corruption::describe(&error)))
            }
            result => Ok(result?),
        })
    }

    fn export(&mut self) -> SaveSnapshot {
        let view = self.clear_if_needed().and_then(|()| self.store().view());
        let corruption = self.corruption.of_current_data();
        let report_problems = self.problem_reporter();
        SaveSnapshot::new(move |writer| {
            let result = view.and_then(|view| export::<A::Store>(&view, writer));
            // An operator may ask for the status as soon as a hash check has ended.
            report_problems();
            match result {
                Err(error) if corruption.record(&error) => Err(corruption::describe(&error).into()),
                result => Ok(result?),
            }
        })
    }

    fn import(&mut self, input: &mut dyn BufRead) -> io::Result<()> {
        let result = self.replace_data(input);
        self.is_imported = result.is_ok();
        self.needs_clear &= result.is_err();
        result
    }

    fn load(
        &mut self,
        snapshot: &SnapshotReader,
        context: &ApplyContext,
        protocol_version: u32,
        position: Position,
    ) -> Result<(), ApplyError> {
        self.full_disk_retry()
            .run(|| self.try_load(snapshot, context, protocol_version, position))?;
        self.corruption.on_replaced();
        self.needs_clear = false;
        self.is_imported = false;
        self.schema_version = context.version;
        Ok(())
    }

    fn on_leader_start(&mut self, time: GroupTime) {
        self.is_leader = true;
        self.time = time;
        self.update_wake_at_or_fail_later();
    }

    fn on_leader_stop(&mut self) {
        self.is_leader = false;
        self.wake_at = None;
        self.on_time_backoff = AbortBackoff::default();
        self.wake_at_backoff = AbortBackoff::default();
        self.status.set_failure(AppPart::OnTime, None);
        self.status.set_failure(AppPart::WakeAt, None);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.wake_at
    }
}
