//! The default logger, which forwards to the `log` crate.
//!
//! If `log` has no logger installed, warnings and errors go to standard error, so users still see
//! why a node is stuck or has failed.

use std::fmt::{Arguments, Write as _};
use std::io::Write as _;
use std::time::SystemTime;

use log::LevelFilter;
use slog::{Drain, KV as _, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};
use slog_stdlog::StdLog;

/// Returns the logger that a [`Runtime`](crate::Runtime) has unless it is given another.
///
/// It forwards to the `log` crate. If that has no logger, it writes the lines at `level` and above
/// to standard error, each with its time in UTC.
pub fn default_logger(level: Level) -> Logger {
    Logger::root(DefaultLogger { level }, o!())
}

struct DefaultLogger {
    level: Level,
}

impl Drain for DefaultLogger {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // The maximum level is `Off` until the application installs a `log` logger. To silence the
        // library, an application must therefore install a logger that discards everything.
        if log::max_level() != LevelFilter::Off {
            drop(StdLog.log(record, values));
        } else if record.level().is_at_least(self.level) {
            #[expect(clippy::disallowed_methods, reason = "a simulator has its own logger")]
            write_to_stderr(&format_line(SystemTime::now(), record, values));
        }
        Ok(())
    }
}

#[expect(clippy::print_stderr, reason = "the test harness captures only `eprint!`")]
fn write_to_stderr(line: &str) {
    if cfg!(feature = "sim") {
        eprint!("{line}");
    } else {
        // Unlike `eprint!`, this does not panic. A failure cannot be reported anywhere.
        drop(std::io::stderr().write_all(line.as_bytes()));
    }
}

/// Formats the fields of a record like `StdLog`.
fn format_line(time: SystemTime, record: &Record<'_>, values: &OwnedKVList) -> String {
    let time = humantime::format_rfc3339_millis(time.max(SystemTime::UNIX_EPOCH));
    let level = record.level().as_short_str();
    let mut text = LineSerializer(format!("{time} jraft {level}: {}", record.msg()));
    // Writing to a string never fails.
    drop(record.kv().serialize(record, &mut text));
    drop(values.serialize(record, &mut text));
    text.0 + "\n"
}

struct LineSerializer(String);

impl Serializer for LineSerializer {
    fn emit_arguments(&mut self, key: Key, value: &Arguments<'_>) -> slog::Result {
        write!(self.0, ", {key}: {value}")?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    struct ChannelDrain(Sender<String>);

    impl Drain for ChannelDrain {
        type Ok = ();
        type Err = Never;

        fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
            let line = format_line(SystemTime::UNIX_EPOCH, record, values);
            self.0.send(line).expect("the receiver must be alive");
            Ok(())
        }
    }

    #[test]
    fn line_includes_time_level_and_fields() {
        let (sender, receiver) = channel();
        let log = Logger::root(ChannelDrain(sender), o!("node" => "a:1"));
        slog::warn!(log, "no leader"; "term" => 5);
        assert_eq!(
            receiver.recv().unwrap(),
            "1970-01-01T00:00:00.000Z jraft WARN: no leader, term: 5, node: a:1\n"
        );
    }
}
