//! Clients that run code of their application: a right one, and mistakes that such code makes.
#![allow(clippy::disallowed_methods, reason = "what applications do")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::time::Duration;

use jraft_core::{App, AppHandle, ProposeError, Rejection};
use jraft_sim::Sim;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

/// What people have paid in.
#[derive(Default, Serialize, Deserialize)]
struct Bank(BTreeMap<u64, u64>);

impl Bank {
    fn of(&self, account: u64) -> u64 {
        self.0.get(&account).copied().unwrap_or(0)
    }
}

impl App for Bank {
    /// An account, and a sum.
    type Cmd = (u64, u64);
    /// What is in the account then.
    type Out = u64;

    fn apply(&mut self, (account, sum): (u64, u64)) -> u64 {
        *self.0.entry(account).or_default() += sum;
        self.of(account)
    }
}

const PAUSE: Duration = Duration::from_millis(10);

/// The code of a service: each payment counts once, whatever happens.
async fn pay(bank: AppHandle<Bank>, account: u64, sum: u64) -> u64 {
    let id = bank.new_request_id();
    loop {
        if let Ok(total) = bank.propose_once(id, (account, sum)).await {
            return total;
        }
        sleep(PAUSE).await;
    }
}

/// Clients that pay some times, and compare the answers.
fn payers<F: Future<Output = u64> + Send + 'static>(
    pay: impl Fn(AppHandle<Bank>, u64, u64) -> F + Copy + Send + Sync + 'static,
) -> Sim<Bank> {
    Sim::client(Bank::default, move |bank, mut rng| async move {
        let (account, mut paid) = (rng.below(u64::MAX), 0);
        for _ in 0..3 {
            let sum = rng.within(1, 9);
            paid += sum;
            assert_eq!(pay(bank.clone(), account, sum).await, paid, "what is in the account");
        }
    })
}

/// What the simulation says about wrong clients.
fn said(wrong: Sim<Bank>) -> String {
    let panic = catch_unwind(std::panic::AssertUnwindSafe(|| wrong.run()));
    *panic.expect_err("the mistake is not found").downcast::<String>().unwrap()
}

#[test]
#[ignore = "takes long in a debug build"]
fn right_clients_pass() {
    payers(pay).run();
}

#[test]
#[ignore = "takes long in a debug build"]
fn who_repeats_an_unknown_command_without_an_id_is_found() {
    let said = said(payers(|bank, account, sum| async move {
        loop {
            if let Ok(total) = bank.propose((account, sum)).await {
                return total;
            }
            sleep(PAUSE).await;
        }
    }));
    assert!(said.starts_with("client: panic: ") && said.contains("what is in the account"));
    assert!(said.contains("JRAFT_SIM_PLAN=") && said.contains("The plan of seed "), "{said}");
}

/// That a repetition was refused says nothing of the first attempt.
#[test]
#[ignore = "takes long in a debug build"]
fn who_takes_a_new_id_after_a_refusal_is_found() {
    let said = said(payers(|bank, account, sum| async move {
        let mut id = bank.new_request_id();
        loop {
            match bank.propose_once(id, (account, sum)).await {
                Ok(total) => return total,
                Err(ProposeError::Rejected(_)) => id = bank.new_request_id(),
                Err(_) => {}
            }
            sleep(PAUSE).await;
        }
    }));
    assert!(said.contains("what is in the account"), "{said}");
}

/// Pays, then looks at the account.
fn readers<F: Future<Output = Result<u64, Rejection>> + Send + 'static>(
    read: impl Fn(AppHandle<Bank>, u64) -> F + Copy + Send + Sync + 'static,
) -> Sim<Bank> {
    Sim::client(Bank::default, move |bank, mut rng| async move {
        let account = rng.below(u64::MAX);
        let paid = pay(bank.clone(), account, 5).await;
        if let Ok(seen) = read(bank, account).await {
            assert_eq!(seen, paid, "what the client sees");
        }
    })
}

#[test]
#[ignore = "takes some seconds"]
fn who_reads_an_old_state_after_a_command_is_found() {
    let read = |bank: AppHandle<Bank>, account| async move {
        bank.read(move |bank| bank.of(account)).await
    };
    readers(read).seeds(1..4).run();
    let local = |bank: AppHandle<Bank>, account| async move {
        bank.read_local(move |bank| bank.of(account)).await
    };
    let said = said(readers(local));
    assert!(said.contains("what the client sees"), "{said}");
}

#[test]
fn who_asks_the_operating_system_is_found() {
    let wrong = Sim::client(Bank::default, |_, _| async {
        _ = std::time::Instant::now();
    });
    let said = said(wrong);
    assert!(
        said.starts_with(
            "client: nondeterministic call: accessed the clock of the operating system"
        ),
        "{said}"
    );
}

/// A request that takes too long, and a task that works on: both go by the clock of the member.
#[test]
fn clients_have_the_time_and_the_tasks_of_tokio() {
    let client = Sim::client(Bank::default, |bank, _| async move {
        let begun = Instant::now();
        let never = bank.wait_for(|bank| bank.0.contains_key(&0).then_some(()));
        timeout(Duration::from_millis(30), never).await.expect_err("nobody has account 0");
        let waited = begun.elapsed();
        assert!((30..35).contains(&waited.as_millis()), "{waited:?}");
        let task = tokio::spawn(async move {
            sleep(PAUSE).await;
            pay(bank, 1, 1).await
        });
        assert!(task.await.unwrap() > 0);
    });
    client.seeds(1..4).run();
}

/// The run would never end: nothing in a simulated process goes on while one of its tasks is busy.
#[test]
#[ignore = "takes some seconds"]
fn who_never_pauses_is_found() {
    let said = said(Sim::client(Bank::default, |bank, _| async move {
        bank.node().shutdown().await;
        while bank.read(|bank| bank.0.len()).await.is_err() {}
    }));
    assert!(said.starts_with("client: panic: 10000 calls without yielding"), "{said}");
}
