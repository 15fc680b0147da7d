//! Records for tests.

use super::{Fact, Record};

pub(crate) fn record(by: &str, at: u64, fact: Fact) -> Record {
    Record { at, by: by.parse().unwrap(), text: format!("{fact:?}"), fact }
}
