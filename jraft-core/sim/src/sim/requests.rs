//! What clients and state machines of a routed group tell of each request: it counts once (I-24), never if it was refused (I-26), and has one
//! answer (I-39).

use std::collections::BTreeMap;

use jraft_core::storage::{LogId, LogIndex};
use jraft_core::{RaftError, RequestId, Status};
use parking_lot::Mutex;

use super::command::Got;
use super::hub::Life;

/// So many ids the library remembers in a simulation.
const REMEMBERED: usize = 200;

/// See the [module](self).
#[derive(Default)]
pub struct Requests(Mutex<Book>);

#[derive(Default)]
struct Book {
    all: BTreeMap<u64, Request>,
    /// The numbers of requests that clients of an application have named.
    named: BTreeMap<RequestId, u64>,
    /// Ids that clients have used.
    ids: usize,
    /// Attempts without an end, by their number.
    open: BTreeMap<u64, (Life, u64)>,
    last: u64,
    /// When a state machine has loaded a snapshot last, by node.
    loaded: BTreeMap<usize, u64>,
    /// Since when nothing keeps a member from learning what became of a command.
    healthy: Option<u64>,
}

/// An operation of a client.
#[derive(Debug, Default)]
struct Request {
    id: Option<RequestId>,
    attempts: u32,
    refused: u32,
    /// Where state machines have applied it.
    at: Option<LogId>,
    /// What it got, and when the first of them had applied it.
    got: Option<(Got, u64)>,
    answer: Option<(LogIndex, Got)>,
}

/// A member has been given a command.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    request: u64,
    number: u64,
    life: Life,
    since: u64,
}

type Verdict = Result<(), String>;

impl Requests {
    /// The number of a request that its client has named. It gets one if it is new.
    pub fn number_of(&self, id: RequestId, new: impl FnOnce() -> u64) -> u64 {
        *self.0.lock().named.entry(id).or_insert_with(new)
    }

    /// A client gives a member a command.
    pub fn begin(&self, request: u64, id: Option<RequestId>, life: Life, now: u64) -> Attempt {
        let book = &mut *self.0.lock();
        let known = book.all.entry(request).or_default();
        known.attempts += 1;
        book.ids += usize::from(id.is_some() && known.id.is_none());
        known.id = id;
        book.last += 1;
        book.open.insert(book.last, (life, request));
        Attempt { request, number: book.last, life, since: now }
    }

    /// The member says something.
    pub fn ended(&self, attempt: Attempt) {
        self.0.lock().open.remove(&attempt.number);
    }

    /// The first request for which a living member has no answer, whatever it is.
    pub fn open(&self, is_alive: impl Fn(Life) -> bool) -> Option<u64> {
        let book = self.0.lock();
        book.open.values().find(|(life, _)| is_alive(*life)).map(|(_, request)| *request)
    }

    /// A state machine applies a command.
    ///
    /// # Errors
    /// It counts twice, or was refused.
    pub fn applied(&self, request: u64, at: LogId, got: Got, now: u64) -> Verdict {
        let book = &mut *self.0.lock();
        let known = book.all.entry(request).or_default();
        known.got.get_or_insert((got, now));
        let first = *known.at.get_or_insert(at);
        if first != at {
            return Err(format!("I-24: request {request} is applied at {first} and at {at}"));
        }
        known.judge_refusal(request)
    }

    /// What a request got, and a time at which it counted already. Nothing if no state machine has applied it.
    pub fn outcome(&self, request: u64) -> Option<(Got, u64)> {
        self.0.lock().all.get(&request)?.got
    }

    /// Where state machines have applied a request.
    pub fn place(&self, request: u64) -> Option<LogId> {
        self.0.lock().all.get(&request)?.at
    }

    /// A member refuses a command. Returns whether all have refused that were given it.
    ///
    /// # Errors
    /// It counts nevertheless.
    pub fn refused(&self, attempt: Attempt) -> Result<bool, String> {
        let book = &mut *self.0.lock();
        let known = book.all.entry(attempt.request).or_default();
        known.refused += 1;
        known.judge_refusal(attempt.request)?;
        Ok(known.refused == known.attempts)
    }

    /// A member answers.
    ///
    /// # Errors
    /// The answer is not that of another attempt, or not what the state machines said when they applied it.
    pub fn answered(&self, attempt: Attempt, at: LogIndex, got: Got) -> Verdict {
        let (request, book) = (attempt.request, &mut *self.0.lock());
        let known = book.all.entry(request).or_default();
        let first = *known.answer.get_or_insert((at, got));
        if first != (at, got) {
            let answer = (at, got);
            return Err(format!("I-39: request {request} is answered {first:?}, then {answer:?}"));
        }
        if let Some((said, _)) = known.got.filter(|(said, _)| *said != got) {
            return Err(format!(
                "I-39: request {request} is answered {got:?}, and the state machines said {said:?}"
            ));
        }
        match known.at.filter(|applied| applied.index != at) {
            Some(applied) => Err(format!(
                "I-39: request {request} is answered as entry {at}, and applied at {applied}"
            )),
            None => Ok(()),
        }
    }

    /// A member that is well does not know what became of a command.
    ///
    /// # Errors
    /// It has none of the reasons that `RawHandle::propose` names. `patience` is how long it must try, in nanoseconds.
    pub fn unknown(&self, attempt: Attempt, why: &Status, now: u64, patience: u64) -> Verdict {
        let (request, book) = (attempt.request, self.0.lock());
        let is_named = book.all.get(&request).is_some_and(|known| known.id.is_some());
        let is_forgotten = why.is(RaftError::ESTALE) && is_named && book.ids > REMEMBERED;
        let loaded = book.loaded.get(&attempt.life.node);
        let has_tried = now - attempt.since >= patience;
        let is_healthy = book.healthy.is_some_and(|since| attempt.since >= since);
        if is_forgotten
            || loaded.is_some_and(|loaded| *loaded >= attempt.since)
            || has_tried && !is_healthy
        {
            return Ok(());
        }
        let millis = (now - attempt.since) / 1_000_000;
        let node = attempt.life.node;
        Err(format!(
            "I-40: node {node} does not know after {millis} ms what became of request {request}: {why}"
        ))
    }

    /// The state machine of a node has loaded a snapshot.
    pub fn loaded(&self, node: usize, now: u64) {
        self.0.lock().loaded.insert(node, now);
    }

    /// From now on nothing keeps members from finding out.
    pub fn all_is_well(&self, now: u64) {
        self.0.lock().healthy = Some(now);
    }
}

impl Request {
    fn judge_refusal(&self, request: u64) -> Verdict {
        match self.at {
            Some(at) if self.attempts > 0 && self.refused == self.attempts => {
                Err(format!("I-26: request {request} was refused, and is applied at {at}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::storage::Term;

    use super::*;

    const LIFE: Life = Life { node: 0, epoch: 1 };

    fn at(index: u64) -> LogId {
        LogId::new(LogIndex(index), Term(1))
    }

    fn breaks(verdict: Verdict, rule: &str) {
        let said = verdict.unwrap_err();
        assert!(said.starts_with(rule), "{said}");
    }

    #[test]
    fn a_request_counts_once_and_has_one_answer() {
        let requests = Requests::default();
        let first = requests.begin(7, None, LIFE, 0);
        let second = requests.begin(7, None, LIFE, 0);
        requests.applied(7, at(3), Got::Total(1), 9).unwrap();
        requests.applied(7, at(3), Got::Total(1), 9).unwrap();
        assert_eq!(requests.outcome(7), Some((Got::Total(1), 9)));
        requests.answered(first, LogIndex(3), Got::Total(1)).unwrap();
        requests.answered(second, LogIndex(3), Got::Total(1)).unwrap();
        breaks(requests.answered(second, LogIndex(3), Got::Total(2)), "I-39");
        breaks(requests.answered(second, LogIndex(4), Got::Total(1)), "I-39");
        breaks(requests.applied(7, at(4), Got::Written, 9), "I-24");
        requests.applied(8, at(5), Got::Total(3), 9).unwrap();
        let other = requests.begin(8, None, LIFE, 0);
        breaks(requests.answered(other, LogIndex(5), Got::Total(4)), "I-39");
    }

    #[test]
    fn what_all_have_refused_never_counts() {
        let requests = Requests::default();
        let first = requests.begin(7, None, LIFE, 0);
        let second = requests.begin(7, None, LIFE, 0);
        assert_eq!(requests.refused(first), Ok(false));
        requests.applied(7, at(3), Got::Written, 9).unwrap();
        breaks(requests.refused(second).map(drop), "I-26");
        assert_eq!(requests.refused(requests.begin(8, None, LIFE, 0)), Ok(true));
        breaks(requests.applied(8, at(4), Got::Written, 9), "I-26");
    }

    #[test]
    fn who_does_not_know_has_a_reason() {
        let requests = Requests::default();
        let why = Status::new(RaftError::ETIMEDOUT, "");
        let attempt = requests.begin(7, None, LIFE, 10);
        breaks(requests.unknown(attempt, &why, 109, 100), "I-40");
        requests.unknown(attempt, &why, 110, 100).unwrap();
        requests.loaded(0, 20);
        requests.unknown(attempt, &why, 30, 100).unwrap();
        requests.all_is_well(50);
        breaks(requests.unknown(requests.begin(8, None, LIFE, 50), &why, 200, 100), "I-40");
    }

    #[test]
    fn an_attempt_is_open_until_it_ends_or_its_member_does() {
        let requests = Requests::default();
        let attempt = requests.begin(7, None, LIFE, 0);
        assert_eq!(requests.open(|life| life == LIFE), Some(7));
        assert_eq!(requests.open(|_| false), None);
        requests.ended(attempt);
        assert_eq!(requests.open(|_| true), None);
    }
}
