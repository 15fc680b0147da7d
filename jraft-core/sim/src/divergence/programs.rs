//! One application as an `App` and on SQLite, in releases with and without a flaw.
//!
//! A command is a new number. The application stores it with its fee, and replies with that fee.

#![expect(clippy::disallowed_types, reason = "tests values whose order differs between members")]

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use jraft_core::store::{Call, CallKind, Location, Store};
use jraft_core::{App, ApplyContext, ApplyError, StoredApp};
use jraft_db::sqlite::rusqlite::functions::FunctionFlags;
use jraft_db::sqlite::{self, Sqlite};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::engine::Engine;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Flaw {
    #[default]
    None,
    /// The function that computes the fee has changed.
    OtherFee,
    /// That function is wrong for one number.
    OtherFeeFor(u32),
    /// An SQL function returns another value in each call, on the leader too.
    Counter(u32),
    /// The state, but no reply, depends on the time of this host.
    Clock(u32),
    /// The fee is that of any job in a `HashMap`. Only an `App` has this.
    AnyJob,
}

/// What distinguishes the process of one host from the others.
#[derive(Clone, Default)]
pub(super) struct Binary {
    pub(super) flaw: Arc<Mutex<Flaw>>,
    /// Where it has opened its database.
    location: Arc<Mutex<Option<Location>>>,
}

impl Binary {
    fn fee(&self, number: u32) -> u32 {
        let is_wrong = [Flaw::OtherFee, Flaw::OtherFeeFor(number)].contains(&self.flaw.lock());
        if is_wrong { 2 * number } else { number }
    }

    fn clock(&self) -> u32 {
        let mut flaw = self.flaw.lock();
        match &mut *flaw {
            Flaw::Clock(time) => *time,
            Flaw::Counter(count) => std::mem::replace(count, *count + 1),
            _ => 0,
        }
    }

    /// Changes a row of the stopped member's database, without a trace in its checksums.
    pub(super) fn change_row(&self) -> io::Result<()> {
        let location = self.location.lock().clone().expect("the member has run");
        let store = Fees::<1>(self.clone()).open(&location)?;
        let header = store.header()?.expect("the database has entries");
        let transaction = store.begin()?;
        let sql = "UPDATE fees SET stamp = 1 WHERE number = (SELECT min(number) FROM fees)";
        let mut update = || Ok(transaction.execute_batch(sql)?);
        store.record(&transaction, &Call::new(CallKind::Command), &mut update)?;
        store.commit(transaction, &header)?;
        store.sync()
    }
}

/// The fee of each number, and the sum of what no reply shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) fees: BTreeMap<u32, u32>,
    pub(super) stamps: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) fee: u32,
    /// These have another order on each member.
    digits: HashSet<char>,
    rates: HashMap<u32, f64>,
}

impl Receipt {
    fn new(fee: u32) -> Self {
        let rates = (0..4).map(|part| (part, f64::from(fee % 3) / f64::from(part))).collect();
        Self { fee, digits: fee.to_string().chars().collect(), rates }
    }
}

/// The maps and sets have another order on each member.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ledger<const RELEASE: u32> {
    fees: HashMap<u32, u32>,
    by_remainder: HashMap<u32, HashSet<u32>>,
    last_rates: HashMap<u32, f64>,
    stamps: AtomicU32,
    #[serde(skip)]
    binary: Binary,
}

impl<const RELEASE: u32> Ledger<RELEASE> {
    pub(super) const PROBES: Probes<Self> = Probes {
        contents: Self::contents,
        has_number: |ledger, number| ledger.fees.contains_key(&number),
        change_state: |ledger| ledger.stamps.store(1, Ordering::Relaxed),
    };

    pub(super) fn new(binary: Binary) -> Self {
        Self { binary, ..Self::default() }
    }

    fn contents(&self) -> Contents {
        let fees = self.fees.iter().map(|(number, fee)| (*number, *fee)).collect();
        Contents { fees, stamps: self.stamps.load(Ordering::Relaxed) }
    }
}

impl<const RELEASE: u32> App for Ledger<RELEASE> {
    type Command = u32;
    type Reply = Receipt;
    const VERSION: u32 = RELEASE;

    fn apply(&mut self, number: u32) -> Receipt {
        let any_job = self.fees.keys().next().filter(|_| *self.binary.flaw.lock() == Flaw::AnyJob);
        let receipt = Receipt::new(self.binary.fee(*any_job.unwrap_or(&number)));
        self.fees.insert(number, receipt.fee);
        self.by_remainder.entry(number % 7).or_default().insert(number);
        self.last_rates.clone_from(&receipt.rates);
        *self.stamps.get_mut() += self.binary.clock();
        receipt
    }

    fn on_restored(&mut self, old: Self) {
        self.binary = old.binary;
    }
}

/// How a run looks at the state `V` of a member.
pub(super) struct Probes<V> {
    pub(super) contents: fn(&V) -> Contents,
    pub(super) has_number: fn(&V, u32) -> bool,
    /// Changes the state of a running member without a command.
    pub(super) change_state: fn(&V),
}

pub(super) const DATABASE_PROBES: Probes<sqlite::View> = Probes {
    contents: contents_of_database,
    has_number: |db, number| {
        let sql = "SELECT count(*) FROM fees WHERE number = ?1";
        db.query_row(sql, [number], |row| row.get(0)).expect("the database is intact")
    },
    change_state: |_| {},
};

pub(super) struct Fees<const RELEASE: u32>(pub(super) Binary);

fn contents_of_database(db: &sqlite::View) -> Contents {
    let read = || -> sqlite::rusqlite::Result<Contents> {
        let mut statement = db.prepare("SELECT number, fee FROM fees")?;
        let fees = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let fees = fees.collect::<Result<_, _>>()?;
        let stamps =
            db.query_row("SELECT ifnull(sum(stamp), 0) FROM fees", [], |row| row.get(0))?;
        Ok(Contents { fees, stamps })
    };
    read().expect("the database is intact")
}

impl<const RELEASE: u32> StoredApp for Fees<RELEASE> {
    type Store = Engine<RELEASE>;
    type Command = u32;
    type Reply = Receipt;
    const VERSION: u32 = RELEASE;

    fn open(&self, location: &Location) -> io::Result<Engine<RELEASE>> {
        *self.0.location.lock() = Some(location.clone());
        let binary = self.0.clone();
        let store = Sqlite::open_with(location, move |db| {
            let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
            let for_fee = binary.clone();
            let for_clock = binary.clone();
            db.create_scalar_function("fee", 1, flags, move |call| Ok(for_fee.fee(call.get(0)?)))?;
            db.create_scalar_function("clock", 0, flags, move |_| Ok(for_clock.clock()))
        });
        store.map(Engine)
    }

    fn migrate(&self, db: &sqlite::Transaction, version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch(match version {
            1 => "CREATE TABLE fees(number INTEGER PRIMARY KEY, fee INT, stamp INT, rate REAL)",
            _ => "CREATE INDEX by_rate ON fees(rate)",
        })?)
    }

    fn apply(
        &self,
        db: &sqlite::Transaction,
        _: &ApplyContext,
        number: u32,
    ) -> Result<Receipt, ApplyError> {
        db.execute("INSERT INTO fees VALUES(?1, fee(?1), clock(), random() / 7.0)", [number])?;
        let sql = "SELECT fee FROM fees WHERE number = ?1";
        Ok(Receipt::new(db.query_row(sql, [number], |row| row.get(0))?))
    }
}
