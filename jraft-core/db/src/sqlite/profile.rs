//! Finds the statement in which a call of the application has spent the most time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_sqlite_vfs::{StatementRun, observe_statements};
use parking_lot::Mutex;
use rusqlite::{Connection, Result};

use super::{rules, sql};

/// A statement that took less time is not why its call was slow.
const MIN_REPORTED_TIME: Duration = Duration::from_millis(10);
/// The resolution of the durations that SQLite reports.
const RESOLUTION: Duration = Duration::from_millis(1);
const MAX_TEXT_BYTES: usize = 1024;
const MAX_STATEMENTS: usize = 64;
const MAX_ENDS: usize = 256;

/// The time of the statements of one connection, since the start of the current call.
#[derive(Debug)]
pub(super) struct Profile(Arc<Mutex<Times>>);

#[derive(Debug, Default)]
struct Times {
    /// The total of each statement over all its runs, by its text without values.
    statements: BTreeMap<String, Duration>,
    /// When statements have ended, and the total of all statements until then.
    ends: Vec<(Duration, Duration)>,
}

impl Profile {
    pub(super) fn install(db: &mut Connection) -> Result<Self> {
        let times = Arc::new(Mutex::new(Times::default()));
        let shared = Arc::clone(&times);
        observe_statements(db, move |StatementRun { text, duration, ended_at }| {
            let text = String::from_utf8_lossy(&text[..text.len().min(MAX_TEXT_BYTES)]);
            if !is_internal(&text) {
                shared.lock().add(&text, duration, ended_at);
            }
        })?;
        Ok(Self(times))
    }

    pub(super) fn start_call(&self) {
        *self.0.lock() = Times::default();
    }

    pub(super) fn slowest_statement(&self) -> Option<String> {
        self.0.lock().slowest()
    }
}

/// Returns whether the store or a virtual table has issued `statement`. The time of the latter
/// counts for the statement that has caused it.
fn is_internal(statement: &str) -> bool {
    statement.starts_with(rules::INTERNAL_PREFIX) || statement.contains("'main'.")
}

impl Times {
    fn add(&mut self, statement: &str, time: Duration, now: Duration) {
        // The statements that ran in a loop over the rows of this one have their own time.
        let total = self.ends.last().map_or(Duration::ZERO, |(_, total)| *total);
        let is_earlier = |(end, _): &&(Duration, Duration)| *end + time <= now + RESOLUTION;
        let earlier = self.ends.iter().rfind(is_earlier);
        let nested = total - earlier.map_or(Duration::ZERO, |(_, total)| *total);
        let own_time = time.saturating_sub(nested);

        if self.ends.len() == MAX_ENDS {
            self.ends = self.ends.iter().copied().step_by(2).collect();
        }
        self.ends.push((now, total + own_time));

        *self.statements.entry(sql::redact(statement)).or_default() += own_time;
        if self.statements.len() > MAX_STATEMENTS
            && let Some((fastest, _)) = self.statements.iter().min_by_key(|(_, time)| **time)
        {
            self.statements.remove(&fastest.clone());
        }
    }

    fn slowest(&self) -> Option<String> {
        let (statement, time) = self.statements.iter().max_by_key(|(_, time)| **time)?;
        (*time >= MIN_REPORTED_TIME).then(|| statement.trim_end_matches(';').to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the slowest of statements that are given with their start and end in milliseconds.
    fn slowest(runs: impl IntoIterator<Item = (String, u64, u64)>) -> Option<String> {
        let mut times = Times::default();
        for (statement, start, end) in runs {
            let time = Duration::from_millis(end - start);
            times.add(&statement, time, Duration::from_millis(end));
            assert!(times.ends.len() <= MAX_ENDS && times.statements.len() <= MAX_STATEMENTS);
        }
        times.slowest()
    }

    #[test]
    fn loop_is_attributed_to_its_inner_statement() {
        let inner = (0..2000).map(|i| (format!("DELETE FROM t WHERE id = {i}"), i, i + 1));
        let runs = inner.chain([("SELECT id FROM t".to_owned(), 0, 2050)]);
        assert_eq!(slowest(runs).unwrap(), "DELETE FROM t WHERE id = ?");
    }

    #[test]
    fn slow_statement_is_found_among_many_others() {
        let others = (0..500).map(|i| (format!("SELECT c{i}"), 2 * i, 2 * i + 2));
        let runs = others.chain([("SELECT slow".to_owned(), 1000, 1050)]);
        assert_eq!(slowest(runs).unwrap(), "SELECT slow");
        assert_eq!(slowest([("SELECT fast".to_owned(), 0, 3)]), None);
    }
}
