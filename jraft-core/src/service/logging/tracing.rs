//! Emits log lines as `tracing` events.

use std::fmt;

use slog::{Drain, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};
use tracing::{enabled, event};

/// Returns a logger that emits `tracing` events, for
/// [`RuntimeBuilder::logger`](crate::RuntimeBuilder::logger).
///
/// The target of the events is `jraft`. The log keys `node`, `reason` and `error` become fields of
/// the same name. All other keys and their values are joined into one field named `more`, as in
/// `to: 10.0.0.2:8081, kind: entries`. Events are emitted on the runtime's logging thread, so they
/// have no span and reach only the global subscriber.
pub fn tracing_logger() -> Logger {
    Logger::root(TracingDrain, o!())
}

struct TracingDrain;

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // `event!` requires a constant level, so this macro is expanded once per level. It formats
        // nothing unless the event is enabled.
        macro_rules! emit {
            ($level:ident) => {
                if enabled!(target: "jraft", tracing::Level::$level) {
                    let Fields { node, reason, error, more } = Fields::from_record(record, values);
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

/// The fields of an event. Those that are `None` are omitted.
#[derive(Default)]
struct Fields {
    node: Option<String>,
    reason: Option<String>,
    error: Option<String>,
    more: Option<String>,
}

impl Fields {
    fn from_record(record: &Record<'_>, values: &OwnedKVList) -> Self {
        let mut fields = Self::default();
        // Ignore formatting errors, so that the event is still emitted, with the fields collected
        // so far.
        let _ = slog::KV::serialize(&record.kv(), record, &mut fields);
        let _ = slog::KV::serialize(values, record, &mut fields);
        fields
    }
}

impl Serializer for Fields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        match key {
            "node" => self.node = Some(value.to_string()),
            "reason" => self.reason = Some(value.to_string()),
            "error" => self.error = Some(value.to_string()),
            _ => {
                let more = self.more.get_or_insert_default();
                let separator = if more.is_empty() { "" } else { ", " };
                // slog serializes the last key first, so prepend to restore the original order.
                *more = format!("{key}: {value}{separator}{more}");
            }
        }
        Ok(())
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests;
