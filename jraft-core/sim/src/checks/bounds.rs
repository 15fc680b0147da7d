//! Invariant `bounded_queues`: queues and buffers stay within their limits.

use jraft_core::NodeOptions;
use jraft_core::sim::NodeView;

use super::facts::Facts;
use super::{Check, Observation, Verdict};

/// The maximum number of messages that wait for an fsync before they are sent. A node has two
/// queues of such messages, and each holds up to 8192.
const MAX_DEFERRED: usize = 2 * 8192;
/// Estimated bytes per entry, excluding its payload.
const ENTRY_OVERHEAD: usize = 1024;

/// Checks that queues and buffers stay within their limits (`bounded_queues`).
pub struct Bounds {
    /// The payload size of the largest entry so far, in bytes, but at least 64 KiB.
    max_payload: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { max_payload: 64 << 10 }
    }
}

impl Check for Bounds {
    fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
        match observation {
            Observation::Inspected { node, view } => {
                check_limits(*view, &facts.options, self.max_payload)
                    .map_err(|violation| format!("bounded_queues: node {node}: {violation}"))
            }
            Observation::Appends { entries, .. } => {
                let max_payload = entries.iter().map(|entry| entry.data.len()).max();
                self.max_payload = self.max_payload.max(max_payload.unwrap_or_default());
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn check_limits(view: &dyn NodeView, options: &NodeOptions, max_payload: usize) -> Verdict {
    let deferred = view.deferred_message_count();
    let bytes = view.bytes_in_memory();
    if deferred > MAX_DEFERRED {
        return Err(format!("{deferred} messages are waiting for fsync"));
    }
    let limit = max_bytes(options, max_payload);
    if bytes > limit {
        return Err(format!("{bytes} bytes of entries in memory exceed the limit of {limit}"));
    }
    if !view.role().is_leader_like() {
        return Ok(());
    }
    let raft = &options.raft;
    let window = if raft.replicator_pipeline { raft.max_replicator_inflight_msgs } else { 1 };
    let mut verdict = Ok(());
    view.for_each_peer(&mut |peer| {
        if peer.inflight > window as usize {
            verdict = Err(format!("{} requests in flight to {}", peer.inflight, peer.peer));
        }
    });
    verdict
}

/// Returns the maximum bytes of entries in memory. A node may exceed its memory budget by one batch
/// of proposals or replicated entries. A negative budget means that there is no limit.
fn max_bytes(options: &NodeOptions, max_payload: usize) -> usize {
    let raft = &options.raft;
    let Ok(budget) = usize::try_from(raft.max_logs_in_memory_bytes) else { return usize::MAX };
    let count = raft.max_entries_size as usize;
    let payload = (raft.max_body_size as usize).max(max_payload);
    budget + payload + max_payload + count * ENTRY_OVERHEAD
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;

    use super::super::support::{FakeNode, World, assert_violates, peer};
    use super::*;

    /// Returns a leader with `inflight` requests in flight to one peer. By default, the limit is
    /// 256.
    fn leader(inflight: usize) -> FakeNode {
        // Each tuple holds a peer, its match index, its next index and its requests in flight.
        let peers = vec![(peer(1), 0, 1, 0), (peer(2), 0, 1, inflight)];
        FakeNode { peers, ..FakeNode::new(Role::Leader, 3, &[]) }
    }

    #[test]
    fn allows_usage_up_to_limits() {
        let mut world = World::new(Bounds::default());
        world
            .inspect(0, &FakeNode { deferred: MAX_DEFERRED, bytes: 256 << 20, ..leader(256) })
            .unwrap();
        world.facts.options.raft.max_logs_in_memory_bytes = -1;
        world.inspect(0, &FakeNode { bytes: usize::MAX, ..leader(0) }).unwrap();
    }

    #[test]
    fn detects_exceeded_limits() {
        let mut world = World::new(Bounds::default());
        assert_violates(&world.inspect(0, &leader(257)), "bounded_queues");
        assert_violates(
            &world.inspect(0, &FakeNode { deferred: MAX_DEFERRED + 1, ..leader(0) }),
            "bounded_queues",
        );
        assert_violates(
            &world.inspect(0, &FakeNode { bytes: 260 << 20, ..leader(0) }),
            "bounded_queues",
        );
        world.facts.options.raft.replicator_pipeline = false;
        world.inspect(0, &leader(1)).unwrap();
        assert_violates(&world.inspect(0, &leader(2)), "bounded_queues");
    }
}
