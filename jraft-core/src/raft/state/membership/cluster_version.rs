//! `ClusterVersion`: what every member of the group can read. The leader may write nothing else.

use jraft_spi::message::SupportedVersions;
use jraft_spi::{LogIndex, PeerId};

use super::group_clock::GroupClock;

/// Which formats this library reads: in payloads, snapshots and requests between members. Each new one that older versions cannot read raises it.
pub(crate) const PROTOCOL_VERSION: u32 = 2;

/// What every member of the group can read, as this node knows: the leader from heartbeat answers, others from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterVersion {
    pub(crate) level: u32,
    pub(crate) app_version: u32,
    /// Who holds the group back, if the leader knows: nobody before that member has answered.
    pub(crate) last: Option<PeerId>,
    /// A member that may hold the group back, because it has not responded to this leader yet.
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

/// What a node knows of its group from heartbeats, for other threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupInfo {
    pub(crate) common: ClusterVersion,
    /// Leaders that have heard the clocks of a majority.
    pub(crate) clock: Option<GroupClock>,
}

impl Default for GroupInfo {
    fn default() -> Self {
        Self { common: ClusterVersion::new(SupportedVersions::MIN, None), clock: None }
    }
}

/// What the last leader said of all members.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AnnouncedVersion {
    pub(crate) readable: SupportedVersions,
    /// What was committed then. It counted the members of that configuration, and perhaps not those that came later.
    pub(crate) committed: LogIndex,
}
