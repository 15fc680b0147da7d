//! Real processes that diverge under load, with default options. A file beside a member's data
//! directory gives it a flaw.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, process};

use jraft_core::admin::CliService;
use jraft_core::status::NodeReport;
use jraft_core::status::ProblemKind::{self, AwaitsRepair, Diverged, Repaired};
use jraft_core::store::{Call, CallKind, Location, Store};
use jraft_core::{App, ApplyContext, ApplyError, RaftGroupBuilder, StoredApp, block_on};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::{Sqlite, Transaction};
use serde::{Deserialize, Serialize};

use crate::bank::{Command, total};
use crate::processes::{Cluster, serve};
use crate::support::wait_until;

const APP: &str = "flawed app";
const SQLITE: &str = "flawed sqlite";
/// A reply or a written value differs, or else only the state does.
const AT_ONCE: Duration = Duration::from_secs(10);
const PERIODICALLY: Duration = Duration::from_secs(75);

/// The path of the file that names a member's flaw.
#[derive(Clone, Default)]
struct Flaw(PathBuf);

impl Flaw {
    fn of(dir: &Path) -> Self {
        Self(dir.with_extension("flaw"))
    }

    fn is(&self, name: &str) -> bool {
        fs::read_to_string(&self.0).is_ok_and(|flaw| flaw == name)
    }

    /// Returns the amount of the deposit after `total`. A changed function is wrong once.
    fn amount(&self, total: i64) -> i64 {
        1 + i64::from(total == 100 && self.is("function"))
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Balances {
    accounts: HashMap<u8, i64>,
    stamp: u32,
    #[serde(skip)]
    flaw: Flaw,
}

impl Balances {
    fn total(&self) -> i64 {
        self.accounts.values().sum()
    }
}

impl App for Balances {
    type Command = Command;
    type Reply = i64;

    fn apply(&mut self, command: Command) -> i64 {
        let Command::Deposit(id) = command else { return 0 };
        if self.flaw.is("clock") {
            self.stamp = process::id();
        }
        let amount = self.flaw.amount(self.total());
        *self.accounts.entry(id).or_default() += amount;
        if !self.flaw.is("order") {
            return self.total();
        }
        let jobs: HashSet<u32> = (0..1000).collect();
        self.stamp = jobs.into_iter().next().unwrap();
        self.stamp.into()
    }

    fn on_restored(&mut self, old: Self) {
        self.flaw = old.flaw;
    }
}

struct Accounts(Flaw);

impl StoredApp for Accounts {
    type Store = Sqlite;
    type Command = Command;
    type Reply = i64;

    fn open(&self, location: &Location) -> io::Result<Sqlite> {
        let flaw = self.0.clone();
        let store = Sqlite::open_with(location, move |db| {
            let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
            let flaw = flaw.clone();
            db.create_scalar_function("amount", 1, flags, move |call| Ok(flaw.amount(call.get(0)?)))
        })?;
        if self.0.is("row") {
            let header = store.header()?.unwrap();
            let db = store.begin()?;
            let mut change = || Ok(db.execute_batch("INSERT INTO accounts VALUES(99, 0)")?);
            store.record(&db, &Call::new(CallKind::Command), &mut change)?;
            store.commit(db, &header)?;
            fs::remove_file(&self.0.0)?;
        }
        Ok(store)
    }

    fn migrate(&self, db: &Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance INT)")?)
    }

    fn apply(&self, db: &Transaction, _: &ApplyContext, cmd: Command) -> Result<i64, ApplyError> {
        let Command::Deposit(id) = cmd else { return Ok(0) };
        let sql =
            "INSERT INTO accounts VALUES(?1, amount((SELECT total(balance) FROM accounts) | 0))
                   ON CONFLICT DO UPDATE SET balance = balance + excluded.balance";
        db.execute(sql, [id])?;
        Ok(db.query_row("SELECT sum(balance) FROM accounts", [], |row| row.get(0))?)
    }
}

pub(crate) fn run_flawed_member(builder: RaftGroupBuilder, app: &str, dir: &Path) -> ! {
    let flaw = Flaw::of(dir);
    if app == SQLITE {
        serve(block_on(builder.start_stored(Accounts(flaw))).unwrap(), total);
    }
    let initial = Balances { flaw, ..Balances::default() };
    serve(block_on(builder.start_app(initial)).unwrap(), Balances::total)
}

impl Cluster {
    fn set_flaw(&self, index: usize, name: &str) {
        fs::write(Flaw::of(&self.dir_of(index)).0, name).unwrap();
    }

    fn report(&self, index: usize) -> Option<NodeReport> {
        let address = self.ports[index].address().parse().unwrap();
        block_on(CliService::new(&self.runtime).list_groups(&address)).ok()?.pop()
    }

    fn has_fault(&self, index: usize, kinds: &[ProblemKind]) -> bool {
        self.report(index).is_some_and(|report| kinds.iter().any(|kind| report.has_fault(*kind)))
    }

    /// Returns the leader and a follower.
    fn roles(&self) -> (usize, usize) {
        let leads = |index: &usize| self.report(*index).is_some_and(|node| node.status.is_leader());
        let leader = (0..self.ports.len()).find(leads).unwrap();
        (leader, (leader + 1) % self.ports.len())
    }

    /// Waits until any member reports one of `kinds`.
    #[track_caller]
    fn assert_reported(&self, kinds: &[ProblemKind], limit: Duration) {
        let start = Instant::now();
        while !(0..self.ports.len()).any(|index| self.has_fault(index, kinds)) {
            assert!(start.elapsed() < limit, "no member has reported {kinds:?}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until `victim` serves again, and checks all members and acknowledged writes.
    fn finish_after_repair(self, app: &str, victim: usize) {
        wait_until(|| self.report(victim).is_some_and(|report| report.is_ready()));
        if app == SQLITE {
            return self.finish();
        }
        // A member of an `App` computes its own replies, which are wrong until it halts.
        self.finish_with(|replies, total| assert_eq!(replies.len() as i64, total));
    }
}

/// Has a follower compute one wrong value. Once it has halted, `killed` may choose the leader or
/// that follower for a restart.
fn change_function(app: &str, size: usize, killed: fn([usize; 2]) -> Option<usize>) {
    let mut cluster = Cluster::start(app, size);
    let (leader, victim) = cluster.roles();
    cluster.set_flaw(victim, "function");
    cluster.start_load();
    cluster.assert_reported(&[AwaitsRepair, Repaired], AT_ONCE);
    match killed([leader, victim]) {
        Some(killed) => cluster.restart(&[killed], app),
        None => wait_until(|| cluster.has_fault(victim, &[Repaired])),
    }
    cluster.finish_after_repair(app, victim);
}

#[test]
fn changed_function_is_repaired() {
    change_function(APP, /* size */ 3, |_| None);
    change_function(SQLITE, /* size */ 3, |_| None);
}

#[test]
#[ignore = "takes a minute"]
fn changed_function_is_repaired_despite_kill() {
    for (app, size) in [(APP, 3), (APP, 5), (SQLITE, 3), (SQLITE, 5)] {
        change_function(app, size, |[leader, _]| Some(leader));
        change_function(app, size, |[_, victim]| Some(victim));
    }
}

#[test]
#[ignore = "takes two minutes"]
fn changed_row_is_repaired() {
    for size in [3, 5] {
        let mut cluster = Cluster::start(SQLITE, size);
        cluster.start_load();
        let (_, victim) = cluster.roles();
        cluster.set_flaw(victim, "row");
        cluster.restart(&[victim], SQLITE);
        cluster.assert_reported(&[AwaitsRepair, Repaired], PERIODICALLY);
        cluster.finish_after_repair(SQLITE, victim);
    }
}

#[test]
#[ignore = "takes two minutes"]
fn app_without_majority_is_reported_and_serves() {
    for (flaw, limit) in [("order", AT_ONCE), ("clock", PERIODICALLY)] {
        for size in [3, 5] {
            let mut cluster = Cluster::start(APP, size);
            (0..size).for_each(|index| cluster.set_flaw(index, flaw));
            cluster.start_load();
            cluster.assert_reported(&[Diverged], limit);
            assert!((0..size).all(|index| cluster.report(index).unwrap().status.halted.is_none()));
            cluster.abandon();
        }
    }
}
