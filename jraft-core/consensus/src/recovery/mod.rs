//! Protects the group from members that have lost data, or that have another history.
//!
//! Raft's guarantees rest on two assumptions: a node never forgets what it has persisted, and all
//! nodes belong to the same group. A replaced disk, a restored backup or a mistyped address breaks
//! them. Two random IDs detect that:
//!
//! - An *incarnation* identifies the data of one member, and changes when that member loses data.
//!   The configuration records the incarnation of each voter. A voter with another incarnation does
//!   not count toward a quorum until it has caught up, and the leader has *readmitted* it.
//! - A *history ID* identifies the history of a group, and changes when the group is recovered in a
//!   way that may lose entries. A node rejects requests from another history.
//!
//! | file | topic | tests |
//! | --- | --- | --- |
//! | `incarnation.rs` | a node that has lost data, or has another member's directory | `lost_data.rs` |
//! | `readmission.rs` | how the leader excludes such a voter, and readmits it | `data_loss.rs` |
//! | `history_id.rs` | distinguishing groups with the same name | `histories.rs`, `forced_configuration.rs` |
//! | `lone_founder.rs` | a first member that could found its group again | `lone_founder.rs` |
//! | `divergence.rs` | a leader whose log conflicts with a committed entry | `follower.rs` |
//! | `term_ids.rs` | two leaders of one term | `term_ids.rs` |
//! | `lost_database.rs` | a node that has lost its database | |
//! | `corrupt_database.rs` | a node whose database has a bad page | `corrupt_database.rs` |
//! | `diverged_state.rs` | a node whose state differs from the group's | `diverged_state.rs` |
//! | `repair.rs` | how the leader replaces the state of those two | both |
//! | `own_entries.rs` | which member keeps values that no replay repeats | `diverged_state.rs` |
//!
//! `docs/concepts/data-loss.md` lists the cases from the operator's side.

pub(crate) mod corrupt_database;
pub mod diverged_state;
pub(crate) mod divergence;
pub(crate) mod history_id;
pub(crate) mod incarnation;
pub(crate) mod lone_founder;
pub(crate) mod lost_database;
pub mod own_entries;
pub(crate) mod readmission;
pub(crate) mod repair;
mod term_ids;

use jraft_spi::HistoryId;
use jraft_spi::message::TermIds;
use jraft_spi::storage::{LogDivergence, RaftMeta};

use self::diverged_state::DivergedState;
use self::lone_founder::LoneFounder;
use self::lost_database::LostDatabase;
use self::own_entries::OwnEntries;
use self::readmission::DataLossHistory;
use super::ids::WriteId;
use super::snapshot::checkpoint::DatabaseState;

/// The identity of a node's data, and what the node knows to be wrong with that data.
#[derive(Debug)]
pub(super) struct DataState {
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
    /// See [`RaftMeta::restored_as`].
    pub(super) restored_as: HistoryId,
    pub(super) term_ids: TermIds,
    /// The number of requests rejected because of their history ID.
    pub(super) history_id_mismatches: u64,
    /// Set if a leader sent an entry that conflicts with one that this node has committed. The node
    /// stays inactive until an operator resolves the conflict.
    pub(super) divergence: Option<LogDivergence>,
    /// Set if the database is lost, until a snapshot from a leader has arrived to replace it.
    pub(super) lost_database: Option<LostDatabase>,
    /// The first bad page of the database, until that is discarded or replaced.
    pub(super) corruption: Option<String>,
    pub(super) diverged: DivergedState,
    pub(super) own_entries: OwnEntries,
    /// Whether this node needs a repair, and the last heartbeat of the current leader offered it.
    pub(super) is_repair_offered: bool,
    /// The number of times that each member was readmitted to the quorum after it lost its data.
    pub(super) data_losses: DataLossHistory,
    lone_founder: LoneFounder,
}

impl DataState {
    pub(super) fn new(
        meta: &RaftMeta,
        directory_id: u64,
        database: Option<&DatabaseState>,
    ) -> Self {
        let (lost_database, corruption) = match database {
            Some(DatabaseState::Lost(description)) => (Some(description.clone()), None),
            Some(DatabaseState::Corrupt(description)) => (
                Some(format!("the database is too corrupt to be opened: {description}")),
                Some(description.clone()),
            ),
            _ => (None, None),
        };
        Self {
            directory_id,
            incarnation: if meta.incarnation == 0 { directory_id } else { meta.incarnation },
            lost_data: meta.lost_data,
            incarnation_write_id: WriteId::default(),
            history_id: meta.history_id,
            leader_history_id: HistoryId::UNKNOWN,
            restored_as: meta.restored_as,
            term_ids: meta.term_ids.clone(),
            history_id_mismatches: 0,
            divergence: meta.divergence.clone(),
            lost_database: lost_database.map(LostDatabase::AtStartup),
            corruption,
            diverged: DivergedState::new(meta),
            own_entries: OwnEntries::default(),
            is_repair_offered: false,
            data_losses: DataLossHistory::default(),
            lone_founder: LoneFounder::default(),
        }
    }
}
