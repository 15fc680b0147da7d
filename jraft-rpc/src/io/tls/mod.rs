//! Mutual TLS on top of any [`Net`](super::Net).
//!
//! [`TlsFiles`] specifies a secret or the certificate files, and lists the certificate names of
//! each role. [`TlsNet`] applies that configuration, reloads the files when they change,
//! and closes connections that are no longer authorized. Each port's handshakes may use at most a
//! fifth of the event loop's time, so that a flood of handshakes does not delay heartbeats.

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
mod secret;
mod shared;
mod trust;

pub use files::{PlaintextPolicy, TlsError, TlsFiles};
pub use net::{PortKind, TlsNet};
pub use provider::install_tls_provider;
pub use secret::{Role, Secrets};
