//! What is armed against a node: deaths that wait for a moment, and failures of its disk.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use jraft_storage::sim_disk::{Hook, Op, Verdict, When};
use parking_lot::Mutex;

use crate::sim::plan::CrashMode;

/// What is armed against one node.
#[derive(Debug, Default)]
pub struct ArmedFaults {
    /// Passing a point: its name, how many times are left, and what then.
    pub points: Vec<(String, u64, CrashMode)>,
    /// Operations of the disk left before it dies.
    pub at_op: Option<(u64, CrashMode)>,
    /// The next sync fails, and loses what it should have written, or not.
    pub fail_sync: Option<bool>,
    /// The next write fails.
    pub fail_write: bool,
    /// So many reads of its disk until one fails; 0 if none does.
    pub fail_read: u64,
    /// Its state machine fails at the next entries, or panics.
    pub fail_machine: Option<bool>,
    /// What of that has happened.
    pub injected: FaultCounts,
    /// Something failed in this life of the node, as it was told to.
    failed: bool,
    /// Its state machine has failed in this life of the node, as it was told to.
    halted: bool,
    /// The disk has little room, or had: a start may need more. A node that runs waits for it.
    full: bool,
}

impl ArmedFaults {
    /// The node passes a point: whether it dies there.
    pub fn on_point(&mut self, name: &str) -> Option<CrashMode> {
        let place = self.points.iter_mut().position(|(point, left, _)| {
            *left -= u64::from(point == name);
            *left == 0
        })?;
        Some(self.points.remove(place).2)
    }

    /// Whether something failed in this life of the node, as it was told to.
    pub const fn has_failed(&self) -> bool {
        self.failed
    }

    /// Whether its state machine may have halted.
    pub const fn may_halt(&self) -> bool {
        self.halted || self.failed
    }

    /// Whether it may be that the node cannot start.
    pub const fn may_not_start(&self) -> bool {
        self.failed || self.full
    }

    /// A new life begins.
    pub const fn restarted(&mut self) {
        self.failed = false;
        self.halted = false;
    }

    /// The disk has little room from now on.
    pub const fn mark_disk_full(&mut self) {
        self.full = true;
    }

    /// Nothing more happens; what has failed in this life of the node, has.
    pub fn disarm(&mut self) {
        let injected = std::mem::take(&mut self.injected);
        let Self { failed, halted, full, .. } = *self;
        *self = Self { failed, halted, full, injected, ..Self::default() };
    }

    /// Its disk is read: whether that fails.
    pub fn on_read(&mut self) -> bool {
        let fails = self.fail_read == 1;
        self.fail_read = self.fail_read.saturating_sub(1);
        if fails {
            self.failed = true;
            self.injected.count("read fails");
        }
        fails
    }

    /// Its state machine gets entries: whether it fails, and whether by a panic.
    pub fn on_apply(&mut self) -> Option<bool> {
        let panics = self.fail_machine.take()?;
        self.halted = true;
        self.injected.count(if panics { "machine panics" } else { "machine fails" });
        Some(panics)
    }

    fn on_op(&mut self, op: &Op) -> Injection {
        if let Some((left, mode)) = &mut self.at_op {
            *left = left.saturating_sub(1);
            if *left == 0 {
                let mode = *mode;
                self.at_op = None;
                return Injection::Crash(mode);
            }
        }
        let injection = match op {
            Op::Sync(_) => match self.fail_sync.take() {
                Some(true) => Injection::Failure(
                    "sync fails and loses",
                    Verdict::FailLosing(ErrorKind::Other),
                ),
                Some(false) => Injection::Failure("sync fails", Verdict::Fail(ErrorKind::Other)),
                None => Injection::None,
            },
            Op::Write(..) if std::mem::take(&mut self.fail_write) => {
                Injection::Failure("write fails", Verdict::Fail(ErrorKind::StorageFull))
            }
            _ => Injection::None,
        };
        self.failed |= matches!(injection, Injection::Failure(..));
        injection
    }
}

/// What hits an operation of a disk.
enum Injection {
    None,
    /// A fault of this kind.
    Failure(&'static str, Verdict),
    Crash(CrashMode),
}

/// What was done to nodes, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts(pub BTreeMap<&'static str, u64>);

impl FaultCounts {
    /// One more of this kind.
    pub fn count(&mut self, kind: &'static str) {
        *self.0.entry(kind).or_default() += 1;
    }

    /// Those of another run, too.
    pub fn add(&mut self, other: &Self) {
        for (kind, count) in &other.0 {
            *self.0.entry(kind).or_default() += count;
        }
    }
}

/// What the hook of a disk tells the world.
pub trait FaultListener: Send + Sync {
    /// The node ends, in the middle of what it does.
    fn on_crash(&self, how: CrashMode);

    /// A fault of this kind has hit an operation.
    fn on_fault(&self, kind: &'static str);
}

/// The hook of a node's disk.
pub fn hook(armed: Arc<Mutex<ArmedFaults>>, listener: impl FaultListener + 'static) -> Hook {
    Arc::new(move |op, when| {
        if when == When::After {
            return Verdict::Go;
        }
        let injection = armed.lock().on_op(op);
        match injection {
            Injection::None => Verdict::Go,
            Injection::Failure(kind, verdict) => {
                listener.on_fault(kind);
                verdict
            }
            Injection::Crash(how) => {
                listener.on_crash(how);
                Verdict::Go
            }
        }
    })
}
