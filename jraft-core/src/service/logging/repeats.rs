//! Suppresses a warning or error that many groups of a runtime log at the same time.
//!
//! One fault, such as an unreachable peer or a full disk, affects all groups. Within a window, the
//! first few groups log the line as usual. One further line gives the number of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::GroupId;
use jraft_spi::env::{Env, MonoTime};
use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};

use super::details::Details;
use crate::sync::Mutex;

const WINDOW: Duration = Duration::from_secs(10);
/// The number of groups that may log the same line within a window.
const MAX_LOGGING_GROUPS: usize = 5;
/// The maximum number of lines that are tracked. Further lines are never suppressed.
const MAX_LINES: usize = 256;

/// Identifies the lines that count as repetitions of each other.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LineKey {
    file: &'static str,
    line: u32,
    /// The message without numbers and the group name.
    pattern: String,
    /// The field `peer`.
    peer: Option<String>,
}

/// Collects the field `peer` of a line.
#[derive(Default)]
struct PeerField(Option<String>);

impl Serializer for PeerField {
    fn emit_arguments(&mut self, key: Key, value: &Arguments<'_>) -> slog::Result {
        if key == "peer" {
            self.0 = Some(value.to_string());
        }
        Ok(())
    }
}

/// The warnings and errors that the groups of a runtime have logged recently.
pub(in crate::service) struct Repeats {
    env: Env,
    pub(in crate::service) details: Details,
    windows: Mutex<BTreeMap<LineKey, Window>>,
}

struct Window {
    ends_at: MonoTime,
    logging_groups: BTreeSet<GroupId>,
    suppressed_groups: BTreeSet<GroupId>,
    /// The first suppressed line.
    example: Option<Example>,
}

struct Example {
    level: Level,
    message: String,
}

impl Repeats {
    pub(in crate::service) fn new(env: &Env, details: Details) -> Arc<Self> {
        Arc::new(Self { env: env.clone(), details, windows: Mutex::default() })
    }

    /// Returns the logger for a node of `group`, which writes to the runtime's logger.
    pub(in crate::service) fn group_logger(self: &Arc<Self>, group: &GroupId) -> Logger {
        let repeats = AssertUnwindSafe(Arc::clone(self));
        Logger::root(GroupDrain { repeats, group: group.clone() }, o!())
    }

    /// Reports all suppressed lines without waiting for their windows to end.
    pub(in crate::service) fn flush(&self) {
        let windows = std::mem::take(&mut *self.windows.lock());
        for window in windows.into_values() {
            self.report(window);
        }
    }

    /// Returns whether `group` may log `record`, and otherwise counts it as suppressed.
    fn admit(self: &Arc<Self>, group: &GroupId, record: &Record<'_>) -> bool {
        let message = record.msg().to_string();
        let peer = peer_field(record);
        let key = LineKey {
            file: record.file(),
            line: record.line(),
            pattern: pattern(&message, group),
            peer: peer.clone(),
        };

        let now = self.env.clock.now();
        let mut windows = self.windows.lock();
        // A window with suppressed lines is removed by the task that reports them.
        windows.retain(|_, window| now < window.ends_at || window.example.is_some());
        if windows.len() >= MAX_LINES && !windows.contains_key(&key) {
            return true;
        }
        let window = windows.entry(key.clone()).or_insert_with(|| Window {
            ends_at: now + WINDOW,
            logging_groups: BTreeSet::new(),
            suppressed_groups: BTreeSet::new(),
            example: None,
        });
        let max_groups = if self.details.are_hidden() { 1 } else { MAX_LOGGING_GROUPS };
        if window.logging_groups.len() < max_groups {
            window.logging_groups.insert(group.clone());
        }
        if window.logging_groups.contains(group) {
            return true;
        }

        window.suppressed_groups.insert(group.clone());
        if window.example.is_none() {
            let suffix = peer.map(|peer| format!(", peer: {peer}")).unwrap_or_default();
            window.example = Some(Example { level: record.level(), message: message + &suffix });
            let window_end = self.env.clock.sleep_until(window.ends_at);
            drop(windows);
            let repeats = Arc::clone(self);
            self.env.spawn_on_loop("suppressed log lines", async move {
                window_end.await;
                let window = repeats.windows.lock().remove(&key);
                if let Some(window) = window {
                    repeats.report(window);
                }
            });
        }
        false
    }

    fn report(&self, window: Window) {
        let Some(Example { level, message }) = window.example else { return };
        let log = &self.env.log;
        let count = window.suppressed_groups.len();
        let noun = if count == 1 { "group" } else { "groups" };
        let text = format!("{count} more {noun} logged a line like this: {message}");
        match level {
            Level::Warning => slog::warn!(log, "{}", text; "suppressed" => count),
            _ => slog::error!(log, "{}", text; "suppressed" => count),
        }
    }
}

fn peer_field(record: &Record<'_>) -> Option<String> {
    let mut field = PeerField::default();
    drop(record.kv().serialize(record, &mut field));
    field.0
}

/// Removes the parts of a message that differ between groups with the same problem. Addresses are
/// kept, so that the problems of two peers are counted separately.
fn pattern(message: &str, group: &GroupId) -> String {
    let is_separator = |char: char| !(char.is_alphanumeric() || "_-.:".contains(char));
    let words = message.split(is_separator).map(|word| word.trim_end_matches(['.', ':']));
    let is_variable = |word: &str| word == group.as_str() || word.parse::<f64>().is_ok();
    words.filter(|word| !is_variable(word)).collect()
}

struct GroupDrain {
    repeats: AssertUnwindSafe<Arc<Repeats>>,
    group: GroupId,
}

impl Drain for GroupDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        let is_warning =
            record.level().is_at_least(Level::Warning) && !self.repeats.details.hides(record);
        if is_warning && !self.repeats.admit(&self.group, record) {
            return Ok(());
        }
        Drain::log(&self.repeats.env.log, record, values)
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use super::*;
    use crate::service::logging::logger::tests::callback_logger;
    use crate::support::{in_virtual_time, runtime_with_log, sleep_ms};

    #[test]
    fn counts_warning_that_many_groups_log() {
        in_virtual_time(async {
            let lines = Arc::new(Mutex::new(Vec::new()));
            let sink = Arc::clone(&lines);
            let runtime = runtime_with_log(callback_logger(move |line| sink.lock().push(line)));
            let repeats = Repeats::new(&runtime.env(), Details::default());
            let warn = |number: usize, peer: &str| {
                let log = repeats.group_logger(&format!("g{number}").parse().unwrap());
                slog::warn!(log, "g{}: no response for {} ms", number, number; "peer" => peer);
            };
            let take_lines = || std::mem::take(&mut *lines.lock());
            (0..100).for_each(|_| warn(0, "a:1"));
            assert_eq!(take_lines().len(), 100, "one group must never be suppressed");
            (1..1000).for_each(|number| warn(number, "a:1"));
            warn(999, "a:2");
            assert_eq!(take_lines().len(), MAX_LOGGING_GROUPS);
            sleep_ms(10_001).await;
            let summary =
                "995 more groups logged a line like this: g5: no response for 5 ms, peer: a:1";
            assert_eq!(take_lines(), [summary]);
            (0..7).for_each(|number| warn(number, "a:1"));
            repeats.flush();
            assert!(take_lines()[MAX_LOGGING_GROUPS].starts_with("2 more groups"));
        });
    }
}
