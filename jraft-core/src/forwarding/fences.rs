//! `Fences`: which commands of other members a leader takes no more.
//!
//! A member whose connection ends does not know whether its last commands have arrived, or will. So it puts a fence behind them: an entry in the log,
//! after which the leader takes no command that was sent before.

use std::collections::BTreeMap;

use jraft_spi::{RaftError, Status, Term};

use super::envelope::ForwardId;
use crate::sync::{Mutex, MutexGuard};

/// So many members may have fences at a time. Each life of a member counts.
const MAX_ORIGINS: usize = 4096;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Fences(Mutex<FenceTable>);

#[derive(Default)]
struct FenceTable {
    /// Commands name the term of the leader that they are for, so fences of older ones can be forgotten.
    term: Term,
    /// The epoch that began behind the last fence of each member.
    epochs: BTreeMap<u64, u64>,
}

/// A command or a fence that may be queued, by [`Self::through`]. Until this is dropped, no other one can be: no command slips in behind its fence.
#[must_use = "the lock must be held until the command is queued"]
pub(super) struct Permit<'a>(#[expect(dead_code, reason = "held")] MutexGuard<'a, FenceTable>);

impl Permit<'_> {
    /// Queues it.
    pub(super) fn run<R>(self, queue: impl FnOnce() -> R) -> R {
        queue()
    }
}

impl Fences {
    /// Lets a command or a fence pass that its sender has sent in this epoch.
    ///
    /// # Errors
    /// The sender has given the command up.
    pub(super) fn admit(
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
        let fence = table.epochs.get(&origin).copied().unwrap_or_default();
        if term < table.term || epoch < fence {
            return Err(Status::new(RaftError::EPERM, "its sender has given it up"));
        }
        if is_fence {
            if table.epochs.len() >= MAX_ORIGINS && !table.epochs.contains_key(&origin) {
                let text = "too many members have lost their connections";
                return Err(Status::new(RaftError::EBUSY, text));
            }
            table.epochs.insert(origin, epoch);
        }
        Ok(Permit(table))
    }
}
