//! Tests of `Sim::client` with correct client code and with typical mistakes.
#![allow(clippy::disallowed_methods, reason = "models application code")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::cell::Cell;
use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::time::Duration;

use jraft_core::{App, AppHandle, Error, Rejection};
use jraft_sim::Sim;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

/// Balances by account.
#[derive(Default, Serialize, Deserialize)]
struct Bank(BTreeMap<u64, u64>);

impl Bank {
    fn balance(&self, account: u64) -> u64 {
        self.0.get(&account).copied().unwrap_or(0)
    }
}

impl App for Bank {
    /// Account and amount.
    type Command = (u64, u64);
    /// The new balance.
    type Reply = u64;

    fn apply(&mut self, (account, amount): (u64, u64)) -> u64 {
        *self.0.entry(account).or_default() += amount;
        self.balance(account)
    }
}

const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Pays exactly once by retrying with the same request ID.
async fn pay(bank: AppHandle<Bank>, account: u64, amount: u64) -> u64 {
    let id = bank.new_request_id();
    loop {
        if let Ok(balance) = bank.propose_once(id, (account, amount)).await {
            return balance;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns a simulation whose clients make three payments and check each reply.
fn payment_sim<F: Future<Output = u64> + Send + 'static>(
    pay: impl Fn(AppHandle<Bank>, u64, u64) -> F + Copy + Send + Sync + 'static,
) -> Sim<Bank> {
    Sim::client(Bank::default, move |bank, mut rng| async move {
        let (account, mut paid) = (rng.below(u64::MAX), 0);
        for _ in 0..3 {
            let amount = rng.within(1, 9);
            paid += amount;
            assert_eq!(pay(bank.clone(), account, amount).await, paid, "wrong balance");
        }
    })
}

/// Runs a simulation that must fail, and returns its panic message.
fn failure_message(sim: Sim<Bank>) -> String {
    let panic = catch_unwind(std::panic::AssertUnwindSafe(|| sim.run()));
    *panic.expect_err("the mistake must be detected").downcast::<String>().unwrap()
}

#[test]
#[ignore = "slow in a debug build"]
fn correct_clients_pass() {
    payment_sim(pay).run();
}

#[test]
#[ignore = "slow in a debug build"]
fn detects_retry_without_request_id() {
    let message = failure_message(payment_sim(|bank, account, amount| async move {
        loop {
            if let Ok(balance) = bank.propose((account, amount)).await {
                return balance;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }));
    assert!(message.starts_with("client: panic: ") && message.contains("wrong balance"));
    assert!(message.contains("JRAFT_SIM_PLAN=") && message.contains("Plan for seed "), "{message}");
}

/// The client wrongly switches to a new request ID when a retry is rejected. An earlier attempt
/// with the old ID may have been applied, so the client can pay twice.
#[test]
#[ignore = "slow in a debug build"]
fn detects_new_request_id_after_rejection() {
    let message = failure_message(payment_sim(|bank, account, amount| async move {
        let mut id = bank.new_request_id();
        loop {
            match bank.propose_once(id, (account, amount)).await {
                Ok(balance) => return balance,
                Err(Error::Rejected(_)) => id = bank.new_request_id(),
                Err(_) => {}
            }
            sleep(RETRY_INTERVAL).await;
        }
    }));
    assert!(message.contains("wrong balance"), "{message}");
}

/// Returns a simulation whose clients read the balance of a shared account, and then pay into it.
fn read_sim<F: Future<Output = Result<u64, Rejection>> + Send + 'static>(
    read: impl Fn(AppHandle<Bank>, u64) -> F + Copy + Send + Sync + 'static,
) -> Sim<Bank> {
    thread_local! {
        /// The highest balance that any client of the current run has been given. A member always
        /// has its own writes, so only those of another member can show that it is stale.
        static ACKNOWLEDGED: Cell<u64> = const { Cell::new(0) };
    }
    let new_bank = || {
        ACKNOWLEDGED.set(0);
        Bank::default()
    };
    Sim::client(new_bank, move |bank, _| async move {
        let acknowledged = ACKNOWLEDGED.get();
        if let Ok(balance) = read(bank.clone(), 0).await {
            assert!(balance >= acknowledged, "stale read");
        }
        let paid = pay(bank, 0, 5).await;
        ACKNOWLEDGED.set(ACKNOWLEDGED.get().max(paid));
    })
}

#[test]
#[ignore = "takes several seconds"]
fn detects_stale_local_read() {
    let read = |bank: AppHandle<Bank>, account| async move {
        bank.read(move |bank| bank.balance(account)).await
    };
    read_sim(read).seeds(1..4).run();
    let local_read = |bank: AppHandle<Bank>, account| async move {
        bank.read_local(move |bank| bank.balance(account)).await
    };
    let message = failure_message(read_sim(local_read));
    assert!(message.contains("stale read"), "{message}");
}

#[test]
fn detects_system_clock_access() {
    let sim = Sim::client(Bank::default, |_, _| async {
        _ = std::time::Instant::now();
    });
    let message = failure_message(sim);
    assert!(
        message.starts_with(
            "client: nondeterministic call: accessed the clock of the operating system"
        ),
        "{message}"
    );
}

/// Timeouts and spawned tasks both follow the member's simulated clock.
#[test]
fn clients_can_use_tokio_time_and_tasks() {
    let sim = Sim::client(Bank::default, |bank, _| async move {
        let started_at = Instant::now();
        timeout(Duration::from_millis(30), std::future::pending::<()>()).await.unwrap_err();
        let elapsed = started_at.elapsed();
        assert!((30..35).contains(&elapsed.as_millis()), "{elapsed:?}");
        let task = tokio::spawn(async move {
            sleep(RETRY_INTERVAL).await;
            pay(bank, 1, 1).await
        });
        assert!(task.await.unwrap() > 0);
    });
    sim.seeds(1..4).run();
}

/// A client that loops without yielding blocks the simulation's only thread. The simulator must
/// report the loop, because the run would otherwise never end.
#[test]
#[ignore = "takes several seconds"]
fn detects_client_that_never_yields() {
    let message = failure_message(Sim::client(Bank::default, |bank, _| async move {
        bank.node().shutdown().await.unwrap();
        while bank.read(|bank| bank.0.len()).await.is_err() {}
    }));
    assert!(message.starts_with("client: panic: 10000 calls without yielding"), "{message}");
}
