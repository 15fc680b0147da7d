//! Adapts a `StoredApp` to the `StateMachine` trait.
//!
//! Each batch is one transaction, which also writes the library's metadata:
//!
//! | key | value |
//! | - | - |
//! | 0 | the *header*: format u8, schema version u32, position |
//! | the last index of a batch | for each command with a request ID: index u64, reply string |
//!
//! After a crash, the database can be ahead of the last checkpoint. The commands in between are not
//! applied again, so a retry gets its reply from the metadata. The simulator checks this as the
//! invariants `at_most_once` and `same_reply`.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock, Weak};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use jraft_consensus::event::Event;
use jraft_spi::{LogIndex, RaftError, Status};

use super::space::{FullDiskRetry, export, export_if_room};
use super::{MetadataChange, Store, StoredApp, TransactionOf, ViewOf};
use crate::app::codec::{decode_committed, encode_reply};
use crate::app::machine::DATABASE_FILE;
use crate::app::read::Reader;
use crate::command::MAX_REPLY_LEN;
use crate::command::wire::{get_bytes, put_bytes};
use crate::node::Node;
use crate::service::Location;
use crate::state_machine::{
    ApplyContext, ApplyError, Entries, Entry, ForwardingStateMachine, GroupTime, Position,
    SaveSnapshot, SnapshotReader, StateMachine, SyncState,
};
use crate::worker::fsm::shutdown_status;

const HEADER_KEY: u64 = 0;
/// The first byte of the header.
const FORMAT: u8 = 1;
/// The size of new stored replies at which a checkpoint is due. They can far exceed the log.
const CHECKPOINT_REPLY_BYTES: usize = 16 << 20;

/// The store of `A`, or the simulator's wrapper around it.
type DynStore<A> = dyn Store<Transaction = TransactionOf<A>, View = ViewOf<A>>;
pub(in crate::app) type OpenStore<A> =
    Box<dyn Fn(&Location) -> io::Result<Arc<DynStore<A>>> + Send>;

pub(in crate::app) struct StoredMachine<A: StoredApp> {
    location: Location,
    open: OpenStore<A>,
    /// Unset during the start, and in a simulation.
    pub(super) node: Arc<OnceLock<Node>>,
    /// Set by `on_open`.
    store: Option<Arc<DynStore<A>>>,
    /// The same store for handles, which must not keep it open after a shutdown.
    weak_store: Arc<OnceLock<Weak<DynStore<A>>>>,
    /// The corruption that an export has found. The next maintenance stops the node with it.
    corruption: Arc<OnceLock<String>>,
    /// The last migration that the database holds.
    schema_version: u32,
    /// The version that the log has reached.
    group_version: u32,
    /// The time update that belongs to the next transaction.
    pending_time: Option<ApplyContext>,
    wake_at: Option<GroupTime>,
    /// The next transaction deletes the stored replies up to here.
    obsolete_replies: LogIndex,
    /// The size of the replies that were stored since the last checkpoint.
    reply_bytes: usize,
    /// The stored replies of the batch that is being replayed.
    replayed_replies: BTreeMap<LogIndex, Bytes>,
    reply_buffer: BytesMut,
}

impl<A: StoredApp> StoredMachine<A> {
    pub(in crate::app) fn new(location: Location, open: OpenStore<A>) -> Self {
        Self {
            location,
            open,
            node: Arc::default(),
            store: None,
            weak_store: Arc::default(),
            corruption: Arc::default(),
            schema_version: 0,
            group_version: 1,
            pending_time: None,
            wake_at: None,
            obsolete_replies: LogIndex::ZERO,
            reply_bytes: 0,
            replayed_replies: BTreeMap::new(),
            reply_buffer: BytesMut::new(),
        }
    }

    pub(in crate::app) fn reader(&self) -> Reader<ViewOf<A>> {
        let store = Arc::clone(&self.weak_store);
        Reader::database(move || {
            let store = store.get().and_then(Weak::upgrade).ok_or_else(shutdown_status)?;
            let message = |error| format!("cannot read the database: {error}");
            store.view().map_err(|error| Status::new(RaftError::EIO, message(error)))
        })
    }

    pub(super) fn maintenance(&self) -> impl Fn() -> io::Result<()> + use<A> {
        let store = Arc::clone(&self.weak_store);
        let corruption = Arc::clone(&self.corruption);
        let node = Arc::clone(&self.node);
        let location = self.location.clone();
        move || {
            if let Some(message) = corruption.get() {
                return Err(io::Error::other(message.clone()));
            }
            let Some(store) = store.get().and_then(Weak::upgrade) else { return Ok(()) };
            store.maintain()?;
            if let Some(node) = node.get()
                && location.is_low_on_space()
            {
                release_replies::<A>(&*store, node)?;
            }
            Ok(())
        }
    }

    fn full_disk_retry(&self) -> FullDiskRetry {
        FullDiskRetry::new(&self.node, &self.location)
    }

    fn store(&self) -> Arc<DynStore<A>> {
        Arc::clone(self.store.as_ref().expect("`on_open` must be the first call"))
    }

    /// Commits the pending time update, the due migrations and the changes of `write` together with
    /// `position`. `write` returns the replies to store. It is repeated while the disk is full.
    fn transact(
        &mut self,
        position: Position,
        mut write: impl FnMut(&TransactionOf<A>) -> Result<Vec<u8>, ApplyError>,
    ) -> Result<(), ApplyError> {
        let store = self.store();
        let version = self.schema_version.max(self.group_version);
        let mut retry = self.full_disk_retry();
        loop {
            let transaction = retry.run(|| store.begin())?;
            if let Some(context) = &self.pending_time {
                start_entry::<A>(&*store, &transaction, context)?;
            }
            for version in self.schema_version + 1..=version {
                store.before_entry(&transaction)?;
                store.run_migration(&transaction, &|| A::migrate(&transaction, version)).map_err(
                    |error| format!("the migration to version {version} failed: {error}"),
                )?;
            }
            let replies = write(&transaction)?;
            self.reply_bytes += replies.len();
            self.wake_at = A::wake_at(&transaction, version).map_err(failed("wake_at"))?;

            let header = [&[FORMAT][..], &version.to_be_bytes(), &position.to_bytes()].concat();
            let mut put = vec![(HEADER_KEY, header)];
            if !replies.is_empty() {
                put.push((position.id().index.0, replies));
            }
            let delete = 1..self.obsolete_replies.0 + 1;
            match store.commit(transaction, &MetadataChange { delete, put }) {
                Ok(()) => break,
                Err(error) => retry.wait_after(error)?,
            }
        }

        self.schema_version = version;
        self.pending_time = None;
        self.obsolete_replies = LogIndex::ZERO;
        Ok(())
    }

    /// Returns the schema version and the position, unless the database holds no entry.
    fn read_header(&self) -> Result<Option<(u32, Position)>, ApplyError> {
        let Some((key, header)) = self.store().metadata(HEADER_KEY)? else { return Ok(None) };
        let message = "the database is corrupt, or was written by another version of jraft";
        let mut rest =
            header.strip_prefix(&[FORMAT]).filter(|_| key == HEADER_KEY).ok_or(message)?;
        let version = rest.try_get_u32()?;
        let position = Position::from_bytes(rest)?;
        if version > A::VERSION {
            return Err(ApplyError::new(format!(
                "the database has version {version} of the application, but this binary is version \
                 {}: upgrade it",
                A::VERSION
            )));
        }
        Ok((position != Position::NONE).then_some((version, position)))
    }
}

impl<A: StoredApp> StateMachine for StoredMachine<A> {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        let name = format!("the database of {:?}", self.location);
        let store = (self.open)(&self.location).map_err(|error| format!("{name}: {error}"))?;
        self.weak_store.get_or_init(|| Arc::downgrade(&store));
        self.store = Some(Arc::clone(&store));
        let header = self.read_header().map_err(|error| format!("{name}: {error}"))?;
        if let Some((version, position)) = header {
            self.schema_version = version;
            self.wake_at = A::wake_at(&store.begin()?, version).map_err(failed("wake_at"))?;
            return Ok(Some(position));
        }
        // Any data is from an interrupted import, whose snapshot is loaded again.
        store.clear()?;
        self.transact(Position::NONE, |_| Ok(Vec::new()))?;
        Ok(Some(Position::NONE))
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let mut batch: Vec<_> = entries.by_ref().collect();
        let mut buffer = std::mem::take(&mut self.reply_buffer);
        let store = self.store();
        self.transact(entries.position(), |db| {
            apply_batch::<A>(&*store, db, &mut batch, &mut buffer)
        })?;
        self.reply_buffer = buffer;

        if self.reply_bytes >= CHECKPOINT_REPLY_BYTES
            && let Some(node) = self.node.get()
        {
            node.inner().inbox.send(Event::CheckpointNeeded(entries.position().id().index));
        }
        Ok(())
    }

    fn on_sync(&mut self, checkpoint: LogIndex) -> SyncState {
        self.obsolete_replies = checkpoint;
        self.reply_bytes = 0;

        let store = self.store();
        let mut retry = self.full_disk_retry();
        SyncState::new(move || Ok(retry.run(|| store.sync())?))
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let view = self.store().view();
        let location = self.location.clone();
        let corruption = Arc::clone(&self.corruption);
        Some(SaveSnapshot::new(move |writer| {
            let is_hash_check = writer.is_hash_check();
            let file = writer.create(DATABASE_FILE)?;
            let result = match view {
                Ok(view) if is_hash_check => export::<A::Store>(&view, file, |_| true),
                Ok(view) => export_if_room::<A::Store>(&view, file, &location),
                Err(error) => Err(error),
            };
            if let Err(error) = &result
                && error.kind() == io::ErrorKind::InvalidData
            {
                corruption.get_or_init(|| error.to_string());
            }
            Ok(result?)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let store = self.store();
        let version = self.group_version;
        let is_export = snapshot.names().any(|name| name == DATABASE_FILE);
        self.full_disk_retry().run(|| {
            store.clear()?;
            if is_export { store.import(&mut snapshot.open(DATABASE_FILE)?) } else { Ok(()) }
        })?;

        self.schema_version = if is_export { version } else { 0 };
        self.transact(snapshot.position(), |db| {
            if !is_export {
                A::convert(db, snapshot, version).map_err(failed("convert"))?;
                store.check_conversion(db)?;
            }
            Ok(Vec::new())
        })
    }
}

impl<A: StoredApp> ForwardingStateMachine for StoredMachine<A> {
    fn on_time(&mut self, context: &ApplyContext) {
        self.pending_time = Some(*context);
    }

    fn on_version(&mut self, context: &ApplyContext) {
        self.group_version = context.version;
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.wake_at
    }

    fn stored_reply(&mut self, index: LogIndex) -> Option<Bytes> {
        if !self.replayed_replies.contains_key(&index) {
            let (_, record) = self.store().metadata(index.0).ok()??;
            self.replayed_replies = decode_replies(&Bytes::from(record));
        }
        self.replayed_replies.remove(&index)
    }
}

/// Applies the commands of `batch`, and returns the encoding of the replies that a retry may need.
fn apply_batch<A: StoredApp>(
    store: &DynStore<A>,
    db: &TransactionOf<A>,
    batch: &mut [Entry<'_>],
    buffer: &mut BytesMut,
) -> Result<Vec<u8>, ApplyError> {
    let mut stored_replies = Vec::new();
    for entry in batch {
        let context = entry.apply_context();
        let command = decode_committed(entry.data())?;
        start_entry::<A>(store, db, &context)?;
        let reply = A::apply(db, &context, command).map_err(|error| {
            format!(
                "`apply` failed on entry {}: {error}. If the command is at fault, as with a \
                 violated constraint, return the failure in the reply instead",
                context.id.index
            )
        })?;
        if entry.needs_reply() {
            let reply = encode_reply(buffer, &reply);
            if entry.can_be_retried() && reply.len() <= MAX_REPLY_LEN {
                stored_replies.put_u64(context.id.index.0);
                put_bytes(&mut stored_replies, &reply);
            }
            entry.set_encoded_reply(reply);
        }
    }
    Ok(stored_replies)
}

/// Decodes the replies that [`apply_batch`] has encoded, up to the first truncated one.
fn decode_replies(record: &Bytes) -> BTreeMap<LogIndex, Bytes> {
    let mut replies = BTreeMap::new();
    let mut rest = &record[..];
    while let Ok(index) = rest.try_get_u64()
        && let Ok(reply) = get_bytes(&mut rest)
    {
        replies.insert(LogIndex(index), record.slice_ref(reply));
    }
    replies
}

fn start_entry<A: StoredApp>(
    store: &DynStore<A>,
    db: &TransactionOf<A>,
    context: &ApplyContext,
) -> Result<(), ApplyError> {
    store.before_entry(db)?;
    Ok(A::on_time(db, context).map_err(failed("on_time"))?)
}

fn failed(function: &'static str) -> impl Fn(ApplyError) -> String {
    move |error| format!("`{function}` failed: {error}")
}

/// Deletes the stored replies that a checkpoint covers, or requests one for the others. This cannot
/// wait for the next transaction, because commands may be rejected until it is done.
fn release_replies<A: StoredApp>(store: &DynStore<A>, node: &Node) -> io::Result<()> {
    let Some((oldest, _)) = store.metadata(HEADER_KEY + 1)? else { return Ok(()) };
    let checkpoint = node.status().snapshot.index.0;
    if oldest > checkpoint {
        node.inner().inbox.send(Event::CheckpointNeeded(LogIndex(oldest)));
        return Ok(());
    }
    store.commit(store.begin()?, &MetadataChange { delete: 1..checkpoint + 1, put: Vec::new() })
}
