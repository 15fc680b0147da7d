//! The model as an `App`, as a `StateMachine`, and in the rows store.

use std::sync::{Arc, Mutex};

use jraft_cluster::{BoxError, InDatabase, Replica, Sharded};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{App, ApplyContext, ApplyError, Entries, StateMachine, StoredApp};
use jraft_db::rows::{Rows, Transaction, View};
use serde::{Deserialize, Serialize};

use super::model::{Calls, Command, Contents, Reply, Stamp};

/// The application version. It is not the default, so that a format must record it.
pub(crate) const VERSION: u32 = 2;

fn stamp_of(context: &ApplyContext) -> Stamp {
    Stamp { time_ms: context.time.0.cast_signed(), token: context.id.index.0.cast_signed() }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InMemory {
    pub(crate) contents: Contents,
    #[serde(skip)]
    stamp: Option<Stamp>,
}

impl App for InMemory {
    type Command = Command;
    type Reply = Reply;
    const VERSION: u32 = VERSION;

    fn on_time(&mut self, context: &ApplyContext) {
        self.stamp = Some(stamp_of(context));
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.contents.apply(command, self.stamp.expect("`on_time` precedes each command"))
    }
}

impl Sharded for InMemory {
    type State = jraft_cluster::InMemory;
    type Api = Calls;

    async fn query(replica: Replica<Self>, (): ()) -> Result<Contents, BoxError> {
        Ok(replica.read_local(|app| app.contents.clone()).await?)
    }
}

/// Its entries are JSON, and its snapshots have two files.
#[derive(Clone, Default)]
pub(crate) struct Raw(pub(crate) Arc<Mutex<Contents>>);

impl StateMachine for Raw {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            let stamp = Stamp { time_ms: 0, token: entry.id().index.0.cast_signed() };
            let reply = self.0.lock().unwrap().apply(serde_json::from_slice(entry.data())?, stamp);
            entry.reply(reply);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let contents = self.0.lock().unwrap().clone();
        Some(SaveSnapshot::new(move |writer| {
            writer.write("items", &serde_json::to_vec(&contents.items)?)?;
            Ok(writer.write("more/counters", &serde_json::to_vec(&contents.counters)?)?)
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let items = serde_json::from_slice(&snapshot.read("items")?)?;
        let counters = serde_json::from_slice(&snapshot.read("more/counters")?)?;
        *self.0.lock().unwrap() = Contents { items, counters, ..Contents::default() };
        Ok(())
    }
}

/// The prefixes of the keys. The values are JSON.
const COUNTER: &str = "counter/";
const ITEM: &str = "item/";

#[derive(Default)]
pub(crate) struct InRows;

impl StoredApp for InRows {
    type Store = Rows;
    type Command = Command;
    type Reply = Reply;
    const VERSION: u32 = VERSION;

    fn apply(
        &self,
        db: &Transaction,
        context: &ApplyContext,
        command: Command,
    ) -> Result<Reply, ApplyError> {
        let item_key = |key| format!("{ITEM}{key}");
        match command {
            Command::Put { key, item } => {
                let stamp = stamp_of(context);
                db.put(item_key(key), serde_json::to_vec(&(item, stamp))?);
                return Ok(Reply::Stamp(stamp));
            }
            Command::Increment(key) => {
                let key = format!("{COUNTER}{key}");
                let old: i64 = db.get(&key)?.map_or(Ok(0), |json| serde_json::from_slice(&json))?;
                db.put(key, serde_json::to_vec(&(old + 1))?);
                return Ok(Reply::Total(old + 1));
            }
            Command::Delete(key) => db.delete(item_key(key)),
            Command::DeleteRange(start, Some(end)) => {
                db.clear_range(item_key(start)..item_key(end))
            }
            Command::DeleteRange(start, None) => db.clear_range(item_key(start)..),
            Command::Sql(_) => {}
        }
        Ok(Reply::Done)
    }
}

pub(crate) fn read_rows(db: &View) -> Contents {
    let mut contents = Contents::default();
    for row in db.prefix("") {
        let (key, json) = row.unwrap();
        let key = str::from_utf8(&key).unwrap();
        if let Some(key) = key.strip_prefix(ITEM) {
            contents.items.insert(key.to_owned(), serde_json::from_slice(&json).unwrap());
        } else {
            let key = key.strip_prefix(COUNTER).unwrap();
            contents.counters.insert(key.to_owned(), serde_json::from_slice(&json).unwrap());
        }
    }
    contents
}

impl Sharded for InRows {
    type State = InDatabase;
    type Api = Calls;

    async fn query(replica: Replica<Self>, (): ()) -> Result<Contents, BoxError> {
        Ok(replica.read_local(read_rows).await?)
    }
}
