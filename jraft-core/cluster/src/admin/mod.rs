//! Creates, inspects, shrinks, backs up and recovers a cluster, from any process.

mod backup;
mod create;
mod readdress;
mod recover;
mod restore;
mod service;
pub(crate) mod status;
mod survey;
mod upload;

pub use self::backup::BackupInfo;
#[doc(hidden)]
pub use self::backup::{MANIFEST, shard_dir};
pub use self::create::InitOptions;
pub(crate) use self::recover::has_data;
pub use self::recover::{ForcedShard, Recovery};
pub use self::restore::RestoreOptions;
pub use self::service::{Admin, Progress};
pub use self::status::{ClusterStatus, GroupStatus, MachineStatus};
pub use crate::protocol::{DiskUsage, Event};
pub use jraft_core::status::{Problem, ProblemKind, Verdict};
