//! Keeps the details of single groups out of the log of a machine in a sharded cluster.
//!
//! When one machine fails, each of its groups logs an election and its failed requests. The cluster
//! logs that failure once, so these lines get the level `Debug`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, RecordStatic, o};

use crate::node::CAUSED_BY_PEER;

/// The crates whose lines at the level `Info` are about one group or one connection.
const DETAILED_CRATES: [&str; 4] = ["jraft_core", "jraft_rpc", "jraft_storage", "jraft_db"];

/// The switch that lowers the level of details. Clones share it.
#[derive(Clone, Default)]
pub(in crate::service) struct Details {
    are_hidden: Arc<AtomicBool>,
}

impl Details {
    pub(in crate::service) fn hide(&self) {
        self.are_hidden.store(true, Ordering::Relaxed);
    }

    pub(super) fn are_hidden(&self) -> bool {
        self.are_hidden.load(Ordering::Relaxed)
    }

    /// Returns a logger that obeys this switch, and writes to `logger`.
    pub(in crate::service) fn filter(&self, logger: Logger) -> Logger {
        Logger::root(DetailFilter { details: self.clone(), logger }, o!())
    }

    pub(super) fn hides(&self, record: &Record<'_>) -> bool {
        let crate_name = record.module().split("::").next().unwrap_or_default();
        let is_detail = record.tag() == CAUSED_BY_PEER
            || (record.level() == Level::Info && DETAILED_CRATES.contains(&crate_name));
        is_detail && self.are_hidden()
    }
}

struct DetailFilter {
    details: Details,
    logger: Logger,
}

impl Drain for DetailFilter {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        if !self.details.hides(record) {
            return Drain::log(&self.logger, record, values);
        }
        let lowered = RecordStatic { location: record.location(), tag: "", level: Level::Debug };
        Drain::log(&self.logger, &Record::new(&lowered, record.msg(), record.kv()), values)
    }
}
