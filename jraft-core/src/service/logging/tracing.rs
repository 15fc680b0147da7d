//! Emits log lines as `tracing` events.

use std::collections::BTreeMap;
use std::fmt;

use slog::{Drain, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};
use tracing::{enabled, event};

/// Returns a logger that emits `tracing` events, for
/// [`RuntimeBuilder::logger`](crate::RuntimeBuilder::logger).
///
/// The target of an event is `jraft::rpc`, `jraft::storage` or `jraft::node`. Its fields are those
/// of the log line, such as `node`, `peer`, `term`, `index` and `error`. `tracing` needs the names
/// at compile time, so any other key, such as one of your own, is appended to the message. Events
/// are emitted on the runtime's logging thread, so they have no span and reach only the global
/// subscriber.
pub fn tracing_logger() -> Logger {
    Logger::root(TracingDrain, o!())
}

struct TracingDrain;

/// Emits `$fields` with a field for each key that the library uses.
macro_rules! emit_fields {
    ($target:literal, $level:ident, $fields:ident) => {
        emit_fields!(@ $target, $level, $fields: node group peer term index reason error address
            addresses bytes cause conf detail dir duration_ms end entries failures file from groups
            initial_conf kind method moved_to name offset panic policy segment segments suppressed
            task thread to)
    };
    (@ $target:literal, $level:ident, $fields:ident: $($key:ident)+) => {{
        $(let $key = $fields.take(stringify!($key));)+
        event!(target: $target, tracing::Level::$level, $($key = $key.as_deref(),)+ "{}", $fields)
    }};
}

impl Drain for TracingDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // `event!` requires a constant target and level, so it is expanded for each combination.
        macro_rules! emit {
            ($target:literal) => {
                match record.level() {
                    Level::Critical | Level::Error => emit!($target, ERROR),
                    Level::Warning => emit!($target, WARN),
                    Level::Info => emit!($target, INFO),
                    Level::Debug | Level::Trace => emit!($target, DEBUG),
                }
            };
            ($target:literal, $level:ident) => {
                if enabled!(target: $target, tracing::Level::$level) {
                    let mut fields = Fields::from_record(record, values);
                    emit_fields!($target, $level, fields);
                }
            };
        }
        match record.module().split("::").next() {
            Some("jraft_rpc") => emit!("jraft::rpc"),
            Some("jraft_storage") => emit!("jraft::storage"),
            _ => emit!("jraft::node"),
        }
        Ok(())
    }
}

/// The message of a line, and the fields that have not been taken. Displays both.
struct Fields {
    message: String,
    values: BTreeMap<Key, Box<dyn Value>>,
}

impl Fields {
    fn from_record(record: &Record<'_>, values: &OwnedKVList) -> Self {
        let mut fields = Self { message: record.msg().to_string(), values: BTreeMap::new() };
        // After a formatting error, the event is still emitted, with the fields collected so far.
        let _ = slog::KV::serialize(&record.kv(), record, &mut fields);
        let _ = slog::KV::serialize(values, record, &mut fields);
        fields
    }

    fn take(&mut self, key: &str) -> Option<Box<dyn tracing::Value>> {
        self.values.remove(key).map(|value| -> Box<dyn tracing::Value> { value })
    }
}

trait Value: tracing::Value + fmt::Display {}

impl<T: tracing::Value + fmt::Display> Value for T {}

impl fmt::Display for Fields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        for (key, value) in &self.values {
            write!(f, ", {key}: {value}")?;
        }
        Ok(())
    }
}

impl Serializer for Fields {
    fn emit_u64(&mut self, key: Key, value: u64) -> slog::Result {
        self.values.insert(key, Box::new(value));
        Ok(())
    }

    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.values.insert(key, Box::new(value.to_string()));
        Ok(())
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests;
