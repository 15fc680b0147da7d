//! The rows of a shard.
//!
//! | key | value |
//! | - | - |
//! | `0` | the [`Header`] |
//! | `1, SHA-1` | the source of a script |
//! | `2, hash, key` | an [`Item`] |
//! | `3, ID, hash, field` | the value of a field of [`Fields`] |
//! | `4, deadline, key` | empty: the expiry index |
//!
//! Integers are big-endian. Keys and fields are ordered by their hash, so that the cursor of a scan
//! can be a number.

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use jraft_db::rows::{Transaction, View};
use serde::{Deserialize, Serialize};

use super::reservation::Reservation;
use crate::api::Expiry;

/// The number of bits in the hash of a key. Ten more bits of a cursor name the shard. Some clients
/// store a cursor as a double, which is exact up to 53 bits.
pub(crate) const HASH_BITS: u32 = 43;

const HEADER: &[u8] = &[0];
pub(super) const SCRIPTS: &[u8] = &[1];
pub(super) const ITEMS: &[u8] = &[2];
pub(super) const FIELDS: &[u8] = &[3];
pub(super) const EXPIRY_INDEX: &[u8] = &[4];

/// Returns the key of the row of a client's key or field.
pub(super) fn hashed_key(prefix: &[u8], name: &[u8]) -> Vec<u8> {
    row_key(prefix, xxhash_rust::xxh3::xxh3_64(name) >> (64 - HASH_BITS), name)
}

pub(super) fn row_key(prefix: &[u8], order: u64, name: &[u8]) -> Vec<u8> {
    [prefix, &order.to_be_bytes(), name].concat()
}

pub(super) fn script_key(sha: &str) -> Vec<u8> {
    [SCRIPTS, sha.as_bytes()].concat()
}

/// Splits the key of a row into the hash or deadline, and the client's key or field.
pub(super) fn split_row_key(prefix: &[u8], row_key: &Bytes) -> io::Result<(u64, Bytes)> {
    let mut rest = row_key.slice(prefix.len()..);
    Ok((rest.try_get_u64()?, rest))
}

/// The state of a shard apart from its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The group time of the last applied entry, in milliseconds.
    pub(crate) time: u64,
    /// A time before which no key expires, or `None` if all keys are permanent.
    pub(crate) next_deadline: Option<u64>,
    /// The number of keys, including expired ones.
    pub(super) count: u64,
    /// The number of completed writes, which is the version of the items of the next one.
    pub(super) version: u64,
    pub(super) last_fields_id: u64,
    /// The size of the stored scripts.
    pub(super) script_bytes: usize,
    pub(super) reservation: Reservation,
}

impl Header {
    pub(crate) fn read(db: &View) -> io::Result<Self> {
        let Some(row) = db.get(HEADER)? else { return Ok(Self::default()) };
        rmp_serde::from_slice(&row)
            .map_err(|error| io::Error::other(format!("the shard has an unknown format: {error}")))
    }

    pub(super) fn write(self, db: &Transaction) -> io::Result<()> {
        let row = rmp_serde::to_vec(&self).map_err(io::Error::other)?;
        db.put(HEADER, row);
        Ok(())
    }
}

/// What is stored for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) value: Value,
    pub(super) expiry: Option<Expiry>,
    /// Identifies the write that has stored it.
    pub(super) version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    String(Bytes),
    Hash(Fields),
    /// The key does not exist, but is watched. Its version lets `EXEC` detect that the key was
    /// created and deleted again.
    Absent,
}

/// The rows of a hash. They do not contain its key, so `RENAME` need not move them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fields {
    /// No row has the ID 0.
    pub(super) id: u64,
    pub(super) count: u64,
}

impl Fields {
    pub(super) fn prefix(self) -> Vec<u8> {
        row_key(FIELDS, self.id, &[])
    }

    /// Returns the range of the keys that start with [`Self::prefix`].
    pub(super) fn range(self) -> Range<Vec<u8>> {
        self.prefix()..row_key(FIELDS, self.id + 1, &[])
    }
}

impl Item {
    pub(super) fn exists(&self) -> bool {
        self.value != Value::Absent
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.expiry.map(|expiry| expiry.deadline)
    }

    pub(super) const fn type_name(&self) -> &'static str {
        match self.value {
            Value::String(_) => "string",
            Value::Hash(_) => "hash",
            Value::Absent => "none",
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let (kind, content): (u8, &[u8]) = match &self.value {
            Value::String(value) => (0, value),
            Value::Hash(fields) => (1, &[fields.id, fields.count].map(u64::to_be_bytes).concat()),
            Value::Absent => (2, &[]),
        };
        let mut row = Vec::with_capacity(content.len() + 32);
        row.put_u64(self.version);
        row.put_u8(self.expiry.is_some().into());
        if let Some(expiry) = self.expiry {
            row.put_u64(expiry.deadline);
            row.put_i64(expiry.unix_ms);
        }
        row.put_u8(kind);
        row.put_slice(content);
        row
    }

    pub(super) fn decode(mut row: Bytes) -> io::Result<Self> {
        let version = row.try_get_u64()?;
        let expiry = match row.try_get_u8()? {
            0 => None,
            _ => Some(Expiry { deadline: row.try_get_u64()?, unix_ms: row.try_get_i64()? }),
        };
        let value = match row.try_get_u8()? {
            0 => Value::String(row),
            1 => Value::Hash(Fields { id: row.try_get_u64()?, count: row.try_get_u64()? }),
            2 => Value::Absent,
            kind => return Err(io::Error::other(format!("unknown kind of row: {kind}"))),
        };
        Ok(Self { value, expiry, version })
    }
}
