//! Membership: which nodes belong to the group, and how members and groups are identified.
//!
//! | module | topic |
//! | --- | --- |
//! | `change` | membership changes by joint consensus, and configurations forced without a quorum |
//! | `cluster_id` | distinguishing groups with the same name |
//! | `data_loss` | excluding and readmitting voters that lost their data |
//! | `incarnation` | a node that has lost data, or whose directory belongs to another member |
//! | `lost_database` | a node whose state machine is on disk, and has lost its database |
//! | `divergence` | a leader whose log conflicts with an entry that is committed on this node |
//! | `version` | the versions that all members support |
//! | `group_time` | the clock that the members of a forwarding group share |

mod change;
mod cluster_id;
mod data_loss;
mod divergence;
mod group_time;
mod incarnation;
mod lost_database;
mod version;
