//! The samples of `docs/develop/testing.md`.

use super::*;

use jraft_sim::{Sim, SimRng};

use super::bank::Bank;

fn random_amount(rng: &mut SimRng) -> i64 {
    rng.below(10) as i64
}

#[ignore = "takes several seconds"]
#[test]
fn counter_survives_faults() {
    Sim::new(Counter::default, random_amount)
        .always("the total is not negative", |counter| counter.0 >= 0)
        .run();
}

async fn add_one(counter: &AppHandle<Counter>) -> Option<i64> {
    let id = counter.new_request_id();
    for _attempt in 0..3 {
        if let Ok(total) = counter.propose_once(id, 1).await {
            return Some(total);
        }
    }
    None
}

#[ignore = "takes several seconds"]
#[test]
fn later_call_returns_higher_total() {
    Sim::client(Counter::default, |counter, _rng| async move {
        let Some(first) = add_one(&counter).await else { return };
        let Some(second) = add_one(&counter).await else { return };
        assert!(second > first);
    })
    .run();
}

mod v1 {
    pub(super) use crate::Counter;
}

fn test_upgrade() {
    Sim::upgrade(v1::Counter::default, random_amount, Counter::default, random_amount).run();

    jraft_sim::check_old_commands("tests/version_1.commands", Counter::default, random_amount);
}

#[test]
fn overdraft_fails() {
    let mut bank = jraft_db::test_app(Bank);
    assert_eq!(bank.apply(("ann".into(), 5)).unwrap(), 5);
    let error = bank.apply(("ann".into(), -6)).unwrap_err();
    assert!(error.to_string().contains("CHECK constraint failed"));
}

fn simulate_bank() {
    let debts = "SELECT 1 FROM accounts WHERE balance < 0";
    Sim::stored(Bank, |rng| (rng.choose(&["ann", "bob"]).to_owned(), rng.below(9) as i32 - 4))
        .always("no debts", |db| !db.prepare(debts).unwrap().exists([]).unwrap())
        .run();
}
