//! `Fates`: what became of the commands that this member has sent to a leader.
//!
//! A member applies the whole log. So it finds its command there, or something that says that the command never will be there. Then it may be
//! sent again. No leader is needed for that, so a leader may die with the command, or stay silent.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_spi::Term;
use jraft_spi::env::MonoTime;
use tokio::sync::oneshot;

use super::command_result::Ending;
use super::envelope::Stamp;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};

/// A member sends no fence sooner after the last one.
pub(super) const FENCE_PAUSE: Duration = Duration::from_millis(20);

/// What became of a command.
pub(super) enum Fate {
    Applied(Ending),
    /// Nobody will ever apply it.
    Void,
    /// A snapshot took the place of entries that this member has not seen. Only the leader knows.
    Hidden,
}

/// A command under way, as it is sent.
pub(super) struct Sent {
    pub(super) stamp: Stamp,
    /// The leader takes none of this epoch after a fence of a later one.
    pub(super) epoch: u64,
    pub(super) fate: oneshot::Receiver<Fate>,
}

/// See the [module](self).
pub(super) struct Fates {
    /// The random number of this life of the member; 0 before it begins. Entries name it.
    origin: AtomicU64,
    /// The highest term of an applied entry. It is in the book, too: most entries need no lock.
    term: AtomicU64,
    book: Mutex<Book>,
}

struct Book {
    /// The highest term of an applied entry.
    seen: Term,
    last_number: u64,
    epoch: u64,
    fenced: Option<MonoTime>,
    /// The last fence, and the term of the leader that it was sent to; nothing if that has not taken it.
    fence: Option<(Term, Stamp)>,
    open: BTreeMap<u64, Open>,
}

struct Open {
    /// It enters the log in this term, or never.
    term: Term,
    epoch: u64,
    tell: oneshot::Sender<Fate>,
}

impl Fates {
    pub(super) fn new() -> Self {
        let seen = Term::ZERO;
        let open = BTreeMap::new();
        let book = Book { seen, last_number: 0, epoch: 0, fenced: None, fence: None, open };
        Self { origin: AtomicU64::new(0), term: AtomicU64::new(0), book: Mutex::new(book) }
    }

    /// The member begins a life under this random number. Entries of an earlier one must not be taken for its own.
    pub(super) fn begin(&self, origin: u64) {
        self.origin.store(origin | 1, Ordering::Relaxed);
    }

    pub(super) fn origin(&self) -> u64 {
        self.origin.load(Ordering::Relaxed)
    }

    /// A command is about to be sent to the leader of this term.
    pub(super) fn open(&self, term: Term) -> Sent {
        let (tell, fate) = oneshot::channel();
        let mut book = self.book.lock();
        book.last_number += 1;
        let number = book.last_number;
        let epoch = book.epoch;
        if book.seen > term {
            drop(tell.send(Fate::Void));
        } else {
            book.open.insert(number, Open { term, epoch, tell });
        }
        Sent { stamp: Stamp { origin: self.origin(), number }, epoch, fate }
    }

    /// Nobody waits for this command any more.
    pub(super) fn close(&self, stamp: Stamp) {
        let closed = self.book.lock().open.remove(&stamp.number);
        drop(closed);
    }

    /// Begins a new epoch, and returns the fence before it, for the leader of this term. Nothing if the last one is too young, or is behind all
    /// commands of `epoch` already: one settles them all. On a slow line more of them would hold up the commands.
    pub(super) fn next_fence(&self, term: Term, epoch: u64, now: MonoTime) -> Option<Stamp> {
        let mut book = self.book.lock();
        let is_behind = |(to, fence): (Term, Stamp)| to == term && fence.number > epoch;
        let is_young = |last| now.since(last) < FENCE_PAUSE;
        if book.fence.is_some_and(is_behind) || book.fenced.is_some_and(is_young) {
            return None;
        }
        book.epoch += 1;
        let fence = Stamp { origin: self.origin(), number: book.epoch };
        (book.fenced, book.fence) = (Some(now), Some((term, fence)));
        Some(fence)
    }

    /// The leader has not taken this fence, or nobody knows whether it has.
    pub(super) fn lose_fence(&self, lost: Stamp) {
        let mut book = self.book.lock();
        book.fence = book.fence.filter(|(_, fence)| *fence != lost);
    }

    /// An entry of this term is applied. The terms of committed entries never fall, so no command of an older one can follow.
    pub(super) fn enter(&self, term: Term) {
        if self.term.load(Ordering::Relaxed) == term.0 {
            return;
        }
        self.term.store(term.0, Ordering::Relaxed);
        self.end(|book| book.seen = term, |open| open.term < term, || Fate::Void);
    }

    /// A fence is applied. The leader has taken no older command after it.
    pub(super) fn pass(&self, fence: Stamp) {
        if fence.origin == self.origin() {
            self.end(|_| (), |open| open.epoch < fence.number, || Fate::Void);
        }
    }

    /// A snapshot has taken the place of entries.
    pub(super) fn hide(&self) {
        self.end(|_| (), |_| true, || Fate::Hidden);
    }

    /// A command is applied.
    pub(super) fn applied(&self, stamp: Stamp, ending: Ending) {
        if stamp.origin != self.origin() {
            return;
        }
        let open = self.book.lock().open.remove(&stamp.number);
        if let Some(open) = open {
            // The caller may have given up.
            drop(open.tell.send(Fate::Applied(ending)));
        }
    }

    fn end(
        &self,
        change: impl FnOnce(&mut Book),
        which: impl Fn(&Open) -> bool,
        fate: impl Fn() -> Fate,
    ) {
        let mut book = self.book.lock();
        change(&mut book);
        let ended: Vec<_> = book.open.extract_if(.., |_, open| which(open)).collect();
        drop(book);
        ended.into_iter().for_each(|(_, open)| drop(open.tell.send(fate())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_fence_settles_all_commands_before_it() {
        const TERM: Term = Term(3);
        let fates = Fates::new();
        let at = |millis: u64| MonoTime::from_nanos(1_000_000 * millis);
        let (first, second) = (fates.open(TERM), fates.open(TERM));
        let fence = fates.next_fence(TERM, first.epoch, at(1)).unwrap();
        assert_eq!(fates.next_fence(TERM, second.epoch, at(500)), None, "it is behind both");
        assert!(fates.next_fence(Term(4), second.epoch, at(500)).is_some(), "another leader");
        let third = fates.open(TERM);
        let last = fates.next_fence(TERM, third.epoch, at(600)).unwrap();
        fates.lose_fence(fence);
        assert_eq!(fates.next_fence(TERM, second.epoch, at(700)), None, "a later one is as good");
        fates.lose_fence(last);
        assert_eq!(fates.next_fence(TERM, second.epoch, at(610)), None, "too soon");
        assert!(fates.next_fence(TERM, second.epoch, at(620)).is_some(), "it may be lost");
    }
}
