//! Timers based on a hashed timing wheel. Corresponds to `com.alipay.sofa.jraft.util.timer`.
//!
//! [`Wheel`] is the data structure, [`Timer`] drives it on an event loop, and [`RepeatedTimer`]
//! adds periodic firing. Timers read only the `Env` clock and start no threads, so they are
//! deterministic in a simulation.

mod driver;
mod lag;
mod repeated;
#[cfg(test)]
pub(crate) mod tests;
mod wheel;

pub use driver::{Job, Timeout, Timer};
pub(crate) use lag::LateWakeup;
pub use repeated::{Adjust, RepeatedTimer, random_in};
pub use wheel::{Key, Wheel};
