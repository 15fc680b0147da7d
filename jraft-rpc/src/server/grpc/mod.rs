//! The I/O of an accepted connection over gRPC. Corresponds to SOFAJRaft's `GrpcServer`.
//!
//! `session` turns streams into requests and responses into streams, and `stream_limit` bounds the
//! memory of the streams themselves.

mod session;
mod stream_limit;

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;

use self::session::{MAX_CONSECUTIVE_RESETS, Session};
use super::connection::Connection;
use super::metrics::BadRequest;
use crate::bolt::guess_protocol;
use crate::grpc::{Buffers, MAX_HEADER_BYTES, Socket, WINDOW_BYTES, poll_now};
use crate::io::Stream;

/// How many streams `h2` remembers after it has reset them.
const REMEMBERED_RESETS: usize = 4;
/// The memory that `h2` may need for tiny DATA frames of one read.
const DATA_FRAME_BYTES: usize = 32 << 10;
/// The length of the text that precedes the first frame of a client.
const PREFACE_LEN: usize = 24;

/// Serves requests until the connection ends, and returns the reason.
pub(super) async fn serve(
    connection: &Arc<Connection>,
    stream: Box<dyn Stream>,
    admission: impl Future<Output = ()>,
) -> String {
    let mut socket = Socket::new(stream);
    let mut session = None;
    let run = async {
        let http2 = handshake(connection, &mut socket).await?;
        admission.await;
        session.insert(Session::new(connection, http2)).run(&mut socket).await
    };
    let reason = tokio::select! {
        biased;
        () = connection.stop_signal.notified() => connection.stop_reason().to_owned(),
        result = run => {
            let Err(error) = result;
            let reason = error.to_string();
            if error.kind() == io::ErrorKind::InvalidData {
                connection.report_bad_request(BadRequest::Malformed, "closed a connection", &reason);
            }
            reason
        }
        reason = connection.enforce_timeouts() => reason,
    };
    // Flush the queued responses if that does not block.
    if let Some(session) = &mut session {
        drop(session.send_responses(&socket));
    }
    socket.try_close();
    reason
}

/// Sends the settings, by which a bolt client also recognizes gRPC, and reads the client's preface.
async fn handshake(
    connection: &Connection,
    socket: &mut Socket,
) -> io::Result<h2::server::Connection<Buffers, Bytes>> {
    let mut handshake = h2::server::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_concurrent_streams(connection.context.options.max_open_requests_per_connection)
        .max_pending_accept_reset_streams(MAX_CONSECUTIVE_RESETS)
        .max_concurrent_reset_streams(REMEMBERED_RESETS)
        // The remaining frames of rejected requests would add up towards this limit for as long as
        // the connection lasts. Resets cannot pile up, because reading pauses until they are sent.
        .max_local_error_reset_streams(None)
        .data_frame_budget(DATA_FRAME_BYTES)
        .handshake(socket.buffers());
    let mut missing_bytes = PREFACE_LEN;
    loop {
        let input = socket.with_input(|input| input.to_vec());
        match poll_now(|context| Pin::new(&mut handshake).poll(context)) {
            Some(Ok(http2)) => return Ok(http2),
            Some(Err(_)) => {
                let message = format!(
                    "this port uses gRPC (see the option `rpc_protocol`), but received {}",
                    guess_protocol(&input)
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            None => missing_bytes -= socket.transfer(|_| missing_bytes).await?.read,
        }
    }
}
