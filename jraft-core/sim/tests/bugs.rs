//! Typical application bugs must be detected with the default seeds, and correct applications must
//! pass.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "models faulty applications"
)]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, HashMap, HashSet};
use std::panic::catch_unwind;
use std::time::{Duration, SystemTime};

use jraft_core::{App, ApplyContext, GroupTime};
use jraft_sim::{Sim, SimRng};
use serde::{Deserialize, Serialize};

/// Accounts with an initial balance of 100, and state used by the injected bugs.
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
    /// The remaining balance, or `None` if the funds were insufficient.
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

/// Returns the failure message for `bug`.
fn message(bug: Bug) -> String {
    let panic = catch_unwind(|| bank(bug).run()).expect_err("the bug was not detected");
    *panic.downcast::<String>().expect("the panic payload is a string")
}

#[test]
#[ignore = "slow in a debug build"]
fn correct_application_passes() {
    bank(Bug::None).run();
}

#[test]
fn detects_clock_access() {
    let message = message(Bug::Clock);
    assert!(message.starts_with("nondeterministic call: "), "{message}");
}

#[test]
fn detects_hash_map_order_dependence() {
    let message = message(Bug::Order);
    assert!(message.starts_with("state divergence: "), "{message}");
}

#[test]
#[ignore = "slow in a debug build"]
fn detects_unserialized_field() {
    let message = message(Bug::Skipped);
    assert!(message.starts_with("state divergence: "), "{message}");
}

#[test]
#[ignore = "takes several seconds"]
fn checks_user_invariant() {
    let message = message(Bug::Overdrawn);
    assert!(
        message.starts_with("no account is negative: invariant violated in state {accounts: "),
        "{message}"
    );
    assert!(message.contains(" becomes leader of term 1\n"), "{message}");
}

#[test]
fn detects_panic() {
    let message = message(Bug::Panic);
    assert!(
        message.starts_with("state machine panic: ") && message.contains("too many names"),
        "{message}"
    );
}

/// Seat reservations that expire after two minutes, longer than any simulated run.
#[derive(Default, Serialize, Deserialize)]
struct Seats {
    now: GroupTime,
    held: BTreeMap<u64, GroupTime>,
    /// Bug: reservations never expire.
    forgets: bool,
    /// Bug: no wakeup is requested.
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
#[ignore = "slow in a debug build"]
fn advances_time_to_wakeups() {
    seats(false, false);
    for (sleeps, rule) in [(false, "repeated wakeup: "), (true, "seats are free in time: ")] {
        let panic = catch_unwind(|| seats(true, sleeps)).expect_err("the bug was not detected");
        let message = panic.downcast::<String>().expect("the panic payload is a string");
        assert!(message.starts_with(rule), "{message}");
    }
}
