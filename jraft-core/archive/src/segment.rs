//! The format of a segment.
//!
//! ```text
//! segment: format u8, header block, batch block..., end block
//! block:   length u32 and CRC-32 u32 of the rest, kind u8, payload
//!
//! kind 1, header: a `Header` in MessagePack
//! kind 2, batch:  shard u32, a `Batch` of that shard's next entries
//! kind 3, end:    the `Anchor` of each shard's last entry, in MessagePack
//! ```
//!
//! Integers are big-endian. Each block has its own checksum, so that a reader needs no more memory
//! than one block takes, and can stop after any.

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use jraft_core::LogId;
use jraft_core::internal::archive::{Anchor, Application, Batch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::archive::FORMAT;
use crate::error::{Error, Result};
use crate::names::{History, SegmentName};
use crate::store::StorePath;
use crate::time::Time;

const HEADER: u8 = 1;
const BATCH: u8 = 2;
const END: u8 = 3;
/// The size of the length and the checksum of a block.
const PREFIX_BYTES: usize = 8;
/// The number of segments that are requested ahead. Most are small, and a bucket is far away.
const SEGMENTS_IN_FLIGHT: usize = 8;

/// A state that the group has had, and when.
///
/// If the state has lasted, one mark stands for all that were taken of it. `has_until` is then the
/// later of the two times.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The last entry of each shard.
    pub(crate) last: Vec<LogId>,
    /// The state has every write that was acknowledged before this time.
    pub(crate) has_until: Time,
    /// The state has no write that began at or after this time.
    pub(crate) lacks_from: Time,
}

impl Mark {
    pub(crate) fn position(&self) -> u64 {
        position_of(&self.last)
    }

    /// Returns the later of its times.
    pub(crate) fn until(&self) -> Time {
        self.has_until.max(self.lacks_from)
    }

    /// Returns whether a log that ends with `earlier` can lead to this mark.
    pub(crate) fn can_follow(&self, earlier: &[LogId]) -> bool {
        let follows = |(own, earlier): (&LogId, &LogId)| {
            own == earlier || (own.index > earlier.index && own.term >= earlier.term)
        };
        self.last.len() == earlier.len() && self.last.iter().zip(earlier).all(follows)
    }

    /// Makes this mark also stand for `earlier`, if that is of the same state.
    pub(crate) fn absorb(&mut self, earlier: &Self) {
        if self.last == earlier.last {
            self.lacks_from = self.lacks_from.min(earlier.lacks_from);
        }
    }
}

/// The marks and the bases of a cluster are instants, so the later of two has the higher position.
pub(crate) fn position_of(last: &[LogId]) -> u64 {
    last.iter().fold(0, |sum, id| sum.saturating_add(id.index.0))
}

/// What precedes the entries of a segment.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The history ID of each shard.
    pub(crate) histories: Vec<u64>,
    pub(crate) application: Application,
    /// The entry of each shard that precedes its first one here.
    pub(crate) after: Vec<LogId>,
    /// At least one mark. The entries end at the last.
    pub(crate) marks: Vec<Mark>,
}

impl Header {
    pub(crate) fn last_mark(&self) -> &Mark {
        self.marks.last().expect("a segment has a mark")
    }

    pub(crate) fn name(&self, branch: u32, writer: u32) -> SegmentName {
        let until = self.last_mark().until();
        SegmentName {
            history: History { id: History::id_of(&self.histories), branch },
            first: position_of(&self.after),
            last: self.last_mark().position(),
            from: self.marks.iter().map(|mark| mark.lacks_from).fold(until, Time::min),
            until,
            writer,
        }
    }

    /// Returns the start of the segment.
    pub(crate) fn encode(&self) -> Bytes {
        [&[FORMAT.newest()], &block(HEADER, &[&message_pack(self)])[..]].concat().into()
    }

    fn is_valid(&self) -> bool {
        let shards = self.histories.len();
        let has_all_shards = |mark: &Mark| mark.last.len() == shards;
        self.after.len() == shards
            && !self.marks.is_empty()
            && self.marks.iter().all(has_all_shards)
    }
}

pub(crate) fn encode_batch(shard: usize, batch: &Batch) -> Bytes {
    block(BATCH, &[&(shard as u32).to_be_bytes(), batch.bytes()])
}

pub(crate) fn encode_end(end: &[Anchor]) -> Bytes {
    block(END, &[&message_pack(&end)])
}

fn message_pack(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).expect("plain data can be encoded")
}

fn block(kind: u8, payload: &[&[u8]]) -> Bytes {
    let mut bytes = [&[&[0; PREFIX_BYTES][..], &[kind]], payload].concat().concat();
    let (prefix, rest) = bytes.split_at_mut(PREFIX_BYTES);
    let fields = [rest.len() as u32, crc32fast::hash(rest)];
    prefix.copy_from_slice(fields.map(u32::to_be_bytes).as_flattened());
    bytes.into()
}

/// Reads a segment, and checks that it is intact as far as it was read.
pub(crate) struct SegmentReader {
    blocks: Blocks,
    pub(crate) name: SegmentName,
    pub(crate) header: Header,
    /// The last entry of each shard so far. Only at the end do they have their checksums.
    pub(crate) end: Vec<Anchor>,
}

impl SegmentReader {
    pub(crate) async fn open(archive: &StorePath, name: SegmentName) -> Result<Self> {
        let place = archive.join(name);
        let (unread_bytes, contents) = place.open().await?;
        let mut blocks = Blocks { place, contents, buffer: BytesMut::new(), unread_bytes };
        let format = blocks.take(1).await?.get_u8();
        FORMAT
            .check(format)
            .map_err(|error| blocks.place.damage(format!("is unusable: {error}")))?;
        let header: Header = match blocks.next().await? {
            (HEADER, payload) => blocks.decode(&payload)?,
            _ => return Err(blocks.corrupt("it has no header")),
        };
        if !header.is_valid() || header.name(name.history.branch, name.writer) != name {
            return Err(blocks.corrupt("it does not match its name"));
        }
        let end = header.after.iter().map(|&id| Anchor { id, checksum: None }).collect();
        Ok(Self { blocks, name, header, end })
    }

    /// Opens the segments `names`, and returns them in that order.
    pub(crate) fn open_all(
        archive: &StorePath,
        names: impl Iterator<Item = SegmentName>,
    ) -> BoxStream<'_, Result<Self>> {
        let names = stream::iter(names.collect::<Vec<_>>());
        names.map(|name| Self::open(archive, name)).buffered(SEGMENTS_IN_FLIGHT).boxed()
    }

    /// Returns the next entries and their shard, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<(usize, Batch)>> {
        let (kind, mut payload) = self.blocks.next().await?;
        if kind == END {
            return self.finish(&payload).map(|()| None);
        }
        let shard = payload.try_get_u32().ok().filter(|_| kind == BATCH);
        let continues = |(shard, batch): &(usize, Batch)| {
            self.end.get(*shard).is_some_and(|end| end.id == batch.after())
        };
        let next = shard.map(|shard| shard as usize).zip(Batch::decode(payload)).filter(continues);
        let (shard, batch) = next.ok_or_else(|| self.blocks.corrupt("it lacks entries"))?;
        self.end[shard].id = batch.last();
        Ok(Some((shard, batch)))
    }

    fn finish(&mut self, payload: &[u8]) -> Result<()> {
        let recorded: Vec<Anchor> = self.blocks.decode(payload)?;
        let ends_at_mark =
            |end: &[Anchor]| end.iter().map(|anchor| &anchor.id).eq(&self.header.last_mark().last);
        if !ends_at_mark(&self.end) || !ends_at_mark(&recorded) {
            return Err(self.blocks.corrupt("it lacks entries"));
        }
        self.end = recorded;
        Ok(())
    }
}

struct Blocks {
    place: StorePath,
    contents: BoxStream<'static, Result<Bytes>>,
    buffer: BytesMut,
    unread_bytes: u64,
}

impl Blocks {
    /// Returns the kind and the payload of the next block.
    async fn next(&mut self) -> Result<(u8, Bytes)> {
        let mut prefix = self.take(PREFIX_BYTES).await?;
        let len = prefix.get_u32();
        let checksum = prefix.get_u32();
        let mut rest = self.take(len as usize).await?;
        if rest.is_empty() || crc32fast::hash(&rest) != checksum {
            return Err(self.corrupt("wrong checksum"));
        }
        Ok((rest.get_u8(), rest))
    }

    async fn take(&mut self, len: usize) -> Result<Bytes> {
        let is_truncated = |blocks: &Self| blocks.corrupt("it ends too early");
        self.unread_bytes =
            self.unread_bytes.checked_sub(len as u64).ok_or_else(|| is_truncated(self))?;
        while self.buffer.len() < len {
            let chunk = self.contents.try_next().await?.ok_or_else(|| is_truncated(self))?;
            self.buffer.extend_from_slice(&chunk);
        }
        Ok(self.buffer.split_to(len).freeze())
    }

    fn decode<T: DeserializeOwned>(&self, payload: &[u8]) -> Result<T> {
        rmp_serde::from_slice(payload).map_err(|error| self.corrupt(&error.to_string()))
    }

    fn corrupt(&self, reason: &str) -> Error {
        self.place.damage(format!("is corrupt: {reason}"))
    }
}
