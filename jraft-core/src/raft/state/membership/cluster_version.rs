//! The cluster version: the highest versions that every member supports. The leader must not write
//! anything newer.

use jraft_spi::message::SupportedVersions;
use jraft_spi::{LogIndex, PeerId};

use super::group_clock::GroupClock;

/// The version of this library's formats for payloads, snapshots and RPCs. Increment it for each
/// format that older releases cannot read.
pub(crate) const PROTOCOL_VERSION: u32 = 2;

/// The minimum versions over all members. The leader computes them from heartbeat responses, and
/// followers learn them from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterVersion {
    pub(crate) level: u32,
    pub(crate) app_version: u32,
    /// The member known to hold the version back. Set only on the leader, once that member has
    /// responded.
    pub(crate) last: Option<PeerId>,
    /// A member that may hold the version back, because it has not responded to this leader yet.
    pub(crate) silent: Option<PeerId>,
}

impl ClusterVersion {
    pub(crate) const fn new(readable: SupportedVersions, last: Option<PeerId>) -> Self {
        Self {
            level: readable.protocol_version,
            app_version: readable.app_version,
            last,
            silent: None,
        }
    }

    pub(crate) const fn readable(&self) -> SupportedVersions {
        SupportedVersions { protocol_version: self.level, app_version: self.app_version }
    }
}

/// The cluster version and the group clock, published to other threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupInfo {
    pub(crate) common: ClusterVersion,
    /// Set only on a leader that knows the clocks of a majority.
    pub(crate) clock: Option<GroupClock>,
}

impl Default for GroupInfo {
    fn default() -> Self {
        Self { common: ClusterVersion::new(SupportedVersions::MIN, None), clock: None }
    }
}

/// The cluster version that the last leader announced.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnouncedVersion {
    pub(crate) readable: SupportedVersions,
    /// The commit index at that time. The announcement covers the members of that configuration,
    /// but not necessarily later ones.
    pub(crate) committed: LogIndex,
}
