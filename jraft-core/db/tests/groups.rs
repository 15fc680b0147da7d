//! Groups of `StoredApp`s in one process.

use std::marker::PhantomData;
use std::ops::Deref;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use jraft_core::backup::{BackupError, Target};
use jraft_core::client::Client;
use jraft_core::memory::Network;
use jraft_core::option::RuntimeOptions;
use jraft_core::status::ProblemKind;
use jraft_core::storage::DiskFile;
use jraft_core::store::TransactionOf;
use jraft_core::{ApplyContext, ApplyError, Error, RaftGroupBuilder, RaftGroupService, Rejection};
use jraft_core::{Runtime, StoredApp, StoredHandle, block_on};
use jraft_db::contract::Fixture;
use jraft_test_support::files::member_dir;
use tempfile::tempdir;

use crate::bank::{Bank, Command, InMemory, OldBank, total};
use crate::processes::ApiOf;
use crate::stores::{OnRows, OnSqlite};
use crate::support::{assert_contains, wait_until};

/// Stores one text, and replies with the log index. An empty text frees space.
struct Text<F>(PhantomData<fn() -> F>);

impl<F> Default for Text<F> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<F: Fixture> StoredApp for Text<F> {
    type Store = F::Store;
    type Command = String;
    type Reply = u64;

    fn apply(
        &self,
        db: &TransactionOf<Self>,
        at: &ApplyContext,
        text: String,
    ) -> Result<u64, ApplyError> {
        F::put(db, 0, &text);
        Ok(at.id.index.0)
    }

    fn frees_space(text: &String) -> bool {
        text.is_empty()
    }
}

/// A service that waits for its shutdown when it is dropped.
///
/// A dropped `RaftGroupService` stops in the background. It would write its last checkpoint while
/// the test deletes the temporary directory, and the directory would be left behind.
pub(crate) struct Service<A: StoredApp>(Option<RaftGroupService<StoredHandle<A>>>);

impl<A: StoredApp> Service<A> {
    pub(crate) fn start(builder: RaftGroupBuilder, app: A) -> Self {
        Self(Some(block_on(builder.start_stored(app)).unwrap()))
    }

    pub(crate) fn stop(self) {
        block_on(self.into_inner().shutdown()).unwrap();
    }

    fn into_inner(mut self) -> RaftGroupService<StoredHandle<A>> {
        self.0.take().unwrap()
    }
}

impl<A: StoredApp> Deref for Service<A> {
    type Target = RaftGroupService<StoredHandle<A>>;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().unwrap()
    }
}

impl<A: StoredApp> Drop for Service<A> {
    fn drop(&mut self) {
        // A failed test may have left a call blocked.
        if let Some(service) = self.0.take()
            && !thread::panicking()
        {
            block_on(service.shutdown()).unwrap();
        }
    }
}

pub(crate) fn runtime(network: &Network, is_low_on_space: bool) -> Runtime {
    let mut options = RuntimeOptions::default();
    options.wal_segment_bytes = 1 << 20;
    options.min_free_disk_bytes = if is_low_on_space { 1 << 60 } else { 0 };
    Runtime::builder().in_memory(network).options(options).build().unwrap()
}

pub(crate) fn single(dir: impl AsRef<Path>) -> RaftGroupBuilder {
    let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").data_dir(dir.as_ref());
    let builder = builder.configure(|options| options.request_timeout_ms = 60_000);
    builder.runtime(&runtime(&Network::new(), /* is_low_on_space */ false))
}

pub(crate) fn start<A: StoredApp + Default>(builder: RaftGroupBuilder) -> Service<A> {
    Service::start(builder, A::default())
}

/// Downloads a backup of the group "g" from its leader at `address` into `dir`.
pub(crate) fn back_up(runtime: &Runtime, address: &str, dir: &Path) -> Result<(), BackupError> {
    let target = block_on(Target::create(runtime, dir))?;
    block_on(target.download_group(&"g".parse().unwrap(), &address.parse().unwrap()))?;
    block_on(target.complete())
}

fn set<F: Fixture>(service: &Service<Text<F>>, text: &str) -> Result<u64, Error> {
    block_on(service.handle().propose(text.to_owned()))
}

fn get<F: Fixture>(service: &Service<Text<F>>) -> Option<String> {
    block_on(service.handle().read(|db| F::get(db, 0))).unwrap()
}

/// Runs a generic test on each store.
macro_rules! on_each_store {
    ($($test:ident),+) => {$(
        mod $test {
            #[test]
            fn rows() {
                super::$test::<super::OnRows>();
            }

            #[test]
            fn sqlite() {
                super::$test::<super::OnSqlite>();
            }
        }
    )+};
}

on_each_store!(
    retry_gets_reply_from_log_if_database_is_ahead_of_checkpoint,
    destroy_deletes_database,
    backup_restores_rows,
    long_read_delays_neither_commands_nor_reads,
    blocked_watch_delays_neither_commands_nor_other_watches
);

fn retry_gets_reply_from_log_if_database_is_ahead_of_checkpoint<F: Fixture>() {
    let dir = tempdir().unwrap();
    let service = start::<Text<F>>(single(&dir));
    let ids = [(); 20].map(|()| service.handle().new_request_id());
    let propose_all = |service: &Service<Text<F>>| {
        ids.map(|id| service.handle().propose_once(id, "old".into()))
            .map(|it| block_on(it).unwrap())
    };
    let replies = propose_all(&service);
    set(&service, "new").unwrap();
    service.stop();
    fs::remove_dir_all(dir.path().join("snapshot")).unwrap();
    let service = start::<Text<F>>(single(&dir));
    assert_eq!((propose_all(&service), get(&service)), (replies, Some("new".into())));
}

fn destroy_deletes_database<F: Fixture>() {
    for (is_running, place) in [(true, "data/database"), (false, "data/database"), (true, "other")]
    {
        let dir = tempdir().unwrap();
        let (data, place) = (dir.path().join("data"), dir.path().join(place));
        let builder = || match place.starts_with(&data) {
            true => single(&data),
            false => single(&data).database_dir(&place),
        };
        let service = start::<Text<F>>(builder());
        // A handle must not keep the database open.
        let handle = service.handle().clone();
        set(&service, "text").unwrap();
        assert!(place.join("groups/g").exists());
        if is_running {
            block_on(service.into_inner().destroy()).unwrap();
        } else {
            service.stop();
            let runtime = Runtime::new().unwrap();
            block_on(runtime.destroy_stored_group(&data, handle.node().group())).unwrap();
        }
        assert!(!place.join("groups/g").exists());
        assert_eq!(get(&start::<Text<F>>(builder())), None);
    }
}

fn backup_restores_rows<F: Fixture>() {
    let (old, new) = (tempdir().unwrap(), tempdir().unwrap());
    let runtime = runtime(&Network::new(), /* is_low_on_space */ false);
    let service = start::<Text<F>>(single(old.path().join("data")).runtime(&runtime));
    set(&service, "saved").unwrap();
    let backup = old.path().join("backup");
    back_up(&runtime, "a:1", &backup).unwrap();
    set(&service, "later").unwrap();
    assert_eq!(get(&start::<Text<F>>(single(&new).recover_from(backup))).unwrap(), "saved");
}

fn long_read_delays_neither_commands_nor_reads<F: Fixture>() {
    let dir = tempdir().unwrap();
    let service = start::<Text<F>>(single(&dir));
    set(&service, "old").unwrap();
    let (handle, (rendezvous, steps)) = (service.handle().clone(), mpsc::sync_channel(0));
    let read = move |db: &_| (steps.iter().count(), F::get(db, 0)).1;
    let reader = thread::spawn(move || block_on(handle.read(read)));
    rendezvous.send(()).unwrap();
    set(&service, "new").unwrap();
    assert_eq!(get(&service).unwrap(), "new");
    drop(rendezvous);
    assert_eq!(reader.join().unwrap().unwrap().unwrap(), "old");
}

fn blocked_watch_delays_neither_commands_nor_other_watches<F: Fixture>() {
    let dir = tempdir().unwrap();
    let service = start::<Text<F>>(single(&dir));
    set(&service, "first").unwrap();
    // Each watch reports every text that it sees, and blocks until that report is taken.
    let watch_until_third = |reports: mpsc::SyncSender<String>| {
        let handle = service.handle().clone();
        let is_third = move |db: &_| {
            let text = F::get(db, 0).unwrap();
            reports.send(text.clone()).unwrap();
            (text == "third").then_some(())
        };
        thread::spawn(move || block_on(handle.wait_for(is_third)))
    };
    let (blocked_sender, blocked_reports) = mpsc::sync_channel(0);
    let blocked = watch_until_third(blocked_sender);
    assert_eq!(blocked_reports.recv().unwrap(), "first");
    let (other_sender, other_reports) = mpsc::sync_channel(100);
    let other = watch_until_third(other_sender);
    assert_eq!(other_reports.recv().unwrap(), "first");

    for text in ["second", "third"] {
        set(&service, text).unwrap();
        assert!(other_reports.iter().any(|seen| seen == text));
    }
    other.join().unwrap().unwrap();

    // It has missed the last write, and sees it although no other follows.
    assert_eq!(blocked_reports.iter().last().unwrap(), "third");
    blocked.join().unwrap().unwrap();
}

#[test]
fn commands_need_quorum_with_space_unless_they_free_space() {
    let (dir, network) = (tempdir().unwrap(), Network::new());
    let member = |me: &str, is_low| {
        let builder = RaftGroupService::builder("g", me).initial_conf("a:1,b:1,c:1");
        let builder = builder.configure(|options| options.request_timeout_ms = 60_000);
        start::<Text<OnRows>>(
            builder.runtime(&runtime(&network, is_low)).data_dir(member_dir(dir.path(), me)),
        )
    };
    let (a, b, c) = (member("a:1", true), member("b:1", true), member("c:1", false));
    for member in [&a, &c] {
        wait_until(|| matches!(set(member, "text"), Err(Error::Rejected(Rejection::NoSpace(_)))));
        set(member, "").unwrap();
        assert_eq!(get(member).unwrap(), "");
    }
    assert!(a.node().metrics().log.is_low_on_space && !c.node().metrics().log.is_low_on_space);

    b.stop();
    wait_until(|| {
        drop(block_on(
            c.node().transfer_leadership(Some(a.node().id().clone()), Duration::from_secs(1)),
        ));
        a.node().is_leader()
    });
    let b = member("b:1", false);
    wait_until(|| !a.node().is_leader() && set(&a, "text").is_ok());

    assert!(a.node().report().failed_checks.contains_key(&jraft_core::status::Check::Space));
    wait_until(|| {
        let reports = [&b, &c].map(|it| it.node().report());
        let leader = reports.iter().find(|it| it.status.is_leader() && it.is_ready());
        let leader = leader.filter(|leader| leader.unhealthy_peers().eq([a.node().id()]));
        leader.inspect(|it| assert_eq!(it.failure_tolerance, Some(0))).is_some()
    });
}

#[test]
fn older_binary_refuses_migrated_database() {
    let dir = tempdir().unwrap();
    let service = start::<Bank>(single(&dir));
    block_on(service.handle().propose(Command::Reward)).unwrap();
    service.stop();
    let error = block_on(single(&dir).start_stored(OldBank)).unwrap_err();
    assert_contains(error, "the database has version 2");
    assert_eq!(block_on(start::<Bank>(single(&dir)).handle().read(total)).unwrap(), 0);
}

#[test]
fn client_learns_that_command_needs_more_than_version() {
    let (dir, runtime) = (tempdir().unwrap(), runtime(&Network::new(), false));
    let service = start::<Bank<3>>(single(&dir).runtime(&runtime));
    service.serve::<ApiOf<InMemory>>(|_, _| true, |db, ()| total(db)).unwrap();
    let client = Client::new(&runtime, "a:1").unwrap().timeout(Duration::from_secs(60));
    let client = client.group::<ApiOf<InMemory>>("g").unwrap();
    assert_contains(block_on(client.propose(Command::Reward)).unwrap_err(), "`VERSION` is 2");
}

#[test]
fn backup_of_app_at_version_2_is_converted_after_both_migrations() {
    let [old, new] = [(); 2].map(|()| tempdir().unwrap());
    let service = block_on(single(&old).start_app(InMemory::default())).unwrap();
    for command in [Command::Deposit(1), Command::Deposit(2), Command::Reward] {
        block_on(service.handle().propose(command)).unwrap();
    }
    let index = block_on(service.node().snapshot()).unwrap().index;
    let backup = old.path().join(format!("snapshot/1-g/snapshot_{index}"));

    let service = start::<Bank>(single(&new).recover_from(backup));
    assert_eq!(block_on(service.handle().propose(Command::Deposit(1))).unwrap(), 3);
    let points = service.handle().read(|db| {
        db.query_row("SELECT sum(points) FROM accounts", [], |row| row.get::<_, i64>(0)).unwrap()
    });
    assert_eq!(block_on(points).unwrap(), 2);
}

#[test]
fn exports_disk_space_as_metrics() {
    let (dir, runtime) = (tempdir().unwrap(), runtime(&Network::new(), false));
    let _service = start::<Text<OnRows>>(single(&dir).runtime(&runtime));
    for name in ["jraft_database_bytes{", "jraft_database_disk_free_bytes{"] {
        let is_set = |line: &str| line.starts_with(name) && !line.ends_with(" 0");
        wait_until(|| runtime.prometheus_text().lines().any(is_set));
    }
}

#[test]
fn corruption_that_backup_finds_fails_it_and_is_reported() {
    let dir = tempdir().unwrap();
    let runtime = runtime(&Network::new(), /* is_low_on_space */ false);
    let service = start::<Text<OnSqlite>>(single(&dir).runtime(&runtime));
    // This exceeds SQLite's log, so it reaches the database file.
    set(&service, &"x".repeat(3 << 20)).and_then(|_| set(&service, &"y".repeat(3 << 20))).unwrap();
    let file =
        fs::File::options().write(true).open(dir.path().join("database/groups/g/state.sqlite"));
    file.unwrap().write_at(1 << 20, &vec![0xff; 1 << 20]).unwrap();
    let error = back_up(&runtime, "a:1", tempdir().unwrap().path()).unwrap_err();
    assert_contains(error, "wrong checksum");
    wait_until(|| service.node().report().has_fault(ProblemKind::Database));
    assert!(service.node().is_leader());
}
