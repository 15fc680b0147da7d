//! Shows what an entry has done, without the code of its application.

use jraft_archive::ArchivedEntry;
use jraft_core::admin::SqlValue;
use jraft_core::internal::archive::{Application, Payload, decode_payload, without_marks};
use jraft_db::describe::{Write, describe_writes};
use rmpv::Value;

use crate::sql::{escape_controls, format_value};

/// Returns the writes of `entry`. An entry of the library has none.
pub(super) fn of_entry(entry: &ArchivedEntry<'_>) -> Vec<Write> {
    let engine = match entry.application {
        Application::StateMachine => return vec![undecoded(&entry.data)],
        Application::App => None,
        Application::Stored { engine } => engine.as_deref(),
    };
    let Ok(payload) = decode_payload(&entry.data) else { return vec![undecoded(&entry.data)] };
    let own = match &payload {
        Payload::Command(command) => Some(of_command(command)),
        Payload::Versions { versions, .. } => {
            Some(described(format!("-- application version {}", versions.app_version)))
        }
        Payload::Recordings(_) | Payload::Tick | Payload::Internal => None,
    };
    let describe = |recording| {
        describe_writes(engine, recording).unwrap_or_else(|| vec![undecoded(recording)])
    };
    own.into_iter().chain(payload.recordings().iter().flat_map(|bytes| describe(bytes))).collect()
}

/// Returns `write` and its values in one line.
pub(super) fn format(write: &Write) -> String {
    let text = escape_controls(&write.text.split_whitespace().collect::<Vec<_>>().join(" "));
    let show = |value: &SqlValue| match value {
        // The keys of the rows store are mostly text, after a binary prefix.
        SqlValue::Blob(bytes) if write.rows.is_none() => bytes.escape_ascii().to_string(),
        value => format_value(value),
    };
    let values: Vec<_> = write.values.iter().map(show).collect();
    if values.is_empty() { text } else { format!("{text}  [{}]", values.join(", ")) }
}

/// Returns what a search compares: the line of `write`, and the text in each of its blobs.
pub(super) fn texts(write: &Write) -> impl Iterator<Item = String> {
    let blobs = write.values.iter().filter_map(|value| match value {
        SqlValue::Blob(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        _ => None,
    });
    std::iter::once(format(write)).chain(blobs)
}

fn of_command(command: &[u8]) -> Write {
    match rmpv::decode::read_value(&mut without_marks(command)) {
        Ok(mut value) => {
            show_bytes_as_text(&mut value);
            described(value.to_string())
        }
        Err(_) => undecoded(command),
    }
}

/// Keys and values are often text in byte strings, which would be shown as lists of numbers.
fn show_bytes_as_text(value: &mut Value) {
    match value {
        Value::Binary(bytes) => *value = String::from_utf8_lossy(bytes).into(),
        Value::Array(items) => items.iter_mut().for_each(show_bytes_as_text),
        Value::Map(fields) => {
            fields.iter_mut().flat_map(|(key, value)| [key, value]).for_each(show_bytes_as_text);
        }
        _ => {}
    }
}

fn undecoded(bytes: &[u8]) -> Write {
    described(bytes[..bytes.len().min(Write::MAX_VALUE_BYTES)].escape_ascii().to_string())
}

const fn described(text: String) -> Write {
    Write { text, values: Vec::new(), rows: None }
}
