//! Decoder for SOFAJRaft's legacy V1 log entry format, which has no learners and no checksum.

use bytes::Bytes;

use super::codec_common::{DecodeEntryError, entry_conf, non_negative, validate_type_and_id};
use super::{EntryPeers, LogEntry, PeerId};

/// The first byte of a V1 entry.
pub(super) const MAGIC: u8 = 0xB8;

/// Decodes an entry that starts with [`MAGIC`]. `to_bytes` converts the payload slice to `Bytes`.
pub(super) fn decode<'a>(
    bytes: &'a [u8],
    to_bytes: impl FnOnce(&'a [u8]) -> Bytes,
) -> Result<LogEntry, DecodeEntryError> {
    let mut reader = Reader { rest: &bytes[1..], entry_len: bytes.len() };
    let kind = i32::from_be_bytes(reader.array()?);
    let index = i64::from_be_bytes(reader.array()?);
    let term = i64::from_be_bytes(reader.array()?);
    let (kind, id) = validate_type_and_id(kind, index, term)?;
    let peers = reader.peers()?;
    let old_peers = reader.peers()?;
    let peers = EntryPeers { peers, old_peers, ..EntryPeers::default() };
    let data = if reader.rest.is_empty() { Bytes::new() } else { to_bytes(reader.rest) };
    Ok(LogEntry { id, kind, conf: entry_conf(kind, peers), data, checksum: None })
}

/// A cursor over the bytes of an entry.
struct Reader<'a> {
    rest: &'a [u8],
    entry_len: usize,
}

impl<'a> Reader<'a> {
    fn peers(&mut self) -> Result<Vec<PeerId>, DecodeEntryError> {
        let count = i32::from_be_bytes(self.array()?);
        let count: usize = non_negative("peer count", count.into())?;
        // Do not preallocate: `count` is untrusted.
        let mut peers = Vec::new();
        for _ in 0..count {
            let len = i16::from_be_bytes(self.array()?);
            let len = non_negative("peer length", len.into())?;
            peers.push(PeerId::from_bytes(self.take(len)?)?);
        }
        Ok(peers)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeEntryError> {
        let (head, tail) =
            self.rest.split_first_chunk().ok_or(DecodeEntryError::TooShort(self.entry_len))?;
        self.rest = tail;
        Ok(*head)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeEntryError> {
        let (head, tail) =
            self.rest.split_at_checked(len).ok_or(DecodeEntryError::TooShort(self.entry_len))?;
        self.rest = tail;
        Ok(head)
    }
}
