//! The records in the rows store, as MessagePack. Without Raft, they are in redb.

use std::hint::black_box;
use std::ops::Range;
use std::path::Path;

use jraft_cluster::{BoxError, InDatabase, Replica, Sharded};
use jraft_core::{ApplyContext, ApplyError, StoredApp};
use jraft_db::rows::{Rows, Transaction, View};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};

use super::{ABSENT_OWNER, Found, Plain, State};
use crate::calls::{Command, Query, Record, Records};

type Slice = &'static [u8];

const PLAIN_TABLE: TableDefinition<'_, Slice, Slice> = TableDefinition::new("rows");
/// The keys of the blobs follow those of the records.
const FIRST_BLOB_KEY: u64 = 1 << 63;

/// The rows of jraft or of redb.
trait Source {
    fn record(&self, key: [u8; 8]) -> Result<Option<Record>, BoxError>;
    fn records(&self, keys: Range<&[u8]>, keep: fn(&Record) -> bool) -> Found;
}

impl Source for View {
    fn record(&self, key: [u8; 8]) -> Result<Option<Record>, BoxError> {
        Ok(self.get(key)?.map(|value| rmp_serde::from_slice(&value)).transpose()?)
    }

    fn records(&self, keys: Range<&[u8]>, keep: fn(&Record) -> bool) -> Found {
        let mut found = Vec::new();
        for row in self.range(keys) {
            found.extend(Some(rmp_serde::from_slice(&row?.1)?).filter(keep));
        }
        Ok(found)
    }
}

struct Redb<'a, T>(&'a T);

impl<T: ReadableTable<Slice, Slice>> Source for Redb<'_, T> {
    fn record(&self, key: [u8; 8]) -> Result<Option<Record>, BoxError> {
        Ok(self.0.get(&key[..])?.map(|value| rmp_serde::from_slice(value.value())).transpose()?)
    }

    fn records(&self, keys: Range<&[u8]>, keep: fn(&Record) -> bool) -> Found {
        let mut found = Vec::new();
        for row in self.0.range(keys)? {
            found.extend(Some(rmp_serde::from_slice(row?.1.value())?).filter(keep));
        }
        Ok(found)
    }
}

/// Passes the rows of `command` to `put`. Returns the query for its reply, if it has one.
fn execute(
    command: Command,
    mut put: impl FnMut([u8; 8], &[u8]) -> Result<(), BoxError>,
) -> Result<Option<Query>, BoxError> {
    match command {
        Command::Put(records) => {
            for record in records {
                put(record.id.to_be_bytes(), &rmp_serde::to_vec(&record)?)?;
            }
        }
        Command::PutBlob(key, blob) => put((FIRST_BLOB_KEY + key).to_be_bytes(), &blob)?,
        Command::Take(ids) => return Ok(Some(Query::Range(ids))),
    }
    Ok(None)
}

fn find(source: &impl Source, query: Query) -> Found {
    let scan = |ids: Range<u64>, keep| {
        source.records(&ids.start.to_be_bytes()[..]..&ids.end.to_be_bytes()[..], keep)
    };
    match query {
        Query::Get(id) => Ok(Vec::from_iter(source.record(id.to_be_bytes())?)),
        Query::Range(ids) => scan(ids, |_| true),
        Query::Search => scan(0..FIRST_BLOB_KEY, |record| record.owner.contains(ABSENT_OWNER)),
    }
}

#[derive(Default)]
pub(crate) struct InRows;

impl StoredApp for InRows {
    type Store = Rows;
    type Command = Command;
    type Reply = Vec<Record>;

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        command: Command,
    ) -> Result<Vec<Record>, ApplyError> {
        let put = |key, value: &[u8]| {
            db.put(key, value);
            Ok(())
        };
        let reply = execute(command, put)
            .and_then(|query| query.map_or_else(|| Ok(Vec::new()), |query| find(&**db, query)));
        reply.map_err(|error| ApplyError::new(error.to_string()))
    }
}

impl Sharded for InRows {
    type State = InDatabase;
    type Api = Records;

    async fn query(replica: Replica<Self>, query: Query) -> Found {
        replica.read_local(|db| find(db, query)).await?
    }
}

impl State for InRows {
    const EXECUTIONS: u32 = 4;

    fn answer(db: &View, query: Query) -> Found {
        find(db, query)
    }

    fn plain(dir: &Path) -> Result<Box<dyn Plain>, BoxError> {
        Ok(Box::new(Database::create(dir.join("plain.redb"))?))
    }
}

impl Plain for Database {
    fn execute(&mut self, commands: Vec<Command>) -> Result<(), BoxError> {
        let mut transaction = self.begin_write()?;
        transaction.set_durability(Durability::None)?;
        let mut table = transaction.open_table(PLAIN_TABLE)?;
        for command in commands {
            let put = |key: [u8; 8], value: &[u8]| Ok(table.insert(&key[..], value).map(drop)?);
            if let Some(query) = execute(command, put)? {
                black_box(find(&Redb(&table), query)?);
            }
        }
        drop(table);
        Ok(transaction.commit()?)
    }

    fn answer(&mut self, queries: Vec<Query>) -> Result<(), BoxError> {
        let table = self.begin_read()?.open_table(PLAIN_TABLE)?;
        for query in queries {
            black_box(find(&Redb(&table), query)?);
        }
        Ok(())
    }
}
