//! The port for Redis clients.

mod connection;
mod global;
mod listener;
mod metrics;
mod pipeline;
mod scripts;
mod server;
mod session;
mod shards;
mod tls;
mod topology;
mod transaction;

pub use self::listener::serve;
pub use self::server::{Config, Server};
pub use self::tls::Tls;
