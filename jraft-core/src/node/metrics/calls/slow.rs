//! Keeps the slowest recent calls, and limits how many of them are logged.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use jraft_consensus::health::report::in_millis;
use jraft_consensus::{CallKind, SlowCall};
use jraft_spi::env::MonoTime;
use jraft_spi::log_limit::LogLimit;

use super::entry_or_other;
use super::name::truncated;

/// A call that takes this long is slow.
pub(super) const SLOW_CALL_TIME: Duration = Duration::from_millis(100);
const MAX_LISTED: usize = 10;
const MAX_AGE: Duration = Duration::from_secs(600);
const MAX_STATEMENT_CHARS: usize = 200;

#[derive(Default)]
pub(super) struct SlowCalls {
    /// The slowest calls of each recent minute, with their ends, slowest first. With one list for
    /// all minutes, a burst would hide the later calls even after it has expired.
    calls: Vec<(MonoTime, SlowCall)>,
    /// Each name has its own limit, so that a frequent call does not hide a rare one.
    log_limits: BTreeMap<CallKind, BTreeMap<String, LogLimit>>,
}

impl SlowCalls {
    /// Adds a call that has just ended. If it is to be logged, returns how many calls of its name
    /// were not since the last one that was.
    pub(super) fn add(&mut self, call: SlowCall, now: MonoTime) -> Option<u64> {
        let limits = self.log_limits.entry(call.kind).or_default();
        let unlogged = entry_or_other(limits, call.name.clone()).try_acquire(now);

        self.calls.insert(0, (now, call));
        self.calls.sort_by_key(|(_, call)| Reverse(call.duration_us));
        let mut in_this_minute = 0;
        self.calls.retain(|(ended_at, _)| {
            if minute(*ended_at) != minute(now) {
                return now.since(*ended_at) < MAX_AGE;
            }
            in_this_minute += 1;
            in_this_minute <= MAX_LISTED
        });
        unlogged
    }

    pub(super) fn slowest(&self, now: MonoTime) -> Vec<SlowCall> {
        let with_age = |(ended_at, call): &(MonoTime, SlowCall)| {
            let mut call = call.clone();
            call.age_ms = in_millis(now.since(*ended_at));
            call
        };
        let recent = self.calls.iter().filter(|(ended_at, _)| now.since(*ended_at) < MAX_AGE);
        recent.take(MAX_LISTED).map(with_age).collect()
    }
}

pub(super) fn describe(
    kind: CallKind,
    name: String,
    duration: Duration,
    statement: Option<String>,
) -> SlowCall {
    let mut call = SlowCall::default();
    call.kind = kind;
    call.name = name;
    call.duration_us = duration.as_micros() as u64;
    call.statement = statement.map(|statement| truncated(statement, MAX_STATEMENT_CHARS));
    call
}

const fn minute(time: MonoTime) -> u64 {
    time.since(MonoTime::ZERO).as_secs() / 60
}
