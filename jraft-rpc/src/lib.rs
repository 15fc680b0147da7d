//! The RPC transport of jraft: a client and a server for bolt, SOFAJRaft's wire protocol. With
//! the feature `grpc`, the same client and server can use SOFAJRaft's gRPC protocol instead.
//!
//! Applications use this crate through `jraft-core`, which re-exports the TLS settings and the
//! traits for a custom network. It has no stable API of its own.
//!
//! # Differences from SOFAJRaft
//!
//! - A server binds only the address of its endpoint, not all interfaces.
//! - A client opens up to three connections per endpoint, so that heartbeats and votes, entries,
//!   and application requests do not queue behind each other. All groups share them.
//! - If a member's DNS record is stale, the client also tries the IP address from which that member
//!   has sent vote requests.
//! - Only protocol V1 is supported, which all SOFAJRaft nodes use. A V2 frame closes the
//!   connection.
//! - Frames, queues, connections and requests in flight are bounded. See
//!   [`RuntimeOptions`](jraft_spi::RuntimeOptions).
//! - Transport errors carry a status code, but no serialized Java exception.
//! - Invalid entries are rejected with `EINVAL`, whereas a SOFAJRaft follower sends no response.

#![warn(missing_debug_implementations)]
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod bolt;
mod client;
#[doc(hidden)]
pub mod convert;
mod factory;
#[cfg(feature = "grpc")]
mod grpc;
mod io;
mod member_names;
mod observed_addrs;
mod out_queue;
mod server;
mod stream_io;

#[cfg(feature = "tls")]
pub use io::tls::{PlaintextPolicy, TlsFiles};
pub use io::{Accept, Accepted, Net, Stream, TcpNet};

/// What the other jraft crates and their tests need. Not a stable API.
#[doc(hidden)]
pub mod internal {
    pub use crate::factory::{BoltRpcFactory, PortCheck};
    #[cfg(feature = "tls")]
    pub use crate::io::tls::{PortKind, Role, Secrets, TlsError, TlsNet, install_tls_provider};
    pub use crate::io::{
        Acceptor, Authenticated, HostCheck, PeerIdentity, PendingConnections, PendingSlot, PipeNet,
    };
    pub use crate::member_names::MemberNames;
    pub use crate::observed_addrs::ObservedAddrs;
}
