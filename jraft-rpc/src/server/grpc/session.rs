//! The calls of one gRPC connection, from their headers to their responses.
//!
//! A SOFAJRaft leader interleaves the bodies of its pipelined requests, so a small one may complete
//! before an earlier large one. All bodies are read as they arrive, and the requests are dispatched
//! in the order of their streams. The test `server_dispatches_in_stream_order` checks this.
//!
//! Backpressure uses the flow control of HTTP/2. Unlike with bolt, reading continues, because
//! responses may be waiting for the client's window updates.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{HeaderMap, Request};
use jraft_spi::{RaftError, Status};

use super::stream_limit::StreamLimit;
use crate::bolt::{Accepts, Class, Frame, RequestFrame};
use crate::grpc::response::{self, Outcome};
use crate::grpc::{
    BodyReader, Buffers, CallError, Code, FrameLimits, Outgoing, Socket, Transfer,
    max_incomplete_bytes, poll_now, request,
};
use crate::server::connection::Connection;
use crate::server::dispatch::{RequestHead, Route, dispatch, reject, route};
use crate::server::metrics::BadRequest;
use crate::server::progress::FrameProgress;
use crate::server::response::ReplyTo;
use crate::stream_io::Outbound;

/// A client also resets the calls that time out while this process is paused, so the limit is high.
pub(super) const MAX_CONSECUTIVE_RESETS: usize = 1024;

/// The HTTP/2 state of a connection.
pub(super) struct Session<'a> {
    connection: &'a Arc<Connection>,
    http2: h2::server::Connection<Buffers, Bytes>,
    frame_limits: FrameLimits,
    stream_limit: StreamLimit,
    /// The calls that are not dispatched yet, in the order of their streams.
    incoming: VecDeque<Incoming>,
    /// The sum of their declared lengths.
    incoming_bytes: usize,
    /// The bytes that have been read since a request was last dispatched.
    progress_bytes: usize,
    /// The calls whose response will appear in the connection's queue, by stream ID.
    responders: BTreeMap<i32, Responder>,
    outgoing: Outgoing,
    /// The calls that the client has reset before their dispatch, since one was last dispatched.
    consecutive_resets: usize,
}

/// A call whose body is arriving, or that waits to be dispatched.
struct Incoming {
    request: RequestFrame,
    body: BodyReader,
    stream: SendResponse<Bytes>,
    /// Set once the request has been accepted, which needs its length.
    route: Option<Route>,
    /// What it has added to `incoming_bytes`.
    accepted_bytes: usize,
    is_complete: bool,
}

/// The stream on which a response is sent.
struct Responder {
    /// `None` for a request of the application.
    request_class: Option<Class>,
    stream: SendResponse<Bytes>,
}

/// Why a call is not dispatched.
enum Dropped {
    /// Its error response is in the connection's queue.
    Rejected,
    Failed(CallError),
}

impl From<CallError> for Dropped {
    fn from(error: CallError) -> Self {
        Self::Failed(error)
    }
}

impl<'a> Session<'a> {
    pub(super) fn new(
        connection: &'a Arc<Connection>,
        http2: h2::server::Connection<Buffers, Bytes>,
    ) -> Self {
        Self {
            connection,
            http2,
            stream_limit: StreamLimit::new(&connection.context.limits.stream_memory),
            frame_limits: FrameLimits::default(),
            incoming: VecDeque::new(),
            incoming_bytes: 0,
            progress_bytes: 0,
            responders: BTreeMap::new(),
            outgoing: Outgoing::new(Accepts::Responses),
            consecutive_resets: 0,
        }
    }

    /// Serves the connection until an error occurs. A protocol error has the kind `InvalidData`.
    pub(super) async fn run(&mut self, socket: &mut Socket) -> io::Result<Infallible> {
        let connection = self.connection;
        self.poll_http2()?;
        loop {
            self.send_responses(socket)?;
            let stream_limit = &mut self.stream_limit;
            let max_read = |output_len| {
                // Any input can cause output, so a client that does not read must not send.
                if output_len > 0 {
                    return 0;
                }
                stream_limit.start_read(connection.state.lock().is_member())
            };
            tokio::select! {
                biased;
                () = connection.capacity_available.notified() => self.receive_requests()?,
                transfer = socket.transfer(max_read) => self.handle_transfer(transfer?, socket).await?,
                () = connection.writer_wakeup().notified(), if self.outgoing.is_ready() => {}
            }
        }
    }

    async fn handle_transfer(&mut self, transfer: Transfer, socket: &mut Socket) -> io::Result<()> {
        self.connection.record_written(transfer.written);
        if transfer.read == 0 {
            return Ok(());
        }
        self.connection.context.metrics.received_bytes.add(transfer.read as u64);
        self.progress_bytes += transfer.read;
        if let Err(error) = socket.with_input(|input| self.frame_limits.apply(input)) {
            self.go_away();
            return Err(error);
        }
        self.receive_requests()?;
        self.connection.charge_turn(transfer.read).await;
        Ok(())
    }

    /// Queues a GOAWAY frame for a client that has exceeded a limit.
    fn go_away(&mut self) {
        self.http2.abrupt_shutdown(Reason::ENHANCE_YOUR_CALM);
        drop(self.poll_http2());
    }

    /// Processes the input, and dispatches the requests that are complete and next in order.
    fn receive_requests(&mut self) -> io::Result<()> {
        self.accept_streams()?;
        // Each call moves from the front of the queue to its end, unless it leaves the queue.
        let mut is_first = true;
        for _ in 0..self.incoming.len() {
            let mut call = self.incoming.pop_front().expect("the loop counts the calls");
            match self.read_body(&mut call) {
                Ok(()) if call.is_complete && is_first && self.has_capacity() => {
                    self.dispatch(call)
                }
                Ok(()) => {
                    is_first = false;
                    self.incoming.push_back(call);
                }
                Err(reason) => self.drop_call(call, reason),
            }
        }

        self.check_resets()?;

        let is_waiting_for_client = self.has_capacity() && !self.incoming.is_empty();
        if is_waiting_for_client {
            self.incoming.iter_mut().for_each(|call| call.body.release_window());
            let now = self.connection.context.env.clock.now();
            self.connection.state.lock().progress.record(now, self.progress_bytes.max(1));
        } else {
            self.restart_progress();
        }
        self.charge_memory();
        self.poll_http2()
    }

    /// Closes the connection of a client that only opens and resets streams.
    fn check_resets(&mut self) -> io::Result<()> {
        if self.consecutive_resets <= MAX_CONSECUTIVE_RESETS {
            return Ok(());
        }
        self.go_away();
        Err(io::Error::new(io::ErrorKind::InvalidData, "the client has reset too many streams"))
    }

    fn accept_streams(&mut self) -> io::Result<()> {
        // `h2` does not count streams that were reset, although their responses may be queued.
        let max_count =
            2 * self.connection.context.options.max_open_requests_per_connection as usize;
        let mut count = self.incoming.len() + self.responders.len();
        while let Some(accepted) = poll_now(|context| self.http2.poll_accept(context)) {
            let (request, mut stream) =
                accepted.ok_or_else(closed_by_client)?.map_err(http2_error)?;
            count += 1;
            if count <= max_count && self.stream_limit.allows(count) {
                self.open_call(request, stream);
            } else {
                let reason = "this client has too many open streams";
                self.connection.report_bad_request(BadRequest::Busy, "rejected a request", reason);
                stream.send_reset(Reason::REFUSED_STREAM);
            }
        }
        Ok(())
    }

    fn open_call(&mut self, head: Request<RecvStream>, stream: SendResponse<Bytes>) {
        let id = stream.stream_id().as_u32().cast_signed();
        match request::decode_head(&head, id) {
            Ok(request) => self.incoming.push_back(Incoming {
                request,
                body: BodyReader::new(
                    head.into_body(),
                    self.connection.context.options.frame_limit(),
                ),
                stream,
                route: None,
                accepted_bytes: 0,
                is_complete: false,
            }),
            Err(error) => self.fail(stream, error),
        }
    }

    fn read_body(&mut self, call: &mut Incoming) -> Result<(), Dropped> {
        if let Some(reset) = poll_now(|context| call.stream.poll_reset(context)) {
            let error = reset.map_or_else(|error| error, h2::Error::from);
            return Err(CallError::Stream(error).into());
        }
        if call.is_complete {
            return Ok(());
        }
        call.is_complete = call.body.read()?.is_some();
        if call.route.is_none()
            && let Some(len) = call.body.message_len()
        {
            call.route = Some(self.route(&call.request, len).ok_or(Dropped::Rejected)?);
            call.body.reserve_message(len);
            call.accepted_bytes = len;
            self.incoming_bytes += len;
        }
        if call.is_complete {
            request::set_content(&mut call.request, call.body.take_message()?)?;
        }
        Ok(())
    }

    /// Returns the handler of a request with a message of `len` bytes, or rejects the request.
    fn route(&self, request: &RequestFrame, len: usize) -> Option<Route> {
        let reply_to = ReplyTo::for_request(request);
        let max_bytes = max_incomplete_bytes(self.connection.context.options.frame_limit());
        if self.incoming_bytes + len > max_bytes {
            let reason = "too many requests are incomplete on this connection; retry later";
            let status = Status::new(RaftError::EBUSY, reason);
            reject(self.connection, reply_to, &request.class, BadRequest::Busy, status);
            return None;
        }
        self.charge_memory();
        route(self.connection, &RequestHead { reply_to, class: &request.class, body_len: len })
    }

    fn dispatch(&mut self, call: Incoming) {
        self.incoming_bytes -= call.accepted_bytes;
        self.consecutive_resets = 0;
        self.restart_progress();
        self.await_response(&call.request, call.stream);
        let route = call.route.expect("a complete request has been accepted");
        dispatch(self.connection, route, call.request);
    }

    fn drop_call(&mut self, call: Incoming, reason: Dropped) {
        self.incoming_bytes -= call.accepted_bytes;
        match reason {
            Dropped::Rejected => self.await_response(&call.request, call.stream),
            Dropped::Failed(CallError::Stream(_)) => self.consecutive_resets += 1,
            Dropped::Failed(error) => self.fail(call.stream, error),
        }
    }

    fn await_response(&mut self, request: &RequestFrame, stream: SendResponse<Bytes>) {
        let request_class = Class::find(&request.class);
        self.responders.insert(request.id, Responder { request_class, stream });
    }

    /// Reports an invalid call, and ends it with an error status. A reset needs no response.
    fn fail(&mut self, stream: SendResponse<Bytes>, error: CallError) {
        let CallError::Invalid { code, message } = error else { return };
        let is_too_large = code == Code::ResourceExhausted;
        let kind = if is_too_large { BadRequest::TooLarge } else { BadRequest::Malformed };
        self.connection.report_bad_request(kind, "rejected a request", &message);
        drop(self.respond(stream, Outcome::failure(code, &message)));
    }

    /// Moves responses from the connection's queue to the buffer of `socket`.
    pub(super) fn send_responses(&mut self, socket: &Socket) -> io::Result<()> {
        while let Some(frame) = self.outgoing.next(&**self.connection, socket) {
            let Frame::Response(response) = frame else {
                unreachable!("a gRPC client sends no bolt heartbeats");
            };
            let Responder { request_class, stream } =
                self.responders.remove(&response.id).expect("each request has one response");
            drop(self.respond(stream, Outcome::new(request_class, response)));
            self.poll_http2()?;
        }
        Ok(())
    }

    /// Ends a call. Fails if the client has reset its stream, and so no longer needs the response.
    fn respond(
        &mut self,
        mut stream: SendResponse<Bytes>,
        outcome: Outcome,
    ) -> Result<(), h2::Error> {
        match outcome {
            Outcome::Failure(headers) => {
                let head = response::encode_head(headers);
                stream.send_response(head, /* end_of_stream */ true).map(drop)
            }
            Outcome::Success { content, trailers } => {
                let head = response::encode_head(HeaderMap::new());
                let mut body = stream.send_response(head, /* end_of_stream */ false)?;
                self.outgoing.send_body(&mut body, &content, /* is_last */ false)?;
                body.send_trailers(trailers)
            }
        }
    }

    /// Lets `h2` produce its output.
    fn poll_http2(&mut self) -> io::Result<()> {
        match poll_now(|context| self.http2.poll_closed(context)) {
            None => Ok(()),
            Some(Ok(())) => Err(closed_by_client()),
            Some(Err(error)) => Err(http2_error(error)),
        }
    }

    fn has_capacity(&self) -> bool {
        self.connection.has_capacity.load(Ordering::Acquire)
    }

    fn charge_memory(&self) {
        self.connection.with_state(|state| state.accepted_bytes = self.incoming_bytes);
    }

    /// Restarts the detection of a stalled client.
    fn restart_progress(&mut self) {
        self.progress_bytes = 0;
        self.connection.state.lock().progress = FrameProgress::default();
    }
}

fn closed_by_client() -> io::Error {
    io::Error::other("connection closed by peer")
}

fn http2_error(error: h2::Error) -> io::Error {
    let kind = if error.is_remote() { io::ErrorKind::Other } else { io::ErrorKind::InvalidData };
    io::Error::new(kind, format!("HTTP/2 {error}"))
}
