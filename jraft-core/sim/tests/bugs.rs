//! Checks that the simulator detects typical application bugs with its default seeds, and that
//! correct applications pass.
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
    /// The balance of each account.
    accounts: BTreeMap<u64, i64>,
    /// The latest recipient of each sender.
    recipients: HashMap<u64, u64>,
    /// Never read. Its order differs between replicas, which must not count as a divergence.
    senders: HashSet<u64>,
    /// Where the injected bugs store their nondeterministic result.
    last_value: u64,
    #[serde(skip)]
    transfer_count: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum InjectedBug {
    None,
    ReadsClock,
    UsesHashMapOrder,
    UsesSkippedField,
    AllowsOverdraft,
    Panics,
}

#[derive(Serialize, Deserialize)]
struct Transfer {
    from: u64,
    to: u64,
    amount: i64,
    bug: InjectedBug,
}

impl App for Bank {
    type Command = Transfer;
    /// The remaining balance, or `None` if the funds were insufficient.
    type Reply = Option<i64>;

    fn apply(&mut self, Transfer { from, to, amount, bug }: Transfer) -> Option<i64> {
        self.recipients.insert(from, to);
        self.senders.insert(from);
        match bug {
            InjectedBug::ReadsClock => {
                self.last_value = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs()
            }
            InjectedBug::UsesHashMapOrder => {
                self.last_value = *self.recipients.keys().next().unwrap()
            }
            InjectedBug::UsesSkippedField => {
                self.transfer_count += 1;
                self.last_value = self.transfer_count;
            }
            InjectedBug::Panics if self.recipients.len() == 8 => panic!("too many senders"),
            _ => {}
        }
        let balance = self.accounts.get(&from).copied().unwrap_or(100) - amount;
        if balance < 0 && !matches!(bug, InjectedBug::AllowsOverdraft) {
            return None;
        }
        self.accounts.insert(from, balance);
        *self.accounts.entry(to).or_insert(100) += amount;
        Some(balance)
    }
}

fn bank_sim(bug: InjectedBug) -> Sim<Bank> {
    let command = move |rng: &mut SimRng| Transfer {
        from: rng.below(8),
        to: rng.below(8),
        amount: rng.within(1, 30) as i64,
        bug,
    };
    Sim::new(Bank::default, command)
        .always("no account is negative", |bank| bank.accounts.values().all(|amount| *amount >= 0))
}

/// Returns the failure message for `bug`.
fn failure_message(bug: InjectedBug) -> String {
    let panic = catch_unwind(|| bank_sim(bug).run()).expect_err("the bug must be detected");
    *panic.downcast::<String>().expect("the panic payload must be a string")
}

#[test]
#[ignore = "slow in a debug build"]
fn correct_application_passes() {
    bank_sim(InjectedBug::None).run();
}

#[test]
fn detects_clock_access() {
    let message = failure_message(InjectedBug::ReadsClock);
    assert!(message.starts_with("nondeterministic call: "), "{message}");
}

#[test]
fn detects_hash_map_order_dependence() {
    let message = failure_message(InjectedBug::UsesHashMapOrder);
    assert!(message.starts_with("state divergence: "), "{message}");
}

#[test]
#[ignore = "slow in a debug build"]
fn detects_unserialized_field() {
    let message = failure_message(InjectedBug::UsesSkippedField);
    assert!(message.starts_with("state divergence: "), "{message}");
}

#[test]
#[ignore = "takes several seconds"]
fn checks_user_invariant() {
    let message = failure_message(InjectedBug::AllowsOverdraft);
    assert!(
        message.starts_with("no account is negative: invariant violated in state {accounts: "),
        "{message}"
    );
    assert!(message.contains(" becomes leader of term 1\n"), "{message}");
}

#[test]
fn detects_panic() {
    let message = failure_message(InjectedBug::Panics);
    assert!(
        message.starts_with("state machine panic: ") && message.contains("too many senders"),
        "{message}"
    );
}

/// Seat reservations that expire after two minutes. That is longer than any simulated run, so a
/// reservation expires only if the simulator makes the clocks skip ahead.
#[derive(Default, Serialize, Deserialize)]
struct Seats {
    now: GroupTime,
    reservations: BTreeMap<u64, GroupTime>,
    /// Bug: reservations never expire.
    never_expires: bool,
    /// Bug: `wake_at` does not request a wakeup for the next expiry.
    skips_wakeup: bool,
}

impl App for Seats {
    type Command = u64;
    type Reply = bool;

    fn apply(&mut self, seat: u64) -> bool {
        let is_free = !self.reservations.contains_key(&seat);
        self.reservations.entry(seat).or_insert(self.now + Duration::from_secs(120));
        is_free
    }

    fn on_time(&mut self, context: &ApplyContext) {
        self.now = context.time;
        if !self.never_expires {
            self.reservations.retain(|_, expiry| *expiry > context.time);
        }
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.reservations.values().min().copied().filter(|_| !self.skips_wakeup)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum SeatBug {
    None,
    NeverExpires,
    NeverExpiresAndSkipsWakeup,
}

fn run_seats(bug: SeatBug) {
    let never_expires = bug != SeatBug::None;
    let skips_wakeup = bug == SeatBug::NeverExpiresAndSkipsWakeup;
    Sim::new(
        move || Seats { never_expires, skips_wakeup, ..Seats::default() },
        |rng| rng.below(20),
    )
    .always("expired seats are released", |seats| {
        seats.reservations.values().all(|expiry| *expiry > seats.now)
    })
    .run();
}

#[test]
#[ignore = "slow in a debug build"]
fn advances_time_to_wakeups() {
    run_seats(SeatBug::None);
    for (bug, prefix) in [
        (SeatBug::NeverExpires, "repeated wakeup: "),
        (SeatBug::NeverExpiresAndSkipsWakeup, "expired seats are released: "),
    ] {
        let panic = catch_unwind(|| run_seats(bug)).expect_err("the bug must be detected");
        let message = panic.downcast::<String>().expect("the panic payload must be a string");
        assert!(message.starts_with(prefix), "{message}");
    }
}

#[test]
fn nested_options_are_no_bug() {
    #[derive(Default, Serialize, Deserialize)]
    struct Profile(Option<Option<u64>>);

    impl App for Profile {
        type Command = Option<Option<u64>>;
        type Reply = Option<Option<u64>>;

        fn apply(&mut self, update: Self::Command) -> Self::Reply {
            std::mem::replace(&mut self.0, update)
        }
    }

    Sim::new(Profile::default, |rng| rng.choose(&[None, Some(None), Some(Some(1))]))
        .seeds(1..4)
        .run();
}
