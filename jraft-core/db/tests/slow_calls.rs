//! What an operator learns about the slow, stuck and failed calls of a `StoredApp`.

use std::time::Duration;
use std::{fs, io, thread};

use jraft_core::admin::CliService;
use jraft_core::client::{Api, Client};
use jraft_core::memory::Network;
use jraft_core::status::{CallKind, SlowCall};
use jraft_core::status::{Check, ProblemKind};
use jraft_core::store::Location;
use jraft_core::{ApplyContext, ApplyError, Error, RaftGroupService, Runtime, StoredApp, block_on};
use jraft_db::rows::Rows;
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::{Sqlite, Transaction};
use jraft_test_support::logs::Messages;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::groups::Service;
use crate::notes::{self, Faulty, Notes};
use crate::support::{assert_contains, wait_until};

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";
const TIMEOUT: &str =
    "its SQL and Rust code exceeded the time limit of 1s (`evaluation_timeout_ms`)";

struct Scripts;

#[derive(Serialize, Deserialize)]
enum Command {
    Run(String),
    Insert(String),
    /// Runs SQL, and ignores its error.
    Ignore(String),
    /// Runs SQL, and returns another error in place of its own.
    Mask(String),
    Sleep,
}

impl StoredApp for Scripts {
    type Store = Sqlite;
    type Command = Command;
    type Reply = ();

    fn open(&self, location: &Location) -> io::Result<Sqlite> {
        Sqlite::open_with(location, |db| {
            db.create_scalar_function("sleep_ms", 1, FunctionFlags::SQLITE_DETERMINISTIC, |call| {
                thread::sleep(Duration::from_millis(call.get::<u32>(0)?.into()));
                Ok(0)
            })
        })
    }

    fn migrate(&self, db: &Transaction, _: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE t(a UNIQUE, b)")?)
    }

    fn apply(
        &self,
        db: &Transaction,
        _: &ApplyContext,
        command: Command,
    ) -> Result<(), ApplyError> {
        match command {
            Command::Run(sql) => db.execute_batch(&sql)?,
            Command::Insert(text) => {
                db.execute_batch("SELECT sleep_ms(15)")?;
                db.execute("INSERT INTO t VALUES(?1, sleep_ms(400))", [text])?;
                db.execute_batch("SELECT count(*) FROM t")?;
            }
            Command::Ignore(sql) => drop(db.execute_batch(&sql)),
            Command::Mask(sql) => db.execute_batch(&sql).map_err(|_| "no such user")?,
            Command::Sleep => thread::sleep(Duration::from_millis(150)),
        }
        Ok(())
    }
}

impl Api for Scripts {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type Answer = ();
}

struct Member<A: StoredApp> {
    service: Service<A>,
    runtime: Runtime,
    messages: Messages,
    dir: TempDir,
}

impl<A: StoredApp> Member<A> {
    fn start(app: A) -> Self {
        let messages = Messages::default();
        let mut options = jraft_core::option::RuntimeOptions::default();
        options.wal_segment_bytes = 1 << 20;
        options.min_free_disk_bytes = 0;
        let runtime = Runtime::builder().in_memory(&Network::new()).options(options);
        let runtime = runtime.logger(messages.logger()).build().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").runtime(&runtime);
        let builder = builder.data_dir(dir.path().join("member")).configure(|options| {
            options.request_timeout_ms = 60_000;
            options.evaluation_timeout_ms = 1000;
        });
        Self { service: Service::start(builder, app), runtime, messages, dir }
    }

    fn propose(&self, command: A::Command) -> Result<A::Reply, Error> {
        block_on(self.service.handle().propose(command))
    }

    /// Waits for a slow call, because the caller of a query that times out does not.
    fn slow_call(&self, kind: CallKind, name: &str) -> SlowCall {
        let find = || {
            let mut calls = self.service.node().metrics().calls.slowest.into_iter();
            calls.find(|call| call.kind == kind && call.name.ends_with(name))
        };
        wait_until(|| find().is_some());
        find().unwrap()
    }

    /// Runs an operator's script, and returns its error if it has one.
    fn sql(&self, kind: CallKind, script: &str, limit: Duration) -> Option<String> {
        let cli = CliService::new(&self.runtime);
        let group = "g".parse().unwrap();
        let conf = "a:1".parse().unwrap();
        let result = match kind {
            CallKind::Read => {
                block_on(cli.query_sql(&group, &conf, script, limit)).map_err(Error::from)
            }
            _ => block_on(cli.write_sql(&group, &conf, script, limit)),
        };
        result.err().map(|error| error.status().message().to_owned())
    }
}

#[test]
fn slow_command_is_reported_with_its_slowest_statement() {
    let member = Member::start(Scripts);
    member.propose(Command::Insert("secret".to_owned())).unwrap();
    let statement = "INSERT INTO t VALUES(?, sleep_ms(?))";
    assert_eq!(member.slow_call(CallKind::Command, "Insert").statement.unwrap(), statement);
    let histogram = &member.service.node().metrics().calls.commands["Insert"];
    assert!(histogram.count() == 1 && histogram.sum().as_millis() >= 400, "{histogram:?}");
    assert_contains(member.messages.wait_for("slow command"), statement);

    member.propose(Command::Sleep).unwrap();
    assert_eq!(member.slow_call(CallKind::Command, "Sleep").statement, None);
}

#[test]
fn slow_read_is_reported_even_if_it_bypasses_the_methods_of_the_view() {
    let member = Member::start(Scripts);
    let read = member.service.handle().try_read(|db| db.execute_batch("SELECT sleep_ms(150)"));
    block_on(read).unwrap();
    let call = member.slow_call(CallKind::Read, "bypasses_the_methods_of_the_view");
    assert_eq!(call.statement.unwrap(), "SELECT sleep_ms(?)");
    assert_contains(member.messages.wait_for("slow read"), "statement=SELECT sleep_ms(?)");
    assert_eq!(member.service.node().metrics().calls.reads[&call.name].count(), 1);
}

#[test]
fn statement_of_operator_is_reported_without_values_and_on_one_line() {
    let member = Member::start(Scripts);
    let script = "CREATE TABLE \"<script>\n\"(a);
        INSERT INTO \"<script>\n\" -- secret
        SELECT 'it''s secret' || x'5ec2e7' || 424242 || sleep_ms(300)
        WHERE 1 IS DISTINCT FROM \"secret\"";
    assert_eq!(member.sql(CallKind::Command, script, Duration::from_secs(60)), None);
    let statement = member.slow_call(CallKind::Command, "jraft-admin sql").statement.unwrap();
    let rest = "SELECT ? || x? || ? || sleep_ms(?) WHERE ? IS DISTINCT FROM ?";
    assert_eq!(statement, format!("INSERT INTO \"<script>\n\" {rest}"));
    member.messages.wait_for("the SQL of request");
    member.messages.wait_for("slow command");
    let lines = member.messages.with_fields("").concat();
    assert_contains(&lines, format!("statement=INSERT INTO \"<script> \" {rest}").as_str());
    assert!(!lines.contains("secret"), "{lines}");
}

#[test]
fn timeout_of_command_is_the_first_thing_that_its_caller_reads() {
    let member = Member::start(Scripts);
    member.service.serve::<Scripts>(|_, _| true, |_, ()| ()).unwrap();
    let client = Client::new(&member.runtime, "a:1").unwrap().group::<Scripts>("g").unwrap();
    let remote = block_on(client.propose(Command::Run(ENDLESS.to_owned())));
    assert_eq!(remote.unwrap_err().public_message(), TIMEOUT);
    let statement = member.slow_call(CallKind::Command, "Run").statement.unwrap();
    assert!(statement.starts_with("WITH RECURSIVE"), "{statement}");

    let error = member.propose(Command::Ignore(ENDLESS.to_owned())).unwrap_err();
    assert_eq!(error.public_message(), TIMEOUT);
    let error = member.propose(Command::Mask(ENDLESS.to_owned())).unwrap_err();
    assert_eq!(
        error.public_message(),
        format!("{TIMEOUT}; the application reported: no such user")
    );
}

#[test]
fn timeout_of_operator_names_its_option_first() {
    let member = Member::start(Scripts);
    member.propose(Command::Run("SELECT 1".to_owned())).unwrap();
    for kind in [CallKind::Read, CallKind::Command] {
        let error = member.sql(kind, ENDLESS, Duration::from_millis(900)).unwrap();
        assert!(
            error.starts_with("it exceeded the time limit of 900ms (`--time-limit`)"),
            "{error}"
        );
        assert!(member.slow_call(kind, "jraft-admin sql").statement.is_some());
    }
}

#[test]
fn errors_of_sqlite_have_no_result_code() {
    let member = Member::start(Scripts);
    for (sql, expected) in [
        ("INSERT INTO t(a) VALUES(1), (1)", "UNIQUE constraint failed: t.a"),
        ("SELECT * FROM missing", "no such table: missing"),
        ("SELECT abs(-9223372036854775808)", "integer overflow"),
        ("SELECT FROM", "syntax error"),
        ("ATTACH ':memory:' AS other", "not allowed in a replicated database"),
    ] {
        let error = member.propose(Command::Run(sql.to_owned())).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("Error code"), "{error}");
    }
    let read = member.service.handle().try_read(|db| db.execute_batch("SELECT * FROM missing"));
    let error = block_on(read).unwrap_err();
    assert_eq!(error.status().message(), "the query has failed: no such table: missing");
}

/// Blocks a command with `fault`, until the log has a line with `message`. The report must then
/// name `activity` as the reason for the lag, and have these `kinds` of faults.
fn assert_stuck_commit_is_logged(
    fault: &str,
    message: &str,
    activity: &str,
    kinds: &[ProblemKind],
) {
    let member = Member::start(Notes::<Faulty<Rows>>::default());
    member.propose(notes::put("first", 1)).unwrap();
    let file = member.dir.path().join("member").with_extension(fault);
    fs::write(&file, "").unwrap();
    let proposal = member.service.handle().propose(notes::put("second", 2));
    let line = member.messages.wait_for("commands wait");
    wait_until(|| {
        let report = member.service.node().report();
        report.failed_checks.get(&Check::Log).is_some_and(|lag| lag.ends_with(activity))
            && report.faults.iter().map(|fault| &fault.kind).eq(kinds)
    });
    fs::remove_file(file).unwrap();
    block_on(proposal).unwrap();
    assert!(line.starts_with(message) && !line.contains("on_apply"), "{line}");
}

#[test]
fn wait_for_disk_space_is_logged_as_such() {
    let message = "the disk of the database is full";
    let kinds = [ProblemKind::DiskUnwritable];
    assert_stuck_commit_is_logged("no_room", message, "a wait for disk space", &kinds);
}

#[test]
fn long_write_to_database_is_logged_as_such() {
    let message = "the database is still storing writes";
    assert_stuck_commit_is_logged("slow", message, "a write to its database", &[]);
}

#[test]
fn stuck_command_is_logged_with_its_variant() {
    let member = Member::start(Notes::<Rows>::default());
    let file = member.dir.path().join("block");
    let proposal = member.service.handle().propose(notes::Command::Block(file.clone()));
    let line = member.messages.wait_for("a command is still running");
    fs::remove_file(file).unwrap();
    drop(block_on(proposal));
    assert_contains(line, "name=Block");
}
