//! The rows of a shard.
//!
//! | key | value |
//! | - | - |
//! | `0` | the [`Header`] |
//! | `1, hash, key` | an [`Item`] |
//! | `2, deadline, key` | empty: the expiry index |
//!
//! Integers are big-endian. Keys are ordered by their hash, so that the cursor of `SCAN` can be a
//! number.

use std::io;
use std::ops::Range;

use bytes::{Buf, Bytes};
use jraft_db::rows::{Transaction, View};

use super::api::Expiry;

/// The number of bits in the hash of a key. Ten more bits of a cursor name the shard. Some clients
/// store a cursor as a double, which is exact up to 53 bits.
pub const HASH_BITS: u32 = 43;

const HEADER: u8 = 0;
const ITEMS: u8 = 1;
const EXPIRY_INDEX: u8 = 2;

pub(super) fn item_key(key: &[u8]) -> Vec<u8> {
    row_key(ITEMS, xxhash_rust::xxh3::xxh3_64(key) >> (64 - HASH_BITS), key)
}

/// Returns the range of the items with at least this hash.
pub(super) fn items_from(hash: u64) -> Range<Vec<u8>> {
    row_key(ITEMS, hash, &[])..vec![EXPIRY_INDEX]
}

pub(super) fn expiry_key(deadline: u64, key: &[u8]) -> Vec<u8> {
    row_key(EXPIRY_INDEX, deadline, key)
}

fn row_key(kind: u8, order: u64, key: &[u8]) -> Vec<u8> {
    [&[kind][..], &order.to_be_bytes(), key].concat()
}

/// Splits the key of a row into the hash or deadline, and the client's key.
pub(super) fn split_row_key(row_key: &[u8]) -> io::Result<(u64, &[u8])> {
    let mut rest = row_key.get(1..).unwrap_or_default();
    Ok((rest.try_get_u64()?, rest))
}

/// The state of a shard apart from its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    /// The group time of the last applied entry, in milliseconds.
    pub(super) time: u64,
    /// The number of items, including expired ones.
    pub(super) count: u64,
    /// A time before which no key expires, or `None` if all keys are permanent.
    pub(super) next_deadline: Option<u64>,
}

impl Header {
    pub(super) fn read(db: &View) -> io::Result<Self> {
        let Some(mut row) = db.get([HEADER])? else { return Ok(Self::default()) };
        let (time, count) = (row.try_get_u64()?, row.try_get_u64()?);
        Ok(Self { time, count, next_deadline: row.try_get_u64().ok() })
    }

    pub(super) fn write(self, db: &Transaction) {
        let numbers = [self.time, self.count].into_iter().chain(self.next_deadline);
        db.put([HEADER], numbers.flat_map(u64::to_be_bytes).collect::<Vec<_>>());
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

    pub(super) fn encode(&self) -> Vec<u8> {
        match self.expiry {
            None => [&[0][..], &self.value].concat(),
            Some(Expiry { deadline, unix_ms }) => {
                [&[1][..], &deadline.to_be_bytes(), &unix_ms.to_be_bytes(), &self.value].concat()
            }
        }
    }

    pub(super) fn decode(mut value: Bytes) -> io::Result<Self> {
        let expiry = match value.try_get_u8()? {
            0 => None,
            1 => Some(Expiry { deadline: value.try_get_u64()?, unix_ms: value.try_get_i64()? }),
            kind => return Err(io::Error::other(format!("unknown kind of row: {kind}"))),
        };
        Ok(Self { value, expiry })
    }
}
