//! Basic Raft types: terms, indexes, peer and group IDs, log entries and ballots.
//!
//! Corresponds to SOFAJRaft's `entity` package.

mod address_hints;
mod ballot;
mod checksum;
mod codec;
mod crc64;
mod endpoint;
mod entry;
mod group_id;
mod log_id;
mod parse;
mod peer_id;
mod peer_map;

pub use ballot::Ballot;
pub use crc64::crc64;
pub use endpoint::Endpoint;
pub use entry::{EntryPeers, EntryType, LogEntry};
pub use group_id::{GroupId, NodeId};
pub use log_id::{LogId, LogIndex, Term};
pub use parse::ParseError;
pub use peer_id::PeerId;
pub use peer_map::PeerMap;

pub(crate) use address_hints::address_hint;
pub(crate) use checksum::crc32;
pub(crate) use parse::{text_conversions, trim_typed};
