//! The frame format of bolt V1, SOFAJRaft's RPC protocol. This module performs no I/O.
//!
//! A frame consists of a fixed-size header, a Java class name, a variable-length section that bolt
//! also calls a header, and the content. [`BoltCodec`] turns a connection into a stream of
//! [`Frame`]s, for tools, proxies and tests:
//!
//! ```
//! use futures_util::{SinkExt, StreamExt};
//! use jraft_rpc::bolt::{Accepts, BoltCodec, Frame};
//! use tokio_util::codec::Framed;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> std::io::Result<()> {
//! // To connect to a node, use a `TcpStream` instead.
//! let (client_io, server_io) = tokio::io::duplex(1024);
//! let max_content = 64 << 20; // bytes per frame
//! let mut client = Framed::new(client_io, BoltCodec::new(Accepts::Responses, max_content));
//! let mut server = Framed::new(server_io, BoltCodec::new(Accepts::Requests, max_content));
//!
//! client.send(Frame::Heartbeat { id: 7 }).await?;
//! while let Some(Ok(Frame::Heartbeat { id })) = server.next().await {
//!     server.send(Frame::HeartbeatAck { id }).await?;
//! #   break;
//! }
//! assert_eq!(client.next().await.unwrap()?, Frame::HeartbeatAck { id: 7 });
//! # Ok(())
//! # }
//! ```

mod class_names;
mod codec;
mod error;
mod fixed_header;
mod frame;
mod status;

pub use class_names::Class;
pub use codec::BoltCodec;
pub use error::FrameError;
pub use frame::{Accepts, Frame, RequestFrame, ResponseFrame};
pub use status::ResponseStatus;

pub(crate) use codec::{MIN_RESERVE_BYTES, reserve_for_read, split_frame};
#[cfg(any(feature = "grpc", feature = "tls"))]
pub(crate) use error::guess_protocol;
#[cfg(feature = "grpc")]
pub(crate) use error::is_http2_settings;
pub(crate) use error::is_tls_handshake;
pub(crate) use fixed_header::{CODEC_HESSIAN, FixedHeader, FrameKind, MAX_PART_LEN};
