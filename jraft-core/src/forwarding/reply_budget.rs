//! Charges the replies that a group stores for retries to the budget of its runtime.
//!
//! Unlike request IDs, replies are not replicated state, so each member may evict them on its own.

use std::sync::Arc;

use super::dedup::DedupTable;
use super::member::ForwardingState;
use super::sessions::SessionTable;
use crate::node::ProcessLimits;

/// The bytes that one group has charged. They are released on drop.
#[derive(Default)]
pub(super) struct ReplyCharge {
    limits: Option<Arc<ProcessLimits>>,
    bytes: usize,
}

impl ReplyCharge {
    /// Updates the charge. If the budget is exhausted, evicts the oldest replies of this group
    /// until they fit into its share.
    pub(super) fn update(
        &mut self,
        forwarding: &Arc<ForwardingState>,
        dedup: &mut DedupTable,
        sessions: &mut SessionTable,
    ) {
        if self.limits.is_none() {
            let member = forwarding.member();
            self.limits = member.map(|member| Arc::clone(&member.node.inner().event_loop.limits));
        }
        let Some(limits) = &self.limits else { return };
        let total = |dedup: &DedupTable, sessions: &SessionTable| {
            dedup.reply_bytes() + sessions.reply_bytes()
        };
        if let Some(share) = limits.replies.share().filter(|share| total(dedup, sessions) > *share)
        {
            dedup.evict_replies(share / 2);
            sessions.evict_replies(share / 2);
        }
        let bytes = total(dedup, sessions);
        limits.replies.resize(std::mem::replace(&mut self.bytes, bytes), bytes);
    }
}

impl Drop for ReplyCharge {
    fn drop(&mut self) {
        self.limits.iter().for_each(|limits| limits.replies.resize(self.bytes, 0));
    }
}
