//! Reads the requests of one client, starts its commands, and writes the replies.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::pipeline::Pipeline;
use super::server::Server;
use super::session::Session;
use crate::command::{self, Command};
use crate::memory::Charge;
use crate::resp::{Decoder, Reply};
use crate::unix_ms;

/// The size of one read from the socket.
const READ_BYTES: usize = 16 << 10;
/// The buffers that a connection may use before it has authenticated, or if the budget is used up.
const BASIC_BUFFER_BYTES: usize = 4 * READ_BYTES;
/// No command starts while this much is unsent. Many clients send a whole pipeline before they read
/// any reply, so it must be large.
const MAX_UNSENT_BYTES: usize = 32 << 20;
/// The approximate memory of a queued command, and of each argument apart from its content.
const COMMAND_OVERHEAD: usize = 256;
const ARGUMENT_OVERHEAD: usize = 64;
/// How long a client may take to authenticate, and to transfer `MIN_PROGRESS_BYTES` while it
/// occupies large buffers.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_PROGRESS_BYTES: usize = 64 << 10;
/// How long input is discarded before closing. Unread input would reset the connection, and the
/// client might not see the last reply.
const LINGER: Duration = Duration::from_secs(1);

struct Connection<'a> {
    server: &'a Server,
    session: Session,
    decoder: Decoder,
    input: BytesMut,
    output: BytesMut,
    /// Covers `decoder`, `input` and `output`.
    buffers: Charge,
    pipeline: Pipeline<'a>,
    /// A command that waits for a conflicting one in the pipeline.
    held: Option<(Command, Charge)>,
    /// Whether the connection closes after the pending replies.
    is_closing: bool,
    /// While the server waits for the client: the deadline, and the bytes transferred towards it.
    progress: Option<(Instant, usize)>,
}

/// Serves a client until it disconnects, violates a limit, or `stopping` becomes true.
pub(super) async fn run(
    server: &Server,
    mut socket: TcpStream,
    id: i64,
    mut stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    // Frees the connections of clients whose machine is gone.
    rustix::net::sockopt::set_socket_keepalive(&socket, true)?;
    let (mut reader, mut writer) = socket.split();
    let mut stop = pin!(async { drop(stopping.wait_for(|is_stopping| *is_stopping).await) });
    let mut this = Connection::new(server, id);
    let login_deadline = Instant::now() + STALL_TIMEOUT;
    loop {
        let needs_input = this.start_commands();
        if this.is_closing && this.pipeline.is_empty() && this.output.is_empty() {
            break;
        }
        let deadline = match this.session.is_authenticated {
            true => this.stall_deadline(needs_input),
            false => Some(login_deadline),
        };
        let Connection { input, output, pipeline, is_closing, .. } = &mut this;
        tokio::select! {
            biased;
            // Takes all replies that are ready, so that they share a write.
            (first, protocol) = poll_fn(|context| pipeline.poll_reply(context)), if output.len() < MAX_UNSENT_BYTES => {
                first.encode(protocol, output);
                this.encode_ready_replies().await;
            }
            written = writer.write_buf(output), if !output.is_empty() => this.record_progress(written?),
            () = &mut stop, if !*is_closing => *is_closing = true,
            read = reader.read_buf(input), if needs_input => match read? {
                0 => *is_closing = true,
                len => this.record_progress(len),
            },
            () = async { sleep_until(deadline.unwrap_or(login_deadline)).await }, if deadline.is_some() => {
                if !this.may_stall(needs_input) {
                    return Ok(());
                }
                // Check again later, because memory may become scarce.
                this.progress = None;
            }
        }
    }
    drop(this);
    writer.shutdown().await?;
    drop(timeout(LINGER, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await);
    Ok(())
}

impl<'a> Connection<'a> {
    fn new(server: &'a Server, id: i64) -> Self {
        Self {
            server,
            session: Session::new(server, id),
            decoder: Decoder::default(),
            input: BytesMut::new(),
            output: BytesMut::new(),
            buffers: server.budget.charge(0),
            pipeline: Pipeline::new(),
            held: None,
            is_closing: false,
            progress: None,
        }
    }

    /// Starts as many commands as the limits allow. Returns whether it ran out of input.
    fn start_commands(&mut self) -> bool {
        let mut needs_input = false;
        while !self.is_closing && !needs_input && self.has_room() {
            if let Some((command, charge)) = self.held.take() {
                self.start(command, charge);
                if self.held.is_some() {
                    break;
                }
                continue;
            }
            match self.decoder.decode(&mut self.input) {
                Ok(Some(request)) => self.parse(request),
                Ok(None) => needs_input = true,
                Err(error) => self.close_with(Reply::error(error)),
            }
        }
        self.resize_buffers(needs_input);
        needs_input && !self.is_closing
    }

    fn has_room(&self) -> bool {
        let is_idle = self.pipeline.is_empty() && self.output.is_empty();
        let max_unsent =
            if self.session.is_authenticated { MAX_UNSENT_BYTES } else { BASIC_BUFFER_BYTES };
        is_idle
            || self.pipeline.has_room()
                && self.output.len() < max_unsent
                && !self.server.budget.is_scarce()
    }

    fn parse(&mut self, request: Vec<Bytes>) {
        // A web page can make a browser send an HTTP request with commands in its body.
        let is_http = |name: &Bytes| {
            name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
        };
        if request.first().is_some_and(is_http) {
            return self.close_with(Reply::error("this is not an HTTP server"));
        }
        let bytes: usize = request.iter().map(|word| word.len() + ARGUMENT_OVERHEAD).sum();
        let charge = self.server.budget.charge(COMMAND_OVERHEAD + bytes);
        let command = self
            .session
            .reject_transaction(&request)
            .and_then(|()| command::parse(request, unix_ms()));
        self.start(command.unwrap_or_else(Command::Constant), charge);
    }

    fn start(&mut self, command: Command, charge: Charge) {
        let reply = match (command, self.session.check_authenticated(), self.server.router()) {
            (Command::Session(command), ..) => {
                self.is_closing = command == command::Session::Quit;
                self.session.execute(self.server, command).unwrap_or_else(|error| error)
            }
            (_, Err(error), _) => error,
            (_, _, None) => {
                Reply::Error("LOADING this machine is starting, or waits for `cluster init`".into())
            }
            (command, ..) if self.pipeline.conflicts_with(&command) => {
                return self.held = Some((command, charge));
            }
            (command, _, Some(router)) => {
                return self.pipeline.start(
                    self.server,
                    router,
                    command,
                    charge,
                    self.session.protocol,
                );
            }
        };
        self.pipeline.push_reply(reply, charge, self.session.protocol);
    }

    fn close_with(&mut self, error: Reply) {
        self.pipeline.push_reply(error, self.server.budget.charge(0), self.session.protocol);
        (self.decoder, self.input, self.is_closing) = (Decoder::default(), BytesMut::new(), true);
    }

    async fn encode_ready_replies(&mut self) {
        poll_fn(|context| {
            while self.output.len() < MAX_UNSENT_BYTES
                && let Poll::Ready((reply, protocol)) = self.pipeline.poll_reply(context)
            {
                reply.encode(protocol, &mut self.output);
            }
            Poll::Ready(())
        })
        .await;
    }

    /// Frees large buffers that are no longer needed, and makes room for input if the limits allow.
    fn resize_buffers(&mut self, needs_input: bool) {
        shrink(&mut self.input);
        shrink(&mut self.output);
        if self.awaits_large_request(needs_input) {
            if !self.session.is_authenticated {
                self.close_with(Reply::error("Protocol error: unauthenticated request too large"));
            } else if self.server.budget.is_exhausted() {
                self.close_with(Reply::Error("OOM there is no memory for this request".into()));
            }
        }
        if needs_input && self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        self.buffers.set(self.request_bytes() + self.output.len());
    }

    /// Returns the memory of the requests that have not started.
    fn request_bytes(&self) -> usize {
        self.input.len() + self.decoder.size()
    }

    fn awaits_large_request(&self, needs_input: bool) -> bool {
        needs_input && self.request_bytes() > BASIC_BUFFER_BYTES
    }

    /// Returns when the client counts as stalled, if the server is waiting for it.
    fn stall_deadline(&mut self, needs_input: bool) -> Option<Instant> {
        let is_waiting = self.awaits_large_request(needs_input) || !self.output.is_empty();
        let start = || (Instant::now() + STALL_TIMEOUT, 0);
        self.progress = is_waiting.then(|| self.progress.unwrap_or_else(start));
        self.progress.map(|(deadline, _)| deadline)
    }

    fn record_progress(&mut self, bytes: usize) {
        let progress = self.progress.map(|(deadline, total)| (deadline, total + bytes));
        self.progress = progress.filter(|(_, total)| *total < MIN_PROGRESS_BYTES);
    }

    /// Returns whether a stalled client stays connected. It may delay reading its replies, as long
    /// as that affects no other client.
    fn may_stall(&self, needs_input: bool) -> bool {
        self.session.is_authenticated
            && !self.awaits_large_request(needs_input)
            && self.output.len() < MAX_UNSENT_BYTES
            && !self.is_closing
            && !self.server.budget.is_scarce()
    }
}

/// Moves the content of `buffer` to a new allocation if it uses only a small part of a large one.
/// The budget counts only the content.
fn shrink(buffer: &mut BytesMut) {
    // `try_reclaim` succeeds if the allocation has that much unused space.
    if buffer.try_reclaim(BASIC_BUFFER_BYTES.max(2 * buffer.len())) {
        *buffer = BytesMut::from(&buffer[..]);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

    #[test]
    fn small_remainder_does_not_keep_large_allocation() {
        for remainder in [0, 1, 100_000] {
            let mut buffer = BytesMut::zeroed(1 << 20);
            buffer.advance((1 << 20) - remainder);
            shrink(&mut buffer);
            assert_eq!(buffer.len(), remainder);
            assert!(!buffer.try_reclaim(BASIC_BUFFER_BYTES), "{remainder}");
        }
    }
}
