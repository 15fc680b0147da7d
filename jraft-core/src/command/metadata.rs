//! The snapshot file that holds the library's part of the replicated state.
//!
//! ```text
//! format u8, group time u64, application version u32, protocol version u32, [sum of entries u64],
//! session table, dedup table
//! ```
//!
//! Integers are big-endian. Format 6 has the sum, and is written from protocol version 3 on.

use bytes::{Buf, BufMut};
use jraft_spi::format::Format;
use jraft_spi::message::SupportedVersions;

use super::dedup::request_table::DedupTable;
use super::dedup::sessions::SessionTable;
use super::hash_check::DIGESTS_SINCE;
use crate::state_machine::{ApplyError, GroupTime, SnapshotReader};

/// Its version is the first byte of the file.
const FORMAT: Format = Format::new("library state", 5..=6);
const FORMAT_WITHOUT_SUM: u8 = 5;

/// The contents of the file.
pub(super) struct Metadata {
    pub(super) time: GroupTime,
    pub(super) versions: SupportedVersions,
    pub(super) entry_sum: u64,
    pub(super) dedup: DedupTable,
    pub(super) sessions: SessionTable,
}

pub(super) fn encode(
    time: GroupTime,
    versions: SupportedVersions,
    entry_sum: u64,
    dedup: &DedupTable,
    sessions: &SessionTable,
) -> Vec<u8> {
    let has_sum = versions.protocol_version >= DIGESTS_SINCE;
    let mut bytes = vec![if has_sum { FORMAT.newest() } else { FORMAT_WITHOUT_SUM }];
    bytes.put_u64(time.0);
    bytes.put_u32(versions.app_version);
    bytes.put_u32(versions.protocol_version);
    if has_sum {
        bytes.put_u64(entry_sum);
    }
    sessions.encode(&mut bytes, /* with_replies */ true);
    dedup.encode(&mut bytes, /* with_replies */ true);
    bytes
}

/// Returns the file of a group that has `app_version`, and has applied no command.
#[cfg(feature = "wal")]
pub(crate) fn initial_library_state(app_version: u32) -> Vec<u8> {
    // Without a protocol version, the group counts as new, and migrates before it serves.
    let versions = SupportedVersions { protocol_version: 0, app_version };
    encode(
        GroupTime(0),
        versions,
        /* entry_sum */ 0,
        &DedupTable::default(),
        &SessionTable::default(),
    )
}

/// Returns the application version that `snapshot` records.
#[cfg(feature = "wal")]
pub(crate) fn app_version_of(snapshot: &SnapshotReader) -> Result<u32, ApplyError> {
    Ok(load(snapshot, crate::state_machine::LIBRARY_STATE_FILE)?.versions.app_version)
}

/// Returns the versions at the start of the file, if this build can read its format.
#[cfg(feature = "wal")]
pub(crate) fn versions_in(mut start: &[u8]) -> Option<SupportedVersions> {
    FORMAT.check(start.try_get_u8().ok()?).ok()?;
    Some(decode_time_and_versions(&mut start)?.1)
}

pub(super) fn load(snapshot: &SnapshotReader, file: &str) -> Result<Metadata, ApplyError> {
    // The file is missing from a backup of a group that was started with `start`.
    if !snapshot.names().any(|name| name == file) {
        return Ok(Metadata {
            time: GroupTime(0),
            versions: SupportedVersions::MIN,
            entry_sum: 0,
            dedup: DedupTable::default(),
            sessions: SessionTable::default(),
        });
    }
    decode(&snapshot.read(file)?).map_err(|error| ApplyError::new(format!("{file}: {error}")))
}

fn decode(mut bytes: &[u8]) -> Result<Metadata, ApplyError> {
    let format = bytes.try_get_u8()?;
    FORMAT.check(format)?;
    Ok(decode_fields(format, bytes).ok_or("the file is corrupt")?)
}

fn decode_time_and_versions(bytes: &mut &[u8]) -> Option<(GroupTime, SupportedVersions)> {
    let time = GroupTime(bytes.try_get_u64().ok()?);
    let app_version = bytes.try_get_u32().ok()?;
    let protocol_version = bytes.try_get_u32().ok()?;
    Some((time, SupportedVersions { app_version, protocol_version }))
}

fn decode_fields(format: u8, mut bytes: &[u8]) -> Option<Metadata> {
    let (time, versions) = decode_time_and_versions(&mut bytes)?;
    let entry_sum = if format == FORMAT_WITHOUT_SUM { 0 } else { bytes.try_get_u64().ok()? };
    let sessions = SessionTable::decode(&mut bytes)?;
    let dedup = DedupTable::decode(bytes, time)?;
    Some(Metadata { time, versions, entry_sum, dedup, sessions })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let old = b"\x05\0\0\0\0\0\0\0\x09\0\0\0\x07\0\0\0\x01";
        let new = b"\x06\0\0\0\0\0\0\0\x09\0\0\0\x07\0\0\0\x03\0\0\0\0\0\0\0\x04";
        for (start, protocol_version, sum) in [(&old[..], 1, 0), (new, 3, 4)] {
            let bytes = [start, &[0; 24 + 20]].concat();
            let Metadata { time, versions, entry_sum, dedup, sessions } = decode(&bytes).unwrap();
            assert_eq!(versions, SupportedVersions::from_numbers(protocol_version, 7));
            assert_eq!((time.0, entry_sum), (9, sum));
            assert_eq!(encode(time, versions, entry_sum, &dedup, &sessions), bytes);
        }
        let newer = decode(&[&[7][..], &new[1..]].concat()).err().unwrap();
        assert!(newer.to_string().contains("the library state has format 7"), "{newer}");
    }
}
