//! The rows of the database. All shards of a process share one fjall keyspace.
//!
//! | key | value |
//! | - | - |
//! | `0, shard` | the [`Header`] of a shard |
//! | `1, table` | whether an unreferenced table may be deleted, or is still being loaded |
//! | `2, table, 0, hash, key` | an [`Item`] |
//! | `2, table, 1, deadline, key` | empty: the expiry index |
//!
//! Integers are big-endian. Keys are ordered by their hash, so that the cursor of `SCAN` can be a
//! number. A *table* is a random ID under which a shard stores its keys. fjall cannot delete a
//! range, so `FLUSHALL` and a snapshot load atomically switch to a new table instead, and the old
//! one is deleted in the background.

use std::io;

use bytes::{Buf, Bytes};
use fjall::Slice;
use jraft_core::Position;

use super::api::Expiry;

/// The number of bits in the hash of a key. Ten more bits of a cursor name the shard. Some clients
/// store a cursor as a double, which is exact up to 53 bits.
pub const HASH_BITS: u32 = 43;

pub(super) const HEADERS: [u8; 1] = [0];
pub(super) const UNREFERENCED_TABLES: [u8; 1] = [1];
/// The length of everything before the key, in both kinds of rows of a table.
const PREFIX_LEN: usize = 18;

pub(super) fn header_key(shard: u16) -> Vec<u8> {
    [&HEADERS[..], &shard.to_be_bytes()].concat()
}

/// The ID of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Table(pub(super) u64);

impl Table {
    pub(super) fn random() -> Self {
        Self(fastrand::u64(..))
    }

    pub(super) fn unreferenced_key(self) -> Vec<u8> {
        [&UNREFERENCED_TABLES[..], &self.0.to_be_bytes()].concat()
    }

    /// Returns the prefix of all rows.
    pub(super) fn prefix(self) -> Vec<u8> {
        [&[2][..], &self.0.to_be_bytes()].concat()
    }

    pub(super) fn item_key(self, key: &[u8]) -> Vec<u8> {
        self.row_key(0, xxhash_rust::xxh3::xxh3_64(key) >> (64 - HASH_BITS), key)
    }

    /// Returns a bound that precedes the items with this hash.
    pub(super) fn items_from(self, hash: u64) -> Vec<u8> {
        self.row_key(0, hash, &[])
    }

    pub(super) fn expiry_key(self, deadline: u64, key: &[u8]) -> Vec<u8> {
        self.row_key(1, deadline, key)
    }

    /// Returns a bound between the items and the expiry index.
    pub(super) fn items_end(self) -> Vec<u8> {
        self.expiry_key(0, &[])
    }

    /// Returns a bound that follows all rows.
    pub(super) fn end(self) -> Vec<u8> {
        self.row_key(2, 0, &[])
    }

    fn row_key(self, kind: u8, order: u64, key: &[u8]) -> Vec<u8> {
        [&[2][..], &self.0.to_be_bytes(), &[kind], &order.to_be_bytes(), key].concat()
    }
}

/// Splits the key of a row of a table into the hash or deadline, and the client's key.
pub(super) fn split_row_key(row_key: &[u8]) -> io::Result<(u64, &[u8])> {
    let mut rest = row_key.get(PREFIX_LEN - 8..).unwrap_or_default();
    Ok((rest.try_get_u64()?, rest))
}

/// The state of a shard apart from its keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) table: Table,
    /// The group time of the last applied entry, in milliseconds.
    pub(super) time: u64,
    /// The number of items, including expired ones.
    pub(super) count: u64,
    pub(super) position: Position,
}

impl Header {
    pub(super) fn empty() -> Self {
        Self { table: Table::random(), time: 0, count: 0, position: Position::NONE }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = [self.table.0, self.time, self.count].map(u64::to_be_bytes);
        [numbers.as_flattened(), &self.position.to_bytes()].concat()
    }

    pub(super) fn decode(mut bytes: &[u8]) -> io::Result<Self> {
        let (table, time, count) =
            (Table(bytes.try_get_u64()?), bytes.try_get_u64()?, bytes.try_get_u64()?);
        let position =
            Position::from_bytes(bytes).map_err(|it| io::Error::other(it.to_string()))?;
        Ok(Self { table, time, count, position })
    }
}

/// The value and the expiry of a key.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) value: Bytes,
    pub(super) expiry: Option<Expiry>,
}

impl Item {
    pub(super) fn is_expired(&self, now: u64) -> bool {
        self.expiry.is_some_and(|expiry| expiry.deadline <= now)
    }

    pub(super) fn encode(&self) -> Slice {
        match self.expiry {
            None => [&[0][..], &self.value].concat(),
            Some(Expiry { deadline, unix_ms }) => {
                [&[1][..], &deadline.to_be_bytes(), &unix_ms.to_be_bytes(), &self.value].concat()
            }
        }
        .into()
    }

    pub(super) fn decode(row: Slice) -> io::Result<Self> {
        let mut value = Bytes::from_owner(row);
        let expiry = match value.try_get_u8()? {
            0 => None,
            1 => Some(Expiry { deadline: value.try_get_u64()?, unix_ms: value.try_get_i64()? }),
            kind => return Err(io::Error::other(format!("unknown kind of row: {kind}"))),
        };
        Ok(Self { value, expiry })
    }
}
