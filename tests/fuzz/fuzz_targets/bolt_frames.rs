//! Decodes a byte stream as frames of bolt (SOFAJRaft's RPC protocol), and each frame as a Raft
//! message.
//!
//! The result must not depend on how the stream is split into reads. Frames and requests must
//! survive a round trip through their encoders.
#![no_main]

use bytes::BytesMut;
use jraft_rpc::bolt::{Accepts, BoltCodec, Class, Frame, RequestFrame, ResponseFrame};
use jraft_rpc::convert::{
    Expected, decode_request, decode_response, decode_user_response, encode_request,
};
use libfuzzer_sys::fuzz_target;
use tokio_util::codec::{Decoder, Encoder};

const MAX_CONTENT_BYTES: usize = 1 << 20;

fuzz_target!(|stream: &[u8]| {
    for accepts in [Accepts::Requests, Accepts::Responses] {
        let decoded = decode(accepts, stream, usize::MAX);
        // Decode again in reads of 1 to 23 bytes. The size is arbitrary, but varies with the input.
        assert_eq!(decode(accepts, stream, 1 + stream.len() % 23), decoded);
        for frame in decoded.0 {
            let mut encoded = BytesMut::new();
            BoltCodec::new(accepts, MAX_CONTENT_BYTES).encode(frame.clone(), &mut encoded).unwrap();
            assert_eq!(decode(accepts, &encoded, usize::MAX), (vec![frame.clone()], true));
            match frame {
                Frame::Request(frame) => check_request(&frame),
                Frame::Response(frame) => check_response(&frame),
                Frame::Heartbeat { .. } | Frame::HeartbeatAck { .. } => {}
            }
        }
    }
});

/// Returns the frames before the first error, and `true` if there was no error.
fn decode(accepts: Accepts, stream: &[u8], read_size: usize) -> (Vec<Frame>, bool) {
    let mut codec = BoltCodec::new(accepts, MAX_CONTENT_BYTES);
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for chunk in stream.chunks(read_size) {
        buffer.extend_from_slice(chunk);
        loop {
            match codec.decode(&mut buffer) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(_) => return (frames, false),
            }
        }
    }
    (frames, true)
}

fn check_request(frame: &RequestFrame) {
    let Some(class) = Class::find(&frame.class) else { return };
    let Ok(request) = decode_request(class, &frame.header, &frame.content) else { return };
    let encoded = encode_request(&request, /* wall_ms */ 0).to_frame(frame.id, frame.timeout_ms);
    let (frames, _) = decode(Accepts::Requests, &encoded, usize::MAX);
    let [Frame::Request(frame)] = &frames[..] else { panic!("expected one request: {frames:?}") };
    assert_eq!(decode_request(class, &frame.header, &frame.content), Ok(request));
}

fn check_response(frame: &ResponseFrame) {
    for expected in [
        Expected::Ping,
        Expected::RequestVote,
        Expected::AppendEntries,
        Expected::TimeoutNow,
        Expected::GetLeader,
        Expected::ReadIndex,
        Expected::InstallSnapshot,
        Expected::GetFile,
    ] {
        let _ = decode_response(expected, frame);
    }
    if let Some(class) = Class::find(&frame.class) {
        let _ = decode_response(Expected::Cli(class), frame);
    }
    let _ = decode_user_response(frame);
}
