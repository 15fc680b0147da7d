//! A member that writes without a pause, to indexes that depend on the version of SQLite.
//!
//! Usage: `upgraded_member ME PEERS DIR [BACKUP]`. Prints `ok` or the error for each command, and
//! shuts down at the end of its input.
#![allow(clippy::print_stdout, reason = "the test reads the output")]

use std::error::Error;
use std::io::{self, Read};
use std::time::Duration;
use std::{env, thread};

use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp, block_on};
use jraft_db::sqlite::{Sqlite, Transaction};

/// SQLite 3.51 converts a number to text with 15 digits, and later versions with up to 17.
const SCHEMA: &str = "
    CREATE TABLE items(id INTEGER PRIMARY KEY, price REAL, text TEXT);
    CREATE INDEX by_rounded ON items(round(price, 2));
    CREATE INDEX by_digits ON items(CAST(price AS TEXT));
    CREATE INDEX with_many_digits ON items(price) WHERE length(price) > 17;
    CREATE VIRTUAL TABLE search USING fts5(text, content = items, content_rowid = id);
    CREATE VIRTUAL TABLE ranges USING rtree(id, low, high);
    CREATE TRIGGER added AFTER INSERT ON items BEGIN
        INSERT INTO search(rowid, text) VALUES(new.id, new.text);
        INSERT INTO ranges VALUES(new.id, new.price, new.price * 2);
    END;
    CREATE TRIGGER removed AFTER DELETE ON items BEGIN
        INSERT INTO search(search, rowid, text) VALUES('delete', old.id, old.text);
        DELETE FROM ranges WHERE id = old.id;
    END";
const ITEMS: u32 = 2000;

struct Shop;

impl StoredApp for Shop {
    type Store = Sqlite;
    type Command = u32;
    type Reply = ();

    fn migrate(&self, db: &Transaction, _: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(SCHEMA)?)
    }

    /// Replaces the item with this ID.
    fn apply(&self, db: &Transaction, _: &ApplyContext, id: u32) -> Result<(), ApplyError> {
        let words: Vec<String> = (0..20).map(|_| format!("wörd{}", fastrand::u32(..500))).collect();
        db.execute("DELETE FROM items WHERE id = ?1", [id])?;
        let item = (id, fastrand::f64() * 100.0, words.join(" "));
        db.execute("INSERT INTO items VALUES(?1, ?2, ?3)", item)?;
        if id.is_multiple_of(200) {
            db.execute_batch("ANALYZE")?;
        }
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [me, peers, dir, backup @ ..] = &arguments[..] else {
        return Err("usage: upgraded_member ME PEERS DIR [BACKUP]".into());
    };
    let mut builder = RaftGroupService::builder("shop", &**me).initial_conf(&**peers).data_dir(dir);
    if let [backup] = backup {
        builder = builder.recover_from(backup);
    }
    let service = block_on(builder.start_stored(Shop))?;

    let handle = service.handle().clone();
    thread::spawn(move || {
        loop {
            match block_on(handle.propose(fastrand::u32(..ITEMS))) {
                Ok(()) => println!("ok"),
                Err(error) => println!("failed: {error}"),
            }
            thread::sleep(Duration::from_millis(2));
        }
    });
    io::stdin().read_to_end(&mut Vec::new())?;
    Ok(block_on(service.shutdown())?)
}
