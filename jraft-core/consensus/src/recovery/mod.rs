//! Protects the group from members that have lost data, or that have another history.
//!
//! The guide's page `recovery` lists the cases.
//!
//! | module | topic |
//! | --- | --- |
//! | `incarnation` | a node that has lost data, or whose directory belongs to another member |
//! | `readmission` | how the leader excludes such a voter from the quorum, and readmits it |
//! | `lost_database` | a node whose state machine is on disk, and has lost its database |
//! | `cluster_id` | distinguishing groups with the same name |
//! | `divergence` | a leader whose log conflicts with an entry that is committed on this node |

pub(crate) mod cluster_id;
pub(crate) mod divergence;
pub(crate) mod incarnation;
pub(crate) mod lost_database;
pub(crate) mod readmission;
