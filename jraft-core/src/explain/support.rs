//! Builds records for tests.

use super::{Record, RecordKind};

pub(crate) fn record(by: &str, at: u64, kind: RecordKind) -> Record {
    Record { at, by: by.parse().unwrap(), text: format!("{kind:?}"), kind }
}
