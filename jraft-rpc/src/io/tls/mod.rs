//! TLS around any network, with a certificate on both sides.
//!
//! [`TlsFiles`] says which files to use and who may do what. [`TlsNet`] is the network: it reads the files again when they change, and
//! closes connections that would not be let in any more. A handshake runs in the task of its connection, and waits for its turn: a flood of
//! them must not delay heartbeats.

mod acceptor;
mod configs;
mod describe;
mod files;
mod limiter;
mod names;
mod net;
mod pem;
mod provider;
mod revocable;
mod shared;
mod trust;

pub use files::{PlainRule, TlsError, TlsFiles};
pub use net::TlsNet;
