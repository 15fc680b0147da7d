//! An application that runs on each store and can be made to fail, and a group of its members.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jraft_core::client::{Api, Client, GroupClient};
use jraft_core::memory::Network;
use jraft_core::snapshot::SnapshotReader;
use jraft_core::store::{Call, Location, Recording, Store};
use jraft_core::{App, ApplyContext, ApplyError, Error, GroupTime, Node, RaftGroupBuilder};
use jraft_core::{RaftGroupService, Rejection, RequestId, StoredApp, block_on};
use jraft_db::rows::{self, Rows};
use jraft_db::sqlite::rusqlite::OptionalExtension;
use jraft_db::sqlite::{self, Sqlite};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::groups::{Service, runtime, start};
use crate::support::wait_until;

/// Runs generic tests on each [`Table`].
macro_rules! on_each_table {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            #[test]
            fn rows() {
                super::$test::<jraft_db::rows::Rows>();
            }

            #[test]
            fn sqlite() {
                super::$test::<jraft_db::sqlite::Sqlite>();
            }
        }
    )+};
}
pub(crate) use on_each_table;

pub(crate) type Contents = BTreeMap<String, String>;

/// A store with one table from strings to strings.
pub(crate) trait Table: Store + Sized {
    fn create(_db: &Self::Transaction) -> Result<(), ApplyError> {
        Ok(())
    }

    fn put(db: &Self::Transaction, key: &str, value: &str) -> Result<(), ApplyError>;

    fn get(db: &Self::Transaction, key: &str) -> Result<Option<String>, ApplyError>;

    fn contents(db: &Self::View) -> Contents;

    /// Returns `None` after an error too.
    fn get_ignoring_errors(db: &Self::View, key: &str) -> Option<String>;
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Table for Rows {
    fn put(db: &rows::Transaction, key: &str, value: &str) -> Result<(), ApplyError> {
        db.put(key, value);
        Ok(())
    }

    fn get(db: &rows::Transaction, key: &str) -> Result<Option<String>, ApplyError> {
        Ok(db.get(key)?.map(|value| text(&value)))
    }

    fn contents(db: &rows::View) -> Contents {
        db.prefix([]).map(Result::unwrap).map(|(key, value)| (text(&key), text(&value))).collect()
    }

    fn get_ignoring_errors(db: &rows::View, key: &str) -> Option<String> {
        Some(text(&db.get(key).ok()??))
    }
}

impl Table for Sqlite {
    fn create(db: &sqlite::Transaction) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE notes(key TEXT PRIMARY KEY, value TEXT)")?)
    }

    fn put(db: &sqlite::Transaction, key: &str, value: &str) -> Result<(), ApplyError> {
        db.execute("REPLACE INTO notes VALUES(?1, ?2)", (key, value))?;
        Ok(())
    }

    fn get(db: &sqlite::Transaction, key: &str) -> Result<Option<String>, ApplyError> {
        let sql = "SELECT value FROM notes WHERE key = ?1";
        Ok(db.query_row(sql, [key], |row| row.get::<_, String>(0)).optional()?)
    }

    fn contents(db: &sqlite::View) -> Contents {
        let mut statement = db.prepare("SELECT key, value FROM notes").unwrap();
        let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
        rows.map(Result::unwrap).collect()
    }

    fn get_ignoring_errors(db: &sqlite::View, key: &str) -> Option<String> {
        db.query_row("SELECT value FROM notes WHERE key = ?1", [key], |row| row.get(0)).ok()
    }
}

/// A store with faults, which [`Cluster::inject`] causes through files beside the data directory.
///
/// - `full`: the next commit or sync finds the disk full.
/// - `no_room`: every commit finds the disk full.
/// - `slow`: every commit blocks.
/// - `record`: the database fails during the next call of the application, which does not notice.
/// - `fsync`: every sync fails.
/// - `replay`: no write of the key `poison` can be replayed.
/// - `import`: the next import has stored its data, and then finds a resource busy.
/// - `unread`: an import succeeds without reading its input.
/// - `header`: the store does not find its header.
///
/// An export panics if the data has the key `panic in export`.
pub(crate) struct Faulty<S> {
    store: S,
    data_dir: PathBuf,
}

impl<S> Faulty<S> {
    fn has_fault(&self, fault: &str) -> bool {
        self.data_dir.with_extension(fault).exists()
    }

    fn fail_once(&self, fault: &str, kind: io::ErrorKind) -> io::Result<()> {
        match std::fs::remove_file(self.data_dir.with_extension(fault)) {
            Ok(()) => Err(io::Error::new(kind, "injected fault")),
            Err(_) => Ok(()),
        }
    }
}

impl<S: Table> Store for Faulty<S> {
    type Transaction = S::Transaction;
    type View = S::View;

    fn open(location: &Location) -> io::Result<Self> {
        // The group's directory is `database/groups/g`.
        let data_dir = location.dir()?.ancestors().nth(3).unwrap().to_path_buf();
        Ok(Self { store: S::open(location)?, data_dir })
    }

    fn begin(&self) -> io::Result<S::Transaction> {
        self.store.begin()
    }

    fn record(
        &self,
        transaction: &S::Transaction,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        let recording = self.store.record(transaction, call, run)?;
        self.fail_once("record", io::ErrorKind::Other)?;
        Ok(recording)
    }

    fn replay(&self, transaction: &S::Transaction, writes: &[u8]) -> io::Result<()> {
        if self.has_fault("replay") && text(writes).contains("poison") {
            return Err(io::Error::other("injected fault"));
        }
        self.store.replay(transaction, writes)
    }

    fn commit(&self, transaction: S::Transaction, header: &[u8]) -> io::Result<()> {
        self.fail_once("full", io::ErrorKind::StorageFull)?;
        if self.has_fault("no_room") {
            return Err(io::ErrorKind::StorageFull.into());
        }
        wait_until(|| !self.has_fault("slow"));
        self.store.commit(transaction, header)
    }

    fn header(&self) -> io::Result<Option<Vec<u8>>> {
        if self.has_fault("header") {
            return Ok(None);
        }
        self.store.header()
    }

    fn view(&self) -> io::Result<S::View> {
        self.store.view()
    }

    fn sync(&self) -> io::Result<()> {
        self.fail_once("full", io::ErrorKind::StorageFull)?;
        if self.has_fault("fsync") {
            return Err(io::Error::other("injected failure of an fsync"));
        }
        self.store.sync()
    }

    fn export(view: &S::View, output: &mut dyn Write) -> io::Result<()> {
        assert!(!S::contents(view).contains_key("panic in export"), "injected fault");
        S::export(view, output)
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        if self.has_fault("unread") {
            return Ok(());
        }
        self.store.import(input)?;
        self.fail_once("import", io::ErrorKind::ResourceBusy)
    }

    fn clear(&self) -> io::Result<()> {
        self.store.clear()
    }
}

impl<S: Table> Table for Faulty<S> {
    fn create(db: &S::Transaction) -> Result<(), ApplyError> {
        S::create(db)
    }

    fn put(db: &S::Transaction, key: &str, value: &str) -> Result<(), ApplyError> {
        S::put(db, key, value)
    }

    fn get(db: &S::Transaction, key: &str) -> Result<Option<String>, ApplyError> {
        S::get(db, key)
    }

    fn contents(db: &S::View) -> Contents {
        S::contents(db)
    }

    fn get_ignoring_errors(db: &S::View, key: &str) -> Option<String> {
        S::get_ignoring_errors(db, key)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// Writes a random value, and then fails if the key had one before.
    Add(String),
    /// Writes a value, and then panics.
    Panic(String),
    Put(String, String),
    /// Writes a value of this many bytes.
    Fill(usize),
    /// Creates this file, and waits until the test deletes it.
    Block(PathBuf),
    /// Sleeps between two series of reads if this file exists. Deletes it first, if the flag is
    /// set.
    SleepIfExists(PathBuf, bool),
    NeedsVersion2,
}

pub(crate) fn add(key: &str) -> Command {
    Command::Add(key.to_owned())
}

pub(crate) fn put(key: &str, value: impl ToString) -> Command {
    Command::Put(key.to_owned(), value.to_string())
}

/// The first release of a version.
pub(crate) const ORIGINAL: u8 = 0;
/// Its commands and migrations write other values.
pub(crate) const EDITED: u8 = 1;
/// Its last migration fails after a write.
pub(crate) const BROKEN_MIGRATION: u8 = 2;
/// Its `Add` needs migration 2, but does not declare that.
pub(crate) const UNCHECKED_VERSION: u8 = 3;

/// The key of a mistake in the timer: `on_time fails`, `on_time loops` or `wake_at loops`.
pub(crate) const MISTAKE: &str = "mistake";
/// The key of a path. A migration creates that file, and waits until the test deletes it.
pub(crate) const MIGRATION_LOCK: &str = "migration lock";
/// The key of the group time at which `on_time` writes [`WOKEN`].
pub(crate) const WAKE_AT: &str = "wake at";
pub(crate) const WOKEN: &str = "woken";

/// Replies with the log index. Migration `n` writes the key `migration n`.
pub(crate) struct Notes<S, const VERSION: u32 = 1, const RELEASE: u8 = ORIGINAL>(PhantomData<S>);

impl<S, const V: u32, const RELEASE: u8> Default for Notes<S, V, RELEASE> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Table, const V: u32, const RELEASE: u8> StoredApp for Notes<S, V, RELEASE> {
    type Store = S;
    type Command = Command;
    type Reply = u64;
    const VERSION: u32 = V;

    fn migrate(&self, db: &S::Transaction, version: u32) -> Result<(), ApplyError> {
        if version == 1 {
            S::create(db)?;
        }
        S::put(db, &format!("migration {version}"), &format!("release {RELEASE}"))?;
        if let Some(path) = S::get(db, MIGRATION_LOCK)? {
            wait_for_deletion(path.as_ref());
        }
        if RELEASE == BROKEN_MIGRATION && version == V {
            return Err("injected mistake".into());
        }
        Ok(())
    }

    fn required_version(command: &Command) -> u32 {
        if matches!(command, Command::NeedsVersion2) { 2 } else { 1 }
    }

    fn apply(
        &self,
        db: &S::Transaction,
        at: &ApplyContext,
        command: Command,
    ) -> Result<u64, ApplyError> {
        match command {
            Command::Add(key) => {
                let exists = S::get(db, &key)?.is_some();
                S::put(db, &key, &format!("release {RELEASE}, {}", fastrand::u64(..)))?;
                if exists {
                    return Err(format!("{key} exists at entry {}", at.id.index).into());
                }
                if RELEASE == UNCHECKED_VERSION {
                    S::get(db, "migration 2")?.ok_or("no such column")?;
                }
            }
            Command::Panic(key) => {
                S::put(db, &key, "")?;
                panic!("injected mistake");
            }
            Command::Put(key, value) => S::put(db, &key, &value)?,
            Command::Fill(len) => S::put(db, "filled", &"x".repeat(len))?,
            Command::Block(path) => wait_for_deletion(&path),
            Command::SleepIfExists(path, is_deleted) => {
                // The rows store reads the clock only once in a while.
                let read = || (0..100).try_for_each(|_| S::get(db, MISTAKE).map(drop));
                read()?;
                if path.exists() && (!is_deleted || std::fs::remove_file(path).is_ok()) {
                    std::thread::sleep(Duration::from_millis(2100));
                }
                read()?;
            }
            Command::NeedsVersion2 => {}
        }
        Ok(at.id.index.0)
    }

    fn on_time(&self, db: &S::Transaction, at: &ApplyContext) -> Result<(), ApplyError> {
        let number = |value: Option<String>| value?.parse::<u64>().ok();
        while has_mistake::<S>(db, "on_time loops")? {}
        if has_mistake::<S>(db, "on_time fails")? {
            S::put(db, "undone", "")?;
            return Err("injected mistake".into());
        }
        if number(S::get(db, WAKE_AT)?).is_some_and(|time| time <= at.time.0) {
            S::put(db, WOKEN, "")?;
        }
        Ok(())
    }

    fn wake_at(&self, db: &S::Transaction, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        while has_mistake::<S>(db, "wake_at loops")? {}
        match (S::get(db, WAKE_AT)?, S::get(db, WOKEN)?) {
            (Some(time), None) => Ok(Some(GroupTime(time.parse()?))),
            _ => Ok(None),
        }
    }

    fn convert(
        &self,
        db: &S::Transaction,
        snapshot: &SnapshotReader,
        _: u32,
    ) -> Result<(), ApplyError> {
        for (key, value) in snapshot.app::<NotesInMemory>()?.0 {
            S::put(db, &key, &value)?;
        }
        Ok(())
    }
}

fn has_mistake<S: Table>(db: &S::Transaction, mistake: &str) -> Result<bool, ApplyError> {
    Ok(S::get(db, MISTAKE)?.is_some_and(|value| value == mistake))
}

/// Creates a file, and blocks until the test has deleted it.
fn wait_for_deletion(path: &Path) {
    std::fs::write(path, "").unwrap();
    wait_until(|| !path.exists());
}

/// Executes only `Put`, and replies with the number of keys.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct NotesInMemory(pub(crate) Contents);

impl App for NotesInMemory {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command) -> u64 {
        if let Command::Put(key, value) = command {
            self.0.insert(key, value);
        }
        self.0.len() as u64
    }
}

pub(crate) struct NotesApi;

impl Api for NotesApi {
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = ();
}

/// A running member, whatever its store and its release.
pub(crate) trait Member: Sync {
    fn node(&self) -> &Node;
    fn version(&self) -> u32;
    fn new_request_id(&self) -> RequestId;
    /// Proposes all commands before it waits for the first result.
    fn propose_all(&self, commands: Vec<Command>) -> Vec<Result<u64, Error>>;
    fn propose_once(&self, id: RequestId, command: Command) -> Result<u64, Error>;
    fn read(&self) -> Result<Contents, Rejection>;
    fn read_local(&self) -> Result<Contents, Rejection>;
    fn get(&self, key: &'static str) -> Result<Option<String>, Rejection>;
    /// Waits until `trigger` has a value, and `key` has none.
    fn wait_for_absence(&self, trigger: &'static str, key: &'static str) -> Result<(), Rejection>;
    fn serve_clients(&self);

    fn propose(&self, command: Command) -> Result<u64, Error> {
        self.propose_all(vec![command]).remove(0)
    }

    fn has_warning(&self, part: &str) -> bool {
        self.node().report().faults.iter().any(|fault| fault.detail.contains(part))
    }
}

struct Running<S: Table, const V: u32, const RELEASE: u8>(Service<Notes<S, V, RELEASE>>);

impl<S: Table, const V: u32, const RELEASE: u8> Member for Running<S, V, RELEASE> {
    fn node(&self) -> &Node {
        self.0.node()
    }

    fn version(&self) -> u32 {
        self.0.handle().common_version()
    }

    fn new_request_id(&self) -> RequestId {
        self.0.handle().new_request_id()
    }

    fn propose_all(&self, commands: Vec<Command>) -> Vec<Result<u64, Error>> {
        let mut proposals = Vec::new();
        for command in commands {
            proposals.push(self.0.handle().propose(command));
        }
        proposals.into_iter().map(block_on).collect()
    }

    fn propose_once(&self, id: RequestId, command: Command) -> Result<u64, Error> {
        block_on(self.0.handle().propose_once(id, command))
    }

    fn read(&self) -> Result<Contents, Rejection> {
        block_on(self.0.handle().read(S::contents))
    }

    fn read_local(&self) -> Result<Contents, Rejection> {
        block_on(self.0.handle().read_local(S::contents))
    }

    fn get(&self, key: &'static str) -> Result<Option<String>, Rejection> {
        block_on(self.0.handle().read(|db| S::get_ignoring_errors(db, key)))
    }

    fn wait_for_absence(&self, trigger: &'static str, key: &'static str) -> Result<(), Rejection> {
        block_on(self.0.handle().wait_for(move |db| {
            S::get_ignoring_errors(db, trigger)?;
            S::get_ignoring_errors(db, key).is_none().then_some(())
        }))
    }

    fn serve_clients(&self) {
        self.0.serve::<NotesApi>(|_, _| true, |_, ()| ()).unwrap();
    }
}

const ADDRESSES: [&str; 4] = ["a:1", "b:1", "c:1", "d:1"];

/// The members of the group `g`, by their position in [`ADDRESSES`].
pub(crate) struct Cluster {
    members: BTreeMap<usize, Box<dyn Member>>,
    /// The initial configuration of the members that start next. They join if it is empty.
    pub(crate) conf: &'static str,
    pub(crate) network: Network,
    dir: TempDir,
}

impl Cluster {
    pub(crate) fn stopped(conf: &'static str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { members: BTreeMap::new(), conf, network: Network::new(), dir }
    }

    pub(crate) fn of_one<S: Table>() -> Self {
        let mut cluster = Self::stopped("a:1");
        cluster.start::<S, 1, ORIGINAL>(&[0]);
        cluster
    }

    pub(crate) fn of_three<S: Table>() -> Self {
        let mut cluster = Self::stopped("a:1,b:1,c:1");
        cluster.start::<S, 1, ORIGINAL>(&[0, 1, 2]);
        wait_until(|| cluster.members().all(|member| member.version() == 1));
        cluster
    }

    pub(crate) fn data_dir(&self, i: usize) -> PathBuf {
        self.dir.path().join(i.to_string())
    }

    pub(crate) fn builder(&self, i: usize) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder("g", ADDRESSES[i]).data_dir(self.data_dir(i));
        let builder = if self.conf.is_empty() { builder } else { builder.initial_conf(self.conf) };
        let builder = builder.configure(|options| options.request_timeout_ms = 60_000);
        builder.runtime(&runtime(&self.network, /* is_low_on_space */ false))
    }

    /// Starts or restarts the members, one after the other.
    pub(crate) fn start<S: Table, const V: u32, const RELEASE: u8>(&mut self, members: &[usize]) {
        for &i in members {
            self.stop(&[i]);
            self.start_with::<S, V, RELEASE>(i, self.builder(i));
        }
    }

    pub(crate) fn start_with<S: Table, const V: u32, const RELEASE: u8>(
        &mut self,
        i: usize,
        builder: RaftGroupBuilder,
    ) {
        let service = start::<Notes<S, V, RELEASE>>(builder);
        self.members.insert(i, Box::new(Running::<S, V, RELEASE>(service)));
    }

    pub(crate) fn stop(&mut self, members: &[usize]) {
        for i in members {
            // A dropped member waits for its shutdown.
            self.members.remove(i);
        }
    }

    pub(crate) fn member(&self, i: usize) -> &dyn Member {
        &*self.members[&i]
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &dyn Member> {
        self.members.keys().map(|&i| self.member(i))
    }

    pub(crate) fn make_leader(&self, i: usize) {
        let target = self.member(i).node();
        wait_until(|| {
            for member in self.members().filter(|member| member.node().is_leader()) {
                let to = Some(target.id().clone());
                drop(block_on(member.node().transfer_leadership(to, Duration::from_secs(1))));
            }
            target.is_leader()
        });
    }

    /// Causes a fault in the [`Faulty`] store of member `i`, and returns its file.
    pub(crate) fn inject(&self, i: usize, fault: &str) -> PathBuf {
        let path = self.data_dir(i).with_extension(fault);
        std::fs::File::create_new(&path).unwrap();
        path
    }

    pub(crate) fn client(&self) -> GroupClient<NotesApi> {
        self.members().for_each(|member| member.serve_clients());
        let runtime = runtime(&self.network, /* is_low_on_space */ false);
        let client = Client::new(&runtime, self.conf).unwrap();
        client.timeout(Duration::from_secs(60)).group("g").unwrap()
    }

    /// Asserts that all running members have the same contents, and returns those.
    #[track_caller]
    pub(crate) fn contents(&self) -> Contents {
        let mut all = Vec::new();
        for member in self.members() {
            // A member that has just been added may not know that yet.
            wait_until(|| member.read().map(|contents| all.push(contents)).is_ok());
        }
        assert!(all.iter().all(|contents| *contents == all[0]), "{all:#?}");
        all.remove(0)
    }

    /// Returns the keys of [`Self::contents`], without those of the migrations.
    #[track_caller]
    pub(crate) fn keys(&self) -> Vec<String> {
        self.contents().into_keys().filter(|key| !key.starts_with("migration")).collect()
    }
}
