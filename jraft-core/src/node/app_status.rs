//! What a typed application adds to the report of its node.

use std::collections::BTreeMap;

use jraft_consensus::NodeReport;

use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU32, Ordering};

/// The parts of an application whose failure no caller may see, and that the status therefore
/// reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "wal"), expect(dead_code, reason = "a store needs a directory"))]
pub(crate) enum AppPart {
    Migration,
    OnTime,
    WakeAt,
}

/// The version and the current failures of an application. The FSM worker sets them.
#[derive(Debug, Default)]
pub(crate) struct AppStatus {
    /// The application version that all members run, according to the applied log. An `App` starts
    /// at 1. A `StoredApp` starts at 0, because its first schema is in the log too.
    active_version: AtomicU32,
    failures: Mutex<BTreeMap<AppPart, String>>,
}

impl AppStatus {
    pub(crate) fn active_version(&self) -> u32 {
        self.active_version.load(Ordering::Relaxed)
    }

    pub(crate) fn set_active_version(&self, version: u32) {
        self.active_version.store(version, Ordering::Relaxed);
    }

    /// Records why the last call of `part` has failed, or with `None` that it has succeeded.
    pub(crate) fn set_failure(&self, part: AppPart, failure: Option<String>) {
        let mut failures = self.failures.lock();
        match failure {
            Some(failure) => failures.insert(part, failure),
            None => failures.remove(&part),
        };
    }

    pub(crate) fn failure(&self, part: AppPart) -> Option<String> {
        self.failures.lock().get(&part).cloned()
    }

    pub(super) fn add_to_report(&self, report: &mut NodeReport) {
        report.active_app_version = self.active_version();
        report.app_failures = self.failures.lock().values().cloned().collect();
        report.warnings.extend_from_slice(&report.app_failures);
    }
}
