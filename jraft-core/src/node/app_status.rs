//! What a typed application adds to the report of its node.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use jraft_consensus::NodeReport;
use jraft_spi::env::MonoTime;
use jraft_spi::{Fault, ProblemKind};

use super::LastOverload;
use crate::status::process::OVERLOAD;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// The parts of an application whose failure no caller may see, and that the status therefore
/// reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "wal"), expect(dead_code, reason = "a store needs a directory"))]
pub(crate) enum AppPart {
    Migration,
    OnTime,
    WakeAt,
    /// The encoding of the state of an `App`.
    Snapshot,
    /// The leader has found members with other replies or entries, or cannot compare the states.
    Replies,
    Entries,
    Comparison,
}

impl AppPart {
    const fn problem_kind(self) -> ProblemKind {
        match self {
            Self::Migration => ProblemKind::MigrationFailed,
            Self::OnTime | Self::WakeAt => ProblemKind::AppFailure,
            Self::Snapshot => ProblemKind::SaveStalled,
            Self::Replies => ProblemKind::RepliesDiffer,
            Self::Entries => ProblemKind::Diverged,
            Self::Comparison => ProblemKind::NotComparable,
        }
    }
}

/// The version and the current failures of an application. The FSM worker sets them.
#[derive(Debug, Default)]
pub(crate) struct AppStatus {
    /// The application version that all members run, according to the applied log. An `App` starts
    /// at 1. A `StoredApp` starts at 0, because its first schema is in the log too.
    active_version: AtomicU32,
    /// The protocol version that the applied log records.
    protocol_version: AtomicU32,
    has_version_limit: AtomicBool,
    failures: Mutex<BTreeMap<AppPart, String>>,
    database_engine: OnceLock<String>,
    database_problems: Mutex<Vec<String>>,
    pub(crate) overload: LastOverload,
}

impl AppStatus {
    pub(crate) fn active_version(&self) -> u32 {
        self.active_version.load(Ordering::Relaxed)
    }

    pub(crate) fn set_active_version(&self, version: u32) {
        self.active_version.store(version, Ordering::Relaxed);
    }

    pub(crate) fn protocol_version(&self) -> u32 {
        self.protocol_version.load(Ordering::Relaxed)
    }

    pub(crate) fn raise_protocol_version(&self, version: u32) {
        self.protocol_version.fetch_max(version, Ordering::Relaxed);
    }

    pub(crate) fn set_has_version_limit(&self, has_limit: bool) {
        self.has_version_limit.store(has_limit, Ordering::Relaxed);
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

    #[cfg(feature = "wal")]
    pub(crate) fn set_database_engine(&self, engine: String) {
        self.database_engine.get_or_init(|| engine);
    }

    pub(crate) fn database_engine(&self) -> Option<String> {
        self.database_engine.get().cloned()
    }

    /// Replaces the problems of the database, and logs the new ones.
    #[cfg(feature = "wal")]
    pub(crate) fn set_database_problems(&self, problems: &[String], env: &jraft_spi::env::Env) {
        let previous = std::mem::replace(&mut *self.database_problems.lock(), problems.to_vec());
        for problem in problems.iter().filter(|problem| !previous.contains(problem)) {
            slog::warn!(env.log, "{problem}");
        }
    }

    pub(super) fn add_to_report(&self, report: &mut NodeReport, now: MonoTime) {
        report.active_app_version = self.active_version();
        report.active_protocol_version = self.protocol_version();
        report.has_version_limit = self.has_version_limit.load(Ordering::Relaxed);
        report.database_engine = self.database_engine();
        for (part, failure) in &*self.failures.lock() {
            let mut fault = Fault::new(part.problem_kind(), failure);
            fault.blocks_commands = *part == AppPart::Migration && report.active_app_version == 0;
            report.faults.push(fault);
        }
        for problem in &*self.database_problems.lock() {
            report.faults.push(Fault::new(ProblemKind::Database, problem));
        }

        if self.overload.is_recent(now) {
            report.faults.push(Fault::new(ProblemKind::Overloaded, OVERLOAD));
        }
    }
}
