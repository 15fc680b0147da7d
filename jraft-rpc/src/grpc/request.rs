//! Translates between a bolt request and the headers of a gRPC call.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, TE};
use http::uri::{Authority, Scheme};
use http::{HeaderName, HeaderValue, Method, Request, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::GRPC_CONTENT_TYPE;
use super::error::CallError;
use crate::bolt::{CODEC_HESSIAN, Class, RequestFrame};
use crate::convert::append_header_len;

/// SOFAJRaft has one service for each class of request, with this one method.
const METHOD: &str = "/_call";
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// The member that the sender of a ping expects to reach.
const MEMBER: HeaderName = HeaderName::from_static("jraft-member");
/// Java compares paths literally, so the characters of its class names must not be escaped.
const ESCAPED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'$').remove(b'_');
/// The limit for the class and the member together, which a server keeps for each open stream.
const MAX_NAME_BYTES: usize = 512;
/// A timeout has at most eight digits.
const MAX_TIMEOUT_VALUE: i32 = 99_999_999;

/// Returns the headers with which `frame` is sent to `server`.
pub(crate) fn encode_head(frame: &RequestFrame, server: &Authority) -> http::Result<Request<()>> {
    let path = format!("/{}{METHOD}", percent_encode(&frame.class, ESCAPED_IN_PATH));
    let uri = Uri::builder().scheme(Scheme::HTTP).authority(server.clone()).path_and_query(path);
    let mut request = Request::post(uri.build()?)
        .header(CONTENT_TYPE, HeaderValue::from_static(GRPC_CONTENT_TYPE))
        .header(TE, HeaderValue::from_static("trailers"));
    if frame.timeout_ms > 0 {
        request = request.header(TIMEOUT, format_timeout(frame.timeout_ms));
    }
    if frame.class == Class::PingRequest.name() && !frame.header.is_empty() {
        request = request.header(MEMBER, &frame.header[..]);
    }
    request.body(())
}

/// Returns the frame for the headers of a call. [`set_content`] completes it.
pub(crate) fn decode_head<Body>(
    request: &Request<Body>,
    id: i32,
) -> Result<RequestFrame, CallError> {
    let header = |name| request.headers().get(name).map_or(&[][..], HeaderValue::as_bytes);
    let is_grpc = header(CONTENT_TYPE).starts_with(GRPC_CONTENT_TYPE.as_bytes());
    if request.method() != Method::POST || !is_grpc {
        return Err(CallError::malformed("expected a POST with the content type application/grpc"));
    }

    // Any other path is looked up as it is, so that the log shows it as an unknown class.
    let path = request.uri().path();
    let service = path.strip_prefix('/').and_then(|rest| rest.strip_suffix(METHOD));
    let service = service.unwrap_or(path);
    let member = header(MEMBER);
    if service.len() + member.len() > MAX_NAME_BYTES {
        let message = format!("the name of the request is longer than {MAX_NAME_BYTES} bytes");
        return Err(CallError::malformed(message));
    }

    let timeout_ms = match header(TIMEOUT) {
        [] => 0,
        text => parse_timeout(text).ok_or_else(|| CallError::malformed("invalid grpc-timeout"))?,
    };
    Ok(RequestFrame {
        id,
        one_way: false,
        codec: CODEC_HESSIAN,
        timeout_ms,
        class: percent_decode_str(service).collect(),
        header: Bytes::copy_from_slice(member),
        content: Bytes::new(),
    })
}

/// Adds the message to a frame from [`decode_head`].
pub(crate) fn set_content(frame: &mut RequestFrame, content: Bytes) -> Result<(), CallError> {
    if frame.class == Class::AppendEntriesRequest.name() {
        let header_len = append_header_len(&content).map_err(|_| {
            CallError::malformed("AppendEntriesRequest must start with its group, server and peer")
        })?;
        frame.header = content.slice(..header_len);
    }
    frame.content = content;
    Ok(())
}

fn format_timeout(ms: i32) -> String {
    if ms <= MAX_TIMEOUT_VALUE { format!("{ms}m") } else { format!("{}S", ms / 1000 + 1) }
}

/// Returns the timeout in milliseconds. It is at least 1, because 0 means no timeout in bolt.
fn parse_timeout(text: &[u8]) -> Option<i32> {
    let (unit, digits) = text.split_last()?;
    let count: u32 = std::str::from_utf8(digits).ok()?.parse().ok()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    Some(i32::try_from((unit * count).as_millis()).unwrap_or(i32::MAX).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_convert_to_milliseconds() {
        for (text, expected) in [
            ("4999871u", Some(4999)),
            ("7n", Some(1)),
            ("2M", Some(120_000)),
            ("99999999H", Some(i32::MAX)),
            ("5", None),
            ("-5S", None),
            (&format_timeout(1500), Some(1500)),
            (&format_timeout(100_000_000), Some(100_001_000)),
        ] {
            assert_eq!(parse_timeout(text.as_bytes()), expected, "{text}");
        }
    }
}
