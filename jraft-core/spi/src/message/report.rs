//! What members say of themselves in heartbeats, and leaders of all of them.

use crate::entity::LogIndex;

/// What a member can read. SOFAJRaft and the first versions of this library do not say it: that counts as 1 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedVersions {
    /// Which formats of this library.
    pub protocol_version: u32,
    /// Up to which version it knows the commands of the application.
    pub app_version: u32,
}

impl SupportedVersions {
    /// What a member can read that does not say it.
    pub const MIN: Self = Self { protocol_version: 1, app_version: 1 };

    /// That of two numbers on the wire, 0 for one that is missing.
    pub fn from_numbers(level: u32, app_version: u32) -> Self {
        Self { protocol_version: level.max(1), app_version: app_version.max(1) }
    }

    /// What both can read.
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

/// What a member says of itself in its answers to vote requests and heartbeats. The default is what one means that says nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberReport {
    /// What it can read.
    pub versions: SupportedVersions,
    /// Its wall clock, in milliseconds since 1970; 0 if it does not say.
    pub wall_ms: u64,
    /// The entry at which its state machine has halted.
    pub halted_at: Option<LogIndex>,
    /// What it has applied. Only answers to heartbeats say it.
    pub applied: Option<AppliedHash>,
}

/// All entries that a member has applied from some entry on, in one number. Two members that have applied the same entries have the same sum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedHash {
    /// The entry before the first one: 0, or the end of the snapshot from which the member went on.
    pub after: LogIndex,
    /// The last one.
    pub last: LogIndex,
    /// The sum of the checksums of these entries, without what does not fit.
    pub hash: u64,
}
