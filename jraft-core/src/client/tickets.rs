//! Passes the request for the next part of a response to the task that has the remaining queries.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::rpc::Replier;
use jraft_spi::{RaftError, Status};
use tokio::sync::oneshot;

use super::protocol::Ticket;
use crate::sync::Mutex;

/// How long queries keep running while their client does not ask for the next part. A client that
/// asks later sends them again.
const TICKET_LIFETIME: Duration = Duration::from_secs(2);

/// The tickets that are valid. Each belongs to a pending query, and the server limits those.
#[derive(Default)]
pub(super) struct Tickets(Mutex<BTreeMap<Ticket, oneshot::Sender<Replier>>>);

impl Tickets {
    /// Makes `ticket` valid, for a part that may take `transfer_time` to arrive. Returns a future
    /// of the request that redeems it, or of `None` if it expires.
    pub(super) fn issue(
        &self,
        ticket: Ticket,
        transfer_time: Duration,
        env: &Env,
    ) -> impl Future<Output = Option<Replier>> {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().insert(ticket, sender);
        async move {
            let redeemed = env.timeout(transfer_time + TICKET_LIFETIME, receiver).await;
            self.0.lock().remove(&ticket);
            redeemed?.ok()
        }
    }

    /// Passes `replier` on, or fails the request if `ticket` is not valid.
    pub(super) fn redeem(&self, ticket: Ticket, replier: Replier) {
        let sender = self.0.lock().remove(&ticket);
        let unsent = match sender {
            Some(sender) => sender.send(replier).err(),
            None => Some(replier),
        };
        if let Some(replier) = unsent {
            let message = "the member no longer runs the queries of this request";
            replier.send(Err(Status::new(RaftError::EBUSY, message)));
        }
    }
}
