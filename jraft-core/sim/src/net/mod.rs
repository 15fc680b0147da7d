//! The simulated network: lossy links, and two transports over them. [`message`] passes messages as
//! Rust values without serializing them, and [`bytes`] carries the real wire format.

pub mod bandwidth;
pub mod bytes;
pub mod links;
pub mod message;
pub(crate) mod observed;
mod payload;
pub mod sofajraft;
