//! The faults that a test can order.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::op::Op;

/// When a hook is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Nothing of the call is done.
    Before,
    /// The call is done, or has failed halfway; the caller does not know yet.
    After,
}

/// What becomes of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookAction {
    /// It goes on.
    Proceed,
    /// It fails with an error of this kind: before it did anything, or after it did everything.
    Fail(io::ErrorKind),
    /// A [`Op::Sync`] fails, and what it should have made durable counts as clean: a later sync succeeds without
    /// writing it. For other calls, and after the call, the same as [`HookAction::Fail`].
    FailAndDropPages(io::ErrorKind),
    /// A [`Op::Write`] writes at most so many bytes, then fails with [`io::ErrorKind::StorageFull`]. For other calls,
    /// and after the call, only this error.
    ShortWrite(usize),
    /// The process dies here, as with [`Crash::Kill`](super::Crash::Kill): this and all later calls of it are refused.
    Kill,
}

/// Decides about each changing call, before and after it. No lock is held: it may call the disk, and crash it.
pub type Hook = Arc<dyn Fn(&Op, When) -> HookAction + Send + Sync>;

/// Decides about each read (file, offset, bytes wanted), before it: an error, or none. No lock is held.
pub type ReadFault = Arc<dyn Fn(&Path, u64, usize) -> Option<io::ErrorKind> + Send + Sync>;

/// All faults that were ordered.
#[derive(Default)]
pub(super) struct Faults {
    pub(super) hook: Option<Hook>,
    pub(super) read: Option<ReadFault>,
    /// Fails calls of a kind.
    fail: Option<Failure>,
    pub(super) lose_sync: bool,
}

struct Failure {
    kind: fn(&Op) -> bool,
    /// So many more calls of the kind succeed; then all calls fail.
    left: usize,
    triggered: bool,
}

impl Faults {
    /// Removes the faults that end with the process.
    pub(super) fn crash(&mut self) {
        (self.fail, self.lose_sync) = (None, false);
    }

    pub(super) fn fail(&mut self, n: usize, kind: fn(&Op) -> bool) {
        self.fail = Some(Failure { kind, left: n, triggered: false });
    }

    /// The fault that was ordered for this call; without one, the hook is asked.
    pub(super) fn next_action(&mut self, op: &Op) -> Option<HookAction> {
        if let Some(failure) = &mut self.fail
            && failure.hits(op)
        {
            return Some(HookAction::Fail(io::ErrorKind::Other));
        }
        let lose = matches!(op, Op::Sync(_)) && std::mem::take(&mut self.lose_sync);
        lose.then_some(HookAction::FailAndDropPages(io::ErrorKind::Other))
    }
}

impl Failure {
    fn hits(&mut self, op: &Op) -> bool {
        if !self.triggered && (self.kind)(op) {
            self.triggered = self.left == 0;
            self.left = self.left.saturating_sub(1);
        }
        self.triggered
    }
}

impl HookAction {
    /// The verdict as it applies to this call.
    pub(super) fn for_op(self, op: &Op, when: When) -> Self {
        match (self, op, when) {
            (Self::FailAndDropPages(_), Op::Sync(_), When::Before) => self,
            (Self::FailAndDropPages(kind), ..) => Self::Fail(kind),
            (Self::ShortWrite(_), Op::Write(..), When::Before) => self,
            (Self::ShortWrite(_), ..) => Self::Fail(io::ErrorKind::StorageFull),
            _ => self,
        }
    }
}

pub(super) fn injected_error(kind: io::ErrorKind) -> io::Error {
    io::Error::new(kind, "told to fail")
}

pub(super) fn dead_process_error() -> io::Error {
    io::Error::other("this process is dead")
}
