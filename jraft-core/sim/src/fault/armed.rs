//! Faults that are scheduled ("armed") on a node, and fire when the node reaches a trigger: crashes
//! at a named point in the code or at a disk operation, and failures of the disk or the state
//! machine.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use jraft_storage::sim_disk::{Hook, HookAction, HookPhase, Op};
use parking_lot::Mutex;

use crate::plan::CrashMode;

/// The armed faults of one node.
#[derive(Debug, Default)]
pub struct ArmedFaults {
    /// The armed crash points, each with its name.
    pub crash_points: Vec<(String, ArmedCrash)>,
    /// The crash that counts disk operations.
    pub crash_at_op: Option<ArmedCrash>,
    /// If set, the next fsync fails. With `true`, the unsynced data is also lost.
    pub fail_sync: Option<bool>,
    /// Whether the next sync of the database fails.
    pub fail_database_sync: bool,
    /// Whether the next write fails.
    pub fail_write: bool,
    /// The number of disk operations until one fails, whatever its kind.
    pub ops_until_failure: Option<u64>,
    /// Whether a sector of the log was corrupted while the node was running. The node finds it only
    /// when it reads that sector, so it may fail or lose data at any later time.
    pub has_latent_corruption: bool,
    /// The number of disk reads until one fails.
    pub reads_until_failure: Option<u64>,
    /// If set, the state machine fails on its next batch.
    pub fail_state_machine: Option<StateMachineFault>,
    /// Counts the read errors, and the faults of the state machine and its database.
    pub injected: FaultCounts,
    /// Whether a disk fault has fired since the node last started.
    has_disk_fault: bool,
    /// Whether a state machine fault has fired since the node last started.
    has_state_machine_fault: bool,
    /// Whether the disk is nearly full now.
    is_disk_full: bool,
    /// Whether the disk has been nearly full since the node last started, which is a valid reason
    /// for that start to fail. A node that is already running does not fail; it waits for space.
    was_disk_full: bool,
}

/// A crash that happens when its trigger has been reached a number of times.
#[derive(Clone, Copy, Debug)]
pub struct ArmedCrash {
    /// The number of hits until the crash. At least 1.
    pub remaining: u64,
    /// How the node crashes.
    pub mode: CrashMode,
}

/// How a state machine fails.
#[derive(Clone, Copy, Debug)]
pub enum StateMachineFault {
    /// `on_apply` panics.
    Panic,
    /// `on_apply` returns an error.
    Error,
}

impl ArmedFaults {
    /// Records a hit of crash point `name`, and returns the crash mode if the node must crash.
    pub fn on_crash_point(&mut self, name: &str) -> Option<CrashMode> {
        for (position, (point, crash)) in self.crash_points.iter_mut().enumerate() {
            if point.as_str() != name {
                continue;
            }
            crash.remaining -= 1;
            if crash.remaining == 0 {
                let mode = crash.mode;
                self.crash_points.remove(position);
                return Some(mode);
            }
        }
        None
    }

    /// Returns whether a disk fault has fired since the node last started.
    pub const fn has_disk_fault(&self) -> bool {
        self.has_disk_fault
    }

    /// Returns whether an injected fault may have halted the state machine.
    pub const fn may_have_halted_state_machine(&self) -> bool {
        self.has_state_machine_fault || self.has_disk_fault || self.has_latent_corruption
    }

    /// Returns whether a disk operation of the node's latest process may have failed, which can
    /// prevent it from starting. Guarantee: progress assumes "working disks".
    pub const fn may_fail_to_start(&self) -> bool {
        self.has_disk_fault || self.was_disk_full
    }

    /// Forgets the faults that fired before the restart.
    pub const fn reset_for_restart(&mut self) {
        self.has_disk_fault = false;
        self.has_state_machine_fault = false;
        self.was_disk_full = self.is_disk_full;
    }

    /// Records that the disk is nearly full, until [`disarm`](Self::disarm).
    pub const fn mark_disk_full(&mut self) {
        self.is_disk_full = true;
        self.was_disk_full = true;
    }

    /// Cancels all pending faults, but keeps the record of those that have fired.
    pub fn disarm(&mut self) {
        let injected = std::mem::take(&mut self.injected);
        let Self {
            has_latent_corruption,
            has_disk_fault,
            has_state_machine_fault,
            was_disk_full,
            ..
        } = *self;
        *self = Self {
            has_latent_corruption,
            has_disk_fault,
            has_state_machine_fault,
            was_disk_full,
            injected,
            ..Self::default()
        };
    }

    /// Records a disk read, and returns whether it must fail.
    pub fn on_read(&mut self) -> bool {
        let must_fail = count_down(&mut self.reads_until_failure);
        if must_fail {
            self.has_disk_fault = true;
            self.injected.increment("read error");
        }
        must_fail
    }

    /// Returns whether this sync of the database must fail.
    pub fn on_database_sync(&mut self) -> bool {
        let must_fail = std::mem::take(&mut self.fail_database_sync);
        if must_fail {
            self.has_disk_fault = true;
            self.injected.increment("database sync error");
        }
        must_fail
    }

    /// Returns how the state machine must fail on this batch, if at all.
    pub fn on_apply(&mut self) -> Option<StateMachineFault> {
        let fault = self.fail_state_machine.take()?;
        self.has_state_machine_fault = true;
        self.injected.increment(match fault {
            StateMachineFault::Panic => "state machine panic",
            StateMachineFault::Error => "state machine error",
        });
        Some(fault)
    }

    fn on_op(&mut self, op: &Op) -> Injection {
        if let Some(ArmedCrash { remaining, mode }) = &mut self.crash_at_op {
            *remaining = remaining.saturating_sub(1);
            if *remaining == 0 {
                let mode = *mode;
                self.crash_at_op = None;
                return Injection::Crash(mode);
            }
        }

        let must_fail = count_down(&mut self.ops_until_failure);
        let injection = match op {
            _ if must_fail => {
                Injection::Failure("file operation error", HookAction::Fail(ErrorKind::Other))
            }
            Op::Sync(_) => match self.fail_sync.take() {
                Some(true) => Injection::Failure(
                    "fsync error with data loss",
                    HookAction::FailAndDropPages(ErrorKind::Other),
                ),
                Some(false) => {
                    Injection::Failure("fsync error", HookAction::Fail(ErrorKind::Other))
                }
                None => Injection::None,
            },
            Op::Write(path, ..) if std::mem::take(&mut self.fail_write) => {
                // This fault must stop the log, which would repeat a write to a full disk.
                let is_segment = path.extension().is_some_and(|kind| kind == "wal");
                let kind = if is_segment { ErrorKind::Other } else { ErrorKind::StorageFull };
                Injection::Failure("write error", HookAction::Fail(kind))
            }
            _ => Injection::None,
        };
        self.has_disk_fault |= matches!(injection, Injection::Failure(..));
        injection
    }
}

/// Counts one operation, and returns whether it is the one that must fail.
fn count_down(remaining: &mut Option<u64>) -> bool {
    let Some(count) = remaining.take() else { return false };
    if count > 1 {
        *remaining = Some(count - 1);
    }
    count == 1
}

/// The fault to inject into a disk operation.
enum Injection {
    None,
    /// An I/O error, with its name in [`FaultCounts`].
    Failure(&'static str, HookAction),
    Crash(CrashMode),
}

/// The number of injected faults, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts(pub BTreeMap<&'static str, u64>);

impl FaultCounts {
    /// Counts one fault.
    pub fn increment(&mut self, kind: &'static str) {
        *self.0.entry(kind).or_default() += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (kind, count) in &other.0 {
            *self.0.entry(kind).or_default() += count;
        }
    }
}

/// Receives the faults that a disk hook injects.
pub trait FaultListener: Send + Sync {
    /// Crashes the node in the middle of a disk operation.
    fn on_crash(&self, mode: CrashMode);

    /// Reports that an error was injected into a disk operation.
    fn on_fault(&self, kind: &'static str);
}

/// Creates the hook that injects the armed faults into a node's disk.
pub fn disk_hook(
    armed_faults: Arc<Mutex<ArmedFaults>>,
    listener: impl FaultListener + 'static,
) -> Hook {
    Arc::new(move |op, when| {
        if when == HookPhase::After {
            return HookAction::Proceed;
        }
        let injection = armed_faults.lock().on_op(op);
        match injection {
            Injection::None => HookAction::Proceed,
            Injection::Failure(kind, action) => {
                listener.on_fault(kind);
                action
            }
            Injection::Crash(mode) => {
                listener.on_crash(mode);
                HookAction::Proceed
            }
        }
    })
}
