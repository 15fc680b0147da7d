//! Clients that deposit continuously, and later retry each command to compare the outcomes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::try_join_all;
use jraft_core::client::GroupClient;
use jraft_core::{Error, RequestId};
use jraft_example::real_time;
use serde::Serialize;

use crate::app::{BUG_MESSAGE, ERROR_MESSAGE, PANIC_MESSAGE, Receipt, Totals, is_round};
use crate::server::DepositApi;
use crate::{Result, retry};

const CLIENTS: usize = 8;
/// The delay between the commands of a client, which keeps the databases small.
const PAUSE: Duration = Duration::from_millis(5);
/// A client retries a command after this many later ones, so that a fault often comes in between.
const RETRY_DISTANCE: usize = 32;

/// The reply to a deposit, or the message of its error.
type Outcome = Result<Receipt, String>;

pub(crate) struct Load {
    client: GroupClient<DepositApi>,
    counts: RefCell<Counts>,
    is_bug_fixed: Cell<bool>,
    is_stopped: Cell<bool>,
}

/// The outcomes of all commands so far.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Counts {
    /// What the database must contain, according to the replies.
    pub(crate) totals: Totals,
    /// The sum of the numbers of the receipts.
    pub(crate) numbers: u64,
    pub(crate) errors: u64,
    pub(crate) panics: u64,
    /// The round amounts that have failed because of the bug, and those that have succeeded.
    pub(crate) round_failures: u64,
    pub(crate) round_successes: u64,
    pub(crate) retries: u64,
}

impl Load {
    pub(crate) fn new(client: GroupClient<DepositApi>) -> Self {
        Self {
            client,
            counts: RefCell::default(),
            is_bug_fixed: Cell::new(false),
            is_stopped: Cell::new(false),
        }
    }

    /// Runs until [`Self::stop`] is called and all commands have been retried.
    pub(crate) async fn run(&self) -> Result {
        try_join_all((0..CLIENTS).map(|_| self.run_client())).await?;
        Ok(())
    }

    pub(crate) fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// Makes the load fail if a command that starts after this call meets the bug.
    pub(crate) fn expect_fix(&self) {
        self.is_bug_fixed.set(true);
    }

    pub(crate) fn counts(&self) -> Counts {
        *self.counts.borrow()
    }

    async fn run_client(&self) -> Result {
        let mut to_retry = VecDeque::new();
        while !self.is_stopped.get() {
            let is_bug_fixed = self.is_bug_fixed.get();
            let id =
                retry("a request ID", async || Ok(self.client.new_request_id().await?)).await?;
            let amount = fastrand::u64(1..=100);
            let outcome = self.deposit(id, amount).await?;
            self.record(amount, &outcome, is_bug_fixed)?;

            to_retry.push_back((id, amount, outcome));
            if to_retry.len() > RETRY_DISTANCE
                && let Some((id, amount, outcome)) = to_retry.pop_front()
            {
                self.check_retry(id, amount, outcome).await?;
            }
            real_time::sleep(PAUSE).await;
        }
        for (id, amount, outcome) in to_retry {
            self.check_retry(id, amount, outcome).await?;
        }
        Ok(())
    }

    /// Sends a deposit until its outcome is known.
    async fn deposit(&self, id: RequestId, amount: u64) -> Result<Outcome> {
        retry("the outcome of a deposit", async || {
            match self.client.propose_once(id, amount).await {
                Ok(receipt) => Ok(Ok(receipt)),
                Err(Error::Command(error)) => Ok(Err(error.message().to_owned())),
                Err(error) => Err(error.into()),
            }
        })
        .await
    }

    async fn check_retry(&self, id: RequestId, amount: u64, original: Outcome) -> Result {
        let outcome = self.deposit(id, amount).await?;
        if outcome != original {
            return Err(format!("the retry of {id:?} got {outcome:?}, not {original:?}").into());
        }
        self.counts.borrow_mut().retries += 1;
        Ok(())
    }

    fn record(&self, amount: u64, outcome: &Outcome, is_bug_fixed: bool) -> Result {
        let mut counts = self.counts.borrow_mut();
        match outcome {
            Ok(receipt) => {
                counts.totals.add(amount, receipt.nonce);
                counts.numbers += receipt.number;
                counts.round_successes += u64::from(is_round(amount));
            }
            Err(text) if text.contains(ERROR_MESSAGE) => counts.errors += 1,
            Err(text) if text.contains(PANIC_MESSAGE) => counts.panics += 1,
            Err(text) if text.contains(BUG_MESSAGE) && !is_bug_fixed => counts.round_failures += 1,
            Err(text) => return Err(format!("a deposit failed unexpectedly: {text}").into()),
        }
        Ok(())
    }
}
