//! Log entries. Corresponds to SOFAJRaft's `LogEntry`.

use std::sync::Arc;

use bytes::Bytes;

use super::{LogId, ParseError, PeerId};

/// The type of a log entry. The discriminants are the wire values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[repr(u8)]
pub enum EntryType {
    /// Never written by this library, but may occur in a log written by SOFAJRaft.
    #[default]
    Unknown = 0,
    /// An entry without a command.
    NoOp = 1,
    /// A command for the state machine.
    Data = 2,
    /// A configuration, written for a membership change or by a new leader.
    Configuration = 3,
}

/// The member lists of an [`EntryType::Configuration`] entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EntryPeers {
    /// The voters; in a joint configuration, the new ones.
    pub peers: Vec<PeerId>,
    /// The old voters of a joint configuration; otherwise empty.
    pub old_peers: Vec<PeerId>,
    /// The learners.
    pub learners: Vec<PeerId>,
    /// The old learners of a joint configuration; otherwise empty.
    pub old_learners: Vec<PeerId>,
    /// The [incarnation](crate::ConfigurationEntry::incarnation) of each voter, which is the ID of
    /// the voter's data directory, or 0 if unknown. If the [`HistoryId`](crate::HistoryId) is
    /// known, the values of [`to_wire`](crate::HistoryId::to_wire) follow. The list is empty in
    /// entries written by SOFAJRaft.
    ///
    /// Voters are in the order of [`list_peers`](crate::ConfigurationEntry::list_peers).
    pub incarnations: Vec<u64>,
}

/// A Raft log entry. Cheap to clone.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct LogEntry {
    /// The index and term.
    pub id: LogId,
    /// The entry type.
    pub kind: EntryType,
    /// The member lists of a configuration entry.
    pub conf: Option<Arc<EntryPeers>>,
    /// The payload. An absent payload is represented as empty, as on the wire.
    pub data: Bytes,
    /// The stored checksum, if any.
    pub checksum: Option<u64>,
}

impl TryFrom<i32> for EntryType {
    type Error = ParseError;

    fn try_from(number: i32) -> Result<Self, ParseError> {
        match number {
            0 => Ok(Self::Unknown),
            1 => Ok(Self::NoOp),
            2 => Ok(Self::Data),
            3 => Ok(Self::Configuration),
            _ => Err(ParseError::new("entry type", &number.to_string(), "expected 0 to 3")),
        }
    }
}

impl From<EntryType> for i32 {
    fn from(kind: EntryType) -> Self {
        Self::from(kind as u8)
    }
}

impl EntryPeers {
    /// Returns an iterator over the peers of all four lists.
    pub fn iter(&self) -> impl Iterator<Item = &PeerId> {
        let lists = [&self.peers, &self.old_peers, &self.learners, &self.old_learners];
        lists.into_iter().flatten()
    }
}

impl LogEntry {
    /// Creates an entry with a command for the state machine.
    pub fn data(id: LogId, data: Bytes) -> Self {
        Self { id, kind: EntryType::Data, conf: None, data, checksum: None }
    }

    /// Creates an entry without a command.
    pub fn no_op(id: LogId) -> Self {
        Self { id, kind: EntryType::NoOp, conf: None, data: Bytes::new(), checksum: None }
    }

    /// Creates a configuration entry.
    pub fn configuration(id: LogId, peers: EntryPeers) -> Self {
        let conf = Some(Arc::new(peers));
        Self { id, kind: EntryType::Configuration, conf, data: Bytes::new(), checksum: None }
    }

    /// Estimates the entry's memory use in bytes. The estimate uses fixed sizes, so that limits
    /// based on it behave the same on every platform.
    pub fn estimated_bytes(&self) -> usize {
        let peer_count = self.conf.as_ref().map_or(0, |conf| conf.iter().count());
        ENTRY_BYTES + self.data.len() + PEER_BYTES * peer_count
    }
}

/// Estimated memory overhead of one entry, in bytes.
const ENTRY_BYTES: usize = 196;
/// Estimated memory use of one peer ID, in bytes.
const PEER_BYTES: usize = 120;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_types_round_trip_through_wire_values() {
        for number in 0..4 {
            assert_eq!(i32::from(EntryType::try_from(number).unwrap()), number);
        }
        let error = EntryType::try_from(4).unwrap_err();
        assert_eq!(error.to_string(), "entry type \"4\": expected 0 to 3");
        assert!(EntryType::try_from(-1).is_err());
    }

    #[test]
    fn estimate_counts_data_and_every_peer_id() {
        // Each entry counts as 196 bytes plus its data, and each peer ID as 120 bytes.
        assert_eq!(
            LogEntry::data(LogId::NONE, Bytes::from_static(b"hello")).estimated_bytes(),
            196 + 5
        );
        let peer = PeerId::empty();
        let peers = EntryPeers {
            peers: vec![peer.clone(), peer.clone()],
            old_peers: vec![peer.clone()],
            learners: vec![peer.clone()],
            old_learners: vec![peer],
            incarnations: Vec::new(),
        };
        assert_eq!(LogEntry::configuration(LogId::NONE, peers).estimated_bytes(), 196 + 5 * 120);
    }
}
