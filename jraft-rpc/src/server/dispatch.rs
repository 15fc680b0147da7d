//! Authorizes and decodes requests, and routes them to the node or the application.

use std::sync::Arc;

use jraft_spi::message::{AppendKind, RaftRequest};
use jraft_spi::rpc::{Replier, UserProcessor, UserRequest};
use jraft_spi::{RaftError, Status};

use super::access::{denial_reason, impersonation_reason, required_access};
use super::connection::Connection;
use super::context::Context;
use super::in_flight::Handler;
use super::metrics::BadRequest;
use super::response::{Content, ReplyTo, Response};
use crate::bolt::{Class, RequestFrame, ResponseStatus};
use crate::convert::{DecodeError, decode_request};
use crate::io::address_host;

/// Handles one request. Requests of a connection are dispatched in the order of arrival.
pub(super) fn dispatch(connection: &Arc<Connection>, request: RequestFrame) {
    // `Class::find` knows the Java class names of SOFAJRaft's messages. A class without a required
    // access level is not a request that nodes handle.
    match Class::find(&request.class).map(|class| (class, required_access(class))) {
        Some((class, Some(access))) => {
            match denial_reason(connection.client_identity.get(), access) {
                Some(reason) => deny(connection, &request, &reason),
                None => handle_raft_request(connection, class, &request),
            }
        }
        Some((_, None)) => respond_no_processor(connection, &request),
        None => match find_processor(connection, &request) {
            Some(processor) => handle_user_request(connection, &*processor, request),
            None => respond_no_processor(connection, &request),
        },
    }
}

/// Rejects a request that the client's certificate does not allow.
fn deny(connection: &Arc<Connection>, request: &RequestFrame, reason: &str) {
    let message = format!("{}: {reason}", printable_class(request));
    connection.report_bad_request(BadRequest::Forbidden, "denied a request", &message);
    respond_now(connection, request, Content::Error(Status::new(RaftError::EACCES, reason)));
}

fn handle_raft_request(connection: &Arc<Connection>, class: Class, request: &RequestFrame) {
    if class == Class::AppendEntriesRequest && request.header.is_empty() {
        // SOFAJRaft also drops such a request without a response.
        let reason = "AppendEntriesRequest without a bolt header";
        connection.report_bad_request(BadRequest::Malformed, "ignored a request", reason);
        return;
    }
    match decode_request(class, &request.header, &request.content) {
        Ok(message) => match impersonation_reason(connection.client_identity.get(), &message) {
            Some(reason) => deny(connection, request, &reason),
            None => forward_to_node(connection, request, message),
        },
        Err(DecodeError::Unparsable(reason)) => {
            connection.report_bad_request(BadRequest::Malformed, "rejected a request", &reason);
            let status = ResponseStatus::SERVER_DESERIAL_EXCEPTION;
            respond_now(connection, request, Content::BoltStatus(status));
        }
        Err(DecodeError::Invalid(status)) => {
            connection.report_bad_request(
                BadRequest::Malformed,
                "rejected a request",
                status.message(),
            );
            respond_now(connection, request, Content::Error(status));
        }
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
    let host = address_host(&connection.client_addr);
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
    let reject = |reason: &&str| {
        connection.report_bad_request(BadRequest::Busy, "rejected a request", reason);
        respond_now(connection, request, Content::Error(Status::new(RaftError::EBUSY, *reason)));
    };
    let sequence = connection.track_request(request, handler).inspect_err(reject).ok()?;
    // A strong reference would form a cycle: the node holds the replier, and the connection holds
    // the node.
    let connection = Arc::downgrade(connection);
    Some(Replier::new(move |result| {
        if let Some(connection) = connection.upgrade() {
            connection.respond(sequence, result.map_or_else(Content::Error, to_content));
        }
    }))
}

fn find_processor(
    connection: &Arc<Connection>,
    request: &RequestFrame,
) -> Option<Arc<dyn UserProcessor>> {
    let name = std::str::from_utf8(&request.class).ok().filter(|name| !name.is_empty())?;
    connection.context.processors.find(name)
}

fn handle_user_request(
    connection: &Arc<Connection>,
    processor: &dyn UserProcessor,
    request: RequestFrame,
) {
    let client = connection.client_identity.get();
    if let Some(reason) = denial_reason(client, processor.access()) {
        return deny(connection, &request, &reason);
    }
    let identity = client.map(|client| Arc::clone(&client.identity));
    if let Some(reply) = track_request(connection, &request, Handler::Application, Content::User) {
        processor.handle(UserRequest::new(request.content).with_identity(identity), reply);
    }
}

/// Responds with an empty `SERVER_EXCEPTION` to a request whose class has no handler. An empty
/// `SERVER_EXCEPTION` must not be sent in any other case, because clients treat it as proof that
/// the request was not handled.
fn respond_no_processor(connection: &Arc<Connection>, request: &RequestFrame) {
    connection.report_bad_request(
        BadRequest::NoProcessor,
        "no processor for a request",
        &printable_class(request),
    );
    respond_now(connection, request, Content::BoltStatus(ResponseStatus::SERVER_EXCEPTION));
}

/// Returns the class name of a request, truncated and escaped for logging.
fn printable_class(request: &RequestFrame) -> String {
    let name = &request.class[..request.class.len().min(MAX_LOGGED_NAME_LEN)];
    String::from_utf8_lossy(name).escape_debug().to_string()
}

fn respond_now(connection: &Arc<Connection>, request: &RequestFrame, content: Content) {
    let max_content = connection.context.options.max_frame_bytes as usize;
    let response = Response { reply_to: ReplyTo::for_request(request), content };
    connection.with_state(|state| response.write_to(&mut state.out_queue, max_content));
}

const MAX_LOGGED_NAME_LEN: usize = 100;
