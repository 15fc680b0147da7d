//! The I/O of a client connection over gRPC. Corresponds to SOFAJRaft's `GrpcClient`.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use h2::client::{ResponseFuture, SendRequest};
use http::uri::Authority;
use jraft_spi::env::MonoTime;
use jraft_spi::{Endpoint, RaftError};

use super::connection::Connection;
use crate::bolt::{Accepts, Frame, RequestFrame, ResponseFrame, guess_protocol, is_http2_settings};
use crate::convert::ping_frame;
use crate::grpc::{
    BodyReader, Buffers, CallError, FRAME_HEADER_LEN, MAX_HEADER_BYTES, MAX_READ_BYTES, Outgoing,
    Socket, Transfer, WINDOW_BYTES, max_incomplete_bytes, poll_now, request, response,
};
use crate::io::Stream;
use crate::stream_io::Outbound;

/// How often the streams of calls that have timed out are reset.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the stream of a ping stays open. Every other request has its own timeout.
const PING_TIMEOUT: Duration = Duration::from_secs(30);
/// After a read of this size, other tasks run first, so that one server cannot delay the others.
const YIELD_BYTES: usize = 2 << 10;

/// An HTTP/2 connection to a server.
pub(super) struct GrpcChannel {
    socket: Socket,
    http2: h2::client::Connection<Buffers>,
    sender: SendRequest<Bytes>,
    server: Authority,
    outgoing: Outgoing,
    /// The calls in flight, oldest first. Dropping one resets its stream.
    calls: Vec<Call>,
    max_message_len: usize,
}

/// The stream of a request that awaits its response.
struct Call {
    id: i32,
    response_class: Bytes,
    deadline: MonoTime,
    head: ResponseFuture,
    /// Set once `head` has completed.
    body: Option<BodyReader>,
}

impl GrpcChannel {
    /// Starts HTTP/2 on a new connection, and waits until the server has done the same.
    pub(super) async fn open(
        stream: Box<dyn Stream>,
        server: &Endpoint,
        max_message_len: usize,
    ) -> io::Result<Self> {
        let socket = Socket::new(stream);
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_header_list_size(MAX_HEADER_BYTES)
            // Late responses add up towards these two limits for as long as the connection lasts.
            // The size of a read bounds the same memory.
            .max_local_error_reset_streams(None)
            .data_frame_budget(usize::MAX)
            .handshake(socket.buffers());
        let (sender, http2) = handshake.await.map_err(io::Error::other)?;
        let mut channel = Self {
            socket,
            http2,
            sender,
            server: server.to_string().parse().map_err(io::Error::other)?,
            outgoing: Outgoing::new(Accepts::Requests),
            calls: Vec::new(),
            max_message_len,
        };
        channel.poll_http2()?;
        channel.wait_for_settings().await?;
        channel.poll_http2()?;
        Ok(channel)
    }

    async fn wait_for_settings(&mut self) -> io::Result<()> {
        let mut input = Vec::new();
        while input.len() < FRAME_HEADER_LEN {
            // A bolt server closes the connection without sending anything.
            self.transfer().await.map_err(|error| {
                io::Error::other(format!(
                    "the gRPC handshake failed, so the peer may use bolt (see the option \
                     `rpc_protocol`, or `--grpc`): {error}"
                ))
            })?;
            input = self.socket.with_input(|input| input.to_vec());
        }
        if !is_http2_settings(&input) {
            let message = format!("not a gRPC server: received {}", guess_protocol(&input));
            return Err(io::Error::other(message));
        }
        Ok(())
    }

    /// Makes one call before the channel serves its connection. The caller applies the timeout.
    pub(super) async fn call(&mut self, request: &RequestFrame) -> io::Result<ResponseFrame> {
        let mut call = self.start_call(request, MonoTime::ZERO)?;
        loop {
            self.poll_http2()?;
            if let Some(response) = call.response(self.max_message_len, usize::MAX)? {
                return Ok(response);
            }
            self.transfer().await?;
        }
    }

    /// Sends the requests of `connection` and delivers their responses, until an error occurs.
    pub(super) async fn serve(&mut self, connection: &Connection) -> io::Result<Infallible> {
        let env = &connection.shared.env;
        let mut expiry = pin!(env.sleep(EXPIRY_INTERVAL));
        loop {
            self.send_requests(connection)?;
            tokio::select! {
                biased;
                () = &mut expiry, if !self.calls.is_empty() => {
                    let now = connection.now();
                    self.calls.retain(|call| now < call.deadline);
                    self.poll_http2()?;
                    expiry.set(env.sleep(EXPIRY_INTERVAL));
                }
                transfer = self.transfer() => self.handle_transfer(transfer?, connection).await?,
                () = connection.writer_wakeup().notified() => {}
            }
        }
    }

    /// Reads or writes. A server may stop reading until its responses are read, so the client keeps
    /// reading, unless acknowledgements have made its output longer than any request.
    async fn transfer(&mut self) -> io::Result<Transfer> {
        let max_output_len = 2 * self.max_message_len + WINDOW_BYTES as usize;
        let max_read = |output_len| if output_len > max_output_len { 0 } else { MAX_READ_BYTES };
        self.socket.transfer(max_read).await
    }

    async fn handle_transfer(
        &mut self,
        transfer: Transfer,
        connection: &Connection,
    ) -> io::Result<()> {
        connection.record_written(transfer.written);
        if transfer.read > 0 {
            connection.received_bytes.add(transfer.read as u64);
            self.receive_responses(connection)?;
        }
        if transfer.read >= YIELD_BYTES {
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn send_requests(&mut self, connection: &Connection) -> io::Result<()> {
        while self.can_open_stream()?
            && let Some(frame) = self.outgoing.next(connection, &self.socket)
        {
            let request = match frame {
                Frame::Request(request) => request,
                Frame::Heartbeat { id } => ping_frame(id, Bytes::new()),
                _ => unreachable!("a client queues only requests and heartbeats"),
            };
            let call = self.start_call(&request, connection.now())?;
            self.calls.push(call);
            self.poll_http2()?;
        }
        Ok(())
    }

    /// Returns `false` at the server's limit of streams. Fails if the server is shutting down.
    fn can_open_stream(&mut self) -> io::Result<bool> {
        let readiness = poll_now(|context| self.sender.poll_ready(context));
        Ok(readiness.transpose().map_err(io::Error::other)?.is_some())
    }

    fn start_call(&mut self, request: &RequestFrame, now: MonoTime) -> io::Result<Call> {
        let headers = request::encode_head(request, &self.server).map_err(io::Error::other)?;
        let started = self.sender.send_request(headers, /* end_of_stream */ false);
        let (head, mut stream) = started.map_err(io::Error::other)?;
        let sent = self.outgoing.send_body(&mut stream, &request.content, /* is_last */ true);
        sent.map_err(io::Error::other)?;
        Ok(Call {
            id: request.id,
            response_class: response::implied_class(&request.class),
            deadline: now + request.timeout().unwrap_or(PING_TIMEOUT),
            head,
            body: None,
        })
    }

    fn receive_responses(&mut self, connection: &Connection) -> io::Result<()> {
        // Responses that precede the end of the connection are still delivered.
        let mut result = self.poll_http2();
        let mut room = max_incomplete_bytes(self.max_message_len);
        let mut has_progress = false;
        self.calls.retain_mut(|call| {
            let bytes_before = call.received_bytes();
            match call.response(self.max_message_len, room) {
                Ok(None) => {
                    room -= call.received_bytes();
                    has_progress |= call.received_bytes() > bytes_before;
                    return true;
                }
                Ok(Some(response)) => {
                    has_progress |= call.body.is_some();
                    connection.handle_frame(&Frame::Response(response));
                }
                Err(error) => result = Err(error),
            }
            false
        });
        result?;
        // Other frames, such as the PINGs of a proxy, do not show that the server handles calls.
        if has_progress {
            connection.record_data_received(connection.now());
            connection.restart_suspect_timeout();
        }
        self.poll_http2()
    }

    /// Lets `h2` consume all input, and produce its output.
    fn poll_http2(&mut self) -> io::Result<()> {
        match poll_now(|context| Pin::new(&mut self.http2).poll(context)) {
            None => Ok(()),
            Some(Ok(())) => Err(io::Error::other("the server is shutting down")),
            Some(Err(error)) => Err(io::Error::other(error)),
        }
    }
}

impl Call {
    fn received_bytes(&self) -> usize {
        self.body.as_ref().map_or(0, BodyReader::received_bytes)
    }

    /// Returns the response once the stream has ended. Fails if the whole connection has ended.
    /// An incomplete response of more than `room` bytes becomes an error.
    fn response(&mut self, max_len: usize, room: usize) -> io::Result<Option<ResponseFrame>> {
        let (code, message) = match self.read(max_len) {
            Ok(None) if self.received_bytes() > room => {
                (RaftError::EINTERNAL, "too many responses are incomplete".to_owned())
            }
            Ok(response) => return Ok(response),
            Err(CallError::Invalid { message, .. }) => {
                (RaftError::EINTERNAL, format!("invalid gRPC response: {message}"))
            }
            Err(CallError::Stream(error)) if !error.is_reset() => {
                return Err(io::Error::other(error));
            }
            // Only this reason guarantees that the request had no effect.
            Err(CallError::Stream(error)) if error.reason() == Some(Reason::REFUSED_STREAM) => {
                (RaftError::EBUSY, "the server has too many open streams; retry later".to_owned())
            }
            Err(CallError::Stream(error)) => {
                let message = format!(
                    "the call was reset ({error}); SOFAJRaft does so after a timeout, or if a \
                     request exceeds its `jraft.grpc.max_inbound_message_size.bytes`"
                );
                (RaftError::EINTERNAL, message)
            }
        };
        Ok(Some(response::error_frame(self.id, code.number(), message)))
    }

    fn read(&mut self, max_len: usize) -> Result<Option<ResponseFrame>, CallError> {
        // gRPC has no informational (1xx) responses, and `h2` would buffer them without a limit.
        if self.body.is_none()
            && let Some(Some(Ok(head))) = poll_now(|context| self.head.poll_informational(context))
        {
            return Err(CallError::malformed(format!("HTTP status {}", head.status())));
        }
        if self.body.is_none()
            && let Some(response) = poll_now(|context| Pin::new(&mut self.head).poll(context))
        {
            let (head, stream) = response?.into_parts();
            let body = self.body.insert(BodyReader::new(stream, max_len));
            if response::has_status(&head.headers) {
                return response::decode(self.id, &self.response_class, body, &head.headers)
                    .map(Some);
            }
            if !head.status.is_success() {
                return Err(CallError::malformed(format!("HTTP status {}", head.status)));
            }
        }
        let Some(body) = &mut self.body else { return Ok(None) };
        let Some(trailers) = body.read()? else {
            body.release_window();
            return Ok(None);
        };
        response::decode(self.id, &self.response_class, body, &trailers).map(Some)
    }
}
