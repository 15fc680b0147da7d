//! Selects the connection to evict when a port has reached its connection limit. Each admitted
//! connection occupies one *slot*, but only the slots of clients count towards `max_connections`.
//! Group members are exempt from that limit. The tests `longest_idle_client_is_evicted_first` and
//! `members_do_not_count_towards_max_connections` check this.

use jraft_spi::env::MonoTime;
use std::time::Duration;

/// What is known about the peer of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionKind {
    /// The connection has not been admitted to a slot yet: it has not authenticated or, without
    /// TLS, has not sent a complete frame.
    Unidentified,
    /// The connection is admitted, and counts towards `max_connections`.
    Client,
    /// The peer is considered a group member: its certificate is listed as a member's, or this node
    /// has granted the peer a vote or accepted an AppendEntries or TimeoutNow request from it.
    Member,
}

/// The state of a connection that is relevant for eviction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) kind: ConnectionKind,
    /// Whether a request is in flight.
    pub(super) is_busy: bool,
    /// When the last request completed or, if there has been none, when the connection was
    /// admitted.
    pub(super) last_active_at: MonoTime,
}

/// The occupancy of a port's slots.
pub(super) struct SlotUsage<T> {
    pub(super) clients: usize,
    pub(super) members: usize,
    /// The connection to evict: the client that has been idle longest. Connections of members and
    /// connections with a request in flight are never selected.
    pub(super) longest_idle_client: Option<T>,
}

/// Counts the connections and selects the eviction candidate, in one pass.
pub(super) fn slot_usage<T>(now: MonoTime, slots: impl Iterator<Item = (T, Slot)>) -> SlotUsage<T> {
    let mut clients = 0;
    let mut members = 0;
    let mut longest_idle_client: Option<(T, MonoTime)> = None;
    for (connection, Slot { kind, is_busy, last_active_at }) in slots {
        match kind {
            ConnectionKind::Unidentified => {}
            ConnectionKind::Member => members += 1,
            ConnectionKind::Client => {
                clients += 1;
                let is_idle = !is_busy && now.since(last_active_at) >= MIN_IDLE_TIME;
                let is_idle_longest = longest_idle_client
                    .as_ref()
                    .is_none_or(|(_, idle_since)| last_active_at < *idle_since);
                if is_idle && is_idle_longest {
                    longest_idle_client = Some((connection, last_active_at));
                }
            }
        }
    }
    SlotUsage {
        clients,
        members,
        longest_idle_client: longest_idle_client.map(|(connection, _)| connection),
    }
}

/// The minimum idle time before a connection may be evicted. Closing it earlier could lose a
/// request in transit. Also, a SOFAJRaft 1.3 node may never reconnect to an address that closes
/// connections immediately.
const MIN_IDLE_TIME: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_idle_client_is_evicted_first() {
        let at = |ms: u64| MonoTime::from_nanos(ms * 1_000_000);
        let slot = |kind, is_busy, ms| Slot { kind, is_busy, last_active_at: at(ms) };
        let mut slots = vec![
            ("member", slot(ConnectionKind::Member, false, 1)),
            ("busy", slot(ConnectionKind::Client, true, 2)),
            ("old client", slot(ConnectionKind::Client, false, 3)),
            ("client", slot(ConnectionKind::Client, false, 4)),
            ("new client", slot(ConnectionKind::Client, false, 1000)),
        ];
        for expected in ["old client", "client"] {
            assert_eq!(
                slot_usage(at(1010), slots.iter().copied()).longest_idle_client,
                Some(expected)
            );
            slots.retain(|(name, _)| *name != expected);
        }
        assert_eq!(slot_usage(at(1010), slots.iter().copied()).longest_idle_client, None);
        assert_eq!(
            slot_usage(at(2000), slots.iter().copied()).longest_idle_client,
            Some("new client")
        );
    }
}
