//! Membership: which nodes belong to the group.
//!
//! A *configuration* lists the *voters*, which elect the leader and form the quorum, and the
//! *learners*, which only receive the log. Configurations are log entries. A node uses the latest
//! one in its log, committed or not, and reverts to the previous one if that entry is truncated
//! (test `membership::truncated_configuration_is_reverted`).
//!
//! # Changes
//!
//! The leader changes the voters by joint consensus (Raft thesis 4.3), in `change.rs`:
//!
//! 1. The new voters catch up, while they do not count toward the quorum yet (Raft thesis 4.2.1).
//! 2. The leader appends a *joint* configuration, in which every decision needs a majority of both
//!    the old and the new voters (tests `membership::joint_commit_needs_both_majorities` and
//!    `elections::joint_election_needs_both_majorities`).
//! 3. Once that is committed, it appends the *stable* configuration, which has only the new
//!    members.
//!
//! If the leader fails in between, the next leader finds the joint entry in its log and completes
//! the change. If only learners change, the joint configuration is skipped.
//!
//! # Forced configurations
//!
//! A group that has lost its quorum for good cannot commit a change. An operator can then *force* a
//! configuration on each surviving member, with `reset_peers`. This can lose committed entries, so
//! the survivors start a new history, and reject the former members (see
//! [`recovery`](crate::recovery)).

pub(crate) mod change;

use std::sync::Arc;

use jraft_spi::storage::{ForcedConfiguration, LogDivergence, RaftMeta};
use jraft_spi::{Configuration, ConfigurationEntry, HistoryId, PeerId};

use super::ids::WriteId;
use super::peer_reports::group_clock::GroupTimeState;
use super::peer_reports::versions::{AnnouncedVersion, CommonVersion};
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
    /// The history ID in the metadata: the committed one, or its child after a recovery.
    pub(super) history_id: HistoryId,
    /// The history ID of the last leader, which may be this node. Unknown after a restart and after
    /// a configuration is forced.
    pub(super) leader_history_id: HistoryId,
    /// The number of requests rejected because of their history ID.
    pub(super) history_id_mismatches: u64,
    /// Set if a leader sent an entry that conflicts with one that this node has committed. The node
    /// stays inactive until an operator resolves the conflict.
    pub(super) divergence: Option<LogDivergence>,
    /// Describes the lost database, until a snapshot from a leader has arrived to replace it.
    pub(super) lost_database: Option<String>,
    /// The number of times that each member was readmitted to the quorum after it lost its data.
    pub(super) data_losses: DataLossHistory,
    /// The common version that the last leader announced. A common version consists of the
    /// protocol and application versions that all members support.
    pub(super) announced_version: AnnouncedVersion,
    /// The common version, for other threads to read.
    pub(super) common_version: Arc<CommonVersion>,
    /// This node's estimate of the group time.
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
            history_id: meta.history_id,
            leader_history_id: HistoryId::UNKNOWN,
            history_id_mismatches: 0,
            divergence: meta.divergence.clone(),
            data_losses: DataLossHistory::default(),
            announced_version: AnnouncedVersion::default(),
            common_version: Arc::default(),
            time: GroupTimeState::default(),
        }
    }
}

/// Returns whether `peer` is a voter or a learner. `ConfigurationEntry::contains` covers only the
/// voters.
pub(crate) fn is_member(conf: &ConfigurationEntry, peer: &PeerId) -> bool {
    conf.contains(peer) || conf.is_learner(peer)
}

/// Returns the voters, followed by the learners.
pub(crate) fn list_members(conf: &ConfigurationEntry) -> Vec<PeerId> {
    [conf.list_peers(), conf.list_learners()].concat()
}
