//! Keeps the state of a `StoredApp` in a database that `jraft-db` has no store for. This one is
//! redb, with one table from numbers to bytes.
//!
//! ```sh
//! cargo run --example redb_store      # checks the store, then writes a row and restarts
//! ```
//!
//! The leader *records* the writes of each command, and every member *replays* them. The
//! documentation of `Store` states what each method must guarantee, and `contract::check` tests it.
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::io::{self, BufRead, Write};

use jraft_core::store::{Call, Location, Recording, Store};
use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp};
use jraft_db::contract::{self, Fixture};
use redb::{Database, Durability, ReadOnlyTable, TableDefinition, WriteTransaction};
use redb::{ReadableDatabase, ReadableTable};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // In your own program, this is a test.
    contract::check::<Redb>(tempfile::tempdir()?.path());
    println!("the store keeps its contract");

    let me = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8081".to_owned());
    let dir = tempfile::tempdir()?;
    let start = || {
        let builder = RaftGroupService::builder("notes", me.as_str()).initial_conf(me.as_str());
        builder.data_dir(dir.path()).start_stored(Notes)
    };
    let service = start().await?;
    service.handle().propose((7, "buy milk".to_owned())).await?;
    service.shutdown().await?;

    // The node resumes from the database, and loads no snapshot.
    let service = start().await?;
    let note = service.handle().read(|view| Redb::get(view, 7)).await?;
    println!("after a restart, note 7 is {:?}", note.unwrap_or_default());
    service.shutdown().await?;
    Ok(())
}

/// Stores numbered notes.
struct Notes;

impl StoredApp for Notes {
    type Store = Redb;
    type Command = (u32, String);
    type Reply = ();

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        note: (u32, String),
    ) -> Result<(), ApplyError> {
        let (number, text) = note;
        db.put(number, text.as_bytes());
        Ok(())
    }
}

/// The database of one group.
struct Redb(Database);

/// Collects the writes of a call, and applies them when it succeeds. If the application could read,
/// its reads would have to look at `writes` first.
struct Transaction {
    redb: WriteTransaction,
    /// The rows that the current call has written, in the format of an export.
    writes: RefCell<Vec<u8>>,
    max_bytes: Cell<usize>,
}

impl Transaction {
    fn put(&self, key: u32, value: &[u8]) {
        if !self.is_too_large() {
            write_row(&mut *self.writes.borrow_mut(), key, value).expect("a vector cannot fail");
        }
    }

    fn is_too_large(&self) -> bool {
        self.writes.borrow().len() > self.max_bytes.get()
    }
}

impl Store for Redb {
    type Transaction = Transaction;
    type View = ReadOnlyTable<u32, &'static [u8]>;

    fn open(location: &Location) -> io::Result<Self> {
        let store = Self(Database::create(location.dir()?.join("store.redb")).map_err(io_error)?);
        // Read transactions cannot create the tables.
        create_tables_and_commit(store.begin()?.redb)?;
        Ok(store)
    }

    fn begin(&self) -> io::Result<Transaction> {
        let mut redb = self.0.begin_write().map_err(io_error)?;
        redb.set_durability(Durability::None).map_err(io_error)?;
        Ok(Transaction { redb, writes: RefCell::default(), max_bytes: Cell::default() })
    }

    fn record(
        &self,
        transaction: &Transaction,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        transaction.max_bytes.set(call.max_bytes);
        let mut result = run();
        if transaction.is_too_large() {
            result = Err(ApplyError::new("its writes do not fit into a log entry"));
        }
        let writes = transaction.writes.take();
        if let Err(error) = result {
            return Ok(Recording::Failed(error));
        }
        self.replay(transaction, &writes)?;
        Ok(Recording::Writes(writes))
    }

    fn replay(&self, transaction: &Transaction, mut writes: &[u8]) -> io::Result<()> {
        insert_rows(&transaction.redb, &mut writes)
    }

    fn commit(&self, transaction: Transaction, header: &[u8]) -> io::Result<()> {
        let mut table = transaction.redb.open_table(HEADER).map_err(io_error)?;
        table.insert((), header).map_err(io_error)?;
        drop(table);
        transaction.redb.commit().map_err(io_error)
    }

    fn header(&self) -> io::Result<Option<Vec<u8>>> {
        let table = self.0.begin_read().map_err(io_error)?.open_table(HEADER).map_err(io_error)?;
        let header = table.get(()).map_err(io_error)?;
        Ok(header.map(|header| header.value().to_vec()))
    }

    fn view(&self) -> io::Result<Self::View> {
        self.0.begin_read().map_err(io_error)?.open_table(DATA).map_err(io_error)
    }

    fn sync(&self) -> io::Result<()> {
        // A durable commit also persists all earlier commits.
        self.0.begin_write().map_err(io_error)?.commit().map_err(io_error)
    }

    fn export(view: &Self::View, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&MAGIC.to_be_bytes())?;
        for row in view.iter().map_err(io_error)? {
            let (key, value) = row.map_err(io_error)?;
            write_row(output, key.value(), value.value())?;
        }
        Ok(())
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        if read_u32(input)? != MAGIC {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a redb store export"));
        }
        let transaction = self.begin()?.redb;
        insert_rows(&transaction, input)?;
        transaction.commit().map_err(io_error)
    }

    fn clear(&self) -> io::Result<()> {
        let transaction = self.begin()?.redb;
        transaction.delete_table(DATA).map_err(io_error)?;
        transaction.delete_table(HEADER).map_err(io_error)?;
        create_tables_and_commit(transaction)
    }
}

/// Lets `contract::check` write and read rows.
impl Fixture for Redb {
    type Store = Self;

    fn put(transaction: &Transaction, key: u32, value: &str) {
        transaction.put(key, value.as_bytes());
    }

    fn get(view: &<Self as Store>::View, key: u32) -> Option<String> {
        let value = view.get(key).expect("the database must be readable")?;
        Some(String::from_utf8_lossy(value.value()).into_owned())
    }
}

fn create_tables_and_commit(transaction: WriteTransaction) -> io::Result<()> {
    transaction.open_table(DATA).map_err(io_error)?;
    transaction.open_table(HEADER).map_err(io_error)?;
    transaction.commit().map_err(io_error)
}

fn write_row(output: &mut dyn Write, key: u32, value: &[u8]) -> io::Result<()> {
    output.write_all(&key.to_be_bytes())?;
    output.write_all(&(value.len() as u32).to_be_bytes())?;
    output.write_all(value)
}

fn insert_rows(transaction: &WriteTransaction, input: &mut dyn BufRead) -> io::Result<()> {
    let mut table = transaction.open_table(DATA).map_err(io_error)?;
    while !input.fill_buf()?.is_empty() {
        let key = read_u32(input)?;
        let mut value = vec![0; read_u32(input)? as usize];
        input.read_exact(&mut value)?;
        table.insert(key, value.as_slice()).map_err(io_error)?;
    }
    Ok(())
}

fn read_u32(input: &mut dyn BufRead) -> io::Result<u32> {
    let mut bytes = [0; 4];
    input.read_exact(&mut bytes)?;
    Ok(u32::from_be_bytes(bytes))
}

fn io_error(error: impl Into<redb::Error>) -> io::Error {
    // Never `StorageFull`: redb must be reopened after an I/O error, so a retry would fail.
    io::Error::other(error.into())
}

const DATA: TableDefinition<u32, &[u8]> = TableDefinition::new("data");
const HEADER: TableDefinition<(), &[u8]> = TableDefinition::new("header");
const MAGIC: u32 = u32::from_be_bytes(*b"redb");
