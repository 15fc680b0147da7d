//! The health of a cluster. The command, the page and the metrics all show one [`ClusterStatus`].
//!
//! | module | topic |
//! | - | - |
//! | `details` | the result, with what a cluster has besides its `Overview` |
//! | `collect` | how it is collected and assembled |
//! | `findings`, `warnings` | what only the placement and the machines reveal |
//! | `monitor`, `page`, `metrics` | the status port |

mod collect;
mod details;
mod findings;
mod metrics;
mod monitor;
mod page;
mod warnings;

pub(super) use self::collect::collect;
pub use self::details::{ClusterStatus, GroupStatus, MachineStatus};
pub use self::metrics::describe_metrics;
pub(crate) use self::monitor::Monitor;
