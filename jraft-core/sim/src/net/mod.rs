//! The simulated network: lossy links, and two transports over them. [`message`] passes messages as
//! Rust values without serializing them, and [`bytes`] carries the real wire format.
//! `transport` selects one of them for a run.

pub mod bandwidth;
pub mod bytes;
pub mod links;
pub mod message;
pub(crate) mod names;
pub(crate) mod observed;
mod payload;
pub mod sofajraft;
pub(crate) mod transport;
