//! The cluster version: the highest protocol version and the highest application version that every
//! member supports. The leader must not write anything that requires a newer version.

use jraft_spi::message::SupportedVersions;
use jraft_spi::{LogIndex, PeerId};

/// The version of this library's formats for payloads, snapshots and RPCs. Increment it for each
/// format that older releases cannot read, and for each change to how they apply the log.
pub(crate) const PROTOCOL_VERSION: u32 = 1;

/// The minimum of the versions that the members support. The leader computes it from heartbeat
/// responses, and followers learn it from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterVersion {
    pub(crate) protocol_version: u32,
    pub(crate) app_version: u32,
    /// The member with the lowest version, or `None` if all members have the same version. Set only
    /// on the leader, and only once the limiting member has reported its versions.
    pub(crate) limiting_member: Option<PeerId>,
    /// A member whose versions are unknown, because it has not responded to this leader yet. It may
    /// be the one that limits the cluster version.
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

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::new(SupportedVersions::MIN, None)
    }
}

/// The cluster version that the last leader announced.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnouncedVersion {
    pub(crate) versions: SupportedVersions,
    /// The commit index at the time of the announcement. The versions hold for the members of the
    /// configuration at that index, but not necessarily for members that were added later.
    pub(crate) committed: LogIndex,
}
