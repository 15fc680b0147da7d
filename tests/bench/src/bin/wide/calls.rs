//! The calls that every kind of state serves, and their random inputs.

use std::ops::Range;

use bytes::Bytes;
use fastrand::Rng;
use jraft_core::client::Api;
use serde::{Deserialize, Serialize};

/// The number of records in a large command, reply or answer.
pub(crate) const MANY: u64 = 1000;
const BLOB_BYTES: usize = 256 << 10;
const BLOB_KEYS: u64 = 64;
const OWNERS: u64 = 50_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: u64,
    pub(crate) owner: String,
    pub(crate) created_at_ms: i64,
    pub(crate) is_active: bool,
    pub(crate) score: f64,
    pub(crate) note: String,
}

impl Record {
    pub(crate) fn random(id: u64, rng: &mut Rng) -> Self {
        Self {
            id,
            owner: format!("owner-{}", rng.u64(..OWNERS)),
            created_at_ms: rng.i64(0..1 << 41),
            is_active: rng.bool(),
            score: rng.f64(),
            note: "note ".repeat(rng.usize(..8)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// Inserts or replaces records.
    Put(Vec<Record>),
    PutBlob(u64, Bytes),
    /// Changes nothing, and replies with these records.
    Take(Range<u64>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    Get(u64),
    Range(Range<u64>),
    /// Reads every record to find those of an owner who has none.
    Search,
}

pub(crate) struct Records;

impl Api for Records {
    type Command = Command;
    type Reply = Vec<Record>;
    type Query = Query;
    type Answer = Vec<Record>;
}

pub(crate) enum Call {
    Propose(Command),
    ProposeOnce(Command),
    Read(Query),
    ReadLocal(Query),
}

impl Call {
    pub(crate) const fn is_write(&self) -> bool {
        matches!(self, Self::Propose(_) | Self::ProposeOnce(_))
    }

    /// Returns how many records a correct result has.
    pub(crate) fn expected_records(&self) -> u64 {
        match self {
            Self::Propose(Command::Take(ids)) | Self::Read(Query::Range(ids)) => {
                ids.end - ids.start
            }
            Self::Read(Query::Get(_)) | Self::ReadLocal(Query::Get(_)) => 1,
            _ => 0,
        }
    }
}

/// Generates the calls of one caller, for a state with the records `0..records`.
pub(crate) struct Inputs {
    pub(crate) rng: Rng,
    pub(crate) records: u64,
}

impl Inputs {
    pub(crate) fn fork(&mut self) -> Self {
        Self { rng: self.rng.fork(), records: self.records }
    }

    pub(crate) fn id(&mut self) -> u64 {
        self.rng.u64(..self.records)
    }

    pub(crate) fn many_ids(&mut self) -> Range<u64> {
        let first = self.rng.u64(..=self.records - MANY);
        first..first + MANY
    }

    pub(crate) fn put(&mut self, count: u64) -> Command {
        Command::Put((0..count).map(|_| Record::random(self.id(), &mut self.rng)).collect())
    }

    pub(crate) fn put_blob(&mut self) -> Command {
        Command::PutBlob(self.rng.u64(..BLOB_KEYS), vec![self.rng.u8(..); BLOB_BYTES].into())
    }

    /// Returns the commands that create all records.
    pub(crate) fn fill(mut self) -> impl Iterator<Item = Command> {
        (0..self.records).step_by(MANY as usize).map(move |first| {
            let ids = first..self.records.min(first + MANY);
            Command::Put(ids.map(|id| Record::random(id, &mut self.rng)).collect())
        })
    }
}
