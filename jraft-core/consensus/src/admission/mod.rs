//! Decides which commands a leader appends, and when.

pub mod batch;
pub mod hold;
mod overlap;
pub mod rounds;
