//! Simulates several versions of SQLite, of which a process can link only one.

use std::io::{self, BufRead, Write};

use jraft_core::ApplyError;
use jraft_core::store::{Call, Location, Recording, Store};
use jraft_db::sqlite::{Sqlite, Transaction, View};

/// SQLite in a version that has another hash than the other versions for the same rows.
pub(super) struct Engine<const VERSION: u32>(pub(super) Sqlite);

impl<const VERSION: u32> Store for Engine<VERSION> {
    type Transaction = Transaction;
    type View = View;

    fn engine(&self) -> Option<String> {
        Some(format!("SQLite {VERSION}"))
    }

    fn export_for_hash(view: &View, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(&VERSION.to_be_bytes())?;
        Sqlite::export_for_hash(view, output)
    }

    fn open(location: &Location) -> io::Result<Self> {
        Sqlite::open(location).map(Self)
    }

    fn begin(&self) -> io::Result<Transaction> {
        self.0.begin()
    }

    fn record(
        &self,
        transaction: &Transaction,
        call: &Call,
        run: &mut dyn FnMut() -> Result<(), ApplyError>,
    ) -> io::Result<Recording> {
        self.0.record(transaction, call, run)
    }

    fn replay(&self, transaction: &Transaction, writes: &[u8]) -> io::Result<()> {
        self.0.replay(transaction, writes)
    }

    fn replay_as_reference(&self, transaction: &Transaction, writes: &[u8]) -> io::Result<()> {
        self.0.replay_as_reference(transaction, writes)
    }

    fn commit(&self, transaction: Transaction, header: &[u8]) -> io::Result<()> {
        self.0.commit(transaction, header)
    }

    fn header(&self) -> io::Result<Option<Vec<u8>>> {
        self.0.header()
    }

    fn view(&self) -> io::Result<View> {
        self.0.view()
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn export(view: &View, output: &mut dyn Write) -> io::Result<()> {
        Sqlite::export(view, output)
    }

    fn import(&self, input: &mut dyn BufRead) -> io::Result<()> {
        self.0.import(input)
    }

    fn clear(&self) -> io::Result<()> {
        self.0.clear()
    }

    fn verify(view: &View) -> io::Result<()> {
        Sqlite::verify(view)
    }
}
