//! Translates between a bolt response and the end of a gRPC call.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use jraft_spi::{RaftError, pb};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use prost::Message;

use super::GRPC_CONTENT_TYPE;
use super::body::BodyReader;
use super::error::{CallError, Code};
use crate::bolt::{CODEC_HESSIAN, Class, ResponseFrame, ResponseStatus};

const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The name of an application's response. SOFAJRaft neither sends nor needs it.
const CLASS: HeaderName = HeaderName::from_static("jraft-class");
/// The code of the `Status` with which an application's request has failed.
const ERROR_CODE: HeaderName = HeaderName::from_static("jraft-error-code");
const ESCAPED_IN_HEADER: &AsciiSet = &CONTROLS.add(b'%').add(b' ');
/// Longer texts are truncated, so that they fit into the headers even if every byte is escaped.
const MAX_TEXT_BYTES: usize = 2048;
/// The protobuf field of each response that may hold an `ErrorResponse`.
const ERROR_FIELD: u32 = 99;

/// How a server ends a call.
pub(crate) enum Outcome {
    /// A message, which the trailers follow.
    Success { content: Bytes, trailers: HeaderMap },
    /// An error status, which is sent in the headers.
    Failure(HeaderMap),
}

impl Outcome {
    /// Translates the response to a request of the class `request`, which is `None` for a request
    /// of the application.
    pub(crate) fn new(request: Option<Class>, frame: ResponseFrame) -> Self {
        match frame.status {
            ResponseStatus::SUCCESS => match request {
                Some(request) => Self::of_raft_request(request, frame),
                None => Self::of_user_request(frame),
            },
            ResponseStatus::SERVER_EXCEPTION => {
                Self::failure(Code::Unimplemented, "the server has no processor for this request")
            }
            ResponseStatus::TIMEOUT => Self::failure(Code::DeadlineExceeded, "the call timed out"),
            _ => Self::failure(Code::Internal, "the server cannot parse the request"),
        }
    }

    pub(crate) fn failure(code: Code, message: &str) -> Self {
        Self::Failure(error_headers(code, message))
    }

    fn of_raft_request(request: Class, frame: ResponseFrame) -> Self {
        let expected = response_class(request);
        let trailers = status_headers(Code::Ok);
        if frame.class == expected.name() {
            return Self::Success { content: frame.content, trailers };
        }
        let mut content = required_fields(expected).to_vec();
        prost::encoding::bytes::encode(ERROR_FIELD, &frame.content, &mut content);
        Self::Success { content: content.into(), trailers }
    }

    fn of_user_request(frame: ResponseFrame) -> Self {
        // The required fields of an application's response are unknown, so it cannot hold the
        // error.
        if frame.class == Class::ErrorResponse.name()
            && let Ok(error) = pb::ErrorResponse::decode(&frame.content[..])
            && error.error_code() != 0
        {
            let mut headers = error_headers(Code::Unknown, error.error_msg());
            headers.insert(ERROR_CODE, error.error_code().into());
            return Self::Failure(headers);
        }
        let mut trailers = status_headers(Code::Ok);
        trailers.insert(CLASS, encode_text(&frame.class));
        Self::Success { content: frame.content, trailers }
    }
}

/// Returns the start of a response that has these headers besides its content type.
pub(crate) fn encode_head(mut headers: HeaderMap) -> Response<()> {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC_CONTENT_TYPE));
    let mut response = Response::new(());
    *response.headers_mut() = headers;
    response
}

/// Returns whether `headers` end a call. Those at its start do so if it fails without a message.
pub(crate) fn has_status(headers: &HeaderMap) -> bool {
    headers.contains_key(STATUS)
}

/// Returns the class of a response that names none. SOFAJRaft registers one for each class of
/// request. That of an application is unknown here, so it gets the name of its request.
pub(crate) fn implied_class(request: &[u8]) -> Bytes {
    match Class::find(request) {
        Some(request) => response_class(request).name().into(),
        None => Bytes::copy_from_slice(request),
    }
}

/// Returns the frame for a call that has ended with `trailers`.
pub(crate) fn decode(
    id: i32,
    implied_class: &Bytes,
    body: &mut BodyReader,
    trailers: &HeaderMap,
) -> Result<ResponseFrame, CallError> {
    let text = |name| trailers.get(name).map(|value| percent_decode(value.as_bytes()));
    let number = |name| trailers.get(name)?.to_str().ok()?.parse::<i32>().ok();
    let status = number(STATUS).ok_or_else(|| CallError::malformed("grpc-status is missing"))?;
    if status == Code::Ok as i32 {
        let class = text(CLASS).map_or_else(|| implied_class.clone(), Iterator::collect);
        return Ok(frame(id, ResponseStatus::SUCCESS, class, body.take_message()?));
    }
    if status == Code::Unimplemented as i32 {
        return Ok(frame(id, ResponseStatus::NO_PROCESSOR, Bytes::new(), Bytes::new()));
    }

    let message = text(MESSAGE).map(|text| text.decode_utf8_lossy()).unwrap_or_default();
    if let Some(code) = number(ERROR_CODE).filter(|code| *code != 0) {
        return Ok(error_frame(id, code, message.into_owned()));
    }
    let is_timeout = status == Code::DeadlineExceeded as i32;
    let code = if is_timeout { RaftError::ETIMEDOUT } else { RaftError::EINTERNAL };
    Ok(error_frame(id, code.number(), format!("gRPC status {status}: {message}")))
}

/// Returns the frame of an `ErrorResponse`.
pub(crate) fn error_frame(id: i32, code: i32, message: String) -> ResponseFrame {
    let error = pb::ErrorResponse { error_code: Some(code), error_msg: Some(message) };
    let class = Class::ErrorResponse.name().into();
    frame(id, ResponseStatus::SUCCESS, class, error.encode_to_vec().into())
}

const fn frame(id: i32, status: ResponseStatus, class: Bytes, content: Bytes) -> ResponseFrame {
    ResponseFrame { id, codec: CODEC_HESSIAN, status, class, header: Bytes::new(), content }
}

fn status_headers(code: Code) -> HeaderMap {
    HeaderMap::from_iter([(STATUS, HeaderValue::from(code as u16))])
}

fn error_headers(code: Code, message: &str) -> HeaderMap {
    let mut headers = status_headers(code);
    headers.insert(MESSAGE, encode_text(message.as_bytes()));
    headers
}

fn encode_text(text: &[u8]) -> HeaderValue {
    let text = &text[..text.len().min(MAX_TEXT_BYTES)];
    let escaped = percent_encode(text, ESCAPED_IN_HEADER).to_string();
    HeaderValue::try_from(escaped).expect("an escaped text is printable ASCII")
}

/// Returns the response that SOFAJRaft's `MarshallerHelper` registers for a request.
const fn response_class(request: Class) -> Class {
    match request {
        Class::AppendEntriesRequest => Class::AppendEntriesResponse,
        Class::RequestVoteRequest => Class::RequestVoteResponse,
        Class::TimeoutNowRequest => Class::TimeoutNowResponse,
        Class::InstallSnapshotRequest => Class::InstallSnapshotResponse,
        Class::ReadIndexRequest => Class::ReadIndexResponse,
        Class::GetFileRequest => Class::GetFileResponse,
        Class::GetLeaderRequest => Class::GetLeaderResponse,
        Class::GetPeersRequest => Class::GetPeersResponse,
        Class::AddPeerRequest => Class::AddPeerResponse,
        Class::RemovePeerRequest => Class::RemovePeerResponse,
        Class::ChangePeersRequest => Class::ChangePeersResponse,
        Class::AddLearnersRequest | Class::RemoveLearnersRequest | Class::ResetLearnersRequest => {
            Class::LearnersOpResponse
        }
        _ => Class::ErrorResponse,
    }
}

/// Returns the required fields of a response with their default values. Without them, Java cannot
/// parse the response, and so does not see the error in it.
const fn required_fields(response: Class) -> &'static [u8] {
    match response {
        // A term or an index, and a flag for success.
        Class::AppendEntriesResponse
        | Class::RequestVoteResponse
        | Class::TimeoutNowResponse
        | Class::InstallSnapshotResponse
        | Class::ReadIndexResponse => b"\x08\x00\x10\x00",
        // `eof` and `data`.
        Class::GetFileResponse => b"\x08\x00\x12\x00",
        // `leader_id`.
        Class::GetLeaderResponse => b"\x0a\x00",
        _ => b"",
    }
}
