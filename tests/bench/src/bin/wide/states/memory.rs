//! The records in an `App`.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::path::Path;

use bytes::Bytes;
use jraft_cluster::{BoxError, InMemory, Replica, Sharded};
use jraft_core::App;
use serde::{Deserialize, Serialize};

use super::{ABSENT_OWNER, Found, Plain, State};
use crate::calls::{Command, Query, Record, Records};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InMap {
    records: BTreeMap<u64, Record>,
    blobs: BTreeMap<u64, Bytes>,
}

impl InMap {
    fn find(&self, query: Query) -> Vec<Record> {
        match query {
            Query::Get(id) => self.records.get(&id).into_iter().cloned().collect(),
            Query::Range(ids) => self.records.range(ids).map(|(_, found)| found.clone()).collect(),
            Query::Search => {
                let is_match = |record: &&Record| record.owner.contains(ABSENT_OWNER);
                self.records.values().filter(is_match).cloned().collect()
            }
        }
    }
}

impl App for InMap {
    type Command = Command;
    type Reply = Vec<Record>;

    fn apply(&mut self, command: Command) -> Vec<Record> {
        match command {
            Command::Put(records) => {
                self.records.extend(records.into_iter().map(|record| (record.id, record)));
            }
            Command::PutBlob(key, blob) => drop(self.blobs.insert(key, blob)),
            Command::Take(ids) => return self.find(Query::Range(ids)),
        }
        Vec::new()
    }
}

impl Sharded for InMap {
    type State = InMemory;
    type Api = Records;

    async fn query(replica: Replica<Self>, query: Query) -> Found {
        Ok(replica.read_local(|map| map.find(query)).await?)
    }
}

impl State for InMap {
    const EXECUTIONS: u32 = 3;

    fn answer(map: &Self, query: Query) -> Found {
        Ok(map.find(query))
    }

    fn plain(_dir: &Path) -> Result<Box<dyn Plain>, BoxError> {
        Ok(Box::new(Self::default()))
    }
}

impl Plain for InMap {
    fn execute(&mut self, commands: Vec<Command>) -> Result<(), BoxError> {
        commands.into_iter().for_each(|command| drop(black_box(self.apply(command))));
        Ok(())
    }

    fn answer(&mut self, queries: Vec<Query>) -> Result<(), BoxError> {
        queries.into_iter().for_each(|query| drop(black_box(self.find(query))));
        Ok(())
    }
}
