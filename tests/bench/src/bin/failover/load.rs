//! The application and its callers.
//!
//! Each caller numbers its commands, and the application counts them per caller. A duplicate can
//! therefore not hide a lost write of another caller, and the calls that were pending on a killed
//! member do not affect the sums of the other callers.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use jraft_core::client::{Api, GroupClient};
use jraft_core::{App, AppHandle, Error};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Counters(BTreeMap<u32, Counter>);

/// The applied commands of one caller.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Counter {
    pub(crate) count: u64,
    last_sequence: u64,
    /// The number of commands that were applied twice, or after a later one.
    pub(crate) out_of_order: u64,
}

impl Counters {
    pub(crate) fn get(&self, caller: u32) -> Counter {
        self.0.get(&caller).copied().unwrap_or_default()
    }
}

impl App for Counters {
    /// The caller and its sequence number, which starts at 1.
    type Command = (u32, u64);
    /// The caller's count.
    type Reply = u64;

    fn apply(&mut self, (caller, sequence): (u32, u64)) -> u64 {
        let counter = self.0.entry(caller).or_default();
        counter.out_of_order += u64::from(sequence <= counter.last_sequence);
        counter.last_sequence = sequence.max(counter.last_sequence);
        counter.count += 1;
        counter.count
    }
}

impl Api for Counters {
    type Command = (u32, u64);
    type Reply = u64;
    type Query = u32;
    type Answer = u64;
}

/// The outcomes that one caller has received.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outcomes {
    pub(crate) acknowledged: u64,
    pub(crate) rejected: u64,
    pub(crate) unknown: u64,
    /// The number of replies and reads that contradict the earlier outcomes.
    pub(crate) wrong: u64,
}

impl Outcomes {
    /// Returns whether these outcomes, and `pending` calls without one, can result in `count`.
    pub(crate) fn allows(&self, count: u64, pending: u64) -> bool {
        (self.acknowledged..=self.acknowledged + self.unknown + pending).contains(&count)
    }

    fn record(&mut self, result: &Result<u64, Error>) {
        match result {
            Ok(count) => {
                self.acknowledged += 1;
                self.check(*count);
            }
            Err(Error::Rejected(_)) => self.rejected += 1,
            Err(_) => self.unknown += 1,
        }
    }

    fn check(&mut self, count: u64) {
        self.wrong += u64::from(!self.allows(count, 0));
    }
}

/// The progress of a set of callers. Times are in microseconds since `start`.
pub(crate) struct Progress {
    name: &'static str,
    start: Instant,
    pub(crate) stop: AtomicBool,
    last_ack_us: AtomicU64,
    /// The latest time at which a call started that is now acknowledged.
    last_start_us: AtomicU64,
    max_gap_us: AtomicU64,
    failures: AtomicU64,
}

impl Progress {
    pub(crate) fn new(name: &'static str) -> Self {
        let [last_ack_us, last_start_us, max_gap_us, failures] = Default::default();
        let (start, stop) = (Instant::now(), AtomicBool::new(false));
        Self { name, start, stop, last_ack_us, last_start_us, max_gap_us, failures }
    }

    /// Returns whether a call that started after `time` has been acknowledged.
    pub(crate) fn has_resumed_after(&self, time: Instant) -> bool {
        self.last_start_us.load(SeqCst) > self.micros(time)
    }

    /// Returns the longest interval between two acknowledgements since the last call.
    pub(crate) fn take_pause(&self) -> Duration {
        Duration::from_micros(self.max_gap_us.swap(0, SeqCst))
    }

    pub(crate) fn record(&self, method: &str, started: Instant, error: Option<&Error>) {
        if let Some(error) = error {
            return self.log_failure(method, error);
        }
        let now = self.micros(Instant::now());
        let gap = now.saturating_sub(self.last_ack_us.fetch_max(now, SeqCst));
        self.max_gap_us.fetch_max(gap, SeqCst);
        self.last_start_us.fetch_max(self.micros(started), SeqCst);
    }

    /// Prints the first failures. One fault can fail hundreds of calls for the same reason.
    fn log_failure(&self, method: &str, error: &dyn Display) {
        if self.failures.fetch_add(1, SeqCst) < 10 {
            eprintln!("{}: {method}: {error}", self.name);
        }
    }

    fn micros(&self, time: Instant) -> u64 {
        time.duration_since(self.start).as_micros() as u64
    }
}

/// Keeps `window` commands in flight, alternating between `propose` and `propose_once`, until
/// `stop` is set. Calls `observe` after each outcome and before the next call, with the name of the
/// method, the time of the call and its error.
pub(crate) async fn call_member(
    app: &AppHandle<Counters>,
    caller: u32,
    window: u32,
    stop: &AtomicBool,
    mut observe: impl FnMut(&Outcomes, &str, Instant, Option<&Error>),
) -> Outcomes {
    let (mut outcomes, mut pending, mut sequence) = (Outcomes::default(), VecDeque::new(), 0);
    loop {
        while pending.len() < window as usize && !stop.load(SeqCst) {
            sequence += 1;
            let (started, command) = (Instant::now(), (caller, sequence));
            pending.push_back(match sequence % 2 {
                0 => ("propose", started, app.propose(command)),
                _ => ("propose_once", started, app.propose_once(app.new_request_id(), command)),
            });
        }
        let Some((method, started, proposal)) = pending.pop_front() else { return outcomes };
        let result = proposal.await;
        outcomes.record(&result);
        observe(&outcomes, method, started, result.as_ref().err());
    }
}

/// Reads the count of `caller` on each member in turn. It must never decrease.
pub(crate) async fn read_members(
    members: &[AppHandle<Counters>],
    caller: u32,
    progress: &Progress,
) -> Outcomes {
    let (mut outcomes, mut previous) = (Outcomes::default(), 0);
    for app in members.iter().cycle().take_while(|_| !progress.stop.load(SeqCst)) {
        match app.read(move |counters| counters.get(caller).count).await {
            Ok(count) => {
                outcomes.wrong += u64::from(count < previous);
                previous = count;
            }
            Err(error) => {
                progress.log_failure("read", &error);
                outcomes.rejected += 1;
            }
        }
    }
    outcomes
}

/// Makes one call at a time, because a client does not order concurrent calls. Queries the count
/// after every 16th command.
pub(crate) async fn call_remotely(
    client: &GroupClient<Counters>,
    caller: u32,
    progress: &Progress,
) -> Outcomes {
    let mut outcomes = Outcomes::default();
    for sequence in (1..).take_while(|_| !progress.stop.load(SeqCst)) {
        let started = Instant::now();
        let result = client.propose((caller, sequence)).await;
        outcomes.record(&result);
        progress.record("propose", started, result.as_ref().err());
        if (sequence + u64::from(caller)).is_multiple_of(16) {
            match client.query(caller).await {
                Ok(count) => outcomes.check(count),
                Err(error) => {
                    progress.log_failure("query", &error);
                    outcomes.rejected += 1;
                }
            }
        }
    }
    outcomes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_duplicate_and_reordered_commands() {
        let out_of_order = |sequences: &[u64]| {
            let mut counters = Counters::default();
            for &sequence in sequences {
                counters.apply((7, sequence));
            }
            counters.get(7).out_of_order
        };
        assert_eq!([&[1, 2, 4][..], &[1, 2, 2], &[3, 1, 2]].map(out_of_order), [0, 1, 2]);
    }

    #[test]
    fn detects_lost_and_extra_commands_in_replies() {
        let wrong = |counts: &[u64]| {
            let mut outcomes = Outcomes::default();
            counts.iter().for_each(|&count| outcomes.record(&Ok(count)));
            outcomes.wrong
        };
        assert_eq!([&[1, 2, 3][..], &[1, 2, 2], &[1, 2, 4]].map(wrong), [0, 1, 1]);
    }
}
