//! Bugs that applications have, found through the public API with the usual seeds; and applications without one.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the bugs of others")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, HashMap, HashSet};
use std::panic::catch_unwind;
use std::time::{Duration, SystemTime};

use jraft_core::{App, ApplyContext, GroupTime};
use jraft_sim::{Sim, SimRng};
use serde::{Deserialize, Serialize};

/// Accounts with 100 coins each, and what may be wrong with them.
#[derive(Default, Serialize, Deserialize)]
struct Bank {
    accounts: BTreeMap<u64, i64>,
    names: HashMap<u64, u64>,
    seen: HashSet<u64>,
    last: u64,
    #[serde(skip)]
    count: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Bug {
    None,
    Clock,
    Order,
    Skipped,
    Overdrawn,
    Panic,
}

#[derive(Serialize, Deserialize)]
struct Move {
    from: u64,
    to: u64,
    sum: i64,
    bug: Bug,
}

impl App for Bank {
    type Cmd = Move;
    /// What is left, if there was enough.
    type Out = Option<i64>;

    fn apply(&mut self, Move { from, to, sum, bug }: Move) -> Option<i64> {
        self.names.insert(from, to);
        self.seen.insert(from);
        match bug {
            Bug::Clock => self.last = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs(),
            Bug::Order => self.last = *self.names.keys().next().unwrap(),
            Bug::Skipped => {
                self.count += 1;
                self.last = self.count;
            }
            Bug::Panic if self.names.len() == 8 => panic!("too many names"),
            _ => {}
        }
        let left = self.accounts.get(&from).copied().unwrap_or(100) - sum;
        if left < 0 && !matches!(bug, Bug::Overdrawn) {
            return None;
        }
        self.accounts.insert(from, left);
        *self.accounts.entry(to).or_insert(100) += sum;
        Some(left)
    }
}

fn bank(bug: Bug) -> Sim<Bank> {
    let command = move |rng: &mut SimRng| Move {
        from: rng.below(8),
        to: rng.below(8),
        sum: rng.within(1, 30) as i64,
        bug,
    };
    Sim::new(Bank::default, command)
        .always("no account is negative", |bank| bank.accounts.values().all(|sum| *sum >= 0))
}

/// What the simulation says about a bug.
fn said(bug: Bug) -> String {
    let panic = catch_unwind(|| bank(bug).run()).expect_err("the bug is not found");
    *panic.downcast::<String>().expect("a panic has a text")
}

#[test]
#[ignore = "takes long in a debug build"]
fn a_healthy_application_passes() {
    bank(Bug::None).run();
}

#[test]
fn a_clock_is_found() {
    let said = said(Bug::Clock);
    assert!(said.starts_with("nondeterministic call: "), "{said}");
}

#[test]
fn the_order_of_a_hash_map_is_found() {
    let said = said(Bug::Order);
    assert!(said.starts_with("state divergence: "), "{said}");
}

#[test]
#[ignore = "takes long in a debug build"]
fn a_field_that_is_not_saved_is_found() {
    let said = said(Bug::Skipped);
    assert!(said.starts_with("state divergence: "), "{said}");
}

#[test]
#[ignore = "takes some seconds"]
fn a_rule_of_the_owner_is_checked() {
    let said = said(Bug::Overdrawn);
    assert!(
        said.starts_with("no account is negative: invariant violated in state {accounts: "),
        "{said}"
    );
    assert!(said.contains(" becomes leader of term 1\n"), "{said}");
}

#[test]
fn a_panic_is_found() {
    let said = said(Bug::Panic);
    assert!(said.starts_with("state machine panic: ") && said.contains("too many names"), "{said}");
}

/// Seats that are free again after two minutes: longer than any simulated group lives.
#[derive(Default, Serialize, Deserialize)]
struct Seats {
    now: GroupTime,
    held: BTreeMap<u64, GroupTime>,
    /// Seats stay as they are.
    forgets: bool,
    /// It does not ask to be woken.
    sleeps: bool,
}

impl App for Seats {
    type Cmd = u64;
    type Out = bool;

    fn apply(&mut self, seat: u64) -> bool {
        let is_free = !self.held.contains_key(&seat);
        self.held.entry(seat).or_insert(self.now + Duration::from_secs(120));
        is_free
    }

    fn on_time(&mut self, now: &ApplyContext) {
        self.now = now.time;
        if !self.forgets {
            self.held.retain(|_, until| *until > now.time);
        }
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.held.values().min().copied().filter(|_| !self.sleeps)
    }
}

fn seats(forgets: bool, sleeps: bool) {
    Sim::new(move || Seats { forgets, sleeps, ..Seats::default() }, |rng| rng.below(20))
        .always("seats are free in time", |seats| {
            seats.held.values().all(|until| *until > seats.now)
        })
        .run();
}

#[test]
#[ignore = "takes long in a debug build"]
fn minutes_pass() {
    seats(false, false);
    for (sleeps, rule) in [(false, "repeated wakeup: "), (true, "seats are free in time: ")] {
        let panic = catch_unwind(|| seats(true, sleeps)).expect_err("the bug is not found");
        let said = panic.downcast::<String>().expect("a panic has a text");
        assert!(said.starts_with(rule), "{said}");
    }
}
