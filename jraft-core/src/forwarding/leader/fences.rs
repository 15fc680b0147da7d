//! The leader's record of the fences of [unbatched](super::unbatched) requests.
//!
//! After a lost connection, a member cannot know whether its last commands have reached the leader
//! or may still do so. It therefore sends a fence: a log entry after which the leader rejects all
//! commands that the member sent earlier. If such a command is not in the log before the fence, it
//! can never be appended, so the member can safely retry it.

use std::collections::BTreeMap;

use jraft_spi::{RaftError, Status, Term};

use crate::forwarding::envelope::ForwardId;
use crate::sync::{Mutex, MutexGuard};

/// The maximum number of origins that can send a fence in one term. An origin is the random ID that
/// a member generates each time it starts.
const MAX_ORIGINS: usize = 4096;

/// The fences that the leader has accepted in the current term.
#[derive(Default)]
pub(in crate::forwarding) struct Fences(Mutex<FenceTable>);

#[derive(Default)]
struct FenceTable {
    /// The term of the fences in `epochs`. Requests from earlier terms are always rejected, so the
    /// fences of those terms need not be kept.
    term: Term,
    /// The current epoch of each origin. A member increments its epoch with each fence, and
    /// requests from an earlier epoch are rejected.
    epochs: BTreeMap<u64, u64>,
}

/// Permission to queue one command or fence. Holds the lock, so that a fence cannot be queued ahead
/// of a command that was admitted earlier.
#[must_use = "the lock must be held until the command is queued"]
pub(in crate::forwarding) struct Permit<'a>(
    #[expect(dead_code, reason = "the guard only needs to be held")] MutexGuard<'a, FenceTable>,
);

impl Permit<'_> {
    /// Calls `queue` and then releases the lock.
    pub(in crate::forwarding) fn run<R>(self, queue: impl FnOnce() -> R) -> R {
        queue()
    }
}

impl Fences {
    /// Admits a command or fence. `sender` identifies the member that sent it: `sender.origin` is
    /// that member's origin, and `sender.number` is its epoch.
    ///
    /// # Errors
    /// Returns `EPERM` if a fence or a later term has invalidated the request, and `EBUSY` if there
    /// are too many origins.
    pub(in crate::forwarding) fn admit(
        &self,
        term: Term,
        sender: ForwardId,
        is_fence: bool,
    ) -> Result<Permit<'_>, Status> {
        let ForwardId { origin, number: epoch } = sender;
        let mut table = self.0.lock();
        if term > table.term {
            *table = FenceTable { term, epochs: BTreeMap::new() };
        }
        let fence_epoch = table.epochs.get(&origin).copied().unwrap_or_default();
        if term < table.term || epoch < fence_epoch {
            return Err(Status::new(
                RaftError::EPERM,
                "the request was invalidated by a fence or a later term",
            ));
        }
        if is_fence {
            if table.epochs.len() >= MAX_ORIGINS && !table.epochs.contains_key(&origin) {
                let message = "too many members have sent fences in this term";
                return Err(Status::new(RaftError::EBUSY, message));
            }
            table.epochs.insert(origin, epoch);
        }
        Ok(Permit(table))
    }
}
