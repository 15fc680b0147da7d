//! The bolt transport of jraft: frames, client and server, compatible with SOFAJRaft.
//!
//! [`BoltRpcFactory`] is what a node gets. Below it, [`bolt`] is the frame format without I/O, with a codec for tools and
//! proxies, [`convert`] the step between messages and bytes, [`io`] the seam to the network: [`io::TcpNet`] in production,
//! [`io::PipeNet`] in tests. With the feature `tls`, `io::tls` encrypts any of them.
//!
//! Where it differs from the reference, on purpose:
//! - A port is opened on the address of its endpoint, not on all ([`io::TcpNet`]).
//! - A client has two connections to an endpoint, so that heartbeats and votes do not wait behind entries.
//! - A member whose name leads to an old address is looked for where it calls from ([`ObservedAddrs`]).
//! - Only protocol V1 is spoken, as by every SOFAJRaft node; V2 closes the connection.
//! - Frames, queues, connections and open requests have limits ([`RpcOptions`](jraft_spi::RpcOptions) and constants).
//! - Failures of bolt itself carry a status and no Java exception.
//! - Entries that make a Java follower fall silent are answered with EINVAL.
//! - Pings are answered here; the node does not see them.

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
