//! `GrantedLease`: what this node has agreed to, and until when it is bound.

use std::time::Duration;

use jraft_spi::Term;
use jraft_spi::env::MonoTime;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct GrantedLease {
    /// The leader's term, and the highest number that it has sent. A request that was overtaken changes nothing.
    pub(crate) newest: (Term, u64),
    pub(crate) until: MonoTime,
    /// The longest that this process has granted, in milliseconds.
    pub(crate) longest_ms: u64,
    /// What this node granted before its last start ends by then. It does not end earlier, even if the leader gives the lease back: the
    /// leader may mean a later one.
    before_start: MonoTime,
}

impl GrantedLease {
    /// A node starts that has never granted a longer lease than this.
    pub(crate) fn new(longest_ms: u64, now: MonoTime) -> Self {
        let before_start = now + Duration::from_millis(longest_ms);
        Self { newest: (Term(0), 0), until: now, longest_ms: 0, before_start }
    }

    /// Whether the leader of this term asks for leases.
    pub(crate) fn is_wanted_in(&self, term: Term) -> bool {
        self.newest.0 == term && self.newest.1 > 0
    }

    /// Whether this node may neither vote nor stand.
    pub(crate) fn is_active(&self, now: MonoTime) -> bool {
        now < self.until.max(self.before_start)
    }

    /// Whether it may still be bound by what it granted before its start.
    pub(crate) fn is_active_from_restart(&self, now: MonoTime) -> bool {
        now < self.before_start
    }
}
