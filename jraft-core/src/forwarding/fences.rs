//! `Fences`: which commands of other members a leader takes no more.
//!
//! A member whose connection ends does not know whether its last commands have arrived, or will. So it puts a fence behind them: an entry in the log,
//! after which the leader takes no command that was sent before.

use std::collections::BTreeMap;

use jraft_spi::{RaftError, Status, Term};

use super::envelope::Stamp;
use crate::sync::{Mutex, MutexGuard};

/// So many members may have fences at a time. Each life of a member counts.
const MOST_ORIGINS: usize = 4096;

/// See the [module](self).
#[derive(Default)]
pub(super) struct Fences(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// Commands name the term of the leader that they are for, so fences of older ones can be forgotten.
    term: Term,
    /// The epoch that began behind the last fence of each member.
    epochs: BTreeMap<u64, u64>,
}

/// A command or a fence that may be queued, by [`Self::through`]. Until this is dropped, no other one can be: no command slips in behind its fence.
#[must_use = "the lock must be held until the command is queued"]
pub(super) struct Passage<'a>(#[expect(dead_code, reason = "held")] MutexGuard<'a, Known>);

impl Passage<'_> {
    /// Queues it.
    pub(super) fn through<R>(self, queue: impl FnOnce() -> R) -> R {
        queue()
    }
}

impl Fences {
    /// Lets a command or a fence pass that its sender has sent in this epoch.
    ///
    /// # Errors
    /// The sender has given the command up.
    pub(super) fn pass(
        &self,
        term: Term,
        sender: Stamp,
        is_fence: bool,
    ) -> Result<Passage<'_>, Status> {
        let Stamp { origin, number: epoch } = sender;
        let mut known = self.0.lock();
        if term > known.term {
            *known = Known { term, epochs: BTreeMap::new() };
        }
        let fence = known.epochs.get(&origin).copied().unwrap_or_default();
        if term < known.term || epoch < fence {
            return Err(Status::new(RaftError::EPERM, "its sender has given it up"));
        }
        if is_fence {
            if known.epochs.len() >= MOST_ORIGINS && !known.epochs.contains_key(&origin) {
                let text = "too many members have lost their connections";
                return Err(Status::new(RaftError::EBUSY, text));
            }
            known.epochs.insert(origin, epoch);
        }
        Ok(Passage(known))
    }
}
