//! Which connection is closed when there are more of them than places.

use jraft_spi::env::MonoTime;
use std::time::Duration;

/// What is known about the peer of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ConnectionKind {
    /// Not admitted yet: it has not authenticated or, without TLS, sent a complete frame.
    Stranger,
    /// Admitted, and counted towards `max_connections`.
    Client,
    /// Its certificate is listed as a member, or it carried a granted vote or an accepted append.
    Member,
}

/// A place that is taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) kind: ConnectionKind,
    /// Whether a request waits for its answer.
    pub(super) is_busy: bool,
    /// When the last request was completed, or else when the connection was admitted.
    pub(super) last_active: MonoTime,
}

/// Selects the client connection to close for a new one: the one that has been idle longest.
/// Connections of members and connections with a request in flight are never selected.
pub(super) fn weakest<T>(now: MonoTime, places: impl Iterator<Item = (T, Place)>) -> Option<T> {
    let idle = places.filter(|(_, place)| {
        let is_idle = !place.is_busy && now.since(place.last_active) >= AT_REST;
        is_idle && place.kind == ConnectionKind::Client
    });
    idle.min_by_key(|(_, place)| place.last_active).map(|(who, _)| who)
}

/// A connection has this long to send something. Closing it earlier could cut off a request that is on its way, and a
/// SOFAJRaft 1.3 node may never again dial an address that closes at once.
const AT_REST: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_that_has_been_idle_longest_is_closed_first() {
        let at = |ms: u64| MonoTime::from_nanos(ms * 1_000_000);
        let place = |kind, is_busy, ms| Place { kind, is_busy, last_active: at(ms) };
        let mut places = vec![
            ("member", place(ConnectionKind::Member, false, 1)),
            ("busy", place(ConnectionKind::Client, true, 2)),
            ("old client", place(ConnectionKind::Client, false, 3)),
            ("client", place(ConnectionKind::Client, false, 4)),
            ("newcomer", place(ConnectionKind::Client, false, 1000)),
        ];
        for expected in ["old client", "client"] {
            assert_eq!(weakest(at(1010), places.iter().copied()), Some(expected));
            places.retain(|(who, _)| *who != expected);
        }
        assert_eq!(weakest(at(1010), places.iter().copied()), None);
        assert_eq!(weakest(at(2000), places.iter().copied()), Some("newcomer"));
    }
}
