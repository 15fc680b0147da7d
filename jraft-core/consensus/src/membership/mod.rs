//! Membership: which nodes belong to the group.
//!
//! `change` implements joint consensus, and forces configurations without a quorum.

pub(crate) mod change;

use std::sync::Arc;

use jraft_spi::storage::{ForcedConfiguration, LogDivergence, RaftMeta};
use jraft_spi::{ClusterId, Configuration};

use super::ids::WriteId;
use super::peer_reports::group_clock::GroupTimeState;
use super::peer_reports::versions::{AnnouncedVersion, ClusterVersion};
use super::recovery::readmission::DataLossHistory;

/// The membership state of a node, apart from the active configuration.
#[derive(Debug)]
pub(super) struct MembershipState {
    /// The configuration to use while the log contains none.
    pub(super) initial_conf: Configuration,
    /// A configuration set by `reset_peers`. Kept until a later leader commits a configuration.
    pub(super) forced_conf: Option<ForcedConfiguration>,
    /// The random ID of the data directory, or 0 if the node has none.
    pub(super) directory_id: u64,
    /// The ID by which other members detect that this node has lost data. It equals `directory_id`,
    /// unless the node generated a new incarnation after finding that it has lost data.
    pub(super) incarnation: u64,
    /// Whether the node has lost data, and no committed configuration records `incarnation` yet.
    pub(super) lost_data: bool,
    /// The write that persists a newly generated `incarnation`. The node rejects requests until
    /// that write is durable.
    pub(super) incarnation_write_id: WriteId,
    /// The cluster ID in the metadata: the committed one, or its child after a recovery.
    pub(super) cluster_id: ClusterId,
    /// The cluster ID of the last leader, which may be this node. Unknown after a restart and after
    /// a configuration is forced.
    pub(super) leader_cluster_id: ClusterId,
    /// The number of requests rejected because of their cluster ID.
    pub(super) cluster_id_mismatches: u64,
    /// Set if a leader sent an entry that conflicts with one that this node has committed. The node
    /// stays inactive until an operator resolves the conflict.
    pub(super) divergence: Option<LogDivergence>,
    /// Describes the lost database, until a snapshot from a leader has arrived to replace it.
    pub(super) lost_database: Option<String>,
    /// The number of times that each member was readmitted to the quorum after it lost its data.
    pub(super) data_losses: DataLossHistory,
    /// The cluster version that the last leader announced. A cluster version consists of the
    /// protocol and application versions that all members support.
    pub(super) announced_version: AnnouncedVersion,
    /// The cluster version, for other threads to read.
    pub(super) cluster_version: Arc<ClusterVersion>,
    pub(super) time: GroupTimeState,
}

impl MembershipState {
    pub(super) fn new(
        meta: &RaftMeta,
        directory_id: u64,
        initial_conf: Configuration,
        lost_database: Option<String>,
    ) -> Self {
        Self {
            lost_database,
            initial_conf,
            forced_conf: meta.forced_conf.clone(),
            directory_id,
            incarnation: if meta.incarnation == 0 { directory_id } else { meta.incarnation },
            lost_data: meta.lost_data,
            incarnation_write_id: WriteId::default(),
            cluster_id: meta.cluster_id,
            leader_cluster_id: ClusterId::UNKNOWN,
            cluster_id_mismatches: 0,
            divergence: meta.divergence.clone(),
            data_losses: DataLossHistory::default(),
            announced_version: AnnouncedVersion::default(),
            cluster_version: Arc::default(),
            time: GroupTimeState::default(),
        }
    }
}
