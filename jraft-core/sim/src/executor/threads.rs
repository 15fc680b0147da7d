//! Lets a task block, like a worker thread in a callback that does not return.
//!
//! A poll that may block runs on a thread of its own, while the executor waits. When it calls
//! [`block`], the executor continues, and the thread waits until it is resumed. Only one thread
//! runs at a time, so the run stays deterministic.

use std::cell::RefCell;
use std::sync::mpsc::{Receiver, Sender, channel};

/// The ends of the channels that the thread of a poll holds.
struct Handover {
    yielded: Sender<()>,
    resumed: Receiver<()>,
}

thread_local! {
    static HANDOVER: RefCell<Option<Handover>> = const { RefCell::new(None) };
}

/// Blocks the running poll until the executor resumes it. Returns `false` at once if the poll has
/// no thread of its own.
pub fn block() -> bool {
    HANDOVER.with_borrow(|handover| {
        let Some(Handover { yielded, resumed }) = handover else { return false };
        yielded.send(()).is_ok() && resumed.recv().is_ok()
    })
}

/// A poll that has called [`block`].
pub(super) struct BlockedPoll {
    resumed: Sender<()>,
    /// Closes when the poll has ended.
    yielded: Receiver<()>,
}

impl BlockedPoll {
    /// Runs `poll` on a new thread. Returns `None` if it ends without blocking.
    #[expect(clippy::disallowed_methods, reason = "this is the simulator's own executor")]
    pub(super) fn start(poll: impl FnOnce() + Send + 'static) -> Option<Self> {
        let (yield_sender, yielded) = channel();
        let (resumed, resume_receiver) = channel();
        std::thread::spawn(move || {
            HANDOVER.set(Some(Handover { yielded: yield_sender, resumed: resume_receiver }));
            poll();
            HANDOVER.set(None);
        });
        Self { resumed, yielded }.wait()
    }

    /// Continues the poll. Returns `None` if it ends without blocking again.
    pub(super) fn resume(self) -> Option<Self> {
        self.resumed.send(()).ok()?;
        self.wait()
    }

    fn wait(self) -> Option<Self> {
        self.yielded.recv().is_ok().then_some(self)
    }
}
