//! Decodes a byte stream as requests to `jraft-kv`, and parses each request as a command.
//!
//! The result must not depend on how the stream is split into reads. A reply that needs no shard
//! must be exactly one frame, whatever it quotes from the request.
#![no_main]

use bytes::{Bytes, BytesMut};
use jraft_kv::command::{Command, parse};
use jraft_kv::resp::{Decoder, Protocol, ProtocolError, Reply};
use libfuzzer_sys::fuzz_target;

const NOW_MS: i64 = 1 << 40;

fuzz_target!(|stream: &[u8]| {
    let decoded = decode(stream, usize::MAX);
    // Decode again in reads of 1 to 23 bytes. The size is arbitrary, but varies with the input.
    assert_eq!(decode(stream, 1 + stream.len() % 23), decoded);
    for request in decoded.0 {
        let array = Reply::Array(request.iter().cloned().map(Reply::Bulk).collect());
        let encoded = encode(&array, Protocol::Resp2);
        assert_eq!(decode(&encoded, usize::MAX), (vec![request.clone()], None));
        if let Ok(Command::Constant(reply)) | Err(reply) = parse(request, NOW_MS) {
            let (_, rest) = resp_rs::resp2::parse_frame(encode(&reply, Protocol::Resp2)).unwrap();
            assert_eq!(rest, "");
            let (_, rest) = resp_rs::resp3::parse_frame(encode(&reply, Protocol::Resp3)).unwrap();
            assert_eq!(rest, "");
        }
    }
});

/// Returns the requests before the first error, and that error.
fn decode(stream: &[u8], read_size: usize) -> (Vec<Vec<Bytes>>, Option<ProtocolError>) {
    let (mut decoder, mut buffer, mut requests) = (Decoder::default(), BytesMut::new(), Vec::new());
    for chunk in stream.chunks(read_size) {
        buffer.extend_from_slice(chunk);
        loop {
            match decoder.decode(&mut buffer) {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => break,
                Err(error) => return (requests, Some(error)),
            }
        }
    }
    (requests, None)
}

fn encode(reply: &Reply, protocol: Protocol) -> Bytes {
    let mut bytes = BytesMut::new();
    reply.encode(protocol, &mut bytes);
    bytes.freeze()
}
