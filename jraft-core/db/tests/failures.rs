//! A mistake in a `StoredApp` fails one call, and a fault of its store halts one member.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Waker};

use jraft_core::admin::CliService;
use jraft_core::memory::Network;
use jraft_core::status::ProblemKind;
use jraft_core::store::Location;
use jraft_core::{ApplyContext, ApplyError, CommandError, Error, StoredApp, block_on};
use jraft_db::sqlite::{Sqlite, Transaction, View};
use serde::{Deserialize, Serialize};
use tempfile::tempdir;

use crate::groups::{Service, runtime, single, start};
use crate::notes::{Cluster, Command, Faulty, MISTAKE, Notes, ORIGINAL, Table, WAKE_AT, WOKEN};
use crate::notes::{add, on_each_table, put};
use crate::support::{assert_contains, commit, wait_until};

on_each_table!(
    error_or_panic_undoes_only_its_command,
    retry_gets_original_reply_or_error,
    command_that_is_too_large_fails,
    command_is_not_evaluated_after_its_caller_has_timed_out,
    only_command_that_is_itself_slow_fails_at_time_limit,
    failing_on_time_shows_in_status_and_is_repaired_by_command,
    endless_on_time_rejects_only_two_commands,
    endless_wake_at_is_skipped_after_two_calls,
    failing_wake_at_shows_in_status,
    timer_fires_without_command_after_restart,
    fault_during_evaluation_halts_only_leader,
    fault_after_failed_fsync_stops_node,
    failed_replay_names_its_entry,
    data_without_header_is_kept_until_it_can_be_replaced,
    data_without_header_is_cleared_before_log_is_replayed,
    import_that_leaves_input_unread_fails,
    panic_in_export_fails_hash_check,
    commit_and_sync_are_repeated_after_full_disk,
    local_read_needs_neither_leader_nor_checkpoint,
);

#[track_caller]
fn command_error<T: std::fmt::Debug>(result: Result<T, Error>) -> CommandError {
    match result {
        Err(Error::Command(error)) => error,
        other => panic!("expected the error of a command, but got {other:?}"),
    }
}

fn error_or_panic_undoes_only_its_command<S: Table>() {
    let cluster = Cluster::of_three::<S>();
    cluster.make_leader(0);
    // The last command would fail if its round still had the write of the one that panics.
    let commands = vec![put("a", "kept"), add("a"), Command::Panic("b".into()), add("b")];
    let [first, duplicate, panic, last] =
        cluster.member(1).propose_all(commands).try_into().unwrap();
    assert!(first.unwrap() < last.unwrap());
    let error = command_error(duplicate);
    assert_eq!(error.message(), format!("a exists at entry {}", error.index()));
    assert_contains(command_error(panic), "panicked: injected mistake");
    assert_eq!(cluster.keys(), ["a", "b"]);
    assert_eq!(cluster.contents()["a"], "kept");
}

/// The reply and the error name the log index, so a second evaluation would change them.
fn retry_gets_original_reply_or_error<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    let [succeeding, failing] = [(); 2].map(|()| cluster.member(0).new_request_id());
    let reply = cluster.member(0).propose_once(succeeding, add("a")).unwrap();
    let error = command_error(cluster.member(0).propose_once(failing, add("a")));
    let contents = cluster.contents();

    // The second pass follows a restart of all members.
    for _ in 0..2 {
        for member in cluster.members() {
            assert_eq!(member.propose_once(succeeding, add("a")).unwrap(), reply);
            assert_eq!(command_error(member.propose_once(failing, add("a"))), error);
        }
        cluster.stop(&[0, 1, 2]);
        cluster.start::<S, 1, ORIGINAL>(&[0, 1, 2]);
    }

    let client = cluster.client();
    assert_eq!(block_on(client.propose_once(succeeding, add("a"))).unwrap(), reply);
    assert_eq!(command_error(block_on(client.propose_once(failing, add("a")))), error);
    assert!(command_error(block_on(client.propose(add("a")))).index() > error.index());
    assert_eq!(cluster.contents(), contents);
}

fn command_that_is_too_large_fails<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    let commands = vec![add("a"), Command::Fill(33 << 20), add("b")];
    let [before, large, after] = cluster.member(0).propose_all(commands).try_into().unwrap();
    command_error(large);
    assert!(before.unwrap() < after.unwrap());
    assert_eq!(cluster.keys(), ["a", "b"]);
}

fn command_is_not_evaluated_after_its_caller_has_timed_out<S: Table>() {
    let dir = tempdir().unwrap();
    let service =
        start::<Notes<S>>(single(&dir).configure(|options| options.request_timeout_ms = 1000));
    let handle = service.handle();
    let apply_once = |id, key| wait_until(|| block_on(handle.propose_once(id, add(key))).is_ok());
    apply_once(handle.new_request_id(), "before");

    let lock = dir.path().join("lock");
    // On a busy machine, a command can also be rejected before it reaches the leader's queue.
    wait_until(|| block_on(handle.propose(Command::Block(lock.clone()))).is_err() && lock.exists());
    let id = handle.new_request_id();
    wait_until(|| matches!(block_on(handle.propose_once(id, add("late"))), Err(Error::Unknown(_))));
    std::fs::remove_file(lock).unwrap();

    apply_once(handle.new_request_id(), "after");
    assert!(!block_on(handle.read_local(S::contents)).unwrap().contains_key("late"));
    let kinds: Vec<_> = service.node().report().faults.iter().map(|fault| fault.kind).collect();
    assert_eq!(kinds, [ProblemKind::Overloaded]);
    // The alert `JraftProposalsRejected` reads this count.
    assert!(service.node().metrics().proposals.rejected["expired"] > 0);
    // The rejection has not used up the request ID.
    apply_once(id, "late");
}

/// To the store, one long sleep looks like a process that was frozen.
fn only_command_that_is_itself_slow_fails_at_time_limit<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    let member = cluster.member(0);
    for _ in 0..2 {
        let freeze = cluster.inject(0, "freeze");
        member.propose(Command::SleepIfExists(freeze, /* is_deleted */ true)).unwrap();
    }
    let slow = Command::SleepIfExists(cluster.inject(0, "slow"), /* is_deleted */ false);
    assert_contains(command_error(member.propose(slow)), "evaluation_timeout_ms");
}

fn failing_on_time_shows_in_status_and_is_repaired_by_command<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    let member = cluster.member(0);
    member.propose(put(MISTAKE, "on_time fails")).unwrap();
    member.propose(add("a")).unwrap();
    assert!(member.has_warning("`on_time` failed: injected mistake"));

    member.propose(put(MISTAKE, "none")).unwrap();
    member.propose(add("b")).unwrap();
    assert!(!member.has_warning("`on_time`"));
    assert_eq!(cluster.keys(), ["a", "b", MISTAKE]);
}

fn endless_on_time_rejects_only_two_commands<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    let member = cluster.member(0);
    member.propose(put(MISTAKE, "on_time loops")).unwrap();
    for _ in 0..2 {
        let error = member.propose(add("a")).unwrap_err();
        assert_eq!(error.http_status(), 503, "{error}");
        assert_contains(error, "`on_time` failed");
    }
    member.propose(put(MISTAKE, "none")).unwrap();
    assert!(member.has_warning("evaluation_timeout_ms"));
}

fn endless_wake_at_is_skipped_after_two_calls<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    let member = cluster.member(0);
    member.propose(put(MISTAKE, "wake_at loops")).unwrap();
    member.propose(add("a")).unwrap();
    // A third call would succeed, and remove the warning.
    member.propose(put(MISTAKE, "none")).unwrap();
    assert!(member.has_warning("`wake_at` failed"));
}

fn failing_wake_at_shows_in_status<S: Table>() {
    let cluster = Cluster::of_one::<S>();
    let member = cluster.member(0);
    member.propose(put(WAKE_AT, "not a number")).unwrap();
    assert!(member.has_warning("`wake_at` failed: invalid digit"));

    member.propose(put(WAKE_AT, 1)).unwrap();
    assert!(!member.has_warning("`wake_at`"));
    wait_until(|| cluster.contents().contains_key(WOKEN));
}

fn timer_fires_without_command_after_restart<S: Table>() {
    let mut cluster = Cluster::of_one::<S>();
    cluster.member(0).propose(add("a")).unwrap();
    let now = cluster.member(0).node().group_time().unwrap();
    cluster.member(0).propose(put(WAKE_AT, now.0 + 1000)).unwrap();
    cluster.start::<S, 1, ORIGINAL>(&[0]);
    wait_until(|| cluster.contents().contains_key(WOKEN));
}

fn fault_during_evaluation_halts_only_leader<S: Table>() {
    let mut cluster = Cluster::of_three::<Faulty<S>>();
    cluster.make_leader(0);
    cluster.member(0).propose(add("a")).unwrap();
    cluster.inject(0, "record");
    cluster.member(1).propose(add("b")).unwrap();

    let halted = |i| cluster.member(i).node().status().halted;
    assert_contains(halted(0).unwrap().reason, "its database has failed: injected fault");
    assert!(halted(1).is_none() && halted(2).is_none());
    cluster.start::<Faulty<S>, 1, ORIGINAL>(&[0]);
    assert_eq!(cluster.keys(), ["a", "b"]);
}

/// A supervisor restarts a node that has stopped, but not one that has halted.
fn fault_after_failed_fsync_stops_node<S: Table>() {
    let mut cluster = Cluster::of_three::<Faulty<S>>();
    cluster.make_leader(0);
    cluster.member(0).propose(add("a")).unwrap();
    let fault = cluster.inject(0, "fsync");
    cluster.inject(0, "record");
    cluster.member(1).propose(add("b")).unwrap();

    let error = || cluster.member(0).node().status().error;
    wait_until(|| error().is_some());
    assert_contains(error().unwrap(), "injected failure of an fsync");
    std::fs::remove_file(fault).unwrap();
    cluster.start::<Faulty<S>, 1, ORIGINAL>(&[0]);
    assert_eq!(cluster.keys(), ["a", "b"]);
}

fn failed_replay_names_its_entry<S: Table>() {
    let mut cluster = Cluster::of_three::<Faulty<S>>();
    cluster.make_leader(0);
    let fault = cluster.inject(2, "replay");
    let key = |number| if number == 30 { "poison".to_owned() } else { format!("key {number}") };
    let results = cluster.member(0).propose_all((0..40).map(key).map(Command::Add).collect());

    wait_until(|| cluster.member(2).node().status().halted.is_some());
    let halted = cluster.member(2).node().status().halted.unwrap();
    assert_eq!(halted.index.0, *results[30].as_ref().unwrap());
    assert_contains(halted.reason, "injected fault");
    std::fs::remove_file(fault).unwrap();
    cluster.start::<Faulty<S>, 1, ORIGINAL>(&[2]);
    assert_eq!(cluster.keys().len(), 40);
}

fn data_without_header_is_kept_until_it_can_be_replaced<S: Table>() {
    let mut cluster = Cluster::of_one::<Faulty<S>>();
    cluster.member(0).propose(add("a")).unwrap();
    block_on(cluster.member(0).node().snapshot()).unwrap();
    cluster.stop(&[0]);

    let fault = cluster.inject(0, "header");
    cluster.start::<Faulty<S>, 1, ORIGINAL>(&[0]);
    assert!(cluster.member(0).node().report().lost_database);
    cluster.stop(&[0]);
    std::fs::remove_file(fault).unwrap();
    cluster.start::<Faulty<S>, 1, ORIGINAL>(&[0]);
    assert_eq!(cluster.keys(), ["a"]);
}

fn data_without_header_is_cleared_before_log_is_replayed<S: Table>() {
    let mut cluster = Cluster::stopped("a:1");
    let location = Location::new(cluster.data_dir(0).join("database"), "g".parse().unwrap());
    let store = S::open(&location).unwrap();
    commit(&store, |db| S::create(db).and_then(|()| S::put(db, "stale", "")).unwrap());
    store.sync().unwrap();
    drop(store);

    cluster.inject(0, "header");
    cluster.start::<Faulty<S>, 1, ORIGINAL>(&[0]);
    cluster.member(0).propose(add("a")).unwrap();
    assert_eq!(cluster.keys(), ["a"]);
}

fn import_that_leaves_input_unread_fails<S: Table>() {
    let mut cluster = Cluster::of_three::<Faulty<S>>();
    cluster.make_leader(0);
    cluster.member(0).propose(add("a")).unwrap();
    cluster.contents();
    cluster.stop(&[2]);
    std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();

    cluster.inject(2, "unread");
    cluster.start::<Faulty<S>, 1, ORIGINAL>(&[2]);
    wait_until(|| cluster.member(2).has_warning("returned before the end of its input"));
}

fn panic_in_export_fails_hash_check<S: Table>() {
    let cluster = Cluster::of_one::<Faulty<S>>();
    cluster.member(0).propose(add("panic in export")).unwrap();
    let cli = CliService::new(&runtime(&cluster.network, /* is_low_on_space */ false));
    let check = block_on(cli.check_hash(&"g".parse().unwrap(), &cluster.conf.parse().unwrap()));
    assert_contains(check.unwrap(), "injected fault");
}

fn commit_and_sync_are_repeated_after_full_disk<S: Table>() {
    let mut cluster = Cluster::of_one::<Faulty<S>>();
    cluster.member(0).propose(add("a")).unwrap();
    cluster.inject(0, "full");
    cluster.member(0).propose(add("b")).unwrap();
    assert_eq!(cluster.keys(), ["a", "b"]);

    let fault = cluster.inject(0, "full");
    let node = cluster.member(0).node().clone();
    cluster.stop(&[0]);
    assert!(!fault.exists() && node.status().error.is_none());
}

fn local_read_needs_neither_leader_nor_checkpoint<S: Table>() {
    let mut cluster = Cluster::of_three::<S>();
    cluster.member(0).propose(add("a")).unwrap();
    let contents = cluster.contents();
    cluster.stop(&[0, 1, 2]);
    std::fs::remove_dir_all(cluster.data_dir(0).join("snapshot")).unwrap();
    cluster.start::<S, 1, ORIGINAL>(&[0]);
    assert_eq!(cluster.member(0).read_local().unwrap(), contents);
}

const ENDLESS_QUERY: &str = "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM \
                             numbers) SELECT count(*) FROM numbers";

#[derive(Serialize, Deserialize)]
enum Statement {
    Write(String),
    Query(String),
}

/// Runs the SQL in its commands. Version 2 makes the texts unique.
#[derive(Default)]
struct Sql<const V: u32>;

impl<const V: u32> StoredApp for Sql<V> {
    type Store = Sqlite;
    type Command = Statement;
    type Reply = i64;
    const VERSION: u32 = V;

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(match version {
            1 => "CREATE TABLE notes(id INTEGER PRIMARY KEY, text TEXT)",
            _ => "CREATE UNIQUE INDEX texts ON notes(text)",
        })?)
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        command: Statement,
    ) -> Result<i64, ApplyError> {
        match command {
            Statement::Write(sql) => Ok(db.execute(&sql, [])? as i64),
            Statement::Query(sql) => Ok(db.query_row(&sql, [], |row| row.get(0))?),
        }
    }

    fn frees_space(_: &Statement) -> bool {
        true
    }
}

fn write<const V: u32>(service: &Service<Sql<V>>, sql: &str) -> Result<i64, Error> {
    block_on(service.handle().propose(Statement::Write(sql.to_owned())))
}

fn count<const V: u32>(service: &Service<Sql<V>>) -> i64 {
    let query = |db: &View| db.query_row("SELECT count(*) FROM notes", [], |row| row.get(0));
    block_on(service.handle().read(query)).unwrap().unwrap()
}

#[test]
fn stuck_apply_shows_in_status() {
    let cluster = Cluster::stopped("a:1");
    let service = start::<Notes<Sqlite>>(cluster.builder(0));
    let lock = cluster.data_dir(0).with_extension("lock");
    let proposal = service.handle().propose(Command::Block(lock.clone()));
    wait_until(|| has_fault(service.node(), ProblemKind::AppFailure, "in the command `Block`"));
    std::fs::remove_file(lock).unwrap();
    block_on(proposal).unwrap();
    assert_eq!(service.node().report().faults, []);
}

fn has_fault(node: &jraft_core::Node, kind: ProblemKind, text: &str) -> bool {
    node.report().faults_of(kind).any(|fault| fault.detail.contains(text))
}

#[test]
fn unique_index_is_created_once_duplicates_are_deleted() {
    let dir = tempdir().unwrap();
    let service = start::<Sql<1>>(single(&dir));
    write(&service, "INSERT INTO notes VALUES(1, 'same'), (2, 'same')").unwrap();
    service.stop();

    let service = start::<Sql<2>>(single(&dir));
    let violation = "UNIQUE constraint failed: notes.text";
    wait_until(|| has_fault(service.node(), ProblemKind::MigrationFailed, violation));
    assert_eq!(write(&service, "DELETE FROM notes WHERE id = 2").unwrap(), 1);
    service.stop();

    let service = start::<Sql<2>>(single(&dir));
    wait_until(|| service.handle().common_version() == 2);
    let result = write(&service, "INSERT INTO notes VALUES(3, 'other'), (4, 'same')");
    assert_contains(command_error(result), violation);
    assert_eq!(count(&service), 1);
}

#[test]
fn endless_sql_fails_only_its_command() {
    let dir = tempdir().unwrap();
    let builder = single(&dir).configure(|options| options.evaluation_timeout_ms = 500);
    let service = start::<Sql<1>>(builder);
    let insert = || Statement::Write("INSERT INTO notes(text) VALUES('kept')".to_owned());
    let endless_write = Statement::Write(format!("INSERT INTO notes(text) {ENDLESS_QUERY}"));
    let commands = [insert(), Statement::Query(ENDLESS_QUERY.to_owned()), endless_write, insert()];
    let proposals = commands.map(|command| service.handle().propose(command));
    let [before, query, write, after] = proposals.map(block_on);
    command_error(query);
    command_error(write);
    assert_eq!([before.unwrap(), after.unwrap(), count(&service)], [1, 1, 2]);
}

#[test]
fn command_fails_unless_its_new_pages_fit_twice() {
    let dir = tempdir().unwrap();
    let builder = single(&dir).runtime(&runtime(&Network::new(), /* is_low_on_space */ true));
    let service =
        start::<Sql<1>>(builder.configure(|options| options.evaluation_timeout_ms = 60_000));
    write(&service, "INSERT INTO notes VALUES(1, 'small')").unwrap();
    let result = write(&service, "INSERT INTO notes VALUES(2, zeroblob(20000000))");
    assert_contains(command_error(result), "no room");
    assert_eq!(write(&service, "DELETE FROM notes").unwrap(), 1);
}

/// A member runs at most 32 reads at a time.
#[test]
fn endless_reads_end_with_their_callers() {
    let dir = tempdir().unwrap();
    let service = start::<Sql<1>>(single(&dir));
    assert_eq!(count(&service), 0);
    let started = Arc::new(AtomicUsize::new(0));
    for expected in 1..=32 {
        let counter = Arc::clone(&started);
        let mut read = Box::pin(service.handle().read_local(move |db| {
            counter.fetch_add(1, SeqCst);
            db.query_row(ENDLESS_QUERY, [], |row| row.get::<_, i64>(0)).is_ok()
        }));
        wait_until(|| {
            assert!(read.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            started.load(SeqCst) == expected
        });
    }
    // Each read that is still running holds a reference.
    wait_until(|| Arc::strong_count(&started) == 1);
    assert_eq!(count(&service), 0);
}

/// The caller would otherwise time out, and not learn that its command had no effect.
#[test]
fn rejection_of_expired_command_commits_before_next_slow_command_ends() {
    let mut cluster = Cluster::stopped("a:1");
    let builder = cluster.builder(0).configure(|options| {
        options.request_timeout_ms = 2000;
        options.evaluation_timeout_ms = 60_000;
    });
    cluster.start_with::<Sqlite, 1, ORIGINAL>(0, builder);
    let member = cluster.member(0);
    wait_until(|| member.propose(put("started", 1)).is_ok());
    let committed = || member.node().status().committed.0;
    let [first, second] = [8, 9].map(|number| cluster.data_dir(number));

    let before = committed();
    std::thread::scope(|scope| {
        scope.spawn(|| member.propose(Command::Block(first.clone())));
        wait_until(|| first.exists());
        drop(member.propose(put("expired", 1)));
        scope.spawn(|| member.propose(Command::Block(second.clone())));
        std::thread::sleep(std::time::Duration::from_millis(100));
        std::fs::remove_file(&first).unwrap();

        wait_until(|| second.exists());
        let unblock = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_until(|| committed() >= before + 2);
        }));
        std::fs::remove_file(&second).unwrap();
        unblock.unwrap();
    });
}
