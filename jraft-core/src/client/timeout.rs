//! The timeout of a client's calls. Unless it is set, it grows with that of the members, so that a
//! call outlasts an election however long the group takes for one.

use std::time::Duration;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug)]
pub(super) struct CallTimeout {
    initial: Duration,
    is_fixed: bool,
    growth: Duration,
}

impl Default for CallTimeout {
    fn default() -> Self {
        Self { initial: DEFAULT_TIMEOUT, is_fixed: false, growth: Duration::ZERO }
    }
}

impl CallTimeout {
    pub(super) fn fixed(timeout: Duration) -> Self {
        Self { initial: timeout.min(MAX_TIMEOUT), is_fixed: true, growth: Duration::ZERO }
    }

    pub(super) fn current(&self) -> Duration {
        self.initial + self.growth
    }

    /// Returns how long a new call waits for one member. That does not grow, because a member that
    /// hangs may be replaced long before the calls time out.
    pub(super) fn first_attempt(&self) -> Duration {
        self.initial / 20 * 3
    }

    /// Returns by how much it has grown in all.
    pub(super) const fn growth(&self) -> Duration {
        self.growth
    }

    /// Follows the request timeout of a member, and returns by how much that has made it grow.
    pub(super) fn follow(&mut self, request_timeout: Duration) -> Duration {
        if self.is_fixed {
            return Duration::ZERO;
        }
        let increase = (2 * request_timeout).min(MAX_TIMEOUT).saturating_sub(self.current());
        self.growth += increase;
        increase
    }
}
