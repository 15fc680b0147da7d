//! The RPC transport of jraft: a client and a server for bolt, SOFAJRaft's wire protocol.
//!
//! Applications get this crate through `jraft-core` and rarely use it directly.
//!
//! - [`BoltRpcFactory`] creates the clients and servers of a node.
//! - [`bolt`] defines the frame format, with a codec for tools and proxies.
//! - [`io`] abstracts the network: [`io::TcpNet`] for production and [`io::PipeNet`] for tests.
//!   With the feature `tls`, `io::tls` adds mutual TLS to either.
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
//!   [`RpcOptions`](jraft_spi::RpcOptions).
//! - Transport errors carry a status code, but no serialized Java exception.
//! - Invalid entries are rejected with `EINVAL`, whereas a SOFAJRaft follower sends no response.

#![warn(missing_debug_implementations)]
#![forbid(unsafe_code)]

pub mod bolt;
mod client;
#[doc(hidden)]
pub mod convert;
mod factory;
pub mod io;
mod log_limit;
mod observed_addrs;
mod out_queue;
mod server;
mod stream_io;

pub use factory::BoltRpcFactory;
#[doc(hidden)]
pub use observed_addrs::ObservedAddrs;
