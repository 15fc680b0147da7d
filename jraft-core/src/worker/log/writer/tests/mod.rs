//! A worker whose disk takes its time: a sync ends when the test says so.

mod full_disk;

use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

use jraft_spi::env::{BoxFuture, MonoTime, ready};
use jraft_spi::message::EntryBatch;
use jraft_spi::storage::{LogReader, LogStorage, ReadLimit, Recovered};
use jraft_spi::{GroupId, LogEntry, LogId, LogIndex, Term};

use super::*;
use crate::memory::MemoryMetaStorage;
use crate::raft::state::effect::LogChange;
use crate::raft::state::log::EntrySlice;

/// Time stands still.
struct Still;

impl Clock for Still {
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

/// What the engine was asked for: entries written, syncs that have not ended.
#[derive(Default)]
pub(super) struct Asked {
    written: usize,
    /// Prefixes and whole logs that it was told to forget.
    pub(super) forgotten: Vec<LogIndex>,
    syncs: Vec<Durable>,
    /// Syncs in all.
    synced: u64,
    closed: bool,
    flushes: usize,
    flush_fails: bool,
    /// So many more entries have room on the disk.
    pub(super) room: Option<usize>,
}

#[derive(Clone, Default)]
pub(super) struct SlowEngine(pub(super) Arc<Mutex<Asked>>);

impl SlowEngine {
    /// How many flushes and syncs it was asked for; of syncs those that have not ended.
    fn asked(&self) -> (usize, usize) {
        let asked = self.0.lock();
        (asked.flushes, asked.syncs.len())
    }
}

impl LogEngine for SlowEngine {
    fn open(&mut self, _: &GroupId) -> Result<OpenedLog, StorageError> {
        let (storage, reader) = (Box::new(self.clone()), Arc::new(self.clone()));
        Ok(OpenedLog::new(storage, reader, Recovered::empty()))
    }

    fn sync(&mut self, done: Durable) {
        let mut asked = self.0.lock();
        asked.synced += 1;
        asked.syncs.push(done);
    }

    fn sync_count(&self) -> u64 {
        self.0.lock().synced
    }

    fn close(&mut self) -> Result<(), StorageError> {
        self.0.lock().closed = true;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        let mut asked = self.0.lock();
        asked.flushes += 1;
        if asked.flush_fails { Err(StorageError::Other("told to fail".to_owned())) } else { Ok(()) }
    }
}

impl LogStorage for SlowEngine {
    fn append(&mut self, entries: &[LogEntry]) -> Result<(), StorageError> {
        let mut asked = self.0.lock();
        let taken = asked.room.map_or(entries.len(), |room| room.min(entries.len()));
        asked.written += taken;
        asked.room = asked.room.map(|room| room - taken);
        if taken < entries.len() {
            let source = Arc::new(std::io::ErrorKind::StorageFull.into());
            return Err(StorageError::Full { dir: "/data".into(), source, appended: taken });
        }
        Ok(())
    }

    fn truncate_prefix(&mut self, first: LogIndex) -> Result<(), StorageError> {
        self.0.lock().forgotten.push(first);
        Ok(())
    }

    fn truncate_suffix(&mut self, _: LogIndex) -> Result<(), StorageError> {
        Ok(())
    }

    fn reset(&mut self, next: LogIndex) -> Result<(), StorageError> {
        self.0.lock().forgotten.push(next);
        Ok(())
    }
}

impl LogReader for SlowEngine {
    fn read(&self, _: LogIndex, _: ReadLimit, _: &mut Vec<LogEntry>) -> Result<(), StorageError> {
        Ok(())
    }
}

/// Tickets that became durable, how many failures were heard, and which tickets found no room.
pub(super) fn heard(node: &Inbox) -> (Vec<WriteId>, usize, Vec<WriteId>) {
    let (mut durable, mut failures, mut full) = (Vec::new(), 0, Vec::new());
    node.look(|events| {
        for event in events {
            match event {
                Event::Durable(ticket) => durable.push(*ticket),
                Event::DiskFull(ticket, _) => full.push(*ticket),
                Event::Failed(_) => failures += 1,
                event => panic!("a lane says nothing of {event:?}"),
            }
        }
    });
    (durable, failures, full)
}

/// A worker with two groups that are synced, or not, and who listens for them.
fn worker_of(engine: &SlowEngine, synced: [bool; 2]) -> (LogWorker, [Arc<Inbox>; 2]) {
    let mut worker = LogWorker::new(Arc::default(), Box::new(engine.clone()), Arc::new(Still));
    let ears = [Arc::<Inbox>::default(), Arc::default()];
    for (slot, ear) in ears.iter().enumerate() {
        let group = format!("g{slot}").parse().unwrap();
        let meta = Box::new(MemoryMetaStorage::new());
        worker.open(OpenGroup { group, meta, sync: synced[slot] }).unwrap();
        carry_out(&mut worker, Command::Attach { slot: slot as u64, node: Arc::clone(ear) });
    }
    (worker, ears)
}

pub(super) fn worker(engine: &SlowEngine) -> (LogWorker, [Arc<Inbox>; 2]) {
    worker_of(engine, [true, true])
}

/// Carries out what waits for nothing.
pub(super) fn carry_out(worker: &mut LogWorker, command: Command) {
    let mut context = Context::from_waker(Waker::noop());
    assert!(pin!(worker.carry_out(command)).poll(&mut context).is_ready());
}

fn write(worker: &mut LogWorker, slot: u64, index: u64) {
    carry_out(worker, write_of(slot, index, 1));
    worker.sync();
}

#[test]
fn a_sync_that_ends_late_counts_when_it_ends() {
    let engine = SlowEngine::default();
    let (mut worker, [first, _]) = worker(&engine);
    write(&mut worker, 0, 1);
    write(&mut worker, 0, 2);
    assert_eq!(heard(&first).0, []);
    let syncs = std::mem::take(&mut engine.0.lock().syncs);
    syncs.into_iter().for_each(Durable::ok);
    assert_eq!(heard(&first).0, [WriteId(1), WriteId(2)]);
}

/// After any error an engine is only closed, and nobody of its groups may believe it any more.
#[test]
fn s4_07_a_sync_that_fails_late_ends_the_engine_for_all_groups() {
    let engine = SlowEngine::default();
    let (mut worker, [first, second]) = worker(&engine);
    write(&mut worker, 0, 1);
    let sync = engine.0.lock().syncs.remove(0);
    sync.fail(StorageError::Other("told to fail".to_owned()));
    assert_eq!((heard(&first).1, heard(&second).1), (1, 0));
    write(&mut worker, 1, 1);
    assert_eq!(engine.0.lock().written, 1, "nothing is written any more");
    assert!(engine.0.lock().syncs.is_empty(), "and nothing synced");
    assert!(heard(&first).1 >= 1 && heard(&second).1 == 1, "all are told");
    let again = OpenGroup {
        group: "late".parse().unwrap(),
        meta: Box::new(MemoryMetaStorage::new()),
        sync: true,
    };
    assert!(worker.open(again).is_err());
}

/// Only a write may say that the disk is full, and be made again.
#[test]
fn a_sync_that_finds_no_room_ends_the_engine() {
    let engine = SlowEngine::default();
    let (mut worker, [first, second]) = worker(&engine);
    write(&mut worker, 0, 1);
    let sync = engine.0.lock().syncs.remove(0);
    let source = Arc::new(std::io::ErrorKind::StorageFull.into());
    sync.fail(StorageError::Full { dir: "/data".into(), source, appended: 0 });
    write(&mut worker, 1, 1);
    assert!(heard(&first).1 >= 1 && heard(&second).1 >= 1, "all are told");
    assert!(heard(&first).2.is_empty() && heard(&second).2.is_empty(), "and none waits");
}

/// What is still in the memory of the process is lost with it.
#[test]
fn who_needs_no_sync_hears_of_a_flush() {
    let engine = SlowEngine::default();
    let (mut worker, [synced, flushed]) = worker_of(&engine, [true, false]);
    write(&mut worker, 1, 1);
    assert_eq!(engine.asked(), (1, 0));
    assert_eq!(heard(&flushed).0, [WriteId(1)]);
    // A sync is for all, and is more.
    carry_out(&mut worker, write_of(1, 2, 1));
    write(&mut worker, 0, 1);
    assert_eq!(engine.asked(), (1, 1));
    let sync = engine.0.lock().syncs.remove(0);
    sync.ok();
    assert_eq!(heard(&synced).0, [WriteId(1)]);
    assert_eq!(heard(&flushed).0, [WriteId(1), WriteId(2)]);
}

#[test]
fn a_flush_that_fails_ends_the_engine() {
    let engine = SlowEngine::default();
    let (mut worker, [first, second]) = worker_of(&engine, [false, false]);
    engine.0.lock().flush_fails = true;
    write(&mut worker, 1, 1);
    assert!(heard(&second).0.is_empty());
    assert!(heard(&first).1 >= 1 && heard(&second).1 >= 1, "all are told");
}

#[test]
fn a_worker_that_is_gone_leaves_nobody_waiting_and_nobody_trusting() {
    let engine = SlowEngine::default();
    let (worker, [first, second]) = worker(&engine);
    let lane = Arc::clone(&worker.lane);
    let late = Arc::<Inbox>::default();
    lane.attach(7, Arc::clone(&late));
    let (closed, mut done) = oneshot::channel();
    lane.lane.push(Command::CloseGroup { slot: 0, closed });
    drop(lane.lane.run(worker));
    assert_eq!((heard(&first).1, heard(&second).1, heard(&late).1), (1, 1, 1));
    assert!(done.try_recv().is_err(), "it ends without an answer");
    let later = Arc::<Inbox>::default();
    lane.attach(8, Arc::clone(&later));
    assert_eq!(heard(&later).1, 1);
}

/// As a turn does, so that what waits is joined.
fn hand_over(lane: &LogThread, command: Command) {
    match command {
        Command::Write { slot, writes } => lane.write(slot, writes),
        _ => unreachable!("only writes"),
    }
}

pub(super) fn write_of(slot: u64, index: u64, bytes: usize) -> Command {
    let entry = LogEntry::data(LogId::new(LogIndex(index), Term(1)), vec![1; bytes].into());
    let entry = Write::Log(LogChange::Append(EntrySlice::new(EntryBatch::new(vec![entry]))));
    Command::Write { slot, writes: vec![(entry, WriteId(index))] }
}

/// Runs a worker whose queue is closed, to its end.
fn finish(worker: LogWorker) {
    let lane = Arc::clone(&worker.lane);
    lane.lane.close();
    let mut context = Context::from_waker(Waker::noop());
    assert_eq!(pin!(lane.lane.run(worker)).poll(&mut context), Poll::Ready(()));
}

#[test]
fn what_waits_together_is_synced_together_up_to_four_mib() {
    let syncs_of = |sizes: &[usize]| {
        let engine = SlowEngine::default();
        let (worker, _) = worker(&engine);
        for (index, &bytes) in (1..).zip(sizes) {
            hand_over(&worker.lane, write_of(0, index, bytes));
        }
        finish(worker);
        engine.sync_count()
    };
    assert_eq!(syncs_of(&[]), 0, "nothing is synced if nothing was written");
    assert_eq!(syncs_of(&[1, 1, 1]), 1);
    assert_eq!(syncs_of(&[2 << 20, 2 << 20]), 1, "exactly full, and nothing is left");
    assert_eq!(syncs_of(&[2 << 20, 2 << 20, 1]), 2);
    assert_eq!(syncs_of(&[4 << 20, (4 << 20) - 1, 1, 1]), 3);
}

#[test]
fn a_group_is_closed_after_its_last_write_and_a_lane_has_ended_after_its_engine() {
    let engine = SlowEngine::default();
    let (worker, _) = worker(&engine);
    let lane = Arc::clone(&worker.lane);
    let mut context = Context::from_waker(Waker::noop());
    lane.lane.push(write_of(0, 1, 1));
    let mut closed = pin!(lane.close_group(0));
    assert!(closed.as_mut().poll(&mut context).is_pending());
    let mut run = Box::pin(lane.lane.run(worker));
    assert!(run.as_mut().poll(&mut context).is_pending());
    assert!(closed.poll(&mut context).is_ready() && engine.sync_count() == 1);
    let mut ended = pin!(lane.lane.ended());
    assert!(ended.as_mut().poll(&mut context).is_pending() && !engine.0.lock().closed);
    lane.lane.close();
    assert!(run.as_mut().poll(&mut context).is_ready());
    assert!(ended.poll(&mut context).is_ready() && engine.0.lock().closed);
}

#[test]
fn syncs_of_the_log_and_saves_are_counted_together() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    write(&mut worker, 0, 1);
    write(&mut worker, 0, 2);
    assert_eq!(worker.lane.syncs(), 2);
    engine.0.lock().syncs.drain(..).for_each(Durable::ok);
    (3..=5).for_each(|ticket| carry_out(&mut worker, save_of(0, ticket)));
    assert_eq!(worker.lane.syncs(), 5);
}

#[test]
fn nothing_is_asked_of_an_engine_that_has_failed() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    carry_out(&mut worker, write_of(0, 1, 1));
    worker.failed.lock().replace(gone());
    worker.sync();
    assert_eq!(engine.sync_count(), 0);
}

/// Entries `from` to `to` in one write, which is reported as `to`.
fn batch(from: u64, to: u64) -> Command {
    let entry = |index| LogEntry::data(LogId::new(LogIndex(index), Term(1)), vec![1].into());
    let slice = EntrySlice::new(EntryBatch::new((from..=to).map(entry).collect()));
    let writes =
        [LogChange::TruncateSuffix(LogIndex(from - 1)), LogChange::Append(slice)].map(Write::Log);
    Command::Write {
        slot: 0,
        writes: writes.into_iter().zip([WriteId(from), WriteId(to)]).collect(),
    }
}

#[test]
fn what_finds_no_room_is_kept_in_order_and_goes_on_where_it_stopped() {
    let engine = SlowEngine::default();
    let (mut worker, [ear, _]) = worker_of(&engine, [false, false]);
    engine.0.lock().room = Some(5);
    for command in [batch(1, 3), batch(4, 9), batch(10, 12)] {
        carry_out(&mut worker, command);
        worker.sync();
    }
    let check = |tickets: &[u64], full: &[u64]| {
        let of = |tickets: &[u64]| tickets.iter().copied().map(WriteId).collect::<Vec<_>>();
        assert_eq!(heard(&ear), (of(tickets), 0, of(full)));
    };
    check(&[3, 4], &[9]);
    engine.0.lock().room = Some(1);
    carry_out(&mut worker, Command::TryAgain);
    worker.sync();
    check(&[3, 4], &[9, 9]);
    assert_eq!(engine.0.lock().written, 6, "none is written twice");
    engine.0.lock().room = None;
    carry_out(&mut worker, Command::TryAgain);
    worker.sync();
    check(&[3, 4, 12], &[9, 9]);
    assert_eq!(engine.0.lock().written, 12);
    write(&mut worker, 0, 13);
    check(&[3, 4, 12, 13], &[9, 9]);
}

#[test]
fn a_full_disk_does_not_hold_up_a_shutdown() {
    let engine = SlowEngine::default();
    let (mut worker, [ear, _]) = worker(&engine);
    engine.0.lock().room = Some(0);
    write(&mut worker, 0, 1);
    assert_eq!(heard(&ear).2, [WriteId(1)]);
    let (closed, mut done) = oneshot::channel();
    carry_out(&mut worker, Command::CloseGroup { slot: 0, closed });
    assert!(done.try_recv().is_ok() && worker.waiting.is_empty());
    finish(worker);
    assert!(engine.0.lock().closed);
}

/// Term and vote of the term `ticket`.
pub(super) fn save_of(slot: u64, ticket: u64) -> Command {
    let meta = RaftMeta::new(Term(ticket), None);
    Command::Write { slot, writes: vec![(Write::Meta(meta), WriteId(ticket))] }
}

/// Term and vote that are saved when the test says so.
#[derive(Clone, Default)]
struct SlowMeta(Arc<Mutex<Vec<(u64, Durable)>>>);

impl RaftMetaStorage for SlowMeta {
    fn load(&mut self) -> Result<Option<RaftMeta>, StorageError> {
        Ok(None)
    }

    fn save(&mut self, meta: &RaftMeta, done: Durable) {
        self.0.lock().push((meta.term.0, done));
    }
}

/// A worker with one group whose disk and whose metadata take their time.
fn worker_with_slow_meta() -> (SlowEngine, SlowMeta, LogWorker, Arc<Inbox>) {
    let (engine, meta, ear) = (SlowEngine::default(), SlowMeta::default(), Arc::<Inbox>::default());
    let mut worker = LogWorker::new(Arc::default(), Box::new(engine.clone()), Arc::new(Still));
    let open = OpenGroup { group: "g".parse().unwrap(), meta: Box::new(meta.clone()), sync: true };
    worker.open(open).unwrap();
    carry_out(&mut worker, Command::Attach { slot: 0, node: Arc::clone(&ear) });
    (engine, meta, worker, ear)
}

#[test]
fn a_save_waits_for_what_was_written_and_what_comes_later_for_the_save() {
    let (engine, meta, mut worker, ear) = worker_with_slow_meta();
    let lane = Arc::clone(&worker.lane);
    carry_out(&mut worker, write_of(0, 1, 1));
    [save_of(0, 2), write_of(0, 3, 1)].into_iter().for_each(|command| lane.lane.push(command));
    let mut context = Context::from_waker(Waker::noop());
    let mut run = pin!(lane.lane.run(worker));
    let seen = || (engine.0.lock().written, meta.0.lock().len(), heard(&ear).0);
    assert!(run.as_mut().poll(&mut context).is_pending());
    assert_eq!(seen(), (1, 0, vec![]), "the entry before it is not durable");
    engine.0.lock().syncs.remove(0).ok();
    assert!(run.as_mut().poll(&mut context).is_pending());
    assert_eq!(seen(), (1, 1, vec![WriteId(1)]), "it is not saved");
    let (_, saved) = meta.0.lock().remove(0);
    saved.ok();
    assert!(run.as_mut().poll(&mut context).is_pending());
    assert_eq!(seen(), (2, 0, vec![WriteId(1), WriteId(2)]));
}

#[test]
fn nothing_is_written_behind_a_save_that_failed() {
    let (engine, meta, mut worker, ear) = worker_with_slow_meta();
    let mut context = Context::from_waker(Waker::noop());
    {
        let mut save = pin!(worker.carry_out(save_of(0, 1)));
        assert!(save.as_mut().poll(&mut context).is_pending());
        let (_, saving) = meta.0.lock().remove(0);
        saving.fail(StorageError::Other("told to fail".to_owned()));
        assert!(save.poll(&mut context).is_ready());
    }
    write(&mut worker, 0, 2);
    assert_eq!((heard(&ear).1, engine.0.lock().written), (1, 0));
}

#[test]
fn terms_that_rise_while_a_disk_hangs_take_no_memory() {
    let lane = LogThread::default();
    (1..=100).for_each(|ticket| hand_over(&lane, save_of(0, ticket)));
    hand_over(&lane, write_of(0, 101, 1));
    (102..=200).for_each(|ticket| hand_over(&lane, save_of(0, ticket)));
    hand_over(&lane, save_of(1, 1));
    let tickets = |command: &Command| match command {
        Command::Write { slot, writes } => {
            (*slot, writes.iter().map(|(_, ticket)| ticket.0).collect::<Vec<_>>())
        }
        _ => unreachable!("only writes"),
    };
    let left: Vec<_> = lane.lane.queue.look(|commands| commands.iter().map(tickets).collect());
    assert_eq!(left, [(0, vec![100, 101, 200]), (1, vec![1])]);
}

#[test]
fn a_save_waits_for_a_sync_that_a_flush_has_overtaken() {
    let engine = SlowEngine::default();
    let (mut worker, [synced, flushed]) = worker_of(&engine, [true, false]);
    write(&mut worker, 0, 1);
    write(&mut worker, 1, 1);
    assert_eq!((engine.asked(), heard(&flushed).0.len()), ((1, 1), 1));
    let mut context = Context::from_waker(Waker::noop());
    let mut save = pin!(worker.carry_out(save_of(0, 2)));
    assert!(save.as_mut().poll(&mut context).is_pending(), "entry 1 is not durable");
    let sync = engine.0.lock().syncs.remove(0);
    sync.ok();
    assert!(save.poll(&mut context).is_ready());
    assert_eq!(heard(&synced).0, [WriteId(1), WriteId(2)]);
}

#[test]
fn writes_of_others_go_on_when_the_group_before_them_is_closed() {
    let engine = SlowEngine::default();
    let (mut worker, [_, other]) = worker_of(&engine, [false, false]);
    engine.0.lock().room = Some(0);
    write(&mut worker, 0, 1);
    write(&mut worker, 1, 1);
    engine.0.lock().room = None;
    let (closed, _done) = oneshot::channel();
    carry_out(&mut worker, Command::CloseGroup { slot: 0, closed });
    worker.sync();
    assert_eq!((heard(&other).0.clone(), engine.0.lock().written), (vec![WriteId(1)], 1));
}

#[test]
fn terms_that_rise_while_a_disk_is_full_take_no_memory() {
    let engine = SlowEngine::default();
    let (mut worker, _) = worker(&engine);
    engine.0.lock().room = Some(0);
    write(&mut worker, 0, 1);
    (2..=100).for_each(|ticket| carry_out(&mut worker, save_of(0, ticket)));
    let tickets: Vec<u64> = worker.waiting.iter().map(|(_, _, ticket)| ticket.0).collect();
    assert_eq!(tickets, [1, 100]);
}
