//! The snapshot file that holds the library's part of the replicated state.
//!
//! ```text
//! 01, group time u64, application version u32, dedup table
//! 02, group time u64, application version u32, protocol version u32, dedup table
//! ```
//!
//! Integers are big-endian. Format 1 is written until the log records protocol version 3, so that
//! older members can load the snapshot. From then on, older members must not load the snapshot, so
//! it is written in format 2, which they reject.

use jraft_spi::message::SupportedVersions;

use super::dedup::{DedupTable, TIME_LIMITS_VERSION};
use super::envelope;
use crate::fsm::{ApplyError, GroupTime, SnapshotReader};

/// The name of the file. It is omitted if the log has no timestamps.
pub(super) const FILE: &str = "jraft.state";

/// The contents of the file.
pub(super) struct Metadata {
    pub(super) time: GroupTime,
    pub(super) versions: SupportedVersions,
    pub(super) dedup: DedupTable,
}

pub(super) fn encode(time: GroupTime, versions: SupportedVersions, dedup: &DedupTable) -> Vec<u8> {
    let has_protocol_version = versions.protocol_version >= TIME_LIMITS_VERSION;
    let mut bytes = vec![if has_protocol_version { 2 } else { 1 }];
    bytes.extend_from_slice(&time.0.to_be_bytes());
    bytes.extend_from_slice(&versions.app_version.to_be_bytes());
    if has_protocol_version {
        bytes.extend_from_slice(&versions.protocol_version.to_be_bytes());
    }
    dedup.encode(&mut bytes, /* with_replies */ true);
    bytes
}

pub(super) fn load(snapshot: &SnapshotReader) -> Result<Metadata, ApplyError> {
    if !snapshot.names().any(|name| name == FILE) {
        let (versions, dedup) = (SupportedVersions::MIN, DedupTable::default());
        return Ok(Metadata { time: GroupTime(0), versions, dedup });
    }
    let message = || format!("{FILE} is corrupt, or was written by a newer version of jraft");
    decode(&snapshot.read(FILE)?).ok_or_else(|| ApplyError::new(message()))
}

fn decode(bytes: &[u8]) -> Option<Metadata> {
    let (format, rest) = bytes.split_first()?;
    let (time, rest) = rest.split_first_chunk()?;
    let (app_version, rest) = rest.split_first_chunk()?;
    let (protocol_version, rest) = match format {
        1 => (envelope::PROTOCOL_VERSION, rest),
        2 => {
            rest.split_first_chunk().map(|(version, rest)| (u32::from_be_bytes(*version), rest))?
        }
        _ => return None,
    };
    let time = GroupTime(u64::from_be_bytes(*time));
    let app_version = u32::from_be_bytes(*app_version);
    let dedup = DedupTable::decode(rest, time, protocol_version >= TIME_LIMITS_VERSION)?;
    Some(Metadata { time, versions: SupportedVersions { protocol_version, app_version }, dedup })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_follows_protocol_version() {
        let time_and_app_version = b"\0\0\0\0\0\0\0\x09\0\0\0\x07";
        for (protocol_version, format, field) in [(2, 1, &[][..]), (3, 2, &[0, 0, 0, 3])] {
            let bytes = [&[format][..], time_and_app_version, field, &[0; 16]].concat();
            let Metadata { time, versions, dedup } = decode(&bytes).unwrap();
            assert_eq!(
                (time.0, versions),
                (9, SupportedVersions::from_numbers(protocol_version, 7))
            );
            assert_eq!(encode(time, versions, &dedup), bytes);
            assert!(decode(&[&[3][..], &bytes[1..]].concat()).is_none());
        }
    }
}
