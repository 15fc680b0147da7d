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
//! A member that has seeds asks for such a change by itself; see [`join`], and `own_group.rs`.
//!
//! # Forced configurations
//!
//! A group that has lost its quorum for good cannot commit a change. An operator can then *force* a
//! configuration on each surviving member, with `reset_peers`. This can lose committed entries, so
//! the survivors start a new history, and reject the former members (see
//! [`recovery`](crate::recovery)).

pub(crate) mod change;
mod forced;
pub mod join;
mod own_group;

use jraft_spi::env::MonoTime;
use jraft_spi::storage::{ForcedConfiguration, RaftMeta};
use jraft_spi::{Configuration, ConfigurationEntry, PeerId};

use self::own_group::RejectedLeader;

/// The membership state of a node, apart from the active configuration.
#[derive(Debug)]
pub(super) struct MembershipState {
    /// The configuration to use while the log contains none.
    pub(super) initial_conf: Configuration,
    /// A configuration set by `reset_peers`. Kept until a later leader commits a configuration.
    pub(super) forced_conf: Option<ForcedConfiguration>,
    /// See [`JoinRequest::confirmed_as`](join::JoinRequest::confirmed_as).
    pub(super) confirmed_as: Option<PeerId>,
    /// Why the last attempt to join has failed.
    join_problem: Option<String>,
    /// Whether the leader has refused that attempt for good, and no leader has called since.
    pub(super) is_join_refused: bool,
    /// When the node started.
    started_at: MonoTime,
    /// See [`JoinRequest::seeks_vote`](join::JoinRequest::seeks_vote).
    pub(super) seeks_vote: bool,
    /// The only history that the surveys of a node without data have shown.
    found_history: Option<u64>,
    /// The last leader of each history that such a node has rejected, the latest one last.
    rejected_leaders: Vec<RejectedLeader>,
    /// See [`RaftMeta::copy_of`].
    pub(super) copy_of: Option<PeerId>,
}

impl MembershipState {
    pub(super) fn new(initial_conf: Configuration, meta: &RaftMeta) -> Self {
        Self {
            initial_conf,
            forced_conf: meta.forced_conf.clone(),
            confirmed_as: meta.confirmed_as.clone(),
            join_problem: None,
            is_join_refused: false,
            started_at: MonoTime::default(),
            seeks_vote: meta.seeks_vote,
            found_history: None,
            rejected_leaders: Vec::new(),
            copy_of: meta.copy_of.clone(),
        }
    }

    /// Records that this node has begun to follow a leader, which outdates a refusal to add it.
    pub(super) const fn on_new_leader(&mut self) {
        self.is_join_refused = false;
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
