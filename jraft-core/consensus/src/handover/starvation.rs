//! Detects a peer that responds to heartbeats, but receives no entries.
//!
//! That happens if the network loses only large packets, as with a wrong MTU. Each heartbeat
//! response names the end of the peer's log, also from SOFAJRaft. Unlike an acknowledgement, this
//! does not wait for the peer's disk, so a slow disk is not mistaken for a broken link.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{AppendEntriesResponse, Fitness};
use jraft_spi::{LogIndex, PeerId};

use crate::leadership::LeaderOnly;
use crate::node_state::NodeState;
use crate::replication::flow_control::transmission_timeout;
use crate::replication::replicator::Replicator;

/// A period in which a peer lacks entries that it could accept, and receives none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryWait {
    /// The end of the peer's log.
    peer_last: LogIndex,
    /// When the first and the latest heartbeat response in this period arrived.
    since: MonoTime,
    until: MonoTime,
}

impl Replicator {
    /// Records the end of the peer's log, from a heartbeat response. `last` is that of the leader.
    pub(crate) fn record_peer_last(
        &mut self,
        response: &AppendEntriesResponse,
        last: LogIndex,
        election_timeout: Duration,
        now: MonoTime,
    ) {
        let previous = self.entry_wait.take();
        let Some(peer_last) = response.last_log_index.filter(|_| response.success) else { return };
        let is_disk_fast = |fitness: Fitness| {
            Duration::from_millis(fitness.write_ms.into()) < election_timeout / 2
        };
        // An acknowledgement can also be missing because its connection was lost.
        let is_persisting = self.position().is_some_and(|position| position < peer_last)
            && !response.report.fitness.is_some_and(is_disk_fast);
        if peer_last >= last || is_persisting || !self.can_receive_entries() {
            return;
        }

        // Without heartbeats, entries are not expected to arrive either.
        let continues = |wait: &EntryWait| {
            wait.peer_last == peer_last && now.since(wait.until) <= election_timeout
        };
        let since = previous.filter(continues).map_or(now, |wait| wait.since);
        self.entry_wait = Some(EntryWait { peer_last, since, until: now });
    }

    fn can_receive_entries(&self) -> bool {
        !self.contact.rejects_entries() && !self.needs_snapshot() && !self.is_reading()
    }

    /// Returns whether the peer has waited for `limit`, beyond the time that the entries in flight
    /// take over a slow link.
    fn is_starved(&self, limit: Duration) -> bool {
        let limit = limit + transmission_timeout(self.inflight_bytes());
        self.entry_wait.is_some_and(|wait| wait.until.since(wait.since) >= limit)
    }
}

impl NodeState {
    /// Returns whether this leader cannot commit, because voters that it needs have been starved
    /// for this many election timeouts.
    pub(super) fn is_quorum_starved(&self, timeouts: u32, now: MonoTime) -> bool {
        let replicators = &self.leadership.required().replicators;
        let limit = self.timing().election_timeout * timeouts;
        let is_starved = |voter: &&PeerId| {
            replicators.get(voter).is_some_and(|replicator| replicator.is_starved(limit))
        };
        let voters = &self.conf.conf;
        let live = voters.peers().iter().filter(|voter| self.is_alive(voter, now));
        let live_count = live.clone().count();
        let starved_count = live.filter(is_starved).count();
        live_count >= voters.quorum() && live_count - starved_count < voters.quorum()
    }
}
