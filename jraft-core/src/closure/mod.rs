//! How a task ends: `Done` runs exactly once, with an `Outcome` of three kinds.
//!
//! The reference's `Closure` and `Task`.

mod done;
mod reader;
mod rejection;
mod task;

pub use done::{Committed, Outcome, Reply};
pub(crate) use done::{Done, DoneQueue, Callback};
pub(crate) use reader::{ReadResult, Reader};
pub(crate) use rejection::NODE_SHUT_DOWN;
pub use rejection::Rejection;
pub(crate) use task::{AcceptedTask, Context};
pub use task::{RejectedTask, Task};
