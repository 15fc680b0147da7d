//! Charges the replies that a group stores for retries to the budget of its runtime.
//!
//! Unlike request IDs, replies are not replicated state, so each member may evict them on its own.
//! A group that finds the budget exhausted shrinks to its share at once. All other groups do so
//! within a second, even if they are idle (`NodeImpl::register_periodic_checks`).

use std::sync::Arc;

use super::dedup::DedupTable;
use super::member::ForwardingState;
use super::sessions::SessionTable;
use crate::node::{Charge, ProcessLimits};
use crate::sync::atomic::Ordering;

/// The charge of one group. Empty until its node is attached.
#[derive(Default)]
pub(super) struct ReplyCharge(Option<(Arc<ProcessLimits>, Charge)>);

impl ReplyCharge {
    /// Updates the charge, and starts an eviction if the budget is exhausted.
    pub(super) fn update(
        &mut self,
        forwarding: &Arc<ForwardingState>,
        dedup: &mut DedupTable,
        sessions: &mut SessionTable,
    ) {
        if self.0.is_none()
            && let Some(member) = forwarding.member()
        {
            let limits = &member.node.inner().event_loop.limits;
            self.0 = Some((Arc::clone(limits), limits.replies.charge()));
        }
        let Some((limits, charge)) = &mut self.0 else { return };
        charge.set(dedup.reply_bytes() + sessions.reply_bytes());
        if limits.replies.share().is_some() {
            limits.reply_shortages.fetch_add(1, Ordering::Relaxed);
            self.shrink_to_share(dedup, sessions);
        }
    }

    /// Evicts the oldest replies of this group until they fit into its share.
    pub(super) fn shrink_to_share(&mut self, dedup: &mut DedupTable, sessions: &mut SessionTable) {
        let Some((limits, charge)) = &mut self.0 else { return };
        let share = limits.replies.equal_share();
        if dedup.reply_bytes() + sessions.reply_bytes() > share {
            dedup.evict_replies(share / 2);
            sessions.evict_replies(share / 2);
            charge.set(dedup.reply_bytes() + sessions.reply_bytes());
        }
    }
}
