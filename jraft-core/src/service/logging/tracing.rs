//! Log lines as events of the `tracing` crate.

use std::fmt;

use slog::{Drain, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};
use tracing::{enabled, event};

/// A logger that makes each line an event of the `tracing` crate, for [`RuntimeBuilder::logger`](crate::RuntimeBuilder::logger).
///
/// The target is `jraft`. The fields `node`, `why` and `error` are events' own, all others are in `more`: `to: 10.0.0.2:8081, for: entries`. A thread of the
/// runtime emits the events. So they are in no span, and reach the global subscriber only.
pub fn tracing_logger() -> Logger {
    Logger::root(Events, o!())
}

struct Events;

impl Drain for Events {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // The level of an event must be a constant. Nothing is formatted unless a subscriber wants the event.
        macro_rules! emit {
            ($level:ident) => {
                if enabled!(target: "jraft", tracing::Level::$level) {
                    let Fields { node, reason, error, more } = Fields::of(record, values);
                    event!(target: "jraft", tracing::Level::$level, node, reason, error, more, "{}", record.msg());
                }
            };
        }
        match record.level() {
            Level::Critical | Level::Error => emit!(ERROR),
            Level::Warning => emit!(WARN),
            Level::Info => emit!(INFO),
            Level::Debug => emit!(DEBUG),
            Level::Trace => emit!(TRACE),
        }
        Ok(())
    }
}

/// What a line says beside its text. A field without a value is no part of the event.
#[derive(Default)]
struct Fields {
    node: Option<String>,
    reason: Option<String>,
    error: Option<String>,
    more: Option<String>,
}

impl Fields {
    fn of(record: &Record<'_>, values: &OwnedKVList) -> Self {
        let mut fields = Self::default();
        // A value that cannot be formatted is left out, and no reason to lose the line.
        let _ = slog::KV::serialize(&record.kv(), record, &mut fields);
        let _ = slog::KV::serialize(values, record, &mut fields);
        fields
    }
}

impl Serializer for Fields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        match key {
            "node" => self.node = Some(value.to_string()),
            "why" => self.reason = Some(value.to_string()),
            "error" => self.error = Some(value.to_string()),
            _ => {
                let more = self.more.get_or_insert_default();
                let comma = if more.is_empty() { "" } else { ", " };
                // slog names the last value first.
                *more = format!("{key}: {value}{comma}{more}");
            }
        }
        Ok(())
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests;
