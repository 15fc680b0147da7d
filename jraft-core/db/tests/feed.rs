//! A cursor of the change feed stays valid in a group, and expires in a restore.

use std::fs;
use std::time::Duration;

use jraft_core::admin::CliService;
use jraft_core::backup::Target;
use jraft_core::memory::Network;
use jraft_core::{ApplyContext, ApplyError, RaftGroupService, StoredApp, block_on};
use jraft_db::sqlite::feed::{self, Change, Cursor, FeedError, Keep, Page};
use jraft_db::sqlite::{FileOptions, Sqlite, Transaction, backup_to_file, file_to_backup};
use jraft_test_support::files::member_dir;
use tempfile::tempdir;

use crate::groups::{Service, runtime, single};

/// Its commands are SQL. Version 2 adds a column.
struct Orders<const VERSION: u32>;

impl<const V: u32> StoredApp for Orders<V> {
    type Store = Sqlite;
    type Command = String;
    type Reply = ();
    const VERSION: u32 = V;

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        db.execute_batch(match version {
            1 => "CREATE TABLE orders(id INTEGER PRIMARY KEY)",
            _ => "ALTER TABLE orders ADD COLUMN item DEFAULT 'tea'",
        })?;
        Ok(feed::capture(db, "orders", Keep::rows(100))?)
    }

    fn apply(&self, db: &Transaction, _: &ApplyContext, sql: String) -> Result<(), ApplyError> {
        Ok(db.execute_batch(&sql)?)
    }
}

fn add_order<const V: u32>(member: &Service<Orders<V>>) {
    block_on(member.handle().propose("INSERT INTO orders DEFAULT VALUES".into())).unwrap();
}

fn end<const V: u32>(member: &Service<Orders<V>>) -> Cursor {
    block_on(member.handle().try_read(feed::end)).unwrap()
}

fn next<const V: u32>(member: &Service<Orders<V>>, cursor: Cursor) -> Result<Page, FeedError> {
    block_on(member.handle().wait_for(move |db| feed::after(db, cursor, 1).transpose())).unwrap()
}

fn inserted_id(page: &Page) -> i64 {
    let [Change::Insert { new, .. }] = &page.changes[..] else { panic!("{page:?}") };
    new.get("id").unwrap()
}

#[test]
fn cursor_survives_failover_repair_and_migration() {
    const MEMBERS: [&str; 3] = ["a:1", "b:1", "c:1"];
    let dir = tempdir().unwrap();
    let network = Network::new();
    let builder = |address: &str| {
        let builder = RaftGroupService::builder("g", address).initial_conf(MEMBERS.join(","));
        let builder = builder.configure(|options| options.request_timeout_ms = 60_000);
        let runtime = runtime(&network, /* is_low_on_space */ false);
        builder.data_dir(member_dir(dir.path(), address)).runtime(&runtime)
    };
    let mut members =
        Vec::from(MEMBERS.map(|address| Service::start(builder(address), Orders::<1>)));
    let cursor = end(&members[0]);
    add_order(&members[0]);

    let leader = members.iter().position(|member| member.node().is_leader()).unwrap_or(0);
    members.remove(leader).stop();
    fs::remove_dir_all(member_dir(dir.path(), MEMBERS[leader])).unwrap();
    let cli = CliService::new(&runtime(&network, /* is_low_on_space */ false));
    let group = "g".parse().unwrap();
    let conf = MEMBERS.join(",").parse().unwrap();
    let script = "INSERT INTO orders VALUES(7)";
    block_on(cli.write_sql(&group, &conf, script, Duration::from_secs(60))).unwrap();

    let repaired = Service::start(builder(MEMBERS[leader]), Orders::<1>);
    let first = next(&repaired, cursor).unwrap();
    let second = next(&members[0], first.cursor).unwrap();
    assert_eq!([inserted_id(&first), inserted_id(&second)], [1, 7]);

    crate::support::wait_until(|| repaired.node().report().is_ready());
    drop((members, repaired));
    let members = MEMBERS.map(|address| Service::start(builder(address), Orders::<2>));
    let reset = next(&members[2], second.cursor).unwrap();
    assert_eq!(reset.changes, [Change::Reset { table: "orders".into() }]);
}

#[test]
fn cursor_after_backup_expires_in_restore() {
    let dir = tempdir().unwrap();
    let network = Network::new();
    let new_runtime = || runtime(&network, /* is_low_on_space */ false);
    let original =
        Service::start(single(dir.path().join("a")).runtime(&new_runtime()), Orders::<1>);
    add_order(&original);
    let in_backup = end(&original);
    let backup = dir.path().join("backup");
    let target = block_on(Target::create(&new_runtime(), &backup)).unwrap();
    block_on(target.download_group(&"g".parse().unwrap(), &"a:1".parse().unwrap())).unwrap();
    block_on(target.complete()).unwrap();
    add_order(&original);
    let lost = end(&original);
    original.stop();

    let [file, converted] = ["file", "converted"].map(|name| dir.path().join(name));
    backup_to_file(&backup, &file, &FileOptions::default()).unwrap();
    file_to_backup(&file, &converted, /* version */ 1, &FileOptions::default()).unwrap();
    for backup in [backup, converted] {
        let builder = single(backup.with_extension("data")).recover_from(&backup);
        let restored = Service::start(builder, Orders::<1>);
        assert!(matches!(next(&restored, lost), Err(FeedError::Expired(_))));
        // The feed now has a change with the same number, and even the same row.
        add_order(&restored);
        add_order(&restored);
        assert!(matches!(next(&restored, lost), Err(FeedError::Expired(_))));
        assert_eq!(inserted_id(&next(&restored, in_backup).unwrap()), 2);
    }
}
