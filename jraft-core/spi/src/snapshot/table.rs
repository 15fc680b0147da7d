//! The snapshot table, which holds the metadata of a snapshot and lists its files. Corresponds to
//! SOFAJRaft's `LocalSnapshotMetaTable`.
//!
//! The table is stored next to the snapshot's files. A follower that installs the snapshot fetches
//! the table before the files.

use std::io;

use bytes::Bytes;
use digest_io::IoWrapper;
use prost::Message;
use sha2::{Digest, Sha256};

use super::names::{CHECKPOINT_FILE, MAX_FILES, check_names};
use crate::conf::{Configuration, ConfigurationEntry};
use crate::entity::{GroupId, LogId, LogIndex, PeerId, Term, crc32};
use crate::pb;
use crate::storage::StorageError;

/// Describes a snapshot: its last entry, its configuration and its files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotTable {
    /// The ID of the last included entry, and the configuration at that entry.
    pub last: ConfigurationEntry,
    /// The files, in the order in which they were added.
    pub files: Vec<SnapshotFile>,
    /// The name of the snapshot's group, if it is known. A data directory records it, so that a
    /// backup cannot be restored as another group. SOFAJRaft ignores it.
    pub group: Option<GroupId>,
}

/// Describes one file of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The path relative to the snapshot directory, with `/` as the separator.
    pub name: String,
    /// The length in bytes and the CRC-32 (IEEE). `None` in snapshots written by SOFAJRaft.
    pub size_and_crc: Option<(u64, u32)>,
    /// The SHA-256. Only computed if the `filter_before_copy_remote` option is set.
    pub sha256: Option<Bytes>,
    /// The metadata that the state machine has attached to the file.
    pub meta: FileMeta,
}

/// Metadata that a state machine attaches to a snapshot file, such as the version of its format.
///
/// The library stores it with the snapshot, and passes it unchanged to the state machine that loads
/// the snapshot. Both fields default to `None`. They correspond to the fields with the same names
/// in SOFAJRaft's `LocalFileMeta`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(alias = "LocalFileMeta")]
pub struct FileMeta {
    /// Arbitrary bytes, which only the state machine interprets.
    pub user_meta: Option<Bytes>,
    /// A checksum of the file, in a format that the state machine chooses.
    ///
    /// The library does not verify it, because it records a CRC-32 of its own. In a group with
    /// SOFAJRaft members and the option `filter_before_copy_remote`, a follower skips the download
    /// of a file if it has one with the same name and checksum. The checksum must therefore change
    /// whenever the file does.
    pub checksum: Option<String>,
}

impl FileMeta {
    /// Returns `true` if neither field is set.
    pub const fn is_empty(&self) -> bool {
        self.user_meta.is_none() && self.checksum.is_none()
    }
}

impl SnapshotTable {
    /// Encodes the table as a `LocalSnapshotPbMeta` message. The message starts with a CRC-32,
    /// which SOFAJRaft ignores.
    pub fn encode(&self) -> Vec<u8> {
        let files = self.files.iter().map(SnapshotFile::to_message).collect();
        let meta = Some(snapshot_meta(&self.last));
        let group = self.group.as_ref().map(ToString::to_string);
        let content =
            pb::LocalSnapshotPbMeta { meta, files, checksum: None, group }.encode_to_vec();
        [checksum_field(crc32(&content)), content].concat()
    }

    /// Decodes and validates a `LocalSnapshotPbMeta` message.
    ///
    /// # Errors
    ///
    /// Returns [`StorageError::Malformed`] if the message, its checksum, the last entry or the
    /// configuration is invalid, or if [`check_names`] rejects the file names.
    pub fn decode(bytes: &[u8]) -> Result<Self, StorageError> {
        check_size(bytes)?;
        let table = pb::LocalSnapshotPbMeta::decode(bytes).map_err(malformed)?;
        if let Some(checksum) = table.checksum
            && bytes.strip_prefix(&checksum_field(checksum)[..]).map(crc32) != Some(checksum)
        {
            return Err(malformed("checksum mismatch"));
        }
        let last = table.meta.ok_or_else(|| malformed("missing snapshot meta"))?;
        // The initial state of an `App` includes no entry, and so has no configuration.
        let initial = ConfigurationEntry::default();
        let last =
            if last == snapshot_meta(&initial) { initial } else { read_snapshot_meta(&last)? };
        let files: Vec<_> =
            table.files.into_iter().map(SnapshotFile::from_message).collect::<Result<_, _>>()?;
        check_names(files.iter().map(|file| file.name.as_str()))?;
        let group = table.group.map(|name| name.parse()).transpose().map_err(malformed)?;
        Ok(Self { last, files, group })
    }

    /// Returns the file called `name`, if any.
    pub fn find(&self, name: &str) -> Option<&SnapshotFile> {
        self.files.iter().find(|file| file.name == name)
    }

    /// Returns whether this is a checkpoint (see [`CHECKPOINT_FILE`]) and not a full snapshot.
    pub fn is_checkpoint(&self) -> bool {
        self.find(CHECKPOINT_FILE).is_some()
    }

    /// Returns whether this snapshot replaces `other` as the newest: it ends at a later index, or
    /// it is a checkpoint and `other` is a full snapshot that ends at the same index. Any snapshot
    /// replaces one that ends at index 0, which has the initial state of an `App`.
    pub fn supersedes(&self, other: &Self) -> bool {
        let key = |table: &Self| (table.last.id.index, table.is_checkpoint());
        key(self) > key(other) || other.last.id.index.0 == 0
    }

    /// Returns the total size in bytes of the files whose size is known.
    pub fn bytes(&self) -> u64 {
        self.files
            .iter()
            .filter_map(|file| file.size_and_crc)
            .fold(0, |sum, (size, _)| sum.saturating_add(size))
    }
}

impl SnapshotFile {
    fn to_message(&self) -> pb::local_snapshot_pb_meta::File {
        let meta = pb::LocalFileMeta {
            user_meta: self.meta.user_meta.clone(),
            source: None,
            checksum: self.meta.checksum.clone(),
            size: self.size_and_crc.map(|(size, _)| size.cast_signed()),
            crc32: self.size_and_crc.map(|(_, crc)| crc),
            sha256: self.sha256.clone(),
        };
        pb::local_snapshot_pb_meta::File { name: Some(self.name.clone()), meta: Some(meta) }
    }

    fn from_message(file: pb::local_snapshot_pb_meta::File) -> Result<Self, StorageError> {
        let name = file.name.ok_or_else(|| malformed("a file has no name"))?;
        let meta = file.meta.unwrap_or_default();
        let size_and_crc = match meta.size.zip(meta.crc32) {
            Some((size, crc)) => {
                let size = u64::try_from(size)
                    .map_err(|_| malformed(format!("file {name:?} has negative size {size}")))?;
                Some((size, crc))
            }
            None => None,
        };
        let sha256 = meta.sha256;
        let meta = FileMeta { user_meta: meta.user_meta, checksum: meta.checksum };
        Ok(Self { name, size_and_crc, sha256, meta })
    }
}

/// Encodes the checksum field. It comes first, so that a corrupt length cannot hide it inside
/// another field.
fn checksum_field(checksum: u32) -> Vec<u8> {
    pb::LocalSnapshotPbMeta { checksum: Some(checksum), ..Default::default() }.encode_to_vec()
}

fn malformed(reason: impl std::fmt::Display) -> StorageError {
    StorageError::Malformed(reason.to_string())
}

/// Checks the size limits before decoding, to bound memory use: an empty file entry takes two bytes
/// in the message, but about a hundred in memory.
fn check_size(mut rest: &[u8]) -> Result<(), StorageError> {
    let varint = |rest: &mut &[u8]| prost::decode_length_delimiter(rest).map_err(malformed);
    let mut file_count = 0;
    let mut meta_bytes = 0;
    while !rest.is_empty() {
        let key = varint(&mut rest)?;
        let len = varint(&mut rest)?;
        match key {
            META_KEY => meta_bytes += len.min(rest.len()),
            FILE_KEY => file_count += 1,
            // The low three bits of a key are the wire type. In a varint field, `len` was the value
            // itself, so there is nothing to skip.
            _ if key % 8 == VARINT => continue,
            _ => {}
        }
        rest = rest.get(len..).ok_or_else(|| malformed("a field is truncated"))?;
    }
    if file_count > MAX_FILES {
        return Err(StorageError::Malformed(format!("more than {MAX_FILES} files")));
    }
    if meta_bytes > MAX_META_BYTES {
        Err(StorageError::Malformed(format!(
            "meta of {meta_bytes} bytes exceeds the limit of {MAX_META_BYTES}"
        )))
    } else {
        Ok(())
    }
}

/// Converts `last` to a `SnapshotMeta` message, as used in tables and InstallSnapshot requests.
#[doc(hidden)]
pub fn snapshot_meta(last: &ConfigurationEntry) -> pb::SnapshotMeta {
    let texts = |peers: &[PeerId]| peers.iter().map(ToString::to_string).collect();
    pb::SnapshotMeta {
        last_included_index: Some(last.id.index.0.cast_signed()),
        last_included_term: Some(last.id.term.0.cast_signed()),
        peers: texts(last.conf.peers()),
        old_peers: texts(last.old_conf.peers()),
        learners: texts(last.conf.learners()),
        old_learners: texts(last.old_conf.learners()),
        // Holds the incarnations of the voters and the history ID. SOFAJRaft lacks this field.
        incarnations: last.to_peers().incarnations,
    }
}

/// Validates and converts a `SnapshotMeta` message.
///
/// # Errors
///
/// Returns [`StorageError::Malformed`] if the last entry or the configuration is invalid.
#[doc(hidden)]
pub fn read_snapshot_meta(meta: &pb::SnapshotMeta) -> Result<ConfigurationEntry, StorageError> {
    let number = |value: Option<i64>, field: &str| {
        let value = value
            .ok_or_else(|| StorageError::Malformed(format!("missing last included {field}")))?;
        u64::try_from(value)
            .map_err(|_| StorageError::Malformed(format!("negative last included {field} {value}")))
    };
    let index = LogIndex(number(meta.last_included_index, "index")?);
    let term = Term(number(meta.last_included_term, "term")?);
    if index == LogIndex::ZERO || index.0 >= i64::MAX as u64 || term > Term::MAX {
        let reason = format!("last included index {index} or term {term} is out of range");
        return Err(StorageError::Malformed(reason));
    }
    let lists = [&meta.peers, &meta.old_peers, &meta.learners, &meta.old_learners];
    if lists.into_iter().map(Vec::len).sum::<usize>() > MAX_MEMBERS {
        return Err(StorageError::Malformed(format!("more than {MAX_MEMBERS} members")));
    }

    let conf = Configuration::new(parse_members(&meta.peers)?, parse_members(&meta.learners)?);
    let old_conf =
        Configuration::new(parse_members(&meta.old_peers)?, parse_members(&meta.old_learners)?);
    let mut last = ConfigurationEntry::new(LogId::new(index, term), conf, old_conf);
    last.decode_incarnations_and_history_id(&meta.incarnations);
    if last.is_valid() {
        Ok(last)
    } else {
        Err(StorageError::Malformed("invalid configuration".to_owned()))
    }
}

fn parse_members(texts: &[String]) -> Result<Vec<PeerId>, StorageError> {
    let members: Result<Vec<PeerId>, _> =
        texts.iter().map(|text| PeerId::parse_exact(text)).collect();
    members.map_err(|error| StorageError::Malformed(format!("invalid member: {error}")))
}

/// The protobuf keys of `LocalSnapshotPbMeta.meta` and `.files`, and the varint wire type.
const META_KEY: usize = 1 << 3 | 2;
const FILE_KEY: usize = 2 << 3 | 2;
const VARINT: usize = 0;
/// The maximum size of an encoded `SnapshotMeta` message, in bytes.
pub const MAX_META_BYTES: usize = 1 << 20;
/// The maximum number of members in a snapshot, counting the old and the new members of a joint
/// configuration.
const MAX_MEMBERS: usize = 4096;

/// Incrementally computes the length and CRC-32 (IEEE) of a file.
#[derive(Clone, Debug)]
pub struct FileChecksum {
    digest: crc_fast::Digest,
    /// The length of the input so far, in bytes.
    size: u64,
}

impl Default for FileChecksum {
    fn default() -> Self {
        Self { digest: crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32IsoHdlc), size: 0 }
    }
}

impl FileChecksum {
    /// Adds the next `bytes` of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.digest.update(bytes);
        self.size += bytes.len() as u64;
    }

    /// Returns the length in bytes and the CRC-32 of the input so far.
    pub fn size_and_crc(&self) -> (u64, u32) {
        (self.size, self.digest.finalize() as u32)
    }

    /// Reads `file` to the end, and returns its length in bytes and its CRC-32.
    ///
    /// # Errors
    ///
    /// Returns any read error except [`io::ErrorKind::Interrupted`], which is retried.
    pub fn from_reader(mut file: impl io::Read) -> io::Result<(u64, u32)> {
        let mut sum = Self::default();
        let mut buffer = vec![0; 128 << 10];
        loop {
            match file.read(&mut buffer) {
                Ok(0) => return Ok(sum.size_and_crc()),
                Ok(len) => sum.update(&buffer[..len]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Computes the SHA-256 of the bytes that `write` writes.
///
/// A CRC-32 cannot establish that two files are equal: all files that end with the CRC-32
/// of their preceding content have the same overall CRC-32.
///
/// # Errors
///
/// Returns the error from `write`.
pub fn sha256(write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>) -> io::Result<Bytes> {
    let mut sum = IoWrapper(Sha256::default());
    write(&mut sum)?;
    Ok(Bytes::copy_from_slice(&sum.0.finalize()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> SnapshotTable {
        let id = LogId::new(LogIndex(11), Term(1));
        let conf = "127.0.0.1:8081".parse().unwrap();
        let last = ConfigurationEntry::new(id, conf, Configuration::default());
        let file = SnapshotFile {
            name: "data".into(),
            meta: FileMeta { user_meta: None, checksum: Some("1f".into()) },
            ..SnapshotFile::default()
        };
        SnapshotTable { last, files: vec![file], group: None }
    }

    // SOFAJRaft: LocalSnapshotMetaTableTest.testAddRemove,
    // LocalSnapshotMetaTableTest.testSaveLoadFile, LocalSnapshotMetaTableTest.testSaveLoadIoBuffer
    #[test]
    fn snapshot_table_round_trips() {
        let mut table = SnapshotTable { group: "g".parse().ok(), ..table() };
        table.files[0].size_and_crc = Some(FileChecksum::from_reader(&b"123456789"[..]).unwrap());
        assert_eq!(table.files[0].size_and_crc, Some((9, 0xcbf4_3926)));
        assert_eq!((table.bytes(), table.find("data").is_some()), (9, true));
        assert_eq!(SnapshotTable::decode(&table.encode()).unwrap(), table);
    }

    #[test]
    fn bit_flip_or_truncation_never_changes_table() {
        let bytes = table().encode();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                SnapshotTable::decode(&flipped).ok().is_none_or(|read| read == table()),
                "{bit}"
            );
            assert!(SnapshotTable::decode(&bytes[..bit / 8]).is_err(), "{bit}");
        }
    }

    #[test]
    fn decodes_sofajraft_table() {
        // A table written by SOFAJRaft: index 11, term 1, one peer, and the file "data" with the
        // checksum "1f".
        let java = b"\x0a\x14\x08\x0b\x10\x01\x1a\x0e127.0.0.1:8081\x12\x0e\x0a\x04data\x12\x06\x10\x00\x1a\x021f";
        assert_eq!(SnapshotTable::decode(java).unwrap(), table());
    }

    #[test]
    fn rejects_invalid_table() {
        let assert_rejected = |change: &dyn Fn(&mut pb::LocalSnapshotPbMeta)| {
            let mut message = pb::LocalSnapshotPbMeta::decode(&*table().encode()).unwrap();
            message.checksum = None;
            change(&mut message);
            SnapshotTable::decode(&message.encode_to_vec()).expect_err("the table must be rejected")
        };
        assert_rejected(&|table| table.meta = None);
        assert_rejected(&|table| table.meta.as_mut().unwrap().last_included_index = Some(0));
        assert_rejected(&|table| table.meta.as_mut().unwrap().last_included_index = Some(i64::MAX));
        assert_rejected(&|table| table.meta.as_mut().unwrap().last_included_term = Some(-1));
        assert_rejected(&|table| table.meta.as_mut().unwrap().peers.clear());
        assert_rejected(&|table| table.meta.as_mut().unwrap().peers[0] = "no peer".into());
        assert_rejected(&|table| table.meta.as_mut().unwrap().learners = vec!["a:1".into(); 5000]);
        assert_rejected(&|table| table.files[0].name = Some("../data".into()));
        assert_rejected(&|table| table.files.push(table.files[0].clone()));
        assert_rejected(&|table| {
            let meta = table.files[0].meta.as_mut().unwrap();
            (meta.size, meta.crc32) = (Some(-1), Some(0));
        });
        assert!(SnapshotTable::decode(b"\xff").is_err());
    }

    #[test]
    fn rejects_oversized_table_before_decoding() {
        let decode_error = |bytes: &[u8]| SnapshotTable::decode(bytes).unwrap_err().to_string();
        // Each pair of bytes is an empty element of `files`.
        let files = [0x12, 0].repeat(MAX_FILES + 1);
        assert_eq!(decode_error(&files), "more than 65536 files");
        assert_eq!(decode_error(&files[2..]), "missing snapshot meta");
        // A `meta` field of 0x3fff bytes. 65 of them exceed the limit of 1 MiB.
        let meta = [&[0x0a, 0xff, 0x7f][..], &[0x1a, 0].repeat(0x3fff / 2), &[0]].concat();
        assert!(decode_error(&meta.repeat(65)).ends_with("exceeds the limit of 1048576"));
        assert_eq!(decode_error(&[0x0a, 5, 0]), "a field is truncated");
        let mut message = pb::LocalSnapshotPbMeta::decode(&*table().encode()).unwrap();
        message.checksum = None;
        let mut extended_table = message.encode_to_vec();
        // Unknown fields: number 3 is a varint, and number 4 is length-delimited.
        extended_table.extend([0x18, 0x96, 0x01, 0x22, 1, 0]);
        assert_eq!(
            SnapshotTable::decode(&extended_table).unwrap(),
            table(),
            "unknown fields must be ignored"
        );
    }

    #[test]
    fn total_size_saturates() {
        let file =
            SnapshotFile { size_and_crc: Some((i64::MAX as u64, 0)), ..SnapshotFile::default() };
        assert_eq!(SnapshotTable { files: vec![file; 3], ..table() }.bytes(), u64::MAX);
    }
}
