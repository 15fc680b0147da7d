//! Fault injection.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::op::Op;

/// The point at which a [`Hook`] is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookPhase {
    /// Before the operation has any effect.
    Before,
    /// After the operation has completed or partially failed, but before it returns to its caller.
    After,
}

/// What a [`Hook`] does to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookAction {
    /// No fault.
    Proceed,
    /// Fails with this error, either before the operation has any effect or after it has completed.
    Fail(io::ErrorKind),
    /// Fails an [`Op::Sync`] and marks the dirty pages clean, as Linux does, so that a later sync
    /// succeeds without writing them. For other operations, or at [`HookPhase::After`], this is
    /// equivalent to [`HookAction::Fail`].
    FailAndDropPages(io::ErrorKind),
    /// Makes an [`Op::Write`] write at most this many bytes and fail with
    /// [`io::ErrorKind::StorageFull`]. For other operations, or at [`HookPhase::After`], this is
    /// equivalent to [`HookAction::Fail`] with that error.
    ShortWrite(usize),
    /// Kills the process, like [`Crash::Kill`](super::Crash::Kill). This operation and all later
    /// ones fail.
    Kill,
}

/// A callback that runs before and after each mutating operation. The disk is not locked during the
/// call, so the callback may access the disk or simulate a crash.
pub type Hook = Arc<dyn Fn(&Op, HookPhase) -> HookAction + Send + Sync>;

/// A callback that runs before each read, receives the read's path, offset and length, and may
/// inject an error. The disk is not locked during the call.
pub type ReadFault = Arc<dyn Fn(&Path, u64, usize) -> Option<io::ErrorKind> + Send + Sync>;

/// The configured faults.
#[derive(Default)]
pub(super) struct Faults {
    pub(super) hook: Option<Hook>,
    pub(super) read: Option<ReadFault>,
    /// Set by `SimDisk::fail_after`.
    failure: Option<Failure>,
    /// Whether the next file sync fails and drops its dirty pages. Set by
    /// `SimDisk::fail_next_sync_and_drop_pages`.
    pub(super) drop_pages_on_next_sync: bool,
    /// Whether files have btrfs's setting for copy-on-write. It does not affect their writes.
    pub(super) is_btrfs: bool,
}

#[derive(Clone, Copy)]
enum Failure {
    /// `remaining_ops` more operations that match `filter` succeed. The next matching one fails,
    /// and triggers the failure.
    Scheduled { filter: fn(&Op) -> bool, remaining_ops: usize },
    /// Every operation fails.
    Triggered,
}

impl Faults {
    /// Clears the faults that do not outlive the process.
    pub(super) fn clear_after_crash(&mut self) {
        self.failure = None;
        self.drop_pages_on_next_sync = false;
    }

    pub(super) fn fail_after(&mut self, remaining_ops: usize, filter: fn(&Op) -> bool) {
        self.failure = Some(Failure::Scheduled { filter, remaining_ops });
    }

    /// Returns the fault scheduled for `op`, which takes precedence over the hook.
    pub(super) fn next_action(&mut self, op: &Op) -> Option<HookAction> {
        if let Some(failure) = &mut self.failure
            && failure.should_fail(op)
        {
            return Some(HookAction::Fail(io::ErrorKind::Other));
        }
        let drops_pages =
            matches!(op, Op::Sync(_)) && std::mem::take(&mut self.drop_pages_on_next_sync);
        drops_pages.then_some(HookAction::FailAndDropPages(io::ErrorKind::Other))
    }
}

impl Failure {
    fn should_fail(&mut self, op: &Op) -> bool {
        if let Self::Scheduled { filter, remaining_ops } = *self
            && filter(op)
        {
            *self = match remaining_ops.checked_sub(1) {
                Some(remaining_ops) => Self::Scheduled { filter, remaining_ops },
                None => Self::Triggered,
            };
        }
        matches!(self, Self::Triggered)
    }
}

impl HookAction {
    /// Returns this action if it applies to `op` at `phase`. Otherwise returns the equivalent
    /// [`HookAction::Fail`].
    pub(super) fn for_op(self, op: &Op, phase: HookPhase) -> Self {
        match (self, op, phase) {
            (Self::FailAndDropPages(_), Op::Sync(_), HookPhase::Before) => self,
            (Self::FailAndDropPages(kind), ..) => Self::Fail(kind),
            (Self::ShortWrite(_), Op::Write(..), HookPhase::Before) => self,
            (Self::ShortWrite(_), ..) => Self::Fail(io::ErrorKind::StorageFull),
            _ => self,
        }
    }
}

pub(super) fn injected_error(kind: io::ErrorKind) -> io::Error {
    io::Error::new(kind, "injected I/O error")
}

pub(super) fn dead_process_error() -> io::Error {
    io::Error::other("the process is dead")
}
