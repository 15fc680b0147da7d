//! Tests of the log worker. They use a fake engine, so that each test controls when an fsync
//! completes.

mod full_disk;
mod shared;

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

use bytes::Bytes;
use jraft_consensus::admission::Input;
use jraft_consensus::effect::LogChange;
use jraft_consensus::log::EntrySlice;
use jraft_spi::env::{BoxFuture, MonoTime, ready};
use jraft_spi::message::EntryBatch;
use jraft_spi::storage::{
    LogReader, LogUsage, OpenedLog, RaftMetaStorage, ReadLimit, Recovered, SyncCallback,
};
use jraft_spi::{GroupId, LogEntry, LogId, LogIndex, Term};
use tokio::sync::oneshot::error::TryRecvError;

use super::*;
use crate::worker::log::{OpenGroup, WriteBatch};

struct FrozenClock;

impl Clock for FrozenClock {
    fn now(&self) -> MonoTime {
        MonoTime::ZERO
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn sleep_until(&self, _: MonoTime) -> BoxFuture<'static, ()> {
        ready(())
    }
}

/// The calls that the engine has received, and its injected faults.
#[derive(Default)]
pub(super) struct EngineState {
    written: usize,
    /// The indexes passed to `truncate_prefix` and `reset`.
    pub(super) compacted: Vec<LogIndex>,
    pending_syncs: Vec<SyncCallback>,
    /// Total number of fsyncs.
    sync_count: u64,
    closed: bool,
    flushes: usize,
    flush_fails: bool,
    /// Number of entries that still fit on the disk. `None` is unlimited.
    pub(super) capacity: Option<usize>,
    append_calls: usize,
    /// Whether `sync` and `flush` report a full disk, and can be retried.
    rejects_sync: bool,
    /// The groups that `open` reports as durable.
    durable_groups: Vec<GroupId>,
    /// Whether `truncate_prefix` reports a full disk.
    rejects_compaction: bool,
    /// The calls that concern metadata or whole groups, in order.
    calls: Vec<&'static str>,
    usage: LogUsage,
    /// The next result of `maintain`.
    corrupt_entries: Vec<(GroupId, LogIndex)>,
}

/// A log engine whose fsyncs stay pending until the test completes them.
#[derive(Clone, Default)]
pub(super) struct SlowEngine(pub(super) Arc<Mutex<EngineState>>);

impl SlowEngine {
    /// Returns the total number of flushes, and the number of pending fsyncs.
    fn flushes_and_pending_syncs(&self) -> (usize, usize) {
        let state = self.0.lock();
        (state.flushes, state.pending_syncs.len())
    }

    /// Completes the pending fsyncs, and returns their number.
    fn complete_syncs(&self) -> usize {
        let pending_syncs = mem::take(&mut self.0.lock().pending_syncs);
        pending_syncs.into_iter().map(SyncCallback::succeed).count()
    }
}

fn full_error() -> StorageError {
    let source = Arc::new(std::io::ErrorKind::StorageFull.into());
    StorageError::Full { dir: "/data".into(), error: source, appended: 0 }
}

impl LogEngine for SlowEngine {
    fn open(&mut self, group: &GroupId) -> Result<OpenedLog, StorageError> {
        let (storage, reader) = (Box::new(self.clone()), Arc::new(self.clone()));
        let mut opened = OpenedLog::new(storage, reader, Recovered::empty());
        opened.is_durable = self.0.lock().durable_groups.contains(group);
        Ok(opened)
    }

    fn remove(&mut self, _: &GroupId) -> Result<(), StorageError> {
        self.0.lock().calls.push("remove");
        Ok(())
    }

    fn maintain(&mut self) -> Result<Vec<(GroupId, LogIndex)>, StorageError> {
        Ok(mem::take(&mut self.0.lock().corrupt_entries))
    }

    fn usage(&self) -> LogUsage {
        self.0.lock().usage
    }

    fn sync(&mut self, done: SyncCallback) {
        let mut state = self.0.lock();
        if state.rejects_sync {
            return done.fail(full_error());
        }
        state.sync_count += 1;
        state.pending_syncs.push(done);
    }

    fn can_retry_full_sync(&self) -> bool {
        self.0.lock().rejects_sync
    }

    fn sync_count(&self) -> u64 {
        self.0.lock().sync_count
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.0.lock().closed = true;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let mut state = self.0.lock();
        if state.rejects_sync {
            return Err(full_error());
        }
        state.flushes += 1;
        if state.flush_fails {
            Err(StorageError::Other("injected failure".to_owned()))
        } else {
            Ok(())
        }
    }
}

impl RaftMetaStorage for SlowEngine {
    fn load_meta(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(None)
    }

    fn save_meta(&mut self, _: &[u8]) -> Result<(), StorageError> {
        self.0.lock().calls.push("save_meta");
        Ok(())
    }
}

impl LogStorage for SlowEngine {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        let mut state = self.0.lock();
        let appended = state.capacity.map_or(entries.len(), |capacity| capacity.min(entries.len()));
        state.written += appended;
        state.append_calls += 1;
        state.capacity = state.capacity.map(|capacity| capacity - appended);
        if appended < entries.len() {
            let source = Arc::new(std::io::ErrorKind::StorageFull.into());
            return Err(StorageError::Full { dir: "/data".into(), error: source, appended });
        }
        Ok(())
    }

    fn truncate_prefix(&mut self, first: LogIndex) -> Result<(), StorageError> {
        let mut state = self.0.lock();
        if state.rejects_compaction {
            return Err(full_error());
        }
        state.compacted.push(first);
        Ok(())
    }

    fn truncate_suffix(&mut self, _: LogIndex) -> Result<(), StorageError> {
        Ok(())
    }

    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError> {
        self.0.lock().compacted.push(next);
        Ok(())
    }

    fn clear_data_loss(&mut self) -> Result<(), StorageError> {
        self.0.lock().calls.push("clear_data_loss");
        Ok(())
    }
}

impl LogReader for SlowEngine {
    fn read(&self, _: LogIndex, _: ReadLimit, _: &mut Vec<LogEntry>) -> Result<(), StorageError> {
        Ok(())
    }
}

/// The events that the worker has sent to a node, by kind.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ReportedEvents {
    durable: Vec<WriteId>,
    failures: usize,
    pub(super) disk_full: Vec<WriteId>,
}

fn raft_event(input: &Input) -> &Event {
    let Input::Raft(event) = input else { panic!("unexpected input: {input:?}") };
    event
}

pub(super) fn reported_events(inbox: &Inbox) -> ReportedEvents {
    let mut reported = ReportedEvents::default();
    inbox.inspect(|inputs| {
        for input in inputs {
            match raft_event(input) {
                Event::Durable(write_id) => reported.durable.push(*write_id),
                Event::DiskFull(write_id, _) => reported.disk_full.push(*write_id),
                Event::Failed(_) => reported.failures += 1,
                event => panic!("unexpected event: {event:?}"),
            }
        }
    });
    reported
}

/// Returns a worker with two groups, and the groups' inboxes. The worker identifies a group by its
/// `slot` number, here 0 or 1. `sync_settings` says for each group whether its writes must be
/// fsynced.
fn worker_with_sync(engine: &SlowEngine, sync_settings: [bool; 2]) -> (LogWorker, [Arc<Inbox>; 2]) {
    let mut worker =
        LogWorker::new(Arc::default(), Box::new(engine.clone()), Arc::new(FrozenClock));
    let inboxes = [Arc::<Inbox>::default(), Arc::default()];
    for (slot, inbox) in inboxes.iter().enumerate() {
        let request = open_request(&format!("g{slot}"));
        worker.open(OpenGroup { sync: sync_settings[slot], ..request }).unwrap();
        execute(&mut worker, Command::Attach { slot: slot as u64, inbox: Arc::clone(inbox) });
    }
    (worker, inboxes)
}

fn open_request(group: &str) -> OpenGroup {
    let budget = LogBudget { dir_bytes: 100 << 20, peer_bytes: 10 << 20 };
    OpenGroup { group: group.parse().unwrap(), sync: true, budget }
}

fn write_command(slot: u64, writes: Vec<(Write, WriteId)>) -> Command {
    let mut batch = WriteBatch::default();
    for (write, write_id) in writes {
        batch.push(slot, write, write_id);
    }
    Command::Write(batch)
}

fn maintain_command() -> Command {
    Command::Maintain(oneshot::channel().0)
}

/// Returns the IDs of the writes of the group in `slot` that are waiting for disk space.
fn deferred_ids(worker: &LogWorker, slot: u64) -> Vec<u64> {
    worker.groups[&slot].deferred_writes.iter().map(|(_, write_id)| write_id.0).collect()
}

pub(super) fn worker(engine: &SlowEngine) -> (LogWorker, [Arc<Inbox>; 2]) {
    worker_with_sync(engine, [true, true])
}

/// Executes a command that must complete immediately.
pub(super) fn execute(worker: &mut LogWorker, command: Command) {
    let mut context = Context::from_waker(Waker::noop());
    assert!(pin!(worker.execute(command)).poll(&mut context).is_ready());
}

/// Appends entry `index` to the log of the group in `slot`, and starts an fsync. If fsync is
/// disabled for the group, only flushes the data to the operating system.
fn write(worker: &mut LogWorker, slot: u64, index: u64) {
    execute(worker, append_command(slot, index, 1));
    worker.sync();
}

#[test]
fn reports_durable_only_after_fsync_completes() {
    let engine = SlowEngine::default();
    let (mut worker, [first, _]) = worker(&engine);
    write(&mut worker, 0, 1);
    write(&mut worker, 0, 2);
    assert_eq!(reported_events(&first).durable, []);
    let pending_syncs = mem::take(&mut engine.0.lock().pending_syncs);
    pending_syncs.into_iter().for_each(SyncCallback::succeed);
    assert_eq!(reported_events(&first).durable, [WriteId(1), WriteId(2)]);
}

#[test]
fn async_fsync_failure_fails_all_groups() {
    let engine = SlowEngine::default();
    let (mut worker, [first, second]) = worker(&engine);
    write(&mut worker, 0, 1);
    let sync = engine.0.lock().pending_syncs.remove(0);
    sync.fail(StorageError::Other("injected failure".to_owned()));
    assert_eq!((reported_events(&first).failures, reported_events(&second).failures), (1, 0));
    write(&mut worker, 1, 1);
    assert_eq!(engine.0.lock().written, 1, "nothing must be written after a failure");
    assert!(engine.0.lock().pending_syncs.is_empty(), "no fsync must start after a failure");
    assert!(
        reported_events(&first).failures >= 1 && reported_events(&second).failures == 1,
        "all nodes must fail"
    );
    let request = open_request("late");
    assert!(worker.open(request).is_err());
}

/// A write that fails because the disk is full can be retried. An fsync that fails for that reason
/// is fatal.
#[test]
fn full_disk_during_fsync_is_fatal() {
    let engine = SlowEngine::default();
    let (mut worker, [first, second]) = worker(&engine);
    write(&mut worker, 0, 1);
    let sync = engine.0.lock().pending_syncs.remove(0);
    let source = Arc::new(std::io::ErrorKind::StorageFull.into());
    sync.fail(StorageError::Full { dir: "/data".into(), error: source, appended: 0 });
    write(&mut worker, 1, 1);
    assert!(
        reported_events(&first).failures >= 1 && reported_events(&second).failures >= 1,
        "all nodes must fail"
    );
    assert!(
        reported_events(&first).disk_full.is_empty()
            && reported_events(&second).disk_full.is_empty(),
        "a failed fsync must not be retried"
    );
}

/// Even without fsync, data must be flushed to the operating system before it is acknowledged.
#[test]
fn flush_suffices_when_sync_is_disabled() {
    let engine = SlowEngine::default();
    let (mut worker, [synced_inbox, flushed_inbox]) = worker_with_sync(&engine, [true, false]);
    write(&mut worker, 1, 1);
    assert_eq!(engine.flushes_and_pending_syncs(), (1, 0));
    assert_eq!(reported_events(&flushed_inbox).durable, [WriteId(1)]);
    // An fsync covers all groups and replaces the flush.
    execute(&mut worker, append_command(1, 2, 1));
    write(&mut worker, 0, 1);
    assert_eq!(engine.flushes_and_pending_syncs(), (1, 1));
    let sync = engine.0.lock().pending_syncs.remove(0);
    sync.succeed();
    assert_eq!(reported_events(&synced_inbox).durable, [WriteId(1)]);
    assert_eq!(reported_events(&flushed_inbox).durable, [WriteId(1), WriteId(2)]);
}

#[test]
fn flush_failure_fails_all_groups() {
    let engine = SlowEngine::default();
    let (mut worker, [first, second]) = worker_with_sync(&engine, [false, false]);
    engine.0.lock().flush_fails = true;
    write(&mut worker, 1, 1);
    assert!(reported_events(&second).durable.is_empty());
    assert!(
        reported_events(&first).failures >= 1 && reported_events(&second).failures >= 1,
        "all nodes must fail"
    );
}

#[test]
fn dropped_worker_fails_nodes_and_releases_waiters() {
    let engine = SlowEngine::default();
    let (worker, [first, second]) = worker(&engine);
    let handle = Arc::clone(&worker.handle);
    let late_inbox = Arc::<Inbox>::default();
    handle.attach(7, Arc::clone(&late_inbox));
    let (closed, mut done) = oneshot::channel();
    handle.thread.push(Command::CloseGroup { slot: 0, closed });
    drop(handle.thread.run(worker));
    assert_eq!(
        (
            reported_events(&first).failures,
            reported_events(&second).failures,
            reported_events(&late_inbox).failures
        ),
        (1, 1, 1)
    );
    assert_eq!(done.try_recv(), Err(TryRecvError::Closed), "the request must be dropped");
    let later_inbox = Arc::<Inbox>::default();
    handle.attach(8, Arc::clone(&later_inbox));
    assert_eq!(reported_events(&later_inbox).failures, 1);
}

/// Submits writes as the node driver does, so that queued commands are merged.
fn submit(handle: &LogThread, command: Command) {
    handle.thread.push_or_merge(command, Command::merge);
}

/// Returns a command that appends entry `index`, with `bytes` bytes of data, to the log of the
/// group in `slot`. Its write ID equals `index`.
pub(super) fn append_command(slot: u64, index: u64, bytes: usize) -> Command {
    let entry = LogEntry::data(LogId::new(LogIndex(index), Term(1)), vec![1; bytes].into());
    let entry = Write::Log(LogChange::Append(EntrySlice::new(EntryBatch::new(vec![entry]))));
    write_command(slot, vec![(entry, WriteId(index))])
}

/// Closes the worker's queue and runs the worker to completion.
fn run_to_completion(worker: LogWorker) {
    let handle = Arc::clone(&worker.handle);
    handle.thread.close();
    let mut context = Context::from_waker(Waker::noop());
    assert_eq!(pin!(handle.thread.run(worker)).poll(&mut context), Poll::Ready(()));
}

/// The limit is `SYNC_BYTES`, 4 MiB.
#[test]
fn queued_writes_share_fsync_up_to_limit() {
    let count_syncs = |sizes: &[usize]| {
        let engine = SlowEngine::default();
        let (worker, _) = worker(&engine);
        for (index, &bytes) in (1..).zip(sizes) {
            submit(&worker.handle, append_command(0, index, bytes));
        }
        run_to_completion(worker);
        engine.sync_count()
    };
    assert_eq!(count_syncs(&[]), 0, "an fsync must not start without a write");
    assert_eq!(count_syncs(&[1, 1, 1]), 1);
    assert_eq!(
        count_syncs(&[2 << 20, 2 << 20]),
        1,
        "writes that exactly reach the limit must share one fsync"
    );
    assert_eq!(count_syncs(&[2 << 20, 2 << 20, 1]), 2);
    assert_eq!(count_syncs(&[4 << 20, (4 << 20) - 1, 1, 1]), 3);
}

#[test]
fn close_waits_for_last_write_and_engine() {
    let engine = SlowEngine::default();
    let (worker, _) = worker(&engine);
    let handle = Arc::clone(&worker.handle);
    let mut context = Context::from_waker(Waker::noop());
    handle.thread.push(append_command(0, 1, 1));
    let mut closed = pin!(handle.close_group(0));
    assert!(closed.as_mut().poll(&mut context).is_pending());
    let mut run = Box::pin(handle.thread.run(worker));
    assert!(run.as_mut().poll(&mut context).is_pending());
    assert!(closed.poll(&mut context).is_ready() && engine.sync_count() == 1);
    let mut stopped = pin!(handle.thread.wait_stopped());
    assert!(stopped.as_mut().poll(&mut context).is_pending() && !engine.0.lock().closed);
    handle.thread.close();
    assert!(run.as_mut().poll(&mut context).is_ready());
    assert!(stopped.poll(&mut context).is_ready() && engine.0.lock().closed);
}

#[test]
fn failed_engine_is_not_synced() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    execute(&mut worker, append_command(0, 1, 1));
    worker.failures.lock().fatal.replace(closed_error());
    worker.sync();
    assert_eq!(engine.sync_count(), 0);
}

/// Returns a command that saves the metadata of the group in `slot`, with `write_id` as the term.
pub(super) fn meta_command(slot: u64, write_id: u64) -> Command {
    let meta = RaftMeta::new(Term(write_id), None);
    write_command(slot, vec![(Write::Meta(Box::new(meta)), WriteId(write_id))])
}
