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
    pub(crate) protocol_version: u32,
    pub(crate) app_version: u32,
    /// The member that is known to limit the version. Set only on the leader, once that member has
    /// responded.
    pub(crate) limiting_member: Option<PeerId>,
    /// A member that may limit the version, because it has not responded to this leader yet.
    pub(crate) unreported_member: Option<PeerId>,
}

impl ClusterVersion {
    pub(crate) const fn new(versions: SupportedVersions, limiting_member: Option<PeerId>) -> Self {
        Self {
            protocol_version: versions.protocol_version,
            app_version: versions.app_version,
            limiting_member,
            unreported_member: None,
        }
    }

    pub(crate) const fn versions(&self) -> SupportedVersions {
        SupportedVersions { protocol_version: self.protocol_version, app_version: self.app_version }
    }
}

/// The cluster version and the group clock, published to other threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupInfo {
    pub(crate) cluster_version: ClusterVersion,
    /// Set only on a leader that knows the clocks of a majority.
    pub(crate) clock: Option<GroupClock>,
}

impl Default for GroupInfo {
    fn default() -> Self {
        Self { cluster_version: ClusterVersion::new(SupportedVersions::MIN, None), clock: None }
    }
}

/// The cluster version that the last leader announced.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnouncedVersion {
    pub(crate) versions: SupportedVersions,
    /// The commit index at that time. The announcement covers the members of that configuration,
    /// but not necessarily later ones.
    pub(crate) committed: LogIndex,
}
