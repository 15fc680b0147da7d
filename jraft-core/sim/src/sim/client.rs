//! The clients. Each sends one operation after the other to the node that it takes for the leader, and records the outcome.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::{Outcome, RaftError, Task};
use tokio::sync::oneshot;

use super::command::{Call, Command, Got};
use super::dice::Dice;
use super::history::History;
use super::hub::Life;
use super::machine::Table;
use super::plan::Load;
use super::watch::Watch;
use crate::checks::linear::End;

/// The shortest and the longest pause of clients after the faults of the plan, in microseconds, unless the plan has longer ones.
/// Most of the simulated time comes then, and more operations would only cost time.
const CALM: (u64, u64) = (10_000, 40_000);

/// Starts the clients of a run.
pub fn start(watch: &Arc<Watch>, history: &Arc<History>, load: Load) {
    // Where an application has clients of its own (`sessions.rs`), one of these looks at the state beside them.
    let clients = if has_sessions(watch) { 1 } else { load.clients };
    history.clients_begin(clients);
    for number in 0..clients {
        let client = Client {
            watch: Arc::clone(watch),
            history: Arc::clone(history),
            load,
            number: number as u32,
            dice: Dice::new(watch.hub.seed, &format!("client {number}")),
            wishes: Dice::new(watch.hub.seed, &format!("commands of client {number}")),
            target: 0,
            last_read: None,
            is_wary: false,
            written: 0,
        };
        watch.hub.spawn(None, "client", Box::pin(client.run()));
    }
}

/// Whether the clients are those of an application.
fn has_sessions(watch: &Watch) -> bool {
    watch.guests.get().is_some_and(|guests| guests.program().command.is_none())
}

/// Proposes an operation to a node, without waiting. Returns its number in the history.
pub fn bring(watch: &Arc<Watch>, history: &Arc<History>, to: usize, call: Call, pad: u64) -> u64 {
    let client = 1000 + history.counts().begun as u32;
    let number = history.begin(client, 0, call, watch.hub.now());
    let command = Command { number, key: 0, call }.encode(pad);
    let (keep, judge) = (Arc::clone(history), Arc::clone(watch));
    let tell = move |outcome| keep.end(number, end_of(&judge, number, outcome));
    let Some(node) = watch.node(to) else {
        history.end(number, End::Failed);
        return number;
    };
    let life = watch.hub.life(to);
    match node.apply(task(watch, history, life, number, command, tell)) {
        Ok(()) => history.taken(number, life),
        Err(rejected) => rejected.refuse(),
    }
    number
}

/// A task for a process. If the process is dead, its closure is ignored: a destructor runs it.
fn task(
    watch: &Arc<Watch>,
    history: &Arc<History>,
    life: Option<Life>,
    number: u64,
    command: Bytes,
    tell: impl FnOnce(Outcome) + Send + 'static,
) -> Task {
    let (history, watch, hub) = (Arc::clone(history), Arc::clone(watch), Arc::clone(&watch.hub));
    Task::new(command).done(move |outcome| {
        if life.is_some_and(|life| !hub.is_alive(life)) {
            return;
        }
        if history.closed(number) > 1 {
            hub.fail(format!("I-29: the closure of operation {number} ran twice"));
        }
        history.said(&outcome);
        match &outcome {
            Outcome::Refused(_) => history.refused(number),
            Outcome::Unknown(why)
                if matches!(why.error(), RaftError::ESTATEMACHINE | RaftError::EIO) => {}
            Outcome::Unknown(why) => {
                if let Some(wrong) = history.is_owed_more(number, life, &watch) {
                    hub.fail(format!("I-29: {wrong}: {why}"));
                }
            }
            Outcome::Committed(_) => {}
        }
        tell(outcome);
    })
}

fn end_of(watch: &Watch, number: u64, outcome: Outcome) -> End<Got> {
    match outcome {
        Outcome::Committed(mut committed) => match committed.reply.take::<(u64, Got)>() {
            Some((of, answer)) if of == number => End::Answered { at: watch.hub.now(), answer },
            other => {
                let of = other.map(|(of, _)| of);
                watch.hub.fail(format!("I-24: operation {number} got the answer of {of:?}"));
                End::Unknown
            }
        },
        Outcome::Refused(_) => End::Failed,
        Outcome::Unknown(_) => End::Unknown,
    }
}

pub(super) struct Client {
    pub(super) watch: Arc<Watch>,
    pub(super) history: Arc<History>,
    pub(super) load: Load,
    pub(super) number: u32,
    pub(super) dice: Dice,
    /// Draws the commands for a guest.
    pub(super) wishes: Dice,
    /// The node that the client takes for the leader.
    pub(super) target: usize,
    /// The value that it read last. A swap uses it, or it would hardly ever succeed.
    pub(super) last_read: Option<u64>,
    /// Its last read failed.
    pub(super) is_wary: bool,
    written: u64,
}

impl Client {
    async fn run(mut self) {
        while !self.history.is_stopped() {
            let think = self.think();
            self.watch.hub.sleep(None, think).await;
            if self.history.is_lull() {
                continue;
            }
            let key = self.dice.below(self.load.keys);
            let call = self.call();
            self.operate(key, call).await;
        }
        // Reads everything at the end, so that a lost write shows (I-23).
        if self.watch.guests.get().is_some() {
            self.insist(0, Call::Look).await;
        }
        for key in 0..self.load.keys {
            self.insist(key, Call::Read).await;
            self.insist(key, Call::Add(0)).await;
        }
        self.history.client_ends();
    }

    /// The time until its next operation.
    fn think(&mut self) -> Duration {
        let (mut from, mut to) = self.load.think;
        if self.history.is_calm() {
            (from, to) = (from.max(CALM.0), to.max(CALM.1));
        }
        Duration::from_micros(self.dice.within(from, to))
    }

    fn call(&mut self) -> Call {
        if self.watch.guests.get().is_some() {
            let looks = self.dice.chance(200) || has_sessions(&self.watch);
            return if looks { Call::Look } else { Call::Own };
        }
        match self.dice.below(10) {
            0..=2 => Call::Write(self.value()),
            3..=5 => Call::Read,
            6 => Call::Swap(self.last_read, self.value()),
            7..=8 => Call::Add(self.dice.within(1, 3)),
            _ => Call::Add(0),
        }
    }

    /// A value that is written only once in a run.
    fn value(&mut self) -> u64 {
        self.written += 1;
        (u64::from(self.number) + 1) << 32 | self.written
    }

    /// Repeats an operation until it is answered.
    async fn insist(&mut self, key: u64, call: Call) {
        for _ in 0..200 {
            if self.operate(key, call).await {
                return;
            }
            self.watch.hub.sleep(None, Duration::from_millis(50)).await;
        }
        self.watch.hub.fail(format!("I-27: client {} gets no answer", self.number));
    }

    /// Reads without an entry in the log. Returns whether it was answered. Any node may be asked, but after a failure it is the one that
    /// the client takes for the leader: some of the others may be cut off.
    async fn read(&mut self, key: u64, call: Call) -> bool {
        let nodes = self.watch.judge.lock().facts.peers.len();
        let any = !self.is_wary && self.dice.chance(500);
        let at = if any { self.dice.place(nodes) } else { self.target };
        let number = self.history.begin(self.number, key, call, self.watch.hub.now());
        let table = read_index(&self.watch, at, self.load.patience).await;
        let answer = table.and_then(|table| table.look(key, call));
        self.is_wary = answer.is_none();
        if let Some(Got::Holds(value)) = answer {
            self.last_read = value;
        }
        let now = self.watch.hub.now();
        // A read without an answer has no effect.
        let end = answer.map_or(End::Failed, |answer| End::Answered { at: now, answer });
        self.history.end(number, end);
        if self.is_wary && at == self.target {
            self.look_elsewhere();
        }
        !self.is_wary
    }

    /// Does one operation. Returns whether it was answered.
    async fn operate(&mut self, key: u64, call: Call) -> bool {
        let may_be_read = matches!(call, Call::Read | Call::Add(0));
        if call == Call::Look || self.load.read_index && may_be_read {
            return self.read(key, call).await;
        }
        let watch = Arc::clone(&self.watch);
        if let Some(requests) = &watch.requests {
            return self.request(requests, key, call).await;
        }
        let hub = &watch.hub;
        let number = self.history.begin(self.number, key, call, hub.now());
        let Some(node) = self.watch.node(self.target) else {
            self.history.end(number, End::Failed);
            self.look_elsewhere();
            return false;
        };
        let (sender, ended) = oneshot::channel();
        let command = Command { number, key, call }.encode(self.load.payload);
        // The client may have given up.
        let tell = |outcome| drop(sender.send(outcome));
        let life = self.watch.hub.life(self.target);
        if node.apply(task(&self.watch, &self.history, life, number, command, tell)).is_err() {
            self.history.end(number, End::Failed);
            self.look_elsewhere();
            return false;
        }
        self.history.taken(number, life);
        let late = hub.sleep(None, Duration::from_millis(self.load.patience));
        let outcome = tokio::select! {
            biased;
            outcome = ended => outcome.ok(),
            () = late => None,
        };
        let end = outcome.map_or(End::Unknown, |outcome| end_of(&self.watch, number, outcome));
        if let End::Answered { answer: Got::Holds(value), .. } = end {
            self.last_read = value;
        }
        let answered = matches!(end, End::Answered { .. });
        self.history.end(number, end);
        if !answered {
            self.look_elsewhere();
        }
        answered
    }

    /// The leader that the node knows, or any node.
    fn look_elsewhere(&mut self) {
        if self.watch.requests.is_some() {
            return self.take_next_member();
        }
        let nodes = self.watch.judge.lock().facts.peers.len();
        let named = self.watch.node(self.target).and_then(|node| node.leader());
        let named = named.and_then(|peer| self.watch.judge.lock().facts.node_of(&peer));
        let other = named.filter(|&named| named != self.target && self.dice.chance(900));
        self.target = other.unwrap_or_else(|| self.dice.place(nodes));
    }
}

/// The state of a node, when it has all that was acknowledged before.
async fn read_index(watch: &Watch, at: usize, patience: u64) -> Option<Table> {
    let (life, node) = (watch.hub.life(at)?, watch.node(at)?);
    let late = watch.hub.sleep(None, Duration::from_millis(patience));
    tokio::select! {
        biased;
        index = node.read_index() => drop(index.ok()?),
        () = late => return None,
    };
    watch.table(life)
}
