//! A companion goes with each client that an application brings along. It gives every command a number before the client's member gets it. So the
//! checks know of each command where it was applied, how often, and what its client was told.

use std::sync::Arc;

use jraft_core::sim::{ClientInterceptor, Tell};
use jraft_core::task::{RawHandle, RawProposal};
use jraft_core::{ProposeError, RaftError, Rejection, RequestId};
use parking_lot::Mutex;

use super::command::{Call, Command, Got};
use super::guest::hash_of;
use super::history::History;
use super::hub::Life;
use super::requests::Attempt;
use super::routed::{Heard, Told};
use super::watch::Watch;
use crate::checks::linear::End;

/// See the [module](self).
#[derive(Clone)]
pub(super) struct Companion {
    pub(super) watch: Arc<Watch>,
    pub(super) history: Arc<History>,
    pub(super) life: Life,
    /// The number of the client.
    pub(super) client: u32,
    pub(super) member: RawHandle,
    /// When it has asked its member last, as the number of a poll, and how often since then.
    pub(super) asked: Arc<Mutex<(u64, u32)>>,
}

/// A client that asks so often in one poll never ends it.
const MOST_AT_ONCE: u32 = 10_000;

impl Companion {
    /// Counts what the client asks. A poll that never ends would stop the world.
    fn count(&self) {
        let (poll, mut asked) = (self.watch.hub.polls(), self.asked.lock());
        *asked = if asked.0 == poll { (poll, asked.1 + 1) } else { (poll, 1) };
        assert!(asked.1 < MOST_AT_ONCE, "it asks {MOST_AT_ONCE} times without a pause");
    }

    fn begin(&self, call: Call) -> u64 {
        self.history.begin(self.client, 0, call, self.watch.hub.now())
    }

    /// Hears what becomes of an operation, and tells the client.
    async fn hear(self, proposal: RawProposal, asked: Asked, tell: Tell) {
        let Self { watch, history, life, client, member, .. } = self;
        let Asked { number, attempt, is_named } = asked;
        let result = proposal.with_index().await;
        let at = watch.hub.now();
        if let Err(why) = &result {
            watch.timeline.note(at, Some(life.node), || format!("client {client} is told: {why}"));
        }
        let told = result.clone().map(|(reply, at)| (Got::answer_in(&reply), at));
        watch.hub.note(told.as_ref().map_or(0, |(answer, _)| hash_of(answer)));
        tell(told);
        if is_named && result.as_ref().is_err_and(is_of_client) {
            return watch.requests.iter().for_each(|requests| requests.ended(attempt));
        }
        let heard = Heard { watch, history: Arc::clone(&history), attempt, life, number, member };
        match heard.judge(result).await {
            Told::Answered(answer) => history.end(number, End::Answered { at, answer }),
            Told::Refused if !is_named => history.end(number, End::Failed),
            // The client may repeat it.
            Told::Refused | Told::Unknown => {}
        }
    }
}

/// A command that a member has been given.
struct Asked {
    number: u64,
    attempt: Attempt,
    is_named: bool,
}

impl ClientInterceptor for Companion {
    fn propose(&self, id: Option<RequestId>, command: &[u8], version: u32, tell: Tell) {
        let (hub, Some(requests)) = (&self.watch.hub, &self.watch.requests) else { return };
        self.count();
        // The same seed must give the same history.
        hub.note(hash_of(command));
        let begin = || self.begin(Call::Own);
        // A repeated request is the same operation.
        let number = id.map_or_else(begin, |id| requests.number_of(id, begin));
        let command = Command { number, key: 0, call: Call::Own }.encode_with(command);
        let attempt = requests.begin(number, id, self.life, hub.now());
        let proposal = self.member.propose_version(id, &command, version);
        let asked = Asked { number, attempt, is_named: id.is_some() };
        let task = self.clone().hear(proposal, asked, tell);
        hub.spawn(Some(self.life), "request", Box::pin(task));
    }

    /// Such a command is a mistake of its client, which may try it again for ever.
    fn refused(&self, why: &Rejection) {
        panic!("a command: {why}");
    }

    fn read(&self) -> Box<dyn FnOnce() + Send> {
        self.count();
        let (number, Self { watch, history, life, .. }) = (self.begin(Call::Look), self.clone());
        Box::new(move || {
            if let Some(answer) = watch.table(life).and_then(|table| table.look(0, Call::Look)) {
                history.end(number, End::Answered { at: watch.hub.now(), answer });
            }
        })
    }
}

/// Whether a repeated request has no answer because of its client: the answer was too long to be kept, or the id belongs to another command.
fn is_of_client(why: &ProposeError) -> bool {
    match why {
        ProposeError::ReplyGone { .. } => true,
        ProposeError::Unknown { status } => status.is(RaftError::EINVAL),
        _ => false,
    }
}
