//! Which connection is closed when there are more of them than places.

use jraft_spi::env::MonoTime;
use std::time::Duration;

/// What is known about the peer of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionKind {
    /// Not admitted yet: it has not authenticated or, without TLS, sent a complete frame.
    Unidentified,
    /// Admitted, and counted towards `max_connections`.
    Client,
    /// Its certificate is listed as a member, or it carried a granted vote or an accepted append.
    Member,
}

/// A place that is taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    pub(super) kind: ConnectionKind,
    /// Whether a request waits for its answer.
    pub(super) is_busy: bool,
    /// When the last request was completed, or else when the connection was admitted.
    pub(super) last_active: MonoTime,
}

/// Selects the client connection to close for a new one: the one that has been idle longest.
/// Connections of members and connections with a request in flight are never selected.
pub(super) fn weakest<T>(now: MonoTime, slots: impl Iterator<Item = (T, Slot)>) -> Option<T> {
    let idle = slots.filter(|(_, slot)| {
        let is_idle = !slot.is_busy && now.since(slot.last_active) >= MIN_IDLE_TIME;
        is_idle && slot.kind == ConnectionKind::Client
    });
    idle.min_by_key(|(_, slot)| slot.last_active).map(|(who, _)| who)
}

/// A connection has this long to send something. Closing it earlier could cut off a request that is on its way, and a
/// SOFAJRaft 1.3 node may never again dial an address that closes at once.
const MIN_IDLE_TIME: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_that_has_been_idle_longest_is_closed_first() {
        let at = |ms: u64| MonoTime::from_nanos(ms * 1_000_000);
        let slot = |kind, is_busy, ms| Slot { kind, is_busy, last_active: at(ms) };
        let mut slots = vec![
            ("member", slot(ConnectionKind::Member, false, 1)),
            ("busy", slot(ConnectionKind::Client, true, 2)),
            ("old client", slot(ConnectionKind::Client, false, 3)),
            ("client", slot(ConnectionKind::Client, false, 4)),
            ("newcomer", slot(ConnectionKind::Client, false, 1000)),
        ];
        for expected in ["old client", "client"] {
            assert_eq!(weakest(at(1010), slots.iter().copied()), Some(expected));
            slots.retain(|(who, _)| *who != expected);
        }
        assert_eq!(weakest(at(1010), slots.iter().copied()), None);
        assert_eq!(weakest(at(2000), slots.iter().copied()), Some("newcomer"));
    }
}
