//! Tests that concurrent reads which share a view are consistent, and isolated from each other.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Barrier, mpsc};
use std::task::{Context, Waker};
use std::time::Duration;

use jraft_core::store::Store;
use jraft_core::{Rejection, block_on};
use jraft_db::rows::Rows;
use jraft_db::sqlite::Sqlite;
use tempfile::tempdir;

use crate::groups::{Service, single, start};
use crate::notes::{Command, Notes, Table, on_each_table, put};
use crate::support::{assert_contains, commit, create, wait_until};

on_each_table!(
    read_sees_its_own_write_beside_other_readers,
    slow_read_does_not_block_those_that_were_queued_with_it,
    cancelled_read_does_not_interrupt_the_next,
    reads_time_out_while_all_workers_are_blocked,
);

/// Polls a read once, which queues it.
fn queued<F: Future>(read: F) -> std::pin::Pin<Box<F>> {
    let mut read = Box::pin(read);
    assert!(read.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    read
}

fn start_with_note<S: Table>(builder: jraft_core::RaftGroupBuilder) -> Service<Notes<S>> {
    let service = start::<Notes<S>>(builder);
    wait_until(|| block_on(service.handle().propose(put("key", "0"))).is_ok());
    service
}

/// Calls `queue` while the FSM worker is blocked, so that one view covers all its reads.
fn queue_together<S: Table, T>(service: &Service<Notes<S>>, queue: impl FnOnce() -> T) -> T {
    let dir = tempdir().unwrap();
    let lock = dir.path().join("lock");
    let command = service.handle().propose(Command::Block(lock.clone()));
    wait_until(|| lock.exists());
    let reads = queue();
    std::fs::remove_file(lock).unwrap();
    block_on(command).unwrap();
    reads
}

fn get<S: Table>(db: &S::View) -> Option<String> {
    S::get_ignoring_errors(db, "key")
}

fn read_sees_its_own_write_beside_other_readers<S: Table>() {
    let dir = tempdir().unwrap();
    let service = start_with_note::<S>(single(&dir));
    let app = service.handle();
    let is_done = AtomicBool::new(false);
    let results: Vec<_> = std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while !is_done.load(SeqCst) {
                    block_on(app.read_local(get::<S>)).unwrap();
                }
            });
        }
        let write_and_read = |number: u32| {
            block_on(app.propose(put("key", number.to_string()))).ok()?;
            block_on(app.read_local(get::<S>)).ok()??.parse().ok()
        };
        let results = (1..=50).map(write_and_read).collect();
        is_done.store(true, SeqCst);
        results
    });
    assert_eq!(results, Vec::from_iter((1..=50_u32).map(Some)));
}

fn slow_read_does_not_block_those_that_were_queued_with_it<S: Table>() {
    let dir = tempdir().unwrap();
    let service = start_with_note::<S>(single(&dir));
    let app = service.handle();
    let (on_fast_read, fast_read_ran) = mpsc::channel();
    let (slow, fast) = queue_together(&service, || {
        let slow = app.read_local(move |_| fast_read_ran.recv_timeout(Duration::from_secs(60)));
        (queued(slow), queued(app.read_local(move |_| on_fast_read.send(()))))
    });
    block_on(fast).unwrap().unwrap();
    block_on(slow).unwrap().unwrap();
}

fn cancelled_read_does_not_interrupt_the_next<S: Table>() {
    let dir = tempdir().unwrap();
    let service = start_with_note::<S>(single(&dir));
    let app = service.handle().clone();
    // The first read cancels itself, and so ends before another view is opened.
    let slot = Arc::new(std::sync::Mutex::new(None::<Box<dyn Send>>));
    let next = queue_together(&service, || {
        let own_future = Arc::clone(&slot);
        let cancel = move |_: &_| drop(own_future.lock().unwrap().take());
        *slot.lock().unwrap() = Some(Box::new(queued(async move { app.read_local(cancel).await })));
        queued(service.handle().read_local(get::<S>))
    });
    assert_eq!(block_on(next).unwrap().as_deref(), Some("0"));
}

fn reads_time_out_while_all_workers_are_blocked<S: Table>() {
    const WORKERS: usize = 32;
    let dir = tempdir().unwrap();
    let builder = single(&dir).configure(|options| options.request_timeout_ms = 1000);
    let service = start_with_note::<S>(builder);
    let app = service.handle();
    let release = Arc::new(Barrier::new(WORKERS + 1));
    let started = Arc::new(AtomicUsize::new(0));
    let block = |count| {
        let (release, counter) = (Arc::clone(&release), Arc::clone(&started));
        let read = queued(app.read_local(move |_| {
            counter.fetch_add(1, SeqCst);
            release.wait();
        }));
        wait_until(|| started.load(SeqCst) == count);
        read
    };
    let blocked: Vec<_> = (1..=WORKERS).map(block).collect();

    let error = block_on(app.read_local(get::<S>)).unwrap_err();
    assert!(matches!(error, Rejection::Timeout(_)), "{error}");
    assert_contains(error, "32 other reads are still running");

    // A read that is dropped in the queue frees its closure at once.
    let captured = Arc::new(());
    let kept = Arc::clone(&captured);
    drop(queued(app.read_local(move |_| drop(kept))));
    assert_eq!(Arc::strong_count(&captured), 1);

    release.wait();
    blocked.into_iter().for_each(|read| block_on(read).unwrap());
    assert_eq!(block_on(app.read_local(get::<S>)).unwrap().as_deref(), Some("0"));
}

#[test]
fn view_of_rows_is_not_reused_while_a_read_has_kept_a_scan() {
    let (_dir, store) = create::<Rows>();
    let view = store.view().unwrap();
    drop(Rows::start_read(&view));
    let scan = view.prefix([]);
    assert!(!Rows::is_reusable(&view));
    drop(scan);
    assert!(Rows::is_reusable(&view));
    Rows::start_read(&view)();
    assert!(!Rows::is_reusable(&view));
}

#[test]
fn view_of_sqlite_is_not_reused_while_a_statement_is_running() {
    let (_dir, store) = create::<Sqlite>();
    commit(&store, |db| Sqlite::create(db).and_then(|()| Sqlite::put(db, "key", "0")).unwrap());
    let view = store.view().unwrap();
    drop(Sqlite::start_read(&view));
    assert!(Sqlite::is_reusable(&view));

    drop(Sqlite::start_read(&view));
    let mut statement = view.prepare("SELECT * FROM notes").unwrap();
    let mut rows = statement.query([]).unwrap();
    assert!(rows.next().unwrap().is_some());
    assert!(!Sqlite::is_reusable(&view));
}
