//! The snapshot file that holds the library's part of the replicated state.
//!
//! ```text
//! 01, group time u64, application version u32, dedup table
//! 02, group time u64, application version u32, protocol version u32, dedup table
//! 03, group time u64, application version u32, protocol version u32, session table, dedup table
//! ```
//!
//! Integers are big-endian. Format 1 is written until the log records protocol version 3, so that
//! older members can load the snapshot. From then on, older members must not load the snapshot, so
//! it is written in format 2, which they reject. Likewise, format 3 starts with protocol version 4.

use jraft_spi::message::SupportedVersions;

use super::dedup::{DedupTable, TIME_LIMITS_VERSION};
use super::envelope;
use super::sessions::{SESSIONS_VERSION, SessionTable};
use crate::fsm::{ApplyError, GroupTime, SnapshotReader};

/// The name of the file. It is omitted if the log has no timestamps.
pub(super) const FILE: &str = "jraft.state";

/// The contents of the file.
pub(super) struct Metadata {
    pub(super) time: GroupTime,
    pub(super) versions: SupportedVersions,
    pub(super) dedup: DedupTable,
    pub(super) sessions: SessionTable,
}

pub(super) fn encode(
    time: GroupTime,
    versions: SupportedVersions,
    dedup: &DedupTable,
    sessions: &SessionTable,
) -> Vec<u8> {
    let has_protocol_version = versions.protocol_version >= TIME_LIMITS_VERSION;
    let has_sessions = versions.protocol_version >= SESSIONS_VERSION;
    let mut bytes = vec![1 + u8::from(has_protocol_version) + u8::from(has_sessions)];
    bytes.extend_from_slice(&time.0.to_be_bytes());
    bytes.extend_from_slice(&versions.app_version.to_be_bytes());
    if has_protocol_version {
        bytes.extend_from_slice(&versions.protocol_version.to_be_bytes());
    }
    if has_sessions {
        sessions.encode(&mut bytes, /* with_replies */ true);
    }
    dedup.encode(&mut bytes, /* with_replies */ true);
    bytes
}

pub(super) fn load(snapshot: &SnapshotReader) -> Result<Metadata, ApplyError> {
    if !snapshot.names().any(|name| name == FILE) {
        let (versions, dedup) = (SupportedVersions::MIN, DedupTable::default());
        return Ok(Metadata {
            time: GroupTime(0),
            versions,
            dedup,
            sessions: SessionTable::default(),
        });
    }
    let message = || format!("{FILE} is corrupt, or was written by a newer version of jraft");
    decode(&snapshot.read(FILE)?).ok_or_else(|| ApplyError::new(message()))
}

fn decode(bytes: &[u8]) -> Option<Metadata> {
    let (format, rest) = bytes.split_first()?;
    let (time, rest) = rest.split_first_chunk()?;
    let (app_version, rest) = rest.split_first_chunk()?;
    let (protocol_version, mut rest) = match format {
        1 => (envelope::PROTOCOL_VERSION, rest),
        2 | 3 => {
            rest.split_first_chunk().map(|(version, rest)| (u32::from_be_bytes(*version), rest))?
        }
        _ => return None,
    };
    let time = GroupTime(u64::from_be_bytes(*time));
    let app_version = u32::from_be_bytes(*app_version);
    let sessions =
        if *format == 3 { SessionTable::decode(&mut rest)? } else { SessionTable::default() };
    let dedup = DedupTable::decode(rest, time, protocol_version >= TIME_LIMITS_VERSION)?;
    let versions = SupportedVersions { protocol_version, app_version };
    Some(Metadata { time, versions, dedup, sessions })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_follows_protocol_version() {
        let time_and_app_version = b"\0\0\0\0\0\0\0\x09\0\0\0\x07";
        let version_and_sessions = [&[0, 0, 0, 4][..], &[0; 20]].concat();
        for (protocol_version, format, field) in
            [(2, 1, &[][..]), (3, 2, &[0, 0, 0, 3]), (4, 3, &version_and_sessions)]
        {
            let bytes = [&[format][..], time_and_app_version, field, &[0; 16]].concat();
            let Metadata { time, versions, dedup, sessions } = decode(&bytes).unwrap();
            assert_eq!(
                (time.0, versions),
                (9, SupportedVersions::from_numbers(protocol_version, 7))
            );
            assert_eq!(encode(time, versions, &dedup, &sessions), bytes);
            assert!(decode(&[&[4][..], &bytes[1..]].concat()).is_none());
        }
    }
}
