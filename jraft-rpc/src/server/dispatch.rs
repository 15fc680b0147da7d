//! Decides what becomes of a request: refused, answered at once, or handed to the node or the application.

use std::sync::Arc;

use jraft_spi::message::{AppendKind, RaftRequest};
use jraft_spi::rpc::{Replier, UserProcessor, UserRequest};
use jraft_spi::{RaftError, Status};

use super::access::{is_impostor, needed_for, objection};
use super::answer::{Answer, Content, ReplyTo};
use super::connection::Connection;
use super::context::Context;
use super::meters::Fault;
use super::waiting::Answered;
use crate::bolt::{Class, RequestFrame, ResponseStatus};
use crate::convert::{Rejection, decode_request};
use crate::io::host_of;

/// Takes a request from a connection. Requests are handed on in the order of arrival.
pub(super) fn dispatch(connection: &Arc<Connection>, request: RequestFrame) {
    match Class::find(&request.class).map(|class| (class, needed_for(class))) {
        Some((class, Some(access))) => match objection(connection.badge.get(), access) {
            Some(why) => forbid(connection, &request, &why),
            None => raft_request(connection, class, &request),
        },
        Some((_, None)) => no_processor(connection, &request),
        None => match find_user(connection, &request) {
            Some(processor) => user_request(connection, &*processor, request),
            None => no_processor(connection, &request),
        },
    }
}

/// The certificate of the client does not allow the request.
fn forbid(connection: &Arc<Connection>, request: &RequestFrame, why: &str) {
    let what = format!("refused {}", shown(request));
    connection.blame(Fault::Forbidden, &what, why);
    at_once(connection, request, Content::Error(Status::new(RaftError::EACCES, why)));
}

fn raft_request(connection: &Arc<Connection>, class: Class, request: &RequestFrame) {
    if class == Class::AppendEntriesRequest && request.header.is_empty() {
        // The reference drops it as well, so the sender expects no answer.
        let why = "AppendEntriesRequest without a bolt header";
        connection.blame(Fault::Frame, "ignored a request", why);
        return;
    }
    match decode_request(class, &request.header, &request.content) {
        Ok(message) => match is_impostor(connection.badge.get(), &message) {
            Some(why) => forbid(connection, request, &why),
            None => hand_to_node(connection, request, message),
        },
        Err(Rejection::Unparsable(why)) => {
            connection.blame(Fault::Frame, "refused a request", &why);
            let status = ResponseStatus::SERVER_DESERIAL_EXCEPTION;
            at_once(connection, request, Content::Bare(status));
        }
        Err(Rejection::Invalid(status)) => {
            connection.blame(Fault::Frame, "refused a request", status.message());
            at_once(connection, request, Content::Error(status));
        }
    }
}

fn hand_to_node(connection: &Arc<Connection>, request: &RequestFrame, mut message: RaftRequest) {
    if let RaftRequest::Cli(asked) = &mut message {
        asked.caller = client_in_words(connection);
    }
    if let RaftRequest::RequestVote(vote) = &message {
        let Context { env, sightings, .. } = &*connection.context;
        sightings.note(vote.server.endpoint(), &connection.from, env.clock.now());
    }
    let in_order = match &message {
        RaftRequest::AppendEntries(append) => {
            if append.kind != AppendKind::Entries {
                connection.note_leader(append.server.endpoint());
            }
            append.kind != AppendKind::Heartbeat
        }
        _ => false,
    };
    let answered = if in_order { Answered::InOrder } else { Answered::ByNode };
    if let Some(reply) = keep(connection, request, answered, Content::Raft) {
        connection.context.raft.handle(message, reply);
    }
}

/// The address of a client, without its port, and the names in its certificate.
fn client_in_words(connection: &Connection) -> String {
    let host = host_of(&connection.from);
    match connection.badge.get() {
        Some(badge) => format!("{host} ({})", badge.identity),
        None => host.to_owned(),
    }
}

/// Keeps a request until it is answered. None if too many connections wait for the application.
fn keep<T: 'static>(
    connection: &Arc<Connection>,
    request: &RequestFrame,
    answered: Answered,
    content: fn(T) -> Content,
) -> Option<Replier<T>> {
    let number = connection.keep(request, answered)?;
    // A node that holds the replier must not keep the port, and so itself, in memory.
    let connection = Arc::downgrade(connection);
    Some(Replier::new(move |result| {
        if let Some(connection) = connection.upgrade() {
            connection.answer(number, result.map_or_else(Content::Error, content));
        }
    }))
}

fn find_user(
    connection: &Arc<Connection>,
    request: &RequestFrame,
) -> Option<Arc<dyn UserProcessor>> {
    let name = std::str::from_utf8(&request.class).ok().filter(|name| !name.is_empty())?;
    connection.context.user.find(name)
}

fn user_request(
    connection: &Arc<Connection>,
    processor: &dyn UserProcessor,
    request: RequestFrame,
) {
    let badge = connection.badge.get();
    if let Some(why) = objection(badge, processor.access()) {
        return forbid(connection, &request, &why);
    }
    let identity = badge.map(|badge| Arc::clone(&badge.identity));
    let Some(reply) = keep(connection, &request, Answered::ByApplication, Content::User) else {
        let text = "too many connections wait for answers: try again later";
        let status = Status::new(RaftError::EBUSY, text);
        connection.blame(Fault::Busy, "refused a request", text);
        return at_once(connection, &request, Content::Error(status));
    };
    processor.handle(UserRequest::new(request.content).with_identity(identity), reply);
}

/// Only this case gets the bare status: clients take it as proof that the request was not handled.
fn no_processor(connection: &Arc<Connection>, request: &RequestFrame) {
    connection.blame(Fault::Unknown, "no processor for a request", &shown(request));
    at_once(connection, request, Content::Bare(ResponseStatus::SERVER_EXCEPTION));
}

/// The name of a request, for a log line.
fn shown(request: &RequestFrame) -> String {
    let name = &request.class[..request.class.len().min(MAX_SHOWN)];
    String::from_utf8_lossy(name).escape_debug().to_string()
}

fn at_once(connection: &Arc<Connection>, request: &RequestFrame, content: Content) {
    let max_content = connection.context.options.max_frame_bytes as usize;
    let answer = Answer { to: ReplyTo::of(request), content };
    connection.with_state(|state| answer.put(&mut state.out, max_content));
}

/// Bytes of a class name that are shown in a log line.
const MAX_SHOWN: usize = 100;
