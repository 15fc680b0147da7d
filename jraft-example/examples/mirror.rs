//! Mirrors a replicated table into an ordinary SQLite file, through the change feed. Start it like
//! the README's counter, with the file as a fourth argument. Then type `tea 5` to set a stock, or
//! `tea 0` to remove it, and look at the file with `sqlite3 FILE 'SELECT * FROM stock'`.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "examples print their results")]
#![allow(clippy::disallowed_methods, reason = "the consumer has a thread of its own")]

use std::time::Duration;
use std::{env::args, error::Error, io::stdin, thread};

use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp, StoredHandle, block_on};
use jraft_db::sqlite::feed::{self, Change, Cursor, FeedError, Keep, Page};
use jraft_db::sqlite::rusqlite::{Connection, OptionalExtension};
use jraft_db::sqlite::{Query, Sqlite, Transaction, View};

type Result<T, E = Box<dyn Error>> = std::result::Result<T, E>;

struct Shop;

impl StoredApp for Shop {
    type Store = Sqlite;
    type Command = (String, u32); // an item and its amount
    type Reply = ();

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        db.execute_batch("CREATE TABLE stock(item TEXT PRIMARY KEY, amount INT)")?;
        feed::capture(db, "stock", Keep::rows(1_000_000))?;
        Ok(())
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        (item, amount): Self::Command,
    ) -> Result<(), ApplyError> {
        match amount {
            0 => db.execute("DELETE FROM stock WHERE item = ?1", [item])?,
            _ => db.execute("REPLACE INTO stock VALUES(?1, ?2)", (item, amount))?,
        };
        Ok(())
    }
}

/// The mirror stores its cursor in one transaction with its rows, so it applies each change once.
const MIRROR_SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS stock(item TEXT PRIMARY KEY, amount INT);
    CREATE TABLE IF NOT EXISTS position(id INTEGER PRIMARY KEY, cursor TEXT)";

/// Waits for changes, and applies them to `mirror`.
fn follow(shop: &StoredHandle<Shop>, mirror: &Connection) -> Result<()> {
    let Some(cursor) = load_cursor(mirror)? else { return copy_table(shop, mirror) };
    let next = shop.wait_for(move |db| feed::after(db, cursor, 500).transpose());
    let is_reset = |change: &Change| matches!(change, Change::Reset { .. });
    match block_on(next)? {
        Ok(page) if page.changes.iter().any(is_reset) => copy_table(shop, mirror),
        Ok(page) => apply_page(&page, mirror),
        Err(FeedError::Expired(_)) => copy_table(shop, mirror),
        Err(error) => Err(error.into()),
    }
}

fn copy_table(shop: &StoredHandle<Shop>, mirror: &Connection) -> Result<()> {
    let read = |db: &View| {
        let rows = db.query_all("SELECT item, amount FROM stock", [], |row| row.try_into())?;
        feed::end(db).map(|cursor| (rows, cursor))
    };
    let (rows, cursor): (Vec<(String, u32)>, _) = block_on(shop.try_read(read))?;

    let transaction = mirror.unchecked_transaction()?;
    mirror.execute("DELETE FROM stock", [])?;
    for row in rows {
        mirror.execute("INSERT INTO stock VALUES(?1, ?2)", row)?;
    }
    store_cursor(mirror, cursor)?;
    Ok(transaction.commit()?)
}

fn apply_page(page: &Page, mirror: &Connection) -> Result<()> {
    let transaction = mirror.unchecked_transaction()?;
    for change in &page.changes {
        if let Change::Update { old, .. } | Change::Delete { old, .. } = change {
            mirror.execute("DELETE FROM stock WHERE item = ?1", [old.get::<String>("item")?])?;
        }
        if let Change::Update { new, .. } | Change::Insert { new, .. } = change {
            let row: (String, u32) = (new.get("item")?, new.get("amount")?);
            mirror.execute("REPLACE INTO stock VALUES(?1, ?2)", row)?;
        }
    }
    store_cursor(mirror, page.cursor)?;
    Ok(transaction.commit()?)
}

fn load_cursor(mirror: &Connection) -> Result<Option<Cursor>> {
    let text = mirror.query_row("SELECT cursor FROM position", [], |row| row.get::<_, String>(0));
    Ok(text.optional()?.map(|text| text.parse()).transpose()?)
}

fn store_cursor(mirror: &Connection, cursor: Cursor) -> Result<()> {
    mirror.execute("REPLACE INTO position VALUES(1, ?1)", [cursor.to_string()])?;
    Ok(())
}

fn main() -> Result<()> {
    let arguments = args().collect::<Vec<_>>().try_into();
    let [_, me, peers, data, file] = arguments.map_err(|_| "ME PEERS DIR MIRROR_FILE")?;
    let mirror = Connection::open(file)?;
    mirror.execute_batch(MIRROR_SCHEMA)?;
    let builder = RaftGroupService::builder("shop", me).initial_conf(peers).data_dir(data);
    let service = block_on(builder.start_stored(Shop))?;

    let shop = service.handle().clone();
    thread::spawn(move || {
        loop {
            if let Err(error) = follow(&shop, &mirror) {
                eprintln!("the mirror is behind: {error}");
                thread::sleep(Duration::from_secs(1));
            }
        }
    });
    for line in stdin().lines() {
        match set_stock(service.handle(), line?.trim()) {
            Ok(amount) => println!("{amount}"),
            Err(error) => println!("{error}"),
        }
    }
    Ok(block_on(service.shutdown())?)
}

fn set_stock(shop: &StoredHandle<Shop>, line: &str) -> Result<u32> {
    let (item, amount) = line.split_once(' ').ok_or("type an item and an amount")?;
    let amount = amount.parse()?;
    block_on(shop.propose((item.to_owned(), amount)))?;
    Ok(amount)
}
