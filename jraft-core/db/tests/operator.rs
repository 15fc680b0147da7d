//! What an operator sees of a group on SQLite, and repairs with SQL.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use jraft_core::admin::{CliService, SqlResult, SqlValue};
use jraft_core::internal::health::{Inventory, assess_group};
use jraft_core::internal::{CliServiceExt, StoppedDirectory};
use jraft_core::memory::Network;
use jraft_core::status::{GroupHealth, ProblemKind};
use jraft_core::store::Location;
use jraft_core::{ApplyContext, ApplyError, Configuration, Error, GroupId, RaftError};
use jraft_core::{RaftGroupBuilder, RaftGroupService, Rejection, StoredApp, block_on};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::{Sqlite, Transaction, rusqlite};
use jraft_test_support::files::member_dir;
use jraft_test_support::logs::Messages;
use tempfile::TempDir;

use crate::groups::{Service, runtime};
use crate::notes::Cluster;
use crate::support::{assert_contains, wait_until};

const MEMBERS: [&str; 3] = ["a:1", "b:1", "c:1"];
const TIME_LIMIT: Duration = Duration::from_secs(60);

/// An application whose commands are SQL. Its function `bucket` divides by `divisor`.
struct Prices<const VERSION: u32> {
    divisor: i64,
}

impl<const V: u32> StoredApp for Prices<V> {
    type Store = Sqlite;
    type Command = String;
    type Reply = ();
    const VERSION: u32 = V;

    fn open(&self, location: &Location) -> io::Result<Sqlite> {
        let divisor = self.divisor;
        Sqlite::open_with(location, move |db| {
            let flags = FunctionFlags::SQLITE_DETERMINISTIC;
            db.create_scalar_function("bucket", 1, flags, move |call| {
                Ok(call.get::<i64>(0)? / divisor)
            })?;
            db.create_scalar_function("sleep_ms", 1, flags, |call| {
                std::thread::sleep(Duration::from_millis(call.get::<u32>(0)?.into()));
                Ok(0)
            })
        })
    }

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(match version {
            1 => "CREATE TABLE prices(id INTEGER PRIMARY KEY, cents INT NOT NULL)",
            _ => "CREATE UNIQUE INDEX by_cents ON prices(cents)",
        })?)
    }

    fn apply(&self, db: &Transaction, _: &ApplyContext, sql: String) -> Result<(), ApplyError> {
        Ok(db.execute_batch(&sql)?)
    }
}

/// Three members with version `V`, and their operator.
struct Group<const V: u32> {
    members: BTreeMap<&'static str, Service<Prices<V>>>,
    network: Network,
    cli: CliService,
    dir: TempDir,
}

fn name() -> GroupId {
    "g".parse().unwrap()
}

fn conf() -> Configuration {
    MEMBERS.join(",").parse().unwrap()
}

impl Group<1> {
    fn new() -> Self {
        let network = Network::new();
        let cli = CliService::new(&runtime(&network, /* is_low_on_space */ false));
        let dir = tempfile::tempdir().unwrap();
        Self { members: BTreeMap::new(), network, cli, dir }.restart_all(/* divisor */ 10)
    }
}

impl<const V: u32> Group<V> {
    fn builder(&self, address: &str) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder("g", address).initial_conf(conf());
        let builder = builder.data_dir(member_dir(self.dir.path(), address));
        let builder = builder.configure(|options| options.request_timeout_ms = 60_000);
        builder.runtime(&runtime(&self.network, /* is_low_on_space */ false))
    }

    fn restart(&mut self, address: &'static str, divisor: i64) {
        self.members.remove(address);
        self.members.insert(address, Service::start(self.builder(address), Prices { divisor }));
    }

    fn restart_all<const NEXT: u32>(self, divisor: i64) -> Group<NEXT> {
        let Self { members, network, cli, dir } = self;
        drop(members);
        let mut group = Group { members: BTreeMap::new(), network, cli, dir };
        MEMBERS.into_iter().for_each(|address| group.restart(address, divisor));
        group
    }

    fn make_leader(&self, address: &str) {
        wait_until(|| {
            drop(block_on(self.cli.transfer_leader(
                &name(),
                &conf(),
                Some(&address.parse().unwrap()),
            )));
            self.members[address].node().is_leader()
        });
    }

    fn query(&self, script: &str) -> Result<SqlResult, Rejection> {
        block_on(self.cli.query_sql(&name(), &conf(), script, TIME_LIMIT))
    }

    fn write(&self, script: &str) -> Result<SqlResult, Error> {
        block_on(self.cli.write_sql(&name(), &conf(), script, TIME_LIMIT))
    }

    fn value(&self, query: &str) -> SqlValue {
        self.query(query).unwrap().tables[0].rows[0][0].clone()
    }

    fn has_equal_hashes(&self) -> bool {
        block_on(self.cli.check_hash(&name(), &conf())).is_ok_and(|check| check.is_consistent())
    }

    fn health(&self) -> GroupHealth {
        let inventory = Inventory::new(Some(name()));
        let inventory = block_on(self.cli.discover(inventory, conf().peers(), TIME_LIMIT));
        assess_group(&inventory, &inventory.groups[&name()], /* previous */ None)
    }

    fn has_problem(&self, part: &str) -> bool {
        self.health().problems.iter().any(|problem| problem.details.concat().contains(part))
    }
}

#[test]
fn deepest_nesting_fits_into_stack() {
    let group = Group::new();
    let like = |wildcards: u32| {
        let text = format!("printf('%.*c', {wildcards}, 'a')");
        format!("SELECT {text} LIKE replace({text}, 'a', '%a')")
    };
    let sum = |terms: usize| format!("SELECT 1{}", " + 0".repeat(terms - 1));
    for (deepest, too_deep, error) in [
        (like(25_000), like(25_001), "pattern too complex"),
        (sum(1000), sum(1001), "maximum depth 1000"),
    ] {
        assert_eq!(group.value(&deepest), SqlValue::Integer(1));
        group.write(&format!("INSERT INTO prices(cents) {deepest}")).unwrap();
        assert_contains(group.query(&too_deep).unwrap_err(), error);
    }
    wait_until(|| group.has_equal_hashes());
}

#[test]
fn script_takes_effect_on_all_members_or_on_none() {
    let group = Group::new();
    let script = "BEGIN; INSERT INTO prices VALUES(1, 5), (2, 7); CREATE TABLE t(a);
                  UPDATE prices SET cents = 6 WHERE id = 1 RETURNING cents AS new; COMMIT";
    let result = group.write(script).unwrap();
    assert_eq!(result.changes, 3);
    assert_eq!(result.tables[0].columns, ["new"]);
    assert_eq!(result.tables[0].rows, [[SqlValue::Integer(6)]]);

    for (script, expected) in [
        ("DELETE FROM prices; INSERT INTO prices VALUES(1, NULL)", "statement 2, `INSERT"),
        ("SELECT 1;\nDELETE FROM prices \0 WHERE false", "line 2 has a zero byte"),
        ("DELETE FROM prices; ROLLBACK", "undoes the whole script"),
        ("SELECT 1; BEGIN; DELETE FROM prices;", "statement 2 begins a transaction that has no"),
        ("SELECT '\u{a0}' /* \u{a0} */; CREATE TABLE u(a\u{a0}INT)", "INT)`: it has U+00A0"),
        ("SELECT 1 \u{2018}a\u{2019}", "U+2018"),
        ("BEGIN; DELETE FROM prices; /* COMMIT;", "has no COMMIT"),
        ("BEGIN; DELETE FROM prices; BEGIN; SELECT 1; COMMIT", "statement 1 begins"),
        ("DELETE FROM prices; ATTACH ':memory:' AS other", "ATTACH"),
        ("DELETE FROM prices RETURNING zeroblob(20000)", "the result exceeds 63 KiB"),
    ] {
        let error = group.write(script).unwrap_err();
        assert!(error.is_rejected(), "{error}");
        assert_contains(error, expected);
    }
    assert_eq!(group.value("SELECT sum(cents) FROM prices"), SqlValue::Integer(13));
    wait_until(|| group.has_equal_hashes());
    let engine = format!("SQLite {}", rusqlite::version());
    assert!(
        group.health().members.iter().all(|member| member.database_engine == Some(engine.clone()))
    );
}

/// The output of `.dump` in SQLite 3.53. Rows precede their parents.
const DUMP: &str = "
    PRAGMA foreign_keys=OFF;
    BEGIN TRANSACTION;
    CREATE TABLE line(id INTEGER PRIMARY KEY, invoice REFERENCES invoice ON DELETE CASCADE);
    INSERT INTO line VALUES(1,7);
    CREATE TABLE invoice(id INTEGER PRIMARY KEY AUTOINCREMENT, next REFERENCES invoice);
    INSERT INTO invoice VALUES(7,8);
    INSERT INTO invoice VALUES(8,NULL);
    ANALYZE sqlite_schema;
    INSERT INTO sqlite_stat1 VALUES('line','by_invoice','1 1');
    ANALYZE sqlite_schema;
    INSERT INTO sqlite_stat4 VALUES('line','by_invoice','1 1','0 0','0 0',x'03010907');
    PRAGMA writable_schema=ON;
    CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
    DELETE FROM sqlite_sequence;
    INSERT INTO sqlite_sequence VALUES('invoice',20);
    CREATE INDEX by_invoice ON line(invoice);
    PRAGMA writable_schema=OFF;
    COMMIT;";

#[test]
fn dump_of_sqlite3_loads_and_foreign_keys_are_enforced_again() {
    let group = Group::new();
    let assert_enforced = || {
        let error = group.write("INSERT INTO line VALUES(2, 99)").unwrap_err();
        assert_contains(error, "FOREIGN KEY constraint failed");
    };
    group.write(DUMP).unwrap();
    assert_enforced();
    assert_eq!(group.value("SELECT stat FROM sqlite_stat1"), SqlValue::Text("1 1".to_owned()));
    let result = group.write("INSERT INTO invoice DEFAULT VALUES RETURNING id").unwrap();
    assert_eq!(result.tables[0].rows, [[SqlValue::Integer(21)]]);

    for (script, expected) in [
        ("PRAGMA foreign_keys=OFF; DELETE FROM invoice", "table line violates its foreign key"),
        ("PRAGMA foreign_keys=OFF; DROP TABLE invoice", "table line violates its foreign key"),
        ("PRAGMA foreign_keys=OFF; SELECT absent", "no such column"),
        ("BEGIN; PRAGMA foreign_keys=OFF; DROP TABLE invoice; COMMIT", "before BEGIN"),
        (
            "PRAGMA writable_schema=ON; INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)\
             VALUES('table','s','s',0,'CREATE VIRTUAL TABLE s USING fts5(text)')",
            "`jraft-admin sqlite-to-backup`",
        ),
    ] {
        assert_contains(group.write(script).unwrap_err(), expected);
        assert_enforced();
    }

    // SQLite's procedure to alter a table must not cascade, and the statements around it must.
    let script = "
        INSERT INTO line VALUES(2, 21), (3, 8); DELETE FROM invoice WHERE id = 21;
        PRAGMA foreign_keys = OFF; BEGIN;
        CREATE TABLE new(id INTEGER PRIMARY KEY); INSERT INTO new SELECT id FROM invoice;
        DROP TABLE invoice; ALTER TABLE new RENAME TO invoice;
        COMMIT; PRAGMA foreign_keys = ON;
        DELETE FROM invoice WHERE id = 8";
    group.write(script).unwrap();
    assert_eq!(group.value("SELECT group_concat(id) FROM line"), SqlValue::Text("1".to_owned()));
    group.write("PRAGMA foreign_keys = OFF; DELETE FROM prices").unwrap();
    group.write("DELETE FROM invoice").unwrap();
    assert_eq!(group.value("SELECT count(*) FROM line"), SqlValue::Integer(0));
    wait_until(|| group.has_equal_hashes());
}

#[test]
fn log_has_the_index_of_a_script_and_none_of_its_literals() {
    let mut group = Group::new();
    let log = Messages::default();
    group.members.clear();
    for (address, divisor) in MEMBERS.into_iter().zip([10, 10, 100]) {
        let builder = group.builder(address).logger(log.logger());
        group.members.insert(address, Service::start(builder, Prices { divisor }));
    }
    group.make_leader("a:1");
    let committed = || group.members["a:1"].node().status().committed.0;
    let committed_before = committed();
    group.write("INSERT INTO prices VALUES(1, 50) RETURNING 'secret'").unwrap();
    let line = log.wait_for("has changed 1 rows, at log index ");
    let (_, rest) = line.split_once("at log index ").unwrap();
    let index: u64 = rest.split(' ').next().unwrap().parse().unwrap();
    // The status is published after the response, and the leader may append entries of its own.
    assert!(index > committed_before, "{line}");
    wait_until(|| committed() >= index);

    assert_contains(group.write("SELECT json_extract('1', 'secret')").unwrap_err(), "secret");
    let script = "DELETE FROM prices WHERE bucket(cents) = 5 OR id IN ('secret', \"secret\", 4242)";
    group.write(script).unwrap();
    log.wait_for("DELETE FROM prices WHERE bucket(cents) = ?");
    wait_until(|| log.containing("the SQL of request").len() == 3);
    assert_eq!(log.containing("writes with SQL").len(), 3);
    assert_eq!([log.containing("secret"), log.containing("4242)")].concat(), [""; 0]);
}

#[test]
fn query_returns_each_type_and_cannot_write() {
    let group = Group::new();
    let row = group.query("SELECT NULL, -1, 1.0, 'a', x'00ff'").unwrap().tables.remove(0).rows;
    let text = SqlValue::Text("a".to_owned());
    let blob = SqlValue::Blob(vec![0, 255]);
    assert_eq!(row, [[SqlValue::Null, SqlValue::Integer(-1), SqlValue::Real(1.0), text, blob]]);
    for script in ["SELECT 1; DELETE FROM prices", "ANALYZE", "DROP TABLE prices"] {
        assert_contains(group.query(script).unwrap_err(), "needs `--write`");
    }
    let long_error = group.query(&format!("SELECT {}", "a".repeat(900_000))).unwrap_err();
    assert!(long_error.to_string().len() < 2000);
}

#[test]
fn endless_script_fails_at_its_limits() {
    const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";
    let group = Group::new();
    assert_contains(group.query(&format!("{NUMBERS} SELECT i FROM n")).unwrap_err(), "1023 KiB");

    let count = format!("{NUMBERS} SELECT count(*) FROM n");
    let limit = Duration::from_millis(50);
    let query = block_on(group.cli.query_sql(&name(), &conf(), &count, limit));
    assert_contains(query.unwrap_err(), "time limit of 50ms");
    let write = block_on(group.cli.write_sql(&name(), &conf(), &count, limit));
    assert_contains(write.unwrap_err(), "time limit of 50ms (`--time-limit`)");
}

#[test]
fn sql_is_rejected_if_it_is_disabled_or_the_store_has_none() {
    let mut group = Group::new();
    group.members.clear();
    for address in MEMBERS {
        let builder = group.builder(address).configure(|options| options.disable_sql = true);
        group.members.insert(address, Service::start(builder, Prices { divisor: 10 }));
    }
    assert!(group.query("SELECT 1").unwrap_err().status().is(RaftError::EACCES));
    assert_contains(group.write("DELETE FROM prices").unwrap_err(), "`disable_sql`");

    let rows = Cluster::of_three::<jraft_db::rows::Rows>();
    let cli = CliService::new(&runtime(&rows.network, /* is_low_on_space */ false));
    let error = block_on(cli.write_sql(&name(), &conf(), "SELECT 1", TIME_LIMIT)).unwrap_err();
    assert_contains(error, "does not support SQL");
}

#[test]
fn one_update_repairs_the_row_on_which_a_migration_fails() {
    let group = Group::new();
    group.write("INSERT INTO prices VALUES(1, 5), (2, 5)").unwrap();
    let group: Group<2> = group.restart_all(/* divisor */ 10);
    wait_until(|| group.has_problem("the migration to version 2 failed"));

    group.write("UPDATE prices SET cents = 6 WHERE id = 2").unwrap();
    let follower = MEMBERS.into_iter().find(|member| !group.members[member].node().is_leader());
    group.make_leader(follower.unwrap());
    wait_until(|| group.members.values().all(|member| member.handle().common_version() == 2));
}

#[test]
fn group_serves_with_stale_index_and_rebuilds_it() {
    let group = Group::new();
    let script = "CREATE INDEX by_bucket ON prices(cents) WHERE bucket(cents) = 0;
                  INSERT INTO prices VALUES(1, 50)";
    group.write(script).unwrap();
    wait_until(|| group.has_equal_hashes());
    let group: Group<1> = group.restart_all(/* divisor */ 100);
    wait_until(|| group.has_equal_hashes());
    assert!(group.has_problem("the index by_bucket does not match its table"));

    let delete = || {
        block_on(group.members["a:1"].handle().propose("DELETE FROM prices WHERE id = 1".into()))
    };
    assert!(
        matches!(delete(), Err(Error::Command(error)) if error.message().contains("by_bucket"))
    );
    group.write("REINDEX by_bucket").unwrap();
    delete().unwrap();
    wait_until(|| group.has_equal_hashes() && group.health().problems.is_empty());
}

/// Follows `docs/tasks/divergence.md#automatic-repair`.
#[test]
fn followers_of_leader_that_differs_are_repaired_and_keep_their_rows() {
    let mut group = Group::new();
    group.write("INSERT INTO prices VALUES(1, 50)").unwrap();
    group.restart("a:1", /* divisor */ 100);
    group.make_leader("a:1");
    group.write("DELETE FROM prices WHERE bucket(cents) = 0").unwrap();
    for address in ["b:1", "c:1"] {
        let node = group.members[address].node();
        wait_until(|| node.report().has_fault(ProblemKind::Repaired));
        let snapshots = member_dir(group.dir.path(), address).join("snapshot");
        let dir = std::fs::read_dir(snapshots).unwrap().next().unwrap().unwrap().path();
        let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.filter(|name| name.to_str().unwrap().starts_with("diverged_")).count(), 1);
    }
    wait_until(|| group.has_equal_hashes() && group.health().problems.is_empty());
    assert_eq!(group.value("SELECT count(*) FROM prices"), SqlValue::Integer(0));
}

#[test]
fn member_that_has_halted_at_statement_gives_no_backup_until_it_has_applied_it() {
    let mut group = Group::new();
    group.write("INSERT INTO prices VALUES(1, 50)").unwrap();
    group.restart("c:1", /* divisor */ 100);
    group.make_leader("a:1");
    // The second repair waits for a minute.
    for kind in [ProblemKind::Repaired, ProblemKind::AwaitsRepair] {
        group.write("UPDATE prices SET cents = 50 + bucket(cents)").unwrap();
        wait_until(|| group.members["c:1"].node().report().has_fault(kind));
    }
    let dir = member_dir(group.dir.path(), "c:1");
    let backup_error = || {
        let stopped = StoppedDirectory::open(&dir, jraft_db::open_stopped).unwrap();
        StoppedDirectory::newest_replica(&mut [stopped], &name()).err()
    };
    group.members.clear();
    assert_contains(backup_error().unwrap().to_string(), "awaits a repair");

    let mut group: Group<1> = group.restart_all(/* divisor */ 10);
    wait_until(|| group.has_equal_hashes());
    group.members.clear();
    assert!(backup_error().is_none());
}

/// A call that takes 10 s otherwise counts as stuck. The index makes the leader replay the script.
#[test]
#[ignore = "takes half a minute"]
fn long_script_commits_without_an_election() {
    let group = Group::new();
    group.make_leader("a:1");
    let term = group.members["a:1"].node().status().term;
    let script = "CREATE INDEX by_price ON prices(cents);
                  WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 130)
                  INSERT INTO prices SELECT i, sleep_ms(100 + 0 * i) FROM n";
    assert_eq!(group.write(script).unwrap().changes, 130);
    assert_eq!(group.value("SELECT count(*) FROM prices"), SqlValue::Integer(130));
    assert_eq!(group.members["a:1"].node().status().term, term);
}
