//! Where log lines go if the application gives the runtime no logger: to the crate `log`. If that crate has no logger either, warnings and errors
//! go to standard error, so that users read why a node waits or fails.

use std::fmt::{Arguments, Write as _};
use std::io::Write as _;

use log::LevelFilter;
use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};
use slog_stdlog::StdLog;

pub(in crate::service) fn default_logger() -> Logger {
    Logger::root(DefaultLogger, o!())
}

/// Beside a simulator, groups fail on purpose, hundreds of times.
const IS_SIMULATED: bool = cfg!(feature = "sim");

struct DefaultLogger;

impl Drain for DefaultLogger {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // A logger raises this level when it is installed. An application that wants silence installs one that drops everything.
        if log::max_level() != LevelFilter::Off {
            drop(StdLog.log(record, values));
        } else if !IS_SIMULATED && record.level().is_at_least(Level::Warning) {
            // Standard error may be closed, and there is no other place to tell of it.
            drop(std::io::stderr().write_all(line(record, values).as_bytes()));
        }
        Ok(())
    }
}

/// In the form of `StdLog`.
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
            self.0.send(line(record, values)).expect("the test listens");
            Ok(())
        }
    }

    #[test]
    fn line_includes_level_and_fields() {
        let (lines, logged) = channel();
        let log = Logger::root(Lines(lines), o!("node" => "a:1"));
        slog::warn!(log, "nobody leads"; "for" => 5);
        assert_eq!(logged.recv().unwrap(), "jraft WARN: nobody leads, for: 5, node: a:1\n");
    }
}
