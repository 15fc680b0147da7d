//! Membership: which nodes belong to the group, and how members and groups are identified.
//!
//! | module | topic |
//! | --- | --- |
//! | `change` | membership changes by joint consensus, and forced configurations |
//! | `cluster_id` | distinguishing groups with the same name |
//! | `data_loss` | excluding and readmitting voters that lost their data |
//! | `incarnation` | detecting a stale or swapped data directory |
//! | `divergence` | a leader whose log conflicts with a committed entry |
//! | `version` | the cluster version and the group time |

mod change;
mod cluster_id;
mod data_loss;
mod divergence;
mod incarnation;
mod version;
