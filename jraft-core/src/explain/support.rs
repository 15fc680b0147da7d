//! Builds flight recorder records for tests.

use super::{Record, RecordKind};

pub(crate) fn record(member: &str, time: u64, kind: RecordKind) -> Record {
    Record { at: time, by: member.parse().unwrap(), text: format!("{kind:?}"), kind }
}
