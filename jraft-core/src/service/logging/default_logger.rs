//! The default logger, which forwards to the `log` crate.
//!
//! If `log` has no logger installed, warnings and errors go to standard error, so users still see
//! why a node is stuck or has failed.

use std::fmt::{Arguments, Write as _};
use std::io::Write as _;

use log::LevelFilter;
use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};
use slog_stdlog::StdLog;

pub(in crate::service) fn default_logger() -> Logger {
    Logger::root(DefaultLogger, o!())
}

/// Simulations inject hundreds of failures, which would flood standard error.
const IS_SIMULATED: bool = cfg!(feature = "sim");

struct DefaultLogger;

impl Drain for DefaultLogger {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // Installing a logger raises this level. To silence the library, install one that discards
        // everything.
        if log::max_level() != LevelFilter::Off {
            drop(StdLog.log(record, values));
        } else if !IS_SIMULATED && record.level().is_at_least(Level::Warning) {
            // If standard error is closed, there is nowhere to report that.
            drop(std::io::stderr().write_all(line(record, values).as_bytes()));
        }
        Ok(())
    }
}

/// Formats a record like `StdLog`.
fn line(record: &Record<'_>, values: &OwnedKVList) -> String {
    let mut text = Text(format!("jraft {}: {}", record.level().as_short_str(), record.msg()));
    // Writing to a string never fails.
    drop(record.kv().serialize(record, &mut text));
    drop(values.serialize(record, &mut text));
    text.0 + "\n"
}

struct Text(String);

impl Serializer for Text {
    fn emit_arguments(&mut self, key: Key, value: &Arguments<'_>) -> slog::Result {
        write!(self.0, ", {key}: {value}")?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    struct Lines(Sender<String>);

    impl Drain for Lines {
        type Ok = ();
        type Err = Never;

        fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
            self.0.send(line(record, values)).expect("the receiver is alive");
            Ok(())
        }
    }

    #[test]
    fn line_includes_level_and_fields() {
        let (lines, logged) = channel();
        let log = Logger::root(Lines(lines), o!("node" => "a:1"));
        slog::warn!(log, "no leader"; "term" => 5);
        assert_eq!(logged.recv().unwrap(), "jraft WARN: no leader, term: 5, node: a:1\n");
    }
}
