//! Runs the contract suite on a minimal redb store that uses only the public API.

use std::io::{self, BufRead, Write};

use jraft_core::store::{Location, MetadataChange, Store};
use jraft_db::contract::{self, Fixture};
use redb::{Database, Durability, ReadOnlyTable, TableDefinition, WriteTransaction};
use redb::{ReadableDatabase, ReadableTable};

#[test]
fn redb_store_satisfies_the_contract() {
    contract::check::<Redb>(tempfile::tempdir().unwrap().path());
}

struct Redb(Database);

impl Store for Redb {
    type Transaction = WriteTransaction;
    type View = ReadOnlyTable<u32, &'static [u8]>;

    fn open(location: &Location) -> io::Result<Self> {
        let store = Self(Database::create(location.dir()?.join("store.redb")).map_err(io_error)?);
        // Read transactions cannot create the tables.
        create_tables_and_commit(store.begin()?)?;
        Ok(store)
    }

    fn begin(&self) -> io::Result<WriteTransaction> {
        let mut transaction = self.0.begin_write().map_err(io_error)?;
        transaction.set_durability(Durability::None).map_err(io_error)?;
        Ok(transaction)
    }

    fn commit(&self, transaction: WriteTransaction, metadata: &MetadataChange) -> io::Result<()> {
        let mut table = transaction.open_table(METADATA).map_err(io_error)?;
        table.retain_in(metadata.delete.clone(), |_, _| false).map_err(io_error)?;
        for (key, value) in &metadata.put {
            table.insert(key, value.as_slice()).map_err(io_error)?;
        }
        drop(table);
        transaction.commit().map_err(io_error)
    }

    fn metadata(&self, min_key: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        let table =
            self.0.begin_read().map_err(io_error)?.open_table(METADATA).map_err(io_error)?;
        let entry = table.range(min_key..).map_err(io_error)?.next().transpose();
        Ok(entry.map_err(io_error)?.map(|(key, value)| (key.value(), value.value().to_vec())))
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
            output.write_all(&key.value().to_be_bytes())?;
            output.write_all(&(value.value().len() as u32).to_be_bytes())?;
            output.write_all(value.value())?;
        }
        Ok(())
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        if read_u32(input)? != MAGIC {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a redb store export"));
        }
        let transaction = self.begin()?;
        let mut table = transaction.open_table(DATA).map_err(io_error)?;
        while !input.fill_buf()?.is_empty() {
            let key = read_u32(input)?;
            let mut value = vec![0; read_u32(input)? as usize];
            input.read_exact(&mut value)?;
            table.insert(key, value.as_slice()).map_err(io_error)?;
        }
        drop(table);
        transaction.commit().map_err(io_error)
    }

    fn clear(&self) -> io::Result<()> {
        let transaction = self.begin()?;
        transaction.delete_table(DATA).map_err(io_error)?;
        transaction.delete_table(METADATA).map_err(io_error)?;
        create_tables_and_commit(transaction)
    }
}

impl Fixture for Redb {
    type Store = Self;

    fn put(transaction: &WriteTransaction, key: u32, value: &str) {
        transaction.open_table(DATA).unwrap().insert(key, value.as_bytes()).unwrap();
    }

    fn get(view: &<Self as Store>::View, key: u32) -> Option<String> {
        Some(String::from_utf8(view.get(key).unwrap()?.value().to_vec()).unwrap())
    }
}

fn create_tables_and_commit(transaction: WriteTransaction) -> io::Result<()> {
    transaction.open_table(DATA).map_err(io_error)?;
    transaction.open_table(METADATA).map_err(io_error)?;
    transaction.commit().map_err(io_error)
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
const METADATA: TableDefinition<u64, &[u8]> = TableDefinition::new("metadata");
const MAGIC: u32 = u32::from_be_bytes(*b"redb");
