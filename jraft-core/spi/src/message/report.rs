//! Version and health information that members exchange in heartbeats and vote responses.

use crate::entity::{LogIndex, Term};

/// The highest protocol and application versions that a member supports. A member that does not
/// report them, such as a SOFAJRaft node, has the versions [`MIN`](Self::MIN).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedVersions {
    /// The version of this library's entry and snapshot formats.
    pub protocol_version: u32,
    /// The version of the application's commands.
    pub app_version: u32,
}

impl SupportedVersions {
    /// The lowest versions, assumed for a member that reports none.
    pub const MIN: Self = Self { protocol_version: 0, app_version: 1 };

    /// Creates the versions from wire values, in which 0 means absent.
    pub fn from_numbers(protocol_version: u32, app_version: u32) -> Self {
        Self { protocol_version, app_version: app_version.max(1) }
    }

    /// Returns the versions that both sides support: the minimum of each field.
    pub fn min(self, other: Self) -> Self {
        Self {
            protocol_version: self.protocol_version.min(other.protocol_version),
            app_version: self.app_version.min(other.app_version),
        }
    }
}

impl Default for SupportedVersions {
    fn default() -> Self {
        Self::MIN
    }
}

/// The method of `RaftGroupBuilder` that started a node. It determines the format of commands and
/// snapshots, so it must be the same on all members of a group, for as long as the group exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartMethod {
    /// `start`, or a SOFAJRaft node.
    #[default]
    Start = 0,
    /// `start_app`. The log holds commands.
    App = 2,
    /// `start_stored`. The log holds the writes and replies of commands.
    Stored = 3,
}

impl StartMethod {
    /// Returns the method whose discriminant is `number`, if there is one.
    pub fn from_number(number: u64) -> Option<Self> {
        let methods = [Self::Start, Self::App, Self::Stored];
        methods.into_iter().find(|method| *method as u64 == number)
    }
}

impl std::fmt::Display for StartMethod {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Start => "`start`",
            Self::App => "`start_app`",
            Self::Stored => "`start_stored`",
        })
    }
}

/// A member's versions and health, sent in vote and heartbeat responses. The default represents a
/// member that reports nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberReport {
    /// The versions that the member supports.
    pub versions: SupportedVersions,
    /// The member's wall-clock time in milliseconds since the Unix epoch, or 0 if not reported.
    pub wall_ms: u64,
    /// The member's estimate of the group time, if it has one.
    pub group_time: Option<TimeEstimate>,
    /// The index at which its state machine halted, if it did.
    pub halted_at: Option<LogIndex>,
    /// The hash of its applied entries. Only set in heartbeat responses.
    pub applied: Option<AppliedHash>,
    /// Whether the member fails one of its readiness checks. Only set in heartbeat responses.
    pub is_unready: bool,
    /// Whether the disk of its database is almost full. Only set in heartbeat responses.
    pub is_low_on_space: bool,
    /// The index of its latest checkpoint, if it has lost its database and needs a snapshot that
    /// ends after that index. Only set in heartbeat responses.
    pub lost_checkpoint: Option<LogIndex>,
    /// How well it could serve as the leader, once it has measured that. Only set in heartbeat
    /// responses.
    pub fitness: Option<Fitness>,
    /// Whether it has recently given up the leadership because of a problem of its own. Only set in
    /// heartbeat responses.
    pub is_quarantined: bool,
    /// Whether it asks for a repair, because its database is corrupt or its state has diverged.
    /// Only set in heartbeat responses.
    pub needs_repair: bool,
}

/// A member's measurements of its links and its disk, by which a leader compares the voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    /// The voters that do not respond to the member's pings. Bit `n` stands for the voter at
    /// position `n` of the member's latest configuration.
    pub unreachable_voters: u64,
    /// The time in which a quorum of the voters responds to its pings, in milliseconds.
    pub quorum_round_trip_ms: u32,
    /// How long a write to its log or to its database currently takes, in milliseconds.
    pub write_ms: u32,
}

/// How far a member's state machine has applied the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ApplyProgress {
    /// The member has not reported its progress. A SOFAJRaft node never does.
    #[default]
    Unknown,
    /// The state machine has applied the entries up to this index.
    Applied(LogIndex),
    /// The state machine has halted for this reason. Only reported in heartbeat responses.
    Halted(String),
}

/// A lower bound on the group time, the clock that the members of a forwarding group share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeEstimate {
    /// The term of the leader from which the member received the time.
    pub term: Term,
    /// The time, in microseconds since the Unix epoch.
    pub micros: u64,
}

/// A hash of a range of applied entries. Members that applied the same entries have the same hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedHash {
    /// The exclusive start of the range: the last index of the snapshot that the member started
    /// from, or 0 if it started without a snapshot.
    pub after: LogIndex,
    /// The inclusive end of the range.
    pub last: LogIndex,
    /// The wrapping sum of the entry checksums.
    pub hash: u64,
}
