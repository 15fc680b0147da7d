//! Reads the requests of one client, starts its commands, and writes the replies.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::pipeline::{Pipeline, Received};
use super::server::Server;
use super::session::Session;
use super::shards::OPERATION_BYTES;
use super::transaction::Transaction;
use crate::command::{self, Command, Spec};
use crate::memory::{Account, Charge};
use crate::resp::{Decoder, Reply};
use crate::unix_ms;

/// The size of one read from the socket.
const READ_BYTES: usize = 16 << 10;
/// The buffers that a connection may use before it has authenticated, or if the budget is used up.
const BASIC_BUFFER_BYTES: usize = 4 * READ_BYTES;
/// No command starts while this much is unsent. Many clients send a whole pipeline before they read
/// any reply, so it must be large.
const MAX_UNSENT_BYTES: usize = 32 << 20;
/// How often the deadlines of a connection are checked, unless it is idle.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a client may take to authenticate, and to transfer `MIN_PROGRESS_BYTES` while it
/// occupies large buffers.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_PROGRESS_BYTES: usize = 64 << 10;
/// How long input is discarded before closing. Unread input would reset the connection, and the
/// client might not see the last reply.
const LINGER: Duration = Duration::from_secs(1);

struct Connection<'a> {
    server: &'a Server,
    session: Session,
    transaction: Transaction,
    decoder: Decoder,
    input: BytesMut,
    output: BytesMut,
    /// Covers `transaction`, `decoder`, `input` and `output`.
    buffers: Charge,
    pipeline: Pipeline<'a>,
    /// A command that waits for a conflicting one in the pipeline.
    held: Option<Held>,
    /// Whether the connection closes after the pending replies.
    is_closing: bool,
    /// Present while the server waits for the client.
    progress: Option<Progress>,
}

struct Held {
    command: Command,
    charge: Charge,
    received: Received,
}

/// How far a client is with transferring `MIN_PROGRESS_BYTES` before its deadline.
struct Progress {
    deadline: Instant,
    bytes: usize,
}

/// Serves a client until it disconnects, violates a limit, or `stopping` becomes true.
pub(super) async fn run(
    server: &Server,
    (mut reader, mut writer): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    account: Arc<Account>,
    login_deadline: Instant,
    mut stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut stop = pin!(async { drop(stopping.wait_for(|is_stopping| *is_stopping).await) });
    let mut connection = Connection::new(server, &account);
    let mut needs_flush = false;
    let mut checks = interval(CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let needs_input = connection.start_commands();
        let has_output = needs_flush || !connection.output.is_empty();
        if connection.is_closing && connection.pipeline.is_empty() && !has_output {
            break;
        }
        connection.track_progress(needs_input, has_output);
        let is_idle = needs_input && connection.is_idle();
        let can_encode = connection.output.len() < MAX_UNSENT_BYTES;
        let Connection { input, output, pipeline, is_closing, .. } = &mut connection;
        tokio::select! {
            biased;
            // First, so that a client cannot avoid a deadline by keeping the connection busy.
            _ = checks.tick(), if !is_idle => {
                if connection.has_missed_deadline(login_deadline) {
                    return Ok(());
                }
            }
            first = poll_fn(|context| pipeline.poll_reply(context)), if can_encode => {
                connection.encode(first);
                poll_fn(|context| connection.encode_ready_replies(context)).await;
            }
            written = write(&mut writer, output, &mut needs_flush), if has_output => {
                connection.record_progress(written?);
            }
            () = &mut stop, if !*is_closing => *is_closing = true,
            read = reader.read_buf(input), if needs_input => match read? {
                0 => *is_closing = true,
                len => connection.record_progress(len),
            },
        }
    }

    drop(connection);
    let close = async {
        writer.shutdown().await?;
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
    };
    timeout(LINGER, close).await?.map(drop)
}

/// Writes a part of `output`, and returns its length. This is cancel safe.
async fn write(
    writer: &mut (impl AsyncWrite + Unpin),
    output: &mut BytesMut,
    needs_flush: &mut bool,
) -> io::Result<usize> {
    let written = writer.write_buf(output).await?;
    // TLS buffers what the socket does not take.
    *needs_flush = true;
    if output.is_empty() {
        writer.flush().await?;
        *needs_flush = false;
    }
    Ok(written)
}

impl<'a> Connection<'a> {
    fn new(server: &'a Server, account: &Arc<Account>) -> Self {
        Self {
            server,
            session: Session::new(server, account.id),
            transaction: Transaction::default(),
            decoder: Decoder::default(),
            input: BytesMut::new(),
            output: BytesMut::new(),
            buffers: account.charge(0),
            pipeline: Pipeline::new(server),
            held: None,
            is_closing: false,
            progress: None,
        }
    }

    /// Starts as many commands as the limits allow. Returns whether to read more input.
    fn start_commands(&mut self) -> bool {
        let mut needs_input = false;
        while !self.is_closing && !needs_input && self.has_room() {
            if let Some(Held { command, charge, received }) = self.held.take() {
                self.start(Ok(command), charge, received);
                if self.held.is_some() {
                    break;
                }
                continue;
            }
            match self.decoder.decode(&mut self.input) {
                Ok(Some(request)) => self.receive(request),
                Ok(None) => needs_input = true,
                Err(error) => self.close_with(Reply::error(error)),
            }
        }
        self.resize_buffers(needs_input);
        let is_large = self.has_large_request() || self.transaction.bytes > BASIC_BUFFER_BYTES;
        let lacks_memory = is_large && self.server.budget.is_exhausted();
        needs_input && !self.is_closing && !lacks_memory
    }

    fn has_room(&self) -> bool {
        let max_unsent =
            if self.session.is_authenticated { MAX_UNSENT_BYTES } else { BASIC_BUFFER_BYTES };
        self.pipeline.has_room() && self.output.len() < max_unsent
    }

    fn receive(&mut self, request: Vec<Bytes>) {
        let name = request.first().map_or(&[][..], |name| name);
        // A web page can make a browser send an HTTP request with commands in its body.
        if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
            self.close_with(Reply::error("this is not an HTTP server"));
            return;
        }

        let received = self.received(Spec::position(name));
        let request_bytes = OPERATION_BYTES + command::size(&request);
        let queued_bytes = self.transaction.bytes;
        let command = if self.session.is_authenticated {
            self.transaction.receive(request)
        } else {
            command::parse(request, unix_ms())
        };
        // `EXEC` takes over the memory of its transaction.
        let bytes = request_bytes + queued_bytes.saturating_sub(self.transaction.bytes);
        self.start(command, self.buffers.account.charge(bytes), received);
    }

    fn received(&self, command: Option<usize>) -> Received {
        Received { command, at: std::time::Instant::now(), protocol: self.session.protocol }
    }

    fn start(&mut self, command: Result<Command, Reply>, charge: Charge, mut received: Received) {
        let reply = match (command, self.session.check_authenticated(), self.server.router()) {
            (Ok(Command::Session(command)), ..) => {
                self.is_closing = command == command::Session::Quit;
                let (Ok(reply) | Err(reply)) = self.session.execute(self.server, command);
                received.protocol = self.session.protocol;
                reply
            }
            (_, Err(reply), _) | (Ok(Command::Completed(reply)) | Err(reply), ..) => reply,
            (_, _, None) => {
                Reply::Error("LOADING this machine is starting, or waits for `cluster init`".into())
            }
            (Ok(command), ..) if self.pipeline.conflicts_with(&command) => {
                self.held = Some(Held { command, charge, received });
                return;
            }
            (Ok(command), _, Some(router)) => {
                self.pipeline.start(router, command, charge, received);
                return;
            }
        };
        self.pipeline.push_reply(reply, charge, received);
    }

    fn close_with(&mut self, error: Reply) {
        self.pipeline.push_reply(error, self.buffers.account.charge(0), self.received(None));
        self.decoder = Decoder::default();
        self.input = BytesMut::new();
        self.is_closing = true;
    }

    fn encode(&mut self, (reply, received): (Reply, Received)) {
        let reply = if received.is_watch() { self.transaction.on_watched(reply) } else { reply };
        reply.encode(received.protocol, &mut self.output);
    }

    /// Takes all replies that are ready, so that they share a write.
    fn encode_ready_replies(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.output.len() < MAX_UNSENT_BYTES
            && let Poll::Ready(reply) = self.pipeline.poll_reply(context)
        {
            self.encode(reply);
        }
        Poll::Ready(())
    }

    /// Frees large buffers that are no longer needed, and makes room for input if the limits allow.
    fn resize_buffers(&mut self, needs_input: bool) {
        shrink(&mut self.input);
        shrink(&mut self.output);
        let is_authenticated = self.session.is_authenticated;
        if needs_input && self.has_large_request() && !is_authenticated {
            self.close_with(Reply::error("Protocol error: unauthenticated request too large"));
        }
        if needs_input && self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        self.buffers.account.is_authenticated.store(is_authenticated, Ordering::Relaxed);
        self.buffers.set(self.transaction.bytes + self.request_bytes() + self.output.len());
    }

    /// Returns the memory of the requests that have not started.
    fn request_bytes(&self) -> usize {
        self.input.len() + self.decoder.size()
    }

    fn has_large_request(&self) -> bool {
        self.request_bytes() > BASIC_BUFFER_BYTES
    }

    fn is_idle(&self) -> bool {
        self.session.is_authenticated && self.progress.is_none() && self.pipeline.is_empty()
    }

    /// Sets a deadline while the client must send or read. Otherwise it may delay reading.
    fn track_progress(&mut self, needs_input: bool, has_output: bool) {
        let must_send = needs_input && self.has_large_request();
        let must_read = (self.is_closing && has_output) || self.output.len() >= MAX_UNSENT_BYTES;
        if !must_send && !must_read {
            self.progress = None;
        } else if self.progress.is_none() {
            self.progress = Some(Progress { deadline: Instant::now() + STALL_TIMEOUT, bytes: 0 });
        }
    }

    fn record_progress(&mut self, bytes: usize) {
        let Some(progress) = &mut self.progress else { return };
        progress.bytes += bytes;
        if progress.bytes >= MIN_PROGRESS_BYTES {
            self.progress = None;
        }
    }

    fn has_missed_deadline(&self, login_deadline: Instant) -> bool {
        let now = Instant::now();
        let has_missed_login = !self.session.is_authenticated && now >= login_deadline;
        let is_stalled = self.progress.as_ref().is_some_and(|progress| now >= progress.deadline);
        has_missed_login || is_stalled
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.buffers.account.is_closed.store(true, Ordering::Relaxed);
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
