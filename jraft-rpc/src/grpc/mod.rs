//! SOFAJRaft's gRPC protocol (`rpc-grpc-impl`): unary calls over plaintext HTTP/2.
//!
//! gRPC carries the same protobuf messages as bolt. The client and the server therefore keep
//! working with bolt frames, and translate them at the socket, in `client::grpc` and
//! `server::grpc`. Timeouts, reconnection, the order of responses, limits and metrics exist only
//! once.
//!
//! | bolt | gRPC |
//! | - | - |
//! | request ID | HTTP/2 stream |
//! | class of a request | path `/CLASS/_call` |
//! | class of a response | implied by the request, or the trailer `jraft-class` |
//! | heartbeat | `PingRequest`, because Java closes a connection at the third HTTP/2 PING |
//! | header of AppendEntries | the first three fields of the message |
//! | header of a ping | the header `jraft-member` |
//! | error of a Raft request | field 99 of the usual response |
//! | error of an application's request | status `UNKNOWN`, and the header `jraft-error-code` |
//! | no processor | status `UNIMPLEMENTED` |

mod body;
mod error;
mod frame_limits;
mod outgoing;
pub(crate) mod request;
pub(crate) mod response;
mod socket;

pub(crate) use body::BodyReader;
pub(crate) use error::{CallError, Code};
pub(crate) use frame_limits::{FRAME_HEADER_LEN, FrameLimits};
pub(crate) use outgoing::Outgoing;
pub(crate) use socket::{Buffers, Socket, Transfer, poll_now};

/// The flow control window of a connection, and of each stream. It allows 130 MB/s at a round trip
/// time of 30 ms.
pub(crate) const WINDOW_BYTES: u32 = 4 << 20;
/// The maximum size of the headers of a request or response, which is also the default of gRPC.
pub(crate) const MAX_HEADER_BYTES: u32 = 8 << 10;
/// The most bytes that one read takes from the socket.
pub(crate) const MAX_READ_BYTES: usize = 64 << 10;

const GRPC_CONTENT_TYPE: &str = "application/grpc";

/// Returns the most bytes that the incomplete messages of one connection may have. A peer that
/// sends one body after the other stays below this, because of its window.
pub(crate) const fn max_incomplete_bytes(max_message_len: usize) -> usize {
    2 * (max_message_len + WINDOW_BYTES as usize)
}
