//! Clients of a routed group. They give their commands to any member. Some name their requests, and repeat them at other members until they are
//! answered.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::status::Role;
use jraft_core::storage::LogIndex;
use jraft_core::task::RawHandle;
use jraft_core::{ProposeError, RequestId};
use tokio::sync::oneshot;

use super::client::Client;
use super::command::{Call, Command, Got};
use super::history::History;
use super::hub::Life;
use super::requests::{Attempt, Requests};
use super::watch::Watch;
use crate::checks::linear::End;

/// It is the 14th of November 2023 when a world begins, in nanoseconds since 1970.
pub(super) const BEGIN: i64 = 1_700_000_000_000_000_000;
/// A client gives a request up after so many attempts.
const ATTEMPTS: u32 = 6;
/// A member that fails says so in less than this, in nanoseconds.
const FAILS: Duration = Duration::from_millis(50);
/// So much earlier than other clocks may a member think that its time is over, in percent: its own clock may run fast.
const EARLY: u64 = 60;

/// What a client hears.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Told {
    Answered(Got),
    Refused,
    Unknown,
}

impl Client {
    /// Does one operation. Returns whether it was answered.
    pub(super) async fn request(&mut self, requests: &Requests, key: u64, call: Call) -> bool {
        let number = self.history.begin(self.number, key, call, self.watch.hub.now());
        let command = self.command(Command { number, key, call });
        let id = self.dice.chance(600).then(|| self.name_request());
        let mut end = End::Failed;
        for _ in 0..if id.is_some() { ATTEMPTS } else { 1 } {
            match self.attempt(requests, number, id, &command).await {
                Told::Answered(answer) => {
                    end = End::Answered { at: self.watch.hub.now(), answer };
                    break;
                }
                Told::Refused => {}
                Told::Unknown => end = End::Unknown,
            }
            self.take_next_member();
            if self.history.is_lull() {
                break;
            }
            self.pause().await;
        }
        self.history.end(number, end);
        let End::Answered { answer, .. } = end else { return false };
        if let Got::Holds(value) = answer {
            self.last_read = value;
        }
        self.is_wary = false;
        if self.dice.chance(500) {
            self.target = self.dice.place(self.members());
        }
        if id.is_some() && self.dice.chance(150) {
            // Its answer got lost, say. What comes back is compared with the first one.
            self.attempt(requests, number, id, &command).await;
        }
        true
    }

    fn command(&mut self, command: Command) -> Bytes {
        let guests = self.watch.guests.get();
        match guests.and_then(|guests| guests.program().command.as_ref()) {
            Some(draw) => command.encode_with(&draw(&mut self.wishes)),
            None => command.encode(self.load.payload),
        }
    }

    /// After a failure, clients try all members in turn. They pass over those that know no leader.
    pub(super) fn take_next_member(&mut self) {
        self.is_wary = true;
        let members = self.members();
        let mut others = (1..=members).map(|steps| (self.target + steps) % members);
        let next = (self.target + 1) % members;
        let follows = |node: usize| self.watch.node(node).and_then(|node| node.leader()).is_some();
        self.target = others.find(|&node| follows(node)).unwrap_or(next);
    }

    fn members(&self) -> usize {
        self.watch.judge.lock().facts.peers.len()
    }

    /// Some repeat a request much later: members may have restarted, or loaded a snapshot.
    async fn pause(&mut self) {
        let millis = self.dice.one(&[0, 10, 10, 100, 100, 3_000]);
        let millis = if self.history.is_calm() { 10 } else { millis };
        self.watch.hub.sleep(None, Duration::from_millis(millis)).await;
    }

    /// Some clients let a member name their requests. Others do it themselves, and some send a request long after they have named it.
    fn name_request(&mut self) -> RequestId {
        let door = self.watch.door(self.target).filter(|_| self.dice.chance(300));
        if let Some((_, member)) = door {
            return member.new_request_id();
        }
        let age = if self.dice.chance(200) { self.dice.below(5_000) } else { 0 };
        let date = (BEGIN.cast_unsigned() + self.watch.hub.now()) / 1_000_000 - age;
        let chance = u128::from(self.dice.below(u64::MAX));
        // A UUID of version 7: 48 bits of time, the version, chance, the variant, chance.
        let uuid = u128::from(date) << 80 | 7 << 76 | 2 << 62 | chance >> 2;
        uuid.try_into().expect("it is a UUID of version 7")
    }

    /// Gives the command to a member.
    async fn attempt(
        &mut self,
        requests: &Requests,
        number: u64,
        id: Option<RequestId>,
        command: &Bytes,
    ) -> Told {
        let hub = Arc::clone(&self.watch.hub);
        let Some((life, member)) = self.watch.door(self.target) else { return Told::Refused };
        let attempt = requests.begin(number, id, life, hub.now());
        let proposal = match id {
            Some(id) => member.propose_once(id, command),
            None => member.propose(command),
        };
        let (tell, told) = oneshot::channel();
        let (watch, history) = (Arc::clone(&self.watch), Arc::clone(&self.history));
        let task = async move {
            let result = proposal.with_index().await;
            let heard = Heard { watch, history, attempt, life, number, member };
            // The client may have given up.
            let _ = tell.send(heard.judge(result).await);
        };
        hub.spawn(Some(life), "request", Box::pin(task));
        let late = hub.sleep(None, Duration::from_millis(self.load.patience));
        tokio::select! {
            biased;
            told = told => told.unwrap_or(Told::Unknown),
            () = late => Told::Unknown,
        }
    }
}

/// What a member says of an attempt.
pub(super) struct Heard {
    pub(super) watch: Arc<Watch>,
    pub(super) history: Arc<History>,
    pub(super) attempt: Attempt,
    pub(super) life: Life,
    pub(super) number: u64,
    pub(super) member: RawHandle,
}

impl Heard {
    pub(super) async fn judge(self, result: Result<(Bytes, LogIndex), ProposeError>) -> Told {
        let hub = &self.watch.hub;
        let Some(requests) = &self.watch.requests else { return Told::Unknown };
        let (verdict, told) = match result {
            Ok((reply, at)) => match Got::decode(&reply) {
                Some((of, got)) if of == self.number => {
                    (requests.answered(self.attempt, at, got), Told::Answered(got))
                }
                other => {
                    let number = self.number;
                    (
                        Err(format!("I-24: request {number} gets the answer {other:?}")),
                        Told::Unknown,
                    )
                }
            },
            Err(ProposeError::Refused(_)) => {
                let refused = requests.refused(self.attempt);
                if refused == Ok(true) {
                    self.history.refused(self.number);
                }
                (refused.map(drop), Told::Refused)
            }
            Err(ProposeError::Unknown { status }) => {
                let now = hub.now();
                hub.sleep(None, FAILS).await;
                let verdict = requests.unknown(self.attempt, &status, now, self.patience());
                (if self.ends() { Ok(()) } else { verdict }, Told::Unknown)
            }
            Err(other) => (
                Err(format!("I-39: request {} has no answer: {other}", self.number)),
                Told::Unknown,
            ),
        };
        requests.ended(self.attempt);
        if let Err(wrong) = verdict {
            hub.fail(format!("{wrong} (node {})", self.life.node));
        }
        told
    }

    /// How long it must try to find out, in nanoseconds.
    fn patience(&self) -> u64 {
        let judge = self.watch.judge.lock();
        let has_jumped = judge.facts.nodes[self.life.node].jumped_at.is_some();
        let millis = judge.facts.options.rpc.rpc_default_timeout;
        if has_jumped { 0 } else { millis * 10_000 * EARLY }
    }

    /// Whether the member has failed, or halted, or shuts down.
    fn ends(&self) -> bool {
        let status = self.member.node().status();
        status.halted.is_some()
            || matches!(status.role, Role::Error | Role::Shutting | Role::Shutdown)
    }
}
