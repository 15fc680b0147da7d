//! The IDs of an outbox in SQL do not repeat after a recovery.

use std::collections::BTreeSet;

use jraft_core::memory::Network;
use jraft_core::snapshot::SnapshotReader;
use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp, block_on};
use jraft_db::sqlite::{FileOptions, Sqlite, Transaction, backup_to_file, file_to_backup};
use jraft_test_support::files::copy_dir;
use tempfile::tempdir;

use crate::bank::InMemory;
use crate::groups::{Service, back_up, runtime, single, start};

/// The table is that of `docs/develop/commands.md`, with a constraint that an import must load.
const SCHEMA: &str = "
    CREATE TABLE outbox(
        position INTEGER PRIMARY KEY AUTOINCREMENT,
        token INTEGER NOT NULL DEFAULT (jraft_fencing_token()),
        mail TEXT CHECK(token <= jraft_fencing_token()));
    CREATE TABLE orders(item);
    CREATE TRIGGER thank AFTER INSERT ON orders BEGIN
        INSERT INTO outbox(mail) VALUES('thank you'), ('invoice');
    END";

/// Adds two mails for each order.
#[derive(Default)]
struct Shop;

impl StoredApp for Shop {
    type Store = Sqlite;
    type Command = ();
    type Reply = ();

    const VERSION: u32 = 2;

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(if version == 1 { SCHEMA } else { "INSERT INTO orders VALUES(1)" })?)
    }

    fn apply(&self, db: &Transaction, context: &ApplyContext, (): ()) -> Result<(), ApplyError> {
        db.execute("INSERT INTO orders VALUES(1)", [])?;
        let token: i64 = db.query_row("SELECT max(token) FROM outbox", [], |row| row.get(0))?;
        assert_eq!(token.cast_unsigned(), context.id.fencing_token());
        Ok(())
    }

    fn convert(&self, db: &Transaction, _: &SnapshotReader, _: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("INSERT INTO orders VALUES(1)")?)
    }
}

/// Places `orders`, and returns how many mails in the outbox are new to a receiver.
fn deliver(service: &Service<Shop>, orders: usize, seen: &mut BTreeSet<String>) -> usize {
    let proposals: Vec<_> = (0..orders).map(|_| service.handle().propose(())).collect();
    for proposal in proposals {
        block_on(proposal).unwrap();
    }
    let read = service.handle().try_read(|db| {
        let query = "SELECT token || '-' || position AS id, mail FROM outbox ORDER BY position";
        db.prepare(query)?.query_map([], |row| row.get(0))?.collect::<Result<Vec<String>, _>>()
    });
    block_on(read).unwrap().into_iter().filter(|id| seen.insert(id.clone())).count()
}

#[test]
fn receiver_discards_only_duplicates_after_restore() {
    let dir = tempdir().unwrap();
    let path = |name| dir.path().join(name);
    let runtime = runtime(&Network::new(), /* is_low_on_space */ false);
    let mut seen = BTreeSet::new();
    let service = start::<Shop>(single(path("first")).runtime(&runtime));
    assert_eq!(deliver(&service, 1, &mut seen), 4);
    back_up(&runtime, "a:1", &path("backup")).unwrap();
    assert_eq!(deliver(&service, 50, &mut seen), 100);
    service.stop();

    let options = FileOptions::default();
    let version = backup_to_file(path("backup"), path("file"), &options).unwrap();
    file_to_backup(path("file"), path("from file"), version, &options).unwrap();
    for (name, backup) in [("second", "backup"), ("third", "backup"), ("fourth", "from file")] {
        let service = start::<Shop>(single(path(name)).recover_from(path(backup)));
        assert_eq!(deliver(&service, 75, &mut seen), 150, "{name}");
    }
}

#[test]
fn receiver_discards_only_duplicates_after_forced_configuration() {
    let dir = tempdir().unwrap();
    let runtime = runtime(&Network::new(), /* is_low_on_space */ false);
    let start_member = |address: &str, name: &str| {
        let builder = RaftGroupService::builder("g", address).initial_conf("a:1,b:1");
        let builder = builder.configure(|options| options.request_timeout_ms = 60_000);
        start::<Shop>(builder.runtime(&runtime).data_dir(dir.path().join(name)))
    };
    let mut seen = BTreeSet::new();
    let members = [start_member("a:1", "a"), start_member("b:1", "b")];
    assert_eq!(deliver(&members[0], 1, &mut seen), 4);
    // The other member has computed the same tokens.
    assert_eq!(deliver(&members[1], 0, &mut seen), 0);
    drop(members);
    copy_dir(&dir.path().join("a"), &dir.path().join("behind"));
    let members = [start_member("a:1", "a"), start_member("b:1", "b")];
    assert_eq!(deliver(&members[0], 50, &mut seen), 100);
    drop(members);

    let survivor = start_member("a:1", "behind");
    block_on(survivor.node().reset_peers("a:1".parse().unwrap())).unwrap();
    assert_eq!(deliver(&survivor, 75, &mut seen), 150);
}

#[test]
fn conversion_has_token_of_its_backup() {
    let [old, new] = [(); 2].map(|()| tempdir().unwrap());
    let service = block_on(single(&old).start_app(InMemory::default())).unwrap();
    block_on(service.handle().propose(crate::bank::Command::Reward)).unwrap();
    let last = block_on(service.node().snapshot()).unwrap();
    let backup = old.path().join(format!("snapshot/1-g/snapshot_{}", last.index));

    let mut seen = BTreeSet::new();
    deliver(&start::<Shop>(single(&new).recover_from(backup)), 0, &mut seen);
    let expected = (1..=4).map(|position| format!("{}-{position}", last.fencing_token()));
    assert_eq!(seen, expected.collect());
    block_on(service.shutdown()).unwrap();
}
