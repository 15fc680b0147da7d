//! One machine of a cluster.
//!
//! | module | topic |
//! | - | - |
//! | `builder` | the public handle, and the start |
//! | `lifecycle` | joining, following the placement, and leaving |
//! | `replica` | starting and deleting one replica, with the applications in `services` |
//! | `membership` | how the leader of a group changes its members |
//! | `import` | how the first replica of a restored shard receives its database |
//! | `pruning` | how a shard that was restored from a larger one deletes the data of other slots |
//! | `controller` | the tasks of the placement group's leader |
//! | `upgrade` | when the shards raise their application version |
//! | `report`, `disk_check` | what a machine measures, and reports to the others |
//! | `faults`, `events` | how long faults have lasted; what is logged about them |
//! | `handlers`, `probes` | requests of other processes; `/readyz` and `/startupz` |
//! | `host`, `data_dir` | the state that these share, in memory and on disk |

mod builder;
mod controller;
mod data_dir;
mod disk_check;
mod events;
mod faults;
mod handlers;
mod host;
mod import;
mod lifecycle;
mod membership;
mod probes;
mod pruning;
mod replica;
mod report;
mod services;
mod upgrade;

pub use self::builder::{Cluster, ClusterBuilder};
pub(crate) use self::data_dir::{open_stopped, readdress_directory};
