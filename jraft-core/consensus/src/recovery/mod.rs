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
//! | `divergence.rs` | a leader whose log conflicts with a committed entry | `follower.rs` |
//! | `lost_database.rs` | a node that has lost its database | |
//!
//! `docs/concepts/data-loss.md` lists the cases from the operator's side.

pub(crate) mod divergence;
pub(crate) mod history_id;
pub(crate) mod incarnation;
pub(crate) mod lost_database;
pub(crate) mod readmission;
