//! Sends a lagging peer the entries that the leader has read from disk for it.
//!
//! `sender.rs` requests the read when the peer's next entries are no longer in memory.

use jraft_spi::message::EntryBatch;
use jraft_spi::{LogEntry, LogIndex, PeerId, RaftError, Status};

use crate::effect::Step;
use crate::ids::Version;
use crate::leadership::Leadership;
use crate::log::{BatchLimit, BatchSizer, Log};
use crate::log_event::LogEvent;
use crate::node_state::NodeState;

impl NodeState {
    /// Handles entries that were read from disk for a lagging peer.
    pub(crate) fn on_log_read(
        &mut self,
        peer: &PeerId,
        version: Version,
        entries: Vec<LogEntry>,
        step: &mut Step,
    ) {
        let Some(leadership) = &mut self.leadership else { return };
        if !leadership.on_log_read(peer, version, entries, &self.log, step) {
            let message = format!("the entries read from disk for {peer} do not match the log");
            self.on_error(&Status::new(RaftError::EIO, message), step);
        }
    }

    /// Lets the replicator of `peer` request its entries again.
    pub(crate) fn retry_log_read(&mut self, peer: &PeerId, version: Version) {
        if let Some(leadership) = &mut self.leadership
            && let Some(replicator) = leadership.replicators.get_mut(peer)
            && replicator.version() == version
        {
            replicator.end_log_read();
        }
    }

    /// Handles a failed read of the entries for a lagging peer. The peer gets a snapshot in their
    /// place.
    ///
    /// The node stops if no snapshot can cover the entries, because they are not committed or
    /// snapshots cannot be saved. At the next start, recovery then detects a corrupt entry as data
    /// loss, and another leader repairs this node.
    pub(crate) fn on_log_read_failed(
        &mut self,
        peer: &PeerId,
        version: Version,
        error: Status,
        step: &mut Step,
    ) {
        let committed = self.committed();
        let coverable_index =
            if self.can_save_snapshot(step.now) { committed } else { self.snapshots.last.index };
        let Some(leadership) = &mut self.leadership else { return };
        let Some(replicator) = leadership.replicators.get_mut(peer) else { return };
        if replicator.version() != version {
            return;
        }

        if replicator.next_index() > coverable_index {
            self.on_error(&error, step);
            return;
        }
        // Any entry of the batch may be the unreadable one, so cover as many as possible.
        replicator.end_log_read();
        replicator.require_snapshot(coverable_index);
        step.record(LogEvent::UnreadableEntries { peer: peer.clone(), error });
    }
}

impl Leadership {
    /// Sends entries that were read from disk for a lagging peer. Returns `false` if they do not
    /// match the leader's log.
    fn on_log_read(
        &mut self,
        peer: &PeerId,
        version: Version,
        mut entries: Vec<LogEntry>,
        log: &Log,
        step: &mut Step,
    ) -> bool {
        let Some(replicator) = self.replicators.get_mut(peer) else { return true };
        if replicator.version() != version {
            return true;
        }
        replicator.end_log_read();
        if replicator.next_index() < log.first() {
            replicator.mark_needs_snapshot();
            return true;
        }

        let limit = self.outbound.batch_limit(replicator.flow_control().request_bytes());
        let count = count_sendable(&entries, replicator.next_index(), limit, log);
        if count == 0 {
            return false;
        }
        entries.truncate(count);
        self.outbound.send_entries(replicator, EntryBatch::new(entries), log, step);
        true
    }
}

/// Returns how many of `entries` are the entries of `log` from index `from` on, and fit into one
/// request.
fn count_sendable(entries: &[LogEntry], from: LogIndex, limit: BatchLimit, log: &Log) -> usize {
    let mut sizer = BatchSizer::new(limit);
    for (count, entry) in entries.iter().enumerate() {
        let is_next = entry.id.index.0 == from.0 + count as u64;
        let is_in_log = log.term_at(entry.id.index) == Some(entry.id.term);
        if !is_next || !is_in_log || !sizer.try_add(entry) {
            return count;
        }
    }
    entries.len()
}
