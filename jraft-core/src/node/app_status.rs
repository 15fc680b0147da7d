//! What a typed application adds to the report of its node.

use std::collections::BTreeMap;

use jraft_consensus::NodeReport;

use crate::sync::Mutex;

/// The parts of an application whose failure no caller may see, and that the status therefore
/// reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "wal"), expect(dead_code, reason = "a store needs a directory"))]
pub(crate) enum AppPart {
    Migration,
    OnTime,
    WakeAt,
}

/// The current failures of an application. The FSM worker sets them.
#[derive(Debug, Default)]
pub(crate) struct AppStatus {
    failures: Mutex<BTreeMap<AppPart, String>>,
}

impl AppStatus {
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
        report.warnings.extend(self.failures.lock().values().cloned());
    }
}
