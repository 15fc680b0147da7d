//! Runs `StoredApp`s in the simulator.

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use jraft_core::{ApplyContext, ApplyError, GroupTime, StoredApp};
use jraft_db::rows::{self, Rows};
use jraft_db::sqlite::{Connection, Sqlite};
use jraft_sim::{Sim, SimRng};

use crate::bank::{Bank, Command, OldBank, OldCommand, total};
use crate::support::assert_contains;

fn failure<S>(sim: Sim<S>) -> String {
    *catch_unwind(AssertUnwindSafe(|| sim.run())).unwrap_err().downcast().unwrap()
}

fn old_command(rng: &mut SimRng) -> OldCommand {
    OldCommand::Deposit(rng.below(4) as u8)
}

fn command(rng: &mut SimRng) -> Command {
    if rng.chance(200) { Command::Reward } else { Command::Deposit(rng.below(4) as u8) }
}

/// Starts a timer of the given milliseconds, and replies with the number of running ones.
pub(crate) struct Timers;

impl StoredApp for Timers {
    type Store = Rows;
    type Command = u64;
    type Reply = usize;

    fn apply(db: &rows::Transaction, context: &ApplyContext, ms: u64) -> Result<usize, ApplyError> {
        db.put((context.time.0 + ms).to_be_bytes(), "");
        Ok(db.prefix([]).count())
    }

    fn on_time(db: &rows::Transaction, context: &ApplyContext) -> Result<(), ApplyError> {
        db.clear_range(..=context.time.0.to_be_bytes());
        Ok(())
    }

    fn wake_at(db: &rows::Transaction, _version: u32) -> Result<Option<GroupTime>, ApplyError> {
        let Some((key, _)) = db.prefix([]).next().transpose()? else { return Ok(None) };
        Ok(Some(GroupTime(u64::from_be_bytes(key[..].try_into()?))))
    }
}

#[test]
#[ignore = "takes several seconds"]
fn timers_on_rows_survive_crashes() {
    Sim::stored::<Timers>(|rng| rng.within(1, 300)).seeds(1..3).run();
}

#[test]
fn clients_read_their_deposits() {
    let sim = Sim::stored_client::<Bank, _>(|bank, _| async move {
        let reply = bank.propose_once(bank.new_request_id(), Command::Deposit(1)).await;
        if let (Ok(reply), Ok(total)) = (reply, bank.read(total).await) {
            assert!(total >= reply);
        }
    });
    sim.seeds(1..3).run();
}

#[test]
#[ignore = "takes several seconds"]
fn upgrade_passes_only_with_its_required_version() {
    Sim::stored_upgrade::<OldBank, Bank>(old_command, command).seeds(1..3).run();
    assert_contains(failure(Sim::stored::<Bank<1>>(|_| Command::Reward)), "no such column: points");
}

#[test]
fn finds_violated_invariant() {
    let sim = Sim::stored::<Bank>(command).always("poor", |db| total(db) < 2);
    assert_contains(failure(sim), "poor: invariant violated");
}

/// Inserts a set of IDs in the order of a `HashMap`, and fails on one that exists.
pub(crate) struct Buggy;

impl StoredApp for Buggy {
    type Store = Sqlite;
    type Command = Vec<u32>;
    type Reply = ();

    fn migrate(db: &Connection, _version: u32) -> Result<(), ApplyError> {
        Ok(db.execute_batch("CREATE TABLE ids(id UNIQUE)")?)
    }

    fn apply(db: &Connection, _: &ApplyContext, ids: Vec<u32>) -> Result<(), ApplyError> {
        for id in ids.into_iter().zip(0..).collect::<HashMap<_, _>>().keys() {
            db.execute("INSERT INTO ids VALUES(?1)", [id])?;
        }
        Ok(())
    }
}

#[test]
fn finds_violated_constraint() {
    let failure = failure(Sim::stored::<Buggy>(|rng| vec![rng.below(3) as u32]));
    assert_contains(&failure, "UNIQUE constraint failed: ids.id");
    assert_contains(&failure, "return the failure in the reply");
}

#[test]
fn finds_dependence_on_order_of_hash_map() {
    let ids = |rng: &mut SimRng| (0..4).map(|_| rng.below(1 << 32) as u32).collect();
    assert_contains(failure(Sim::stored::<Buggy>(ids)), "state divergence");
}
