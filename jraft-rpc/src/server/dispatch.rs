//! Authorizes and decodes requests, and routes them to the node or the application.

use std::sync::{Arc, Weak};

use jraft_spi::env::BoxFuture;
use jraft_spi::identity::Access;
use jraft_spi::message::{AppendKind, RaftRequest, RaftResponse};
use jraft_spi::rpc::{Replier, Respond, UserProcessor, UserRequest};
use jraft_spi::{RaftError, Status};

use super::access::{denial_reason, impersonation_reason, max_body_bytes, required_access};
use super::connection::Connection;
use super::context::Context;
use super::in_flight::Handler;
use super::metrics::BadRequest;
use super::response::{Content, ReplyTo, Response};
use crate::bolt::{Class, RequestFrame, ResponseStatus};
use crate::convert::{DecodeError, decode_request};

/// What is known about a request before its body has arrived.
pub(super) struct RequestHead<'a> {
    pub(super) reply_to: ReplyTo,
    pub(super) class: &'a [u8],
    /// The length of the bolt header and the content.
    pub(super) body_len: usize,
}

/// The handler of an accepted request.
pub(super) enum Route {
    Raft(Class),
    User(Arc<dyn UserProcessor>),
}

/// The handler of a request class, and the conditions under which it accepts a request.
struct Registration {
    route: Route,
    access: Access,
    /// The limit for [`RequestHead::body_len`].
    max_bytes: usize,
}

/// Returns the handler of a request, or rejects the request if it has no handler, its sender lacks
/// access, it is too large, or there is no memory for it.
pub(super) fn route(connection: &Connection, head: &RequestHead<'_>) -> Option<Route> {
    let Some(Registration { route, access, max_bytes }) = find_registration(connection, head.class)
    else {
        let class = printable(head.class);
        connection.report_bad_request(
            BadRequest::NoProcessor,
            "no processor for a request",
            &class,
        );
        // An empty `SERVER_EXCEPTION` must not be sent in any other case, because clients treat it
        // as proof that the request was not handled.
        let content = Content::BoltStatus(ResponseStatus::SERVER_EXCEPTION);
        respond_now(connection, head.reply_to, content);
        return None;
    };
    let len = head.body_len;
    let (kind, status) = if let Err(status) = authorize(connection, &route, access) {
        (BadRequest::Forbidden, status)
    } else if len > max_bytes {
        let reason = format!("request is too large: {len} bytes, limit {max_bytes}");
        (BadRequest::TooLarge, Status::new(RaftError::EINVAL, reason))
    } else if !connection.has_memory_for(len) {
        let reason = "this client's requests and responses exceed its share of memory; retry later";
        (BadRequest::Busy, Status::new(RaftError::EBUSY, reason))
    } else {
        return Some(route);
    };
    reject(connection, head.reply_to, head.class, kind, status);
    None
}

/// Returns `None` if the request class has no handler.
fn find_registration(connection: &Connection, class: &[u8]) -> Option<Registration> {
    // A class of SOFAJRaft without a required access level is not a request that nodes handle.
    if let Some(class) = Class::find(class) {
        let access = required_access(class)?;
        let max_bytes = max_body_bytes(class);
        return Some(Registration { route: Route::Raft(class), access, max_bytes });
    }
    let name = std::str::from_utf8(class).ok().filter(|name| !name.is_empty())?;
    let processor = connection.context.processors.find(name)?;
    let access = processor.access();
    let max_bytes = processor.max_body_bytes();
    Some(Registration { route: Route::User(processor), access, max_bytes })
}

fn authorize(connection: &Connection, route: &Route, access: Access) -> Result<(), Status> {
    let client = connection.client_identity.get();
    match (denial_reason(client, access), route) {
        (Some(reason), _) => Err(Status::new(RaftError::EACCES, reason)),
        (None, Route::User(processor)) => {
            processor.authorize(client.map(|client| &*client.identity))
        }
        (None, Route::Raft(_)) => Ok(()),
    }
}

/// Handles one request. Requests of a connection are dispatched in the order of arrival.
pub(super) fn dispatch(connection: &Arc<Connection>, route: Route, request: RequestFrame) {
    match route {
        Route::Raft(class) => handle_raft_request(connection, class, &request),
        Route::User(processor) => handle_user_request(connection, &*processor, request),
    }
}

/// Counts and logs a rejection, and responds with it.
pub(super) fn reject(
    connection: &Connection,
    to: ReplyTo,
    class: &[u8],
    kind: BadRequest,
    status: Status,
) {
    let message =
        if kind == BadRequest::Forbidden { "denied a request" } else { "rejected a request" };
    let detail = format!("{}: {}", printable(class), status.message());
    connection.report_bad_request(kind, message, &detail);
    respond_now(connection, to, Content::Error(status));
}

fn handle_raft_request(connection: &Arc<Connection>, class: Class, request: &RequestFrame) {
    if class == Class::AppendEntriesRequest && request.header.is_empty() {
        // SOFAJRaft also drops such a request without a response.
        let reason = "AppendEntriesRequest without a bolt header";
        connection.report_bad_request(BadRequest::Malformed, "ignored a request", reason);
        return;
    }
    let reply_to = ReplyTo::for_request(request);
    if class == Class::PingRequest
        && let Ok(expected) = String::from_utf8_lossy(&request.header).parse()
    {
        // A tracked request would make this connection count as that of a client.
        let content = match connection.context.member_names.check_local(&expected) {
            Ok(()) => Content::Raft(RaftResponse::Ping),
            Err(status) => Content::Error(status),
        };
        respond_now(connection, reply_to, content);
        return;
    }
    let reject = |kind, status| reject(connection, reply_to, &request.class, kind, status);
    match decode_request(class, &request.header, &request.content) {
        Ok(message) => match impersonation_reason(connection.client_identity.get(), &message) {
            Some(reason) => reject(BadRequest::Forbidden, Status::new(RaftError::EACCES, reason)),
            None => forward_to_node(connection, request, message),
        },
        Err(DecodeError::Unparsable(reason)) => {
            connection.report_bad_request(BadRequest::Malformed, "rejected a request", &reason);
            let status = ResponseStatus::SERVER_DESERIAL_EXCEPTION;
            respond_now(connection, reply_to, Content::BoltStatus(status));
        }
        Err(DecodeError::Invalid(status)) => reject(BadRequest::Malformed, status),
    }
}

fn forward_to_node(connection: &Arc<Connection>, request: &RequestFrame, mut message: RaftRequest) {
    if let RaftRequest::Cli(cli) = &mut message {
        cli.caller = describe_client(connection);
    }
    if let RaftRequest::RequestVote(vote) = &message {
        let Context { env, observed_addrs, .. } = &*connection.context;
        // Remember the candidate's IP address, in case its DNS record is stale. In Raft requests,
        // the field `server` is the sender.
        observed_addrs.record(vote.server.endpoint(), &connection.client_addr, env.clock.now());
    }
    // Whether the response must follow the responses to earlier requests between the same peers.
    let is_ordered = match &message {
        RaftRequest::AppendEntries(append) => {
            // Remember which leader sends heartbeats or probes on this connection. If the
            // connection closes later, the node is notified that this leader may have exited.
            if append.kind != AppendKind::Entries {
                connection.record_heartbeat_sender(append.server.endpoint());
            }
            append.kind != AppendKind::Heartbeat
        }
        _ => false,
    };
    let handler = if is_ordered { Handler::NodeInOrder } else { Handler::Node };
    if let Some(reply) = track_request(connection, request, handler, Content::Raft) {
        connection.context.raft.handle(message, reply);
    }
}

/// Returns the client's host, and the names in its certificate if it has one.
fn describe_client(connection: &Connection) -> String {
    let host = &*connection.client_host;
    match connection.client_identity.get() {
        Some(client) => format!("{host} ({})", client.identity),
        None => host.to_owned(),
    }
}

/// Tracks a request and returns its replier. If there is no room for the request, rejects it with
/// `EBUSY` and returns `None`.
fn track_request<T: 'static>(
    connection: &Arc<Connection>,
    request: &RequestFrame,
    handler: Handler,
    to_content: fn(T) -> Content,
) -> Option<Replier<T>> {
    let sequence = match connection.track_request(request, handler) {
        Ok(sequence) => sequence,
        Err(reason) => {
            let reply_to = ReplyTo::for_request(request);
            let status = Status::new(RaftError::EBUSY, reason);
            reject(connection, reply_to, &request.class, BadRequest::Busy, status);
            return None;
        }
    };
    let connection = Arc::downgrade(connection);
    Some(Replier::from_transport(TrackedRequest { connection, sequence, to_content }))
}

/// A request that waits for the response of its handler.
struct TrackedRequest<T> {
    /// A strong reference would form a cycle: the node holds the replier, and the connection holds
    /// the node.
    connection: Weak<Connection>,
    sequence: u64,
    to_content: fn(T) -> Content,
}

impl<T> Respond<T> for TrackedRequest<T> {
    fn send(self: Box<Self>, result: Result<T, Status>) {
        if let Some(connection) = self.connection.upgrade() {
            connection.respond(self.sequence, result.map_or_else(Content::Error, self.to_content));
        }
    }

    fn abandoned(&mut self) -> BoxFuture<'_, ()> {
        let connection = self.connection.upgrade();
        let watch = connection.map(|connection| connection.watch_request(self.sequence));
        Box::pin(async move {
            if let Some(watch) = watch {
                // The channel never gets a value.
                drop(watch.await);
            }
        })
    }
}

fn handle_user_request(
    connection: &Arc<Connection>,
    processor: &dyn UserProcessor,
    request: RequestFrame,
) {
    let identity = connection.client_identity.get().map(|client| Arc::clone(&client.identity));
    if let Some(reply) = track_request(connection, &request, Handler::Application, Content::User) {
        let mut request = UserRequest::new(request.content).with_identity(identity);
        request.host = Some(Arc::clone(&connection.client_host));
        processor.handle(request, reply);
    }
}

/// Returns a class name, truncated and escaped for logging.
fn printable(class: &[u8]) -> String {
    let name = &class[..class.len().min(MAX_LOGGED_NAME_LEN)];
    String::from_utf8_lossy(name).escape_debug().to_string()
}

fn respond_now(connection: &Connection, reply_to: ReplyTo, content: Content) {
    let max_content = connection.context.options.frame_limit();
    let response = Response { reply_to, content };
    connection.with_state(|state| response.write_to(&mut state.out_queue, max_content));
}

const MAX_LOGGED_NAME_LEN: usize = 100;
