//! Runs `StoredApp`s in the simulator.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Instant;
use std::{hint, io};

use jraft_core::store::{Location, Store};
use jraft_core::{ApplyContext, ApplyError, Error, GroupTime, StoredApp};
use jraft_db::rows::{self, Rows};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::{self, Sqlite};
use jraft_sim::{Sim, SimRng};
use serde::{Deserialize, Serialize};

use crate::support::assert_contains;

fn failure<S>(sim: Sim<S>) -> String {
    *catch_unwind(AssertUnwindSafe(|| sim.run())).unwrap_err().downcast().unwrap()
}

/// Balances in either store.
trait Accounts: Store {
    fn create(db: &Self::Transaction) -> Result<(), ApplyError>;
    fn add(db: &Self::Transaction, id: u8, amount: i64) -> Result<(), ApplyError>;
    fn sum(db: &Self::View) -> i64;
}

impl Accounts for Sqlite {
    fn create(db: &sqlite::Transaction) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE accounts(id INTEGER PRIMARY KEY, balance INT)")?)
    }

    fn add(db: &sqlite::Transaction, id: u8, amount: i64) -> Result<(), ApplyError> {
        let sql = "INSERT INTO accounts VALUES(?1, ?2)
                   ON CONFLICT DO UPDATE SET balance = balance + ?2";
        db.execute(sql, (id, amount))?;
        Ok(())
    }

    fn sum(db: &sqlite::View) -> i64 {
        db.query_row("SELECT ifnull(sum(balance), 0) FROM accounts", [], |row| row.get(0)).unwrap()
    }
}

impl Accounts for Rows {
    fn create(_: &rows::Transaction) -> Result<(), ApplyError> {
        Ok(())
    }

    fn add(db: &rows::Transaction, id: u8, amount: i64) -> Result<(), ApplyError> {
        let balance = db.get([id])?.map_or(0, |bytes| decode_balance(&bytes));
        db.put([id], (balance + amount).to_be_bytes());
        Ok(())
    }

    fn sum(db: &rows::View) -> i64 {
        db.prefix([]).map(|row| decode_balance(&row.unwrap().1)).sum()
    }
}

fn decode_balance(bytes: &[u8]) -> i64 {
    i64::from_be_bytes(bytes.try_into().unwrap())
}

/// What a transfer does between its debit and its credit.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Transfer {
    Completes,
    Fails,
    Panics,
}

fn transfer(rng: &mut SimRng) -> Transfer {
    rng.choose(&[Transfer::Completes, Transfer::Completes, Transfer::Fails, Transfer::Panics])
}

/// Moves a random amount between random accounts, so the balances always add up to 0. The migration
/// to version 2 ends that.
///
/// With `HAS_BUG`, that migration fails after its write, and so does each debit of account 0.
struct Transfers<S, const VERSION: u32 = 1, const HAS_BUG: bool = false>(PhantomData<S>);

impl<S, const VERSION: u32, const HAS_BUG: bool> Default for Transfers<S, VERSION, HAS_BUG> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Accounts, const VERSION: u32, const HAS_BUG: bool> StoredApp
    for Transfers<S, VERSION, HAS_BUG>
{
    type Store = S;
    type Command = Transfer;
    type Reply = i64;
    const VERSION: u32 = VERSION;

    fn migrate(&self, db: &S::Transaction, version: u32) -> Result<(), ApplyError> {
        if version == 1 {
            return S::create(db);
        }
        S::add(db, 0, 1)?;
        if HAS_BUG { Err("a bug".into()) } else { Ok(()) }
    }

    fn apply(
        &self,
        db: &S::Transaction,
        _: &ApplyContext,
        transfer: Transfer,
    ) -> Result<i64, ApplyError> {
        // The simulator forbids this in an `App`.
        hint::black_box(Instant::now());
        let [from, to, amount, ..] = RandomState::new().hash_one(0).to_le_bytes();
        let amount = i64::from(amount);
        S::add(db, from % 4, -amount)?;
        match transfer {
            Transfer::Completes if HAS_BUG && from.is_multiple_of(4) => Err("a bug".into()),
            Transfer::Completes => S::add(db, to % 4, amount).map(|()| amount),
            Transfer::Fails => Err("transfer refused".into()),
            Transfer::Panics => panic!("transfer abandoned"),
        }
    }
}

fn balanced<S: Accounts>(sim: Sim<S::View>) -> Sim<S::View> {
    sim.always("balanced", |db| S::sum(db) == 0)
}

fn check_callers_get_errors<S: Accounts>(errors: &'static AtomicUsize) {
    let sim = Sim::stored_client(Transfers::<S>::default(), move |bank, mut rng| async move {
        let transfer = transfer(&mut rng);
        let (error, expected) = match (transfer, bank.propose(transfer).await) {
            (Transfer::Completes, Ok(_)) | (_, Err(Error::Rejected(_) | Error::Unknown(_))) => {
                return;
            }
            (Transfer::Fails, Err(Error::Command(error))) => (error, "transfer refused"),
            (Transfer::Panics, Err(Error::Command(error))) => (error, "transfer abandoned"),
            (_, result) => panic!("{transfer:?} returned {result:?}"),
        };
        assert_contains(error.message(), expected);
        errors.fetch_add(1, Ordering::Relaxed);
    });
    balanced::<S>(sim).seeds(1..3).run();
    assert!(errors.load(Ordering::Relaxed) > 0);
}

#[test]
fn errors_and_panics_on_sqlite_fail_only_their_call() {
    static ERRORS: AtomicUsize = AtomicUsize::new(0);
    check_callers_get_errors::<Sqlite>(&ERRORS);
}

#[test]
fn errors_and_panics_on_rows_fail_only_their_call() {
    static ERRORS: AtomicUsize = AtomicUsize::new(0);
    check_callers_get_errors::<Rows>(&ERRORS);
}

fn check_upgrades<S: Accounts>() {
    let fix = Sim::stored_upgrade(
        Transfers::<S, 1, true>::default(),
        transfer,
        Transfers::<S>::default(),
        transfer,
    );
    balanced::<S>(fix).seeds(1..3).run();

    let failing = Sim::stored_upgrade(
        Transfers::<S>::default(),
        transfer,
        Transfers::<S, 2, true>::default(),
        transfer,
    );
    balanced::<S>(failing).seeds(1..3).run();

    let upgrade = || {
        Sim::stored_upgrade(
            Transfers::<S>::default(),
            transfer,
            Transfers::<S, 2>::default(),
            transfer,
        )
    };
    upgrade().always("migrated once", |db| matches!(S::sum(db), 0 | 1)).seeds(1..3).run();
    let violation = failure(balanced::<S>(upgrade()));
    assert_contains(&violation, "balanced: invariant violated");
    assert_contains(&violation, "migration to version 2");
}

#[test]
#[ignore = "takes many seconds"]
fn members_on_sqlite_may_run_different_code() {
    check_upgrades::<Sqlite>();
}

#[test]
#[ignore = "takes many seconds"]
fn members_on_rows_may_run_different_code() {
    check_upgrades::<Rows>();
}

#[test]
fn finds_failed_first_migration() {
    let violation = failure(Sim::stored(Transfers::<Rows, 2, true>::default(), transfer));
    assert_contains(violation, "the migration to version 2 failed: a bug");
}

/// Starts a timer of the given milliseconds, and replies with the number of running ones.
pub(crate) struct Timers;

impl StoredApp for Timers {
    type Store = Rows;
    type Command = u64;
    type Reply = usize;

    fn apply(
        &self,
        db: &rows::Transaction,
        context: &ApplyContext,
        ms: u64,
    ) -> Result<usize, ApplyError> {
        db.put((context.time.0 + ms).to_be_bytes(), "");
        Ok(db.prefix([]).count())
    }

    fn on_time(&self, db: &rows::Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        db.clear_range(..=context.time.0.to_be_bytes());
        Ok(())
    }

    fn wake_at(
        &self,
        db: &rows::Transaction,
        _version: u32,
    ) -> Result<Option<GroupTime>, ApplyError> {
        let Some((key, _)) = db.prefix([]).next().transpose()? else { return Ok(None) };
        Ok(Some(GroupTime(u64::from_be_bytes(key[..].try_into()?))))
    }
}

#[test]
#[ignore = "takes several seconds"]
fn timers_on_rows_survive_crashes() {
    Sim::stored(Timers, |rng| rng.within(1, 300)).seeds(1..3).run();
}

/// Inserts a set of IDs in the order of a `HashMap`, and fails on one that exists.
pub(crate) struct Buggy;

impl StoredApp for Buggy {
    type Store = Sqlite;
    type Command = Vec<u32>;
    type Reply = ();

    fn migrate(&self, db: &sqlite::Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE ids(id UNIQUE)")?)
    }

    fn apply(
        &self,
        db: &sqlite::Transaction,
        _: &ApplyContext,
        ids: Vec<u32>,
    ) -> Result<(), ApplyError> {
        for id in ids.into_iter().zip(0..).collect::<HashMap<_, _>>().keys() {
            db.execute("INSERT INTO ids VALUES(?1)", [id])?;
        }
        Ok(())
    }
}

#[test]
#[ignore = "takes several seconds"]
fn order_of_hash_map_and_violated_constraints_are_harmless() {
    let ids = |rng: &mut SimRng| (0..4).map(|_| rng.below(200) as u32).collect();
    Sim::stored(Buggy, ids).seeds(1..3).run();
}

/// Stores the result of a SQL function that differs between calls.
struct StatefulFunction;

impl StoredApp for StatefulFunction {
    type Store = Sqlite;
    type Command = ();
    type Reply = ();

    fn open(&self, location: &Location) -> io::Result<Sqlite> {
        static CALLS: AtomicI64 = AtomicI64::new(0);
        Sqlite::open_with(location, |db| {
            let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
            db.create_scalar_function("calls", 0, flags, |_| {
                Ok(CALLS.fetch_add(1, Ordering::Relaxed))
            })
        })
    }

    fn migrate(&self, db: &sqlite::Transaction, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE results(value)")?)
    }

    fn apply(&self, db: &sqlite::Transaction, _: &ApplyContext, (): ()) -> Result<(), ApplyError> {
        Ok(db.execute_batch("INSERT INTO results VALUES(calls())")?)
    }
}

#[test]
fn finds_sql_that_is_not_deterministic() {
    let message = failure(Sim::stored(StatefulFunction, |_| ()));
    assert_contains(message, "`INSERT INTO results VALUES(calls())` has another result");
}
