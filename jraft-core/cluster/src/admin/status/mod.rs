//! The health of a cluster. The command, the page and the metrics all show one [`ClusterStatus`].
//!
//! | module | topic |
//! | - | - |
//! | `model` | the result |
//! | `assess` | how it is collected and assembled |
//! | `findings` | what is wrong with each machine and each group |
//! | `problem` | how findings with one cause are merged and worded |
//! | `monitor`, `page`, `metrics` | the status port |

mod assess;
mod findings;
mod metrics;
mod model;
mod monitor;
mod page;
mod problem;

pub(super) use self::assess::collect;
pub use self::metrics::describe_metrics;
pub use self::model::{ClusterStatus, GroupStatus, MachineStatus};
pub(crate) use self::monitor::Monitor;
pub use self::problem::Problem;
