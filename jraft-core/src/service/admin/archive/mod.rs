//! The admin RPC with which an archiver marks instants, and reads the applied entries.
//!
//! `jraft-archive` decides when to call it. A member keeps nothing for an archiver: it retains no
//! entry for one, and a hold ends by itself.

mod batch;
mod client;
mod server;

use std::time::Duration;

use jraft_spi::{Configuration, GroupId, LogId, PeerId, Term};
use serde::{Deserialize, Serialize};

pub use self::batch::{Anchor, Batch};
pub use self::client::{ArchiveClient, FetchError};
pub(in crate::service) use self::server::ArchiveProcessor;

const ARCHIVE_RPC: &str = "jraft.Archive";

#[derive(Serialize, Deserialize)]
enum ArchiveRequest {
    /// The response has a [`GroupMark`] for each group.
    Mark(MarkRequest),
    /// Ends the holds with this ID. Succeeds if no group has committed a command since its mark,
    /// which had this term.
    Release(u64, Vec<(GroupId, Term)>),
    /// The response is a [`Batch`].
    Entries(EntriesRequest),
}

/// Asks the leader of some groups how far they have committed.
#[derive(Debug, Serialize, Deserialize)]
pub struct MarkRequest {
    /// The groups that the process leads.
    pub groups: Vec<GroupId>,
    /// The ID and the longest duration of a hold, with which the marks of several groups are one
    /// instant. Without it, no command waits.
    pub hold: Option<(u64, Duration)>,
    /// The age of the newest state that can be restored, for the leader's metrics.
    pub archive_age: Duration,
}

/// How far a group has committed, and what it runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupMark {
    /// The current history ID, or 0 if the group has none.
    pub history: u64,
    /// A committed entry, at or after each one that was committed before the request.
    pub last: LogId,
    /// The leader.
    pub leader: PeerId,
    /// The voters and learners.
    pub members: Configuration,
    /// What the entries contain.
    pub application: Application,
    /// The active application version, or 0.
    pub app_version: u32,
    /// The leader's wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

/// The kind of application that a group runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Application {
    /// A `StateMachine`.
    StateMachine,
    /// An `App`.
    App,
    /// A `StoredApp`.
    Stored {
        /// The database library of the leader, such as `SQLite 3.51.1`.
        engine: Option<String>,
    },
}

/// Asks a member for the applied entries that follow one.
#[derive(Debug, Serialize, Deserialize)]
pub struct EntriesRequest {
    /// The group.
    pub group: GroupId,
    /// The member.
    pub member: PeerId,
    /// The history ID that the member must have.
    pub history: u64,
    /// The entry before the first one to return.
    pub after: Anchor,
    /// No later entry is returned. This one must be committed.
    pub last: LogId,
}
