//! Tasks, their outcomes, and the callbacks that complete proposals and reads.
//!
//! Corresponds to SOFAJRaft's `Task` and `Closure`.

mod done;
mod reader;
mod task;

pub(crate) use done::{Callback, Done, DoneQueue};
pub use done::{Committed, Outcome, Reply};
pub(crate) use reader::{ReadResult, Reader};
pub(crate) use task::{AcceptedTask, Context};
pub use task::{RejectedTask, Task};
