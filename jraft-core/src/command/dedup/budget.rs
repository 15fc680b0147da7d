//! Charges the dedup table and the session table of a group to the budgets of its runtime.
//!
//! While a budget lasts, any group may use it. Once it is exhausted, the groups that use more than
//! an equal share free memory: a busy group at once, and an idle one within a second
//! (`NodeImpl::register_periodic_checks`).
//!
//! - *Replies* are not replicated state, so each member evicts them on its own.
//! - *Keys*, which are request IDs and session calls, must be identical on all members. A member
//!   therefore asks the leader to append a *trim entry*, at which every member evicts the oldest
//!   keys. The member with the least memory thus determines the size of a group's tables.
//!
//! An evicted key is never accepted again, so a trim only shortens the time for retries.
//!
//! The tests `idle_group_evicts_replies_when_another_group_needs_budget` and
//! `request_ids_of_all_groups_share_budget` check the two budgets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_consensus::NodeStatus;
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::sim::threshold;
use jraft_spi::{GroupId, PeerId, RaftError, Status};

use super::request_table::DedupTable;
use super::sessions::SessionTable;
use crate::command::envelope::{self, TableSizes};
use crate::command::member::{ForwardingState, Member};
use crate::command::versions::timestamp;
use crate::node::{Charge, ProcessLimits};
use crate::sync::atomic::{AtomicBool, Ordering};

/// No group is asked to trim its keys below this size, however small its share is.
const MIN_KEY_BYTES: usize = 16 << 10;
const TRIM_TIMEOUT: Duration = Duration::from_secs(1);

/// The charges of one group.
pub(crate) struct TableCharges {
    limits: Arc<ProcessLimits>,
    replies: Charge,
    /// The value of `ProcessLimits::reply_shortages` at the last update.
    reply_shortages: usize,
    keys: Charge,
    is_trim_in_flight: Arc<AtomicBool>,
}

impl TableCharges {
    pub(crate) fn new(member: &Member) -> Self {
        let limits = Arc::clone(&member.node.inner().event_loop.limits);
        let replies = limits.replies.charge();
        let keys = limits.request_keys.charge();
        let reply_shortages = limits.reply_shortages.load(Ordering::Relaxed);
        Self { limits, replies, reply_shortages, keys, is_trim_in_flight: Arc::default() }
    }

    /// Updates the charges, and frees memory if a budget is exhausted.
    pub(crate) fn update(
        &mut self,
        forwarding: &Arc<ForwardingState>,
        dedup: &mut DedupTable,
        sessions: &mut SessionTable,
    ) {
        self.charge_replies(dedup, sessions);
        self.charge_keys(forwarding, dedup, sessions);
    }

    /// Charges the replies, and evicts some if any group has found the budget exhausted.
    fn charge_replies(&mut self, dedup: &mut DedupTable, sessions: &mut SessionTable) {
        self.replies.set(dedup.reply_bytes() + sessions.reply_bytes());
        if self.limits.replies.share().is_some() {
            self.limits.reply_shortages.fetch_add(1, Ordering::Relaxed);
        }
        let shortages = self.limits.reply_shortages.load(Ordering::Relaxed);
        if shortages != self.reply_shortages {
            self.reply_shortages = shortages;
            self.evict_replies(dedup, sessions);
        }
    }

    /// Charges the keys, and requests a trim if they exceed this group's share.
    fn charge_keys(
        &mut self,
        forwarding: &Arc<ForwardingState>,
        dedup: &DedupTable,
        sessions: &SessionTable,
    ) {
        let bytes = dedup.key_bytes() + sessions.key_bytes();
        self.keys.set(bytes);
        if let Some(share) = self.limits.request_keys.share()
            && bytes > share.max(threshold("min_request_key_bytes", MIN_KEY_BYTES))
        {
            // Shrink in steps, so that a busy group can use what the others do not need.
            let target = share.max(bytes / 4 * 3);
            let sizes = TableSizes {
                ids: trimmed_len(dedup.len(), dedup.key_bytes(), sessions.key_bytes(), target),
                calls: trimmed_len(sessions.len(), sessions.key_bytes(), dedup.key_bytes(), target),
            };
            if dedup.can_trim_to(sizes.ids as usize) || sessions.len() > sizes.calls as usize {
                self.spawn_trim(forwarding, sizes);
            }
        }
    }

    /// Evicts the oldest replies of this group until they fit into its share.
    fn evict_replies(&mut self, dedup: &mut DedupTable, sessions: &mut SessionTable) {
        let share = self.limits.replies.equal_share();
        if dedup.reply_bytes() + sessions.reply_bytes() > share {
            dedup.evict_replies(share / 2);
            sessions.evict_replies(share / 2);
            self.replies.set(dedup.reply_bytes() + sessions.reply_bytes());
        }
    }

    /// Requests a trim entry, unless a request is in flight. If it fails, a later update retries.
    fn spawn_trim(&self, forwarding: &Arc<ForwardingState>, sizes: TableSizes) {
        if self.is_trim_in_flight.load(Ordering::Acquire) {
            return;
        }
        let Some(member) = forwarding.member() else { return };
        // A halted member would not apply the entry, and would request it forever.
        let NodeStatus { leader: Some(leader), halted: None, .. } = member.node.status() else {
            return;
        };
        let is_in_flight = Arc::clone(&self.is_trim_in_flight);
        is_in_flight.store(true, Ordering::Release);
        member.node.inner().env.clone().spawn_on_loop("trim request", async move {
            let node = &member.node;
            if leader == *node.id() {
                append_trim(&member, sizes).await;
            } else {
                let request = UserMessage::new(request_name(node.group(), &leader), sizes.encode());
                drop(node.inner().client.invoke(leader.endpoint(), request, TRIM_TIMEOUT).await);
            }
            is_in_flight.store(false, Ordering::Release);
        });
    }
}

/// Returns how many of its `len` keys a table of `bytes` keeps, so that it fits into `target` bytes
/// with the other table. Each may keep half of that, so a flood in one table spares the other.
fn trimmed_len(len: usize, bytes: usize, other_bytes: usize, target: usize) -> u32 {
    let limit = target.saturating_sub(other_bytes).max(target / 2);
    // A table within its limit also keeps the keys that it gets before the trim is applied.
    if bytes <= limit {
        return TableSizes::UNLIMITED;
    }
    (len as u64 * limit as u64 / bytes as u64) as u32
}

/// Appends a trim entry, and waits for its outcome.
async fn append_trim(leader: &Member, sizes: TableSizes) {
    if let Ok(time) = timestamp(leader) {
        let time = leader.forwarding.entry_time(time);
        drop(leader.node.submit(envelope::trim(sizes, time).into()).await);
    }
}

fn request_name(group: &GroupId, leader: &PeerId) -> String {
    format!("jraft.Trim/{group}/{leader}")
}

/// Serves the trim requests of other members. The response is empty: they see the entry in the log.
pub(crate) struct TrimProcessor {
    name: String,
    member: Member,
}

impl TrimProcessor {
    pub(crate) fn new(member: Member) -> Self {
        Self { name: request_name(member.node.group(), member.node.id()), member }
    }
}

impl UserProcessor for TrimProcessor {
    fn request_name(&self) -> &str {
        &self.name
    }

    fn access(&self) -> Access {
        Access::Member
    }

    fn max_body_bytes(&self) -> usize {
        4 << 10
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        let Some(sizes) = TableSizes::decode(&request.body) else {
            let message = format!("malformed trim request of {} bytes", request.body.len());
            reply.send(Err(Status::new(RaftError::EINVAL, message)));
            return;
        };
        let leader = self.member.clone();
        let name = self.name.clone();
        self.member.node.inner().env.spawn_on_loop("trim", async move {
            append_trim(&leader, sizes).await;
            reply.send(Ok(UserMessage::new(name, Bytes::new())));
        });
    }
}
