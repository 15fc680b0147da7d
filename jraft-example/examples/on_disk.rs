//! Named counters in a redb database, whose state can exceed memory. Run these in three terminals:
//!
//! ```sh
//! cargo run --example on_disk -- 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/disk1
//! cargo run --example on_disk -- 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/disk2
//! cargo run --example on_disk -- 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 data/disk3
//! ```
//!
//! Type `apples 5` to add to a counter, `apples` to read it, and Ctrl-D to exit. After a restart or
//! a crash, a member continues from its database, and applies no command twice.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::{env::args, error::Error, io::stdin, sync::Arc};

use bytes::Bytes;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::task::RawHandle;
use jraft_core::{
    ApplyError, Entries, ForwardingStateMachine, LogIndex, Position, RaftGroupService,
    StateMachine, SyncState,
};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};

const COUNTERS: TableDefinition<&str, i64> = TableDefinition::new("counters");
const POSITION: TableDefinition<(), [u8; 32]> = TableDefinition::new("position");
/// The replies since the last checkpoint, by log index. Not part of the replicated state.
const REPLIES: TableDefinition<u64, i64> = TableDefinition::new("replies");

/// The state machine. A command is `[name, amount]` in JSON, and its reply is the new total.
pub struct Counters(pub Arc<Database>);

impl StateMachine for Counters {
    fn on_open(&mut self) -> Result<Option<Position>, ApplyError> {
        let transaction = self.0.begin_write()?;
        transaction.open_table(COUNTERS)?; // creates the table
        let stored = transaction.open_table(POSITION)?.get(())?.map(|bytes| bytes.value());
        transaction.commit()?;
        Ok(Some(stored.map_or(Ok(Position::NONE), |bytes| Position::from_bytes(&bytes))?))
    }

    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(Durability::None)?; // the Raft log is already durable
        let mut counters = transaction.open_table(COUNTERS)?;
        let mut replies = transaction.open_table(REPLIES)?;
        for entry in &mut *entries {
            let (name, amount): (String, i64) = serde_json::from_slice(entry.data())?;
            let total = counters.get(&*name)?.map_or(0, |old| old.value()).saturating_add(amount);
            counters.insert(&*name, total)?;
            replies.insert(entry.id().index.0, total)?;
            entry.reply(Bytes::from(total.to_string()));
        }
        drop((counters, replies));
        transaction.open_table(POSITION)?.insert((), entries.position().to_bytes())?;
        Ok(transaction.commit()?)
    }

    fn on_sync(&mut self, checkpoint: LogIndex) -> SyncState {
        let database = Arc::clone(&self.0);
        SyncState::new(move || {
            // A durable commit also persists all earlier ones.
            let mut transaction = database.begin_write()?;
            transaction.set_quick_repair(true); // opening after a crash need not scan the file
            transaction.open_table(REPLIES)?.retain_in(..=checkpoint.0, |_, _| false)?;
            Ok(transaction.commit()?)
        })
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let view = self.0.begin_read(); // not affected by later commands
        Some(SaveSnapshot::new(move |writer| {
            let mut file = writer.create("counters")?;
            for row in view?.open_table(COUNTERS)?.iter()? {
                let (name, total) = row?;
                serde_json::to_writer(&mut file, &(name.value(), total.value()))?;
            }
            Ok(())
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        // One transaction replaces everything. redb spills its pages to the file as it grows.
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(Durability::None)?;
        transaction.delete_table(COUNTERS)?;
        let mut counters = transaction.open_table(COUNTERS)?;
        for row in serde_json::Deserializer::from_reader(snapshot.open("counters")?).into_iter() {
            let (name, total): (String, i64) = row?;
            counters.insert(&*name, total)?;
        }
        drop(counters);
        transaction.open_table(POSITION)?.insert((), snapshot.position().to_bytes())?;
        Ok(transaction.commit()?)
    }
}

impl ForwardingStateMachine for Counters {
    fn stored_reply(&mut self, index: LogIndex) -> Option<Bytes> {
        let replies = self.0.begin_read().ok()?.open_table(REPLIES).ok()?;
        replies.get(index.0).ok()?.map(|total| total.value().to_string().into())
    }
}

async fn run(line: &str, group: &RawHandle, db: &Arc<Database>) -> Result<i64, Box<dyn Error>> {
    let Some((name, amount)) = line.split_once(' ') else {
        let database = Arc::clone(db);
        let view = group.read(move || database.begin_read()).await??; // linearizable
        return Ok(view.open_table(COUNTERS)?.get(line)?.map_or(0, |total| total.value()));
    };
    let command = serde_json::to_vec(&(name, amount.parse::<i64>()?))?;
    let id = group.new_request_id();
    let reply = match group.propose_once(id, &command).await {
        // A retry with the same ID never adds twice.
        Err(jraft_core::Error::Unknown(_)) => group.propose_once(id, &command).await,
        result => result,
    };
    Ok(serde_json::from_slice(&reply?)?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let [_, me, peers, data] =
        args().collect::<Vec<_>>().try_into().map_err(|_| "arguments: ME PEERS DATA_DIR")?;
    std::fs::create_dir_all(&data)?;
    let database = Arc::new(Database::create(format!("{data}/counters.redb"))?);
    let builder = RaftGroupService::builder("counters", me).initial_conf(peers);
    let builder = builder.data_dir(format!("{data}/raft"));
    let service = builder.start_forwarding(Counters(Arc::clone(&database))).await?;
    for line in stdin().lines() {
        match run(line?.trim(), service.handle(), &database).await {
            Ok(total) => println!("{total}"),
            Err(error) => println!("{error}"),
        }
    }
    service.shutdown().await?;
    Ok(())
}
