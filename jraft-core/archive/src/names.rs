//! The names of the objects in an archive. A listing alone shows what can be restored.
//!
//! ```text
//! archive.json
//! HISTORY/log/FIRST-LAST-FROM-UNTIL-WRITER
//! HISTORY/base/POSITION-TIME-VERSIONS-WRITER/...
//! ```
//!
//! Positions and times are decimal, and the rest is hexadecimal.

use std::fmt;
use std::str::FromStr;

use crate::time::Time;

/// The folder of the entries that can follow each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct History {
    /// The history ID of a group, or a hash of those of all shards.
    pub(crate) id: u64,
    /// How often the group was found with the same ID and other entries. That happens if all
    /// members return to old copies of their disks.
    pub(crate) branch: u32,
}

impl History {
    pub(crate) fn id_of(shard_ids: &[u64]) -> u64 {
        const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
        shard_ids.iter().fold(0, |hash, id| hash.wrapping_mul(MULTIPLIER).rotate_left(31) ^ id)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.id)?;
        if self.branch == 0 { Ok(()) } else { write!(f, ".{}", self.branch) }
    }
}

impl FromStr for History {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (id, branch) = text.split_once('.').unwrap_or((text, "0"));
        let id = u64::from_str_radix(id, 16).ok().filter(|_| id.len() == 16);
        let history = id.zip(branch.parse().ok()).map(|(id, branch)| Self { id, branch });
        history.ok_or("expected 16 hex digits, as `archive status` shows them")
    }
}

/// The name of a segment. The order is that of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    pub(crate) history: History,
    /// The position that its entries follow.
    pub(crate) first: u64,
    /// The position of its last mark.
    pub(crate) last: u64,
    /// The earliest time of its marks, which is that of the first unless the clock has gone back.
    pub(crate) from: Time,
    /// The time of its last mark.
    pub(crate) until: Time,
    pub(crate) writer: u32,
}

impl SegmentName {
    pub(crate) fn parse(history: History, name: &str) -> Option<Self> {
        let [first, last, from, until, writer] = fields(name)?;
        Some(Self {
            history,
            first: first.parse().ok()?,
            last: last.parse().ok()?,
            from: Time(from.parse().ok()?),
            until: Time(until.parse().ok()?),
            writer: u32::from_str_radix(writer, 16).ok()?,
        })
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { history, first, last, from: Time(from), until: Time(until), writer } = self;
        write!(f, "{history}/log/{first:016}-{last:016}-{from}-{until}-{writer:08x}")
    }
}

/// The name of the folder of a base. The order is that of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BaseName {
    pub(crate) history: History,
    pub(crate) position: u64,
    /// The time of a mark at or after that position.
    pub(crate) time: Time,
    /// A hash of the application version and the version of the database library.
    pub(crate) versions: u32,
    pub(crate) writer: u32,
}

impl BaseName {
    pub(crate) fn parse(history: History, name: &str) -> Option<Self> {
        let [position, time, versions, writer] = fields(name)?;
        Some(Self {
            history,
            position: position.parse().ok()?,
            time: Time(time.parse().ok()?),
            versions: u32::from_str_radix(versions, 16).ok()?,
            writer: u32::from_str_radix(writer, 16).ok()?,
        })
    }

    /// Returns whether `segment` has a mark that this base can be advanced to.
    pub(crate) fn precedes(&self, segment: &SegmentName) -> bool {
        let is_earlier = (self.position, self.time) <= (segment.last, segment.until);
        self.history == segment.history && is_earlier
    }
}

impl fmt::Display for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { history, position, time: Time(time), versions, writer } = self;
        write!(f, "{history}/base/{position:016}-{time}-{versions:08x}-{writer:08x}")
    }
}

fn fields<const N: usize>(name: &str) -> Option<[&str; N]> {
    name.split('-').collect::<Vec<_>>().try_into().ok()
}
