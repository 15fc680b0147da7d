//! A set of numbers, as each kind of application.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{
    App, ApplyContext, ApplyError, Entries, Node, RaftGroupBuilder, RaftGroupService, StartError,
    StateMachine, StoredApp,
};
use jraft_db::rows::{self, Rows};
use jraft_db::sqlite::{self, Sqlite};
use serde::{Deserialize, Serialize};

pub(super) type Numbers = BTreeSet<u32>;
/// A number, and a text that only makes the entry larger.
type Add = (u32, String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    StateMachine,
    App,
    Rows,
    Sqlite,
    /// The same with a second migration.
    MigratedSqlite,
}

pub(super) struct Member {
    pub(super) node: Node,
    /// The future returns whether the write was acknowledged.
    pub(super) add: Box<dyn Fn(Add) -> BoxFuture<'static, bool>>,
    pub(super) read: Box<dyn Fn() -> BoxFuture<'static, Numbers>>,
    pub(super) shutdown: BoxFuture<'static, ()>,
}

#[derive(Default, Serialize, Deserialize)]
struct InMemory(Numbers);

impl App for InMemory {
    type Command = Add;
    type Reply = ();

    fn apply(&mut self, (number, _): Add) {
        assert!(self.0.insert(number), "{number} is applied twice");
    }
}

#[derive(Clone, Default)]
struct Machine(Arc<Mutex<Numbers>>);

impl StateMachine for Machine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            assert!(self.0.lock().unwrap().insert(serde_json::from_slice::<Add>(entry.data())?.0));
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let json = serde_json::to_vec(&*self.0.lock().unwrap()).unwrap();
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("all #1/numbers%20.json", &json)?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        *self.0.lock().unwrap() =
            serde_json::from_slice(&snapshot.read("all #1/numbers%20.json")?)?;
        Ok(())
    }
}

struct InRows;

impl StoredApp for InRows {
    type Store = Rows;
    type Command = Add;
    type Reply = ();

    fn apply(&self, db: &rows::Transaction, _: &ApplyContext, add: Add) -> Result<(), ApplyError> {
        db.put(add.0.to_string(), ["\0zoë", &add.1].concat());
        Ok(())
    }
}

struct InSqlite<const VERSION: u32>;

impl<const VERSION: u32> StoredApp for InSqlite<VERSION> {
    const VERSION: u32 = VERSION;
    type Store = Sqlite;
    type Command = Add;
    type Reply = ();

    fn migrate(&self, db: &sqlite::Transaction, version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(match version {
            1 => "CREATE TABLE numbers(number INTEGER PRIMARY KEY, text, token DEFAULT (random()))",
            _ => "ALTER TABLE numbers ADD COLUMN note",
        })?)
    }

    fn apply(
        &self,
        db: &sqlite::Transaction,
        _: &ApplyContext,
        add: Add,
    ) -> Result<(), ApplyError> {
        db.execute("INSERT INTO numbers(number, text) VALUES(?1, ?2)", add)?;
        Ok(())
    }
}

fn read_sqlite(db: &sqlite::View) -> Numbers {
    let mut query = db.prepare("SELECT number FROM numbers").unwrap();
    query.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
}

fn read_rows(db: &rows::View) -> Numbers {
    db.prefix("").map(|row| str::from_utf8(&row.unwrap().0).unwrap().parse().unwrap()).collect()
}

macro_rules! member {
    ($service:expr, $read:expr) => {{
        let service = $service.await?;
        let (writer, reader) = (service.handle().clone(), service.handle().clone());
        Member {
            node: service.node().clone(),
            add: Box::new(move |add| writer.propose(add).map(|result| result.is_ok()).boxed()),
            read: Box::new(move || {
                let reader = reader.clone();
                async move { reader.read($read).await.unwrap() }.boxed()
            }),
            shutdown: async { service.shutdown().await.unwrap() }.boxed(),
        }
    }};
}

pub(super) async fn start(kind: Kind, builder: RaftGroupBuilder) -> Result<Member, StartError> {
    Ok(match kind {
        Kind::App => member!(builder.start_app(InMemory::default()), |app| app.0.clone()),
        Kind::Rows => member!(builder.start_stored(InRows), read_rows),
        Kind::Sqlite => member!(builder.start_stored(InSqlite::<1>), read_sqlite),
        Kind::MigratedSqlite => member!(builder.start_stored(InSqlite::<2>), read_sqlite),
        Kind::StateMachine => {
            let machine = Machine::default();
            of_machine(builder.start(machine.clone()).await?, machine)
        }
    })
}

fn of_machine(service: RaftGroupService, machine: Machine) -> Member {
    let (writer, reader) = (service.node().clone(), service.node().clone());
    Member {
        node: service.node().clone(),
        add: Box::new(move |add| {
            writer
                .propose::<()>(serde_json::to_vec(&add).unwrap())
                .map(|result| result.is_ok())
                .boxed()
        }),
        read: Box::new(move || {
            let machine = machine.clone();
            let read = move |index: Result<_, _>| index.map(|_| machine.0.lock().unwrap().clone());
            reader.read_index().map(read).map(Result::unwrap).boxed()
        }),
        shutdown: async { service.shutdown().await.unwrap() }.boxed(),
    }
}
