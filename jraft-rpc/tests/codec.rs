//! Frame decoding. Malformed input is rejected as early as possible and never causes a panic.

use crate::support::mock_server::success_frame;
use crate::support::*;
use bytes::{Bytes, BytesMut};
use jraft_rpc::bolt::{Accepts, BoltCodec, Class, Frame, FrameError, RequestFrame};
use jraft_rpc::convert::{decode_request, encode_request};
use jraft_spi::message::*;
use proptest::prelude::*;
use tokio_util::codec::{Decoder, Encoder};

const MAX_CONTENT: usize = 1000;

fn decode(bytes: &[u8]) -> Result<Option<Frame>, FrameError> {
    crate::support::decode(Accepts::Requests, MAX_CONTENT, bytes)
}

fn encode_frame(request: &RaftRequest) -> Bytes {
    let (wall_ms, id, timeout_ms) = (1, 7, 5000);
    encode_request(request, wall_ms).to_frame(id, timeout_ms)
}

#[test]
fn decodes_frame_split_at_any_byte() {
    let frame = encode_frame(&append(/* first_index */ 5, /* count */ 3));
    let expected = decode(&frame).unwrap();
    assert!(expected.is_some() && frame.len() > 200);
    for offset in 1..frame.len() {
        let mut codec = BoltCodec::new(Accepts::Requests, MAX_CONTENT);
        let mut buffer = BytesMut::from(&frame[..offset]);
        assert_eq!(codec.decode(&mut buffer).unwrap(), None, "{offset}");
        assert_eq!(buffer, frame[..offset]);
        buffer.extend_from_slice(&frame[offset..]);
        assert_eq!(codec.decode(&mut buffer).unwrap(), expected, "{offset}");
        assert!(buffer.is_empty());
    }
}

#[test]
fn decodes_concatenated_frames() {
    let frame = encode_frame(&append(5, 3));
    let heartbeat = encode(Frame::Heartbeat { id: 9 });
    let mut buffer = BytesMut::from(&[&frame[..], &frame, &heartbeat].concat()[..]);
    let mut codec = BoltCodec::new(Accepts::Requests, MAX_CONTENT);
    let frames = std::iter::from_fn(|| codec.decode(&mut buffer).unwrap());
    let expected = decode(&frame).unwrap().unwrap();
    assert_eq!(
        frames.collect::<Vec<_>>(),
        [expected.clone(), expected, Frame::Heartbeat { id: 9 }]
    );
}

#[test]
fn flipped_bit_never_panics() {
    for request in [append(5, 3), append(5, 0), vote("counter", /* term */ 3), RaftRequest::Ping] {
        let frame = encode_frame(&request);
        for bit in 0..frame.len() * 8 {
            let mut bytes = frame.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let Ok(Some(Frame::Request(frame))) = decode(&bytes) else { continue };
            for class in Class::ALL {
                drop(decode_request(*class, &frame.header, &frame.content));
            }
        }
    }
}

#[test]
fn rejects_invalid_fixed_header_early() {
    // The fixed header of a valid request, without its last three fields: the lengths of the class
    // name (2 bytes), the bolt header (2 bytes) and the content (4 bytes).
    let header_prefix = [1, 1, 0, 1, 1, 0, 0, 0, 7, 1, 0, 0, 19, 0x88];
    let with_lengths = |tail: &[u8]| [&header_prefix[..], tail].concat();
    let not_bolt = |message: &str| FrameError::NotBolt { looks_like: message.to_owned() };
    let negative = |part, len| FrameError::NegativeLength { part, len };
    let too_long = |len| FrameError::TooLong { part: "content", len, limit: MAX_CONTENT };
    let cases: Vec<(Vec<u8>, FrameError)> = vec![
        (vec![0], not_bolt("an unknown protocol (first byte 0x00)")),
        (vec![0xff], not_bolt("an unknown protocol (first byte 0xff)")),
        (b"GET / HTTP/1.1\r\n".to_vec(), not_bolt("an HTTP request")),
        (b"PRI * HTTP/2.0\r\n".to_vec(), FrameError::Grpc),
        (vec![0, 0, 18, 4, 0, 0, 0, 0, 0], FrameError::Grpc),
        (vec![0x16, 3, 1, 2, 0], not_bolt("a TLS handshake, but TLS is not enabled on this port")),
        (vec![0x15, 3, 3, 0, 2, 2, 10], FrameError::TlsRequired),
        (b"SSH-2.0-OpenSSH".to_vec(), not_bolt("SSH")),
        (vec![2], FrameError::UnsupportedV2),
        (vec![1, 3], FrameError::UnknownType(3)),
        (vec![1, 0], FrameError::UnexpectedType(0)),
        (vec![1, 1, 0, 2], FrameError::UnknownCommand { kind: 1, command: 2 }),
        (vec![1, 2, 1, 0], FrameError::UnknownCommand { kind: 2, command: 256 }),
        (with_lengths(&[0xff, 0xff, 0, 0, 0, 0, 0, 0]), negative("class name", -1)),
        (with_lengths(&[0, 0, 0x80, 0, 0, 0, 0, 0]), negative("header", -32768)),
        (with_lengths(&[0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff]), negative("content", -1)),
        (with_lengths(&[0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff]), too_long(i32::MAX as usize)),
        (with_lengths(&[0, 0, 0, 0, 0, 0, 3, 0xe9]), too_long(1001)),
    ];
    for (bytes, error) in cases {
        let mut buffer = BytesMut::from(&bytes[..]);
        for _ in 0..2 {
            let result = BoltCodec::new(Accepts::Requests, MAX_CONTENT).decode(&mut buffer);
            assert_eq!(result.unwrap_err().downcast::<FrameError>().unwrap(), error);
            assert_eq!(buffer, bytes[..], "an error must not consume input");
            assert!(buffer.capacity() < 100, "{error}");
        }
    }
    // A content length of exactly the maximum is accepted: the decoder waits for the content.
    assert_eq!(decode(&with_lengths(&[0, 0, 0, 0, 0, 0, 3, 0xe8])), Ok(None));
    // The command version, the serializer code and the timeout are not validated.
    let unusual_header = [1, 1, 0, 1, 77, 0, 0, 0, 7, 0xff, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let Ok(Some(Frame::Request(frame))) = decode(&unusual_header) else {
        panic!("expected a request")
    };
    assert_eq!((frame.codec, frame.timeout_ms), (0xff, i32::MIN));
}

#[test]
fn declared_length_does_not_allocate() {
    let mut codec = BoltCodec::new(Accepts::Requests, 64 << 20);
    let mut header_prefix = vec![1, 1, 0, 1, 1, 0, 0, 0, 7, 1, 0, 0, 19, 0x88, 0, 0, 0, 0];
    header_prefix.extend_from_slice(&(64_u32 << 20).to_be_bytes());
    let mut buffer = BytesMut::from(&header_prefix[..]);
    assert_eq!(codec.decode(&mut buffer).unwrap(), None);
    assert!(buffer.capacity() < 100_000);
    buffer.extend_from_slice(&vec![0; 1 << 20]);
    assert_eq!(codec.decode(&mut buffer).unwrap(), None);
    assert!(buffer.capacity() < 4 << 20);
}

#[test]
fn rejects_unknown_response_status() {
    let mut bytes =
        encode(success_frame(/* id */ 7, /* class */ "", /* content */ b""));
    // Byte 11 is the low byte of the response status, and 0x20 is not a defined status.
    bytes[11] = 0x20;
    let result = crate::support::decode(Accepts::Responses, MAX_CONTENT, &bytes);
    assert_eq!(result, Err(FrameError::UnknownStatus(0x20)));
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        drop(decode(&bytes));
        let content = Bytes::from(bytes);
        for class in Class::ALL {
            drop(decode_request(*class, &content, &content));
        }
    }

    #[test]
    fn corrupt_content_never_panics(
        offset in 0..200_usize, patch in proptest::collection::vec(any::<u8>(), 1..6),
    ) {
        let mut bytes = encode_frame(&append(5, 3)).to_vec();
        for (target, byte) in bytes.iter_mut().skip(60 + offset).zip(patch) {
            *target = byte;
        }
        if let Ok(Some(Frame::Request(frame))) = decode(&bytes) {
            drop(decode_request(Class::AppendEntriesRequest, &frame.header, &frame.content));
        }
    }
}

#[test]
fn encodes_fixed_header_and_enforces_part_limits() {
    let frame = |class: &[u8], header: &[u8], content: &[u8]| {
        let [class, header, content] = [class, header, content].map(Bytes::copy_from_slice);
        let (id, one_way, codec, timeout_ms) = (1, true, 1, -1);
        Frame::Request(RequestFrame { id, one_way, codec, timeout_ms, class, header, content })
    };
    let expected_header =
        [1, 2, 0, 1, 1, 0, 0, 0, 1, 1, 255, 255, 255, 255, 0, 1, 0, 1, 0, 0, 0, 1];
    assert_eq!(encode(frame(b"a", b"b", b"c")), [&expected_header[..], b"abc"].concat());
    let oversized_part = vec![0; 40_000];
    for (frame, message) in [
        (frame(&oversized_part, b"", b""), "class name of 40000 bytes exceeds the limit of 32767"),
        (frame(b"", &oversized_part, b""), "header of 40000 bytes exceeds the limit of 32767"),
        (
            frame(b"", b"", &oversized_part),
            "content of 40000 bytes exceeds the limit of 1000 (option `max_frame_bytes`)",
        ),
    ] {
        let mut out = BytesMut::new();
        let result = BoltCodec::new(Accepts::Responses, MAX_CONTENT).encode(frame, &mut out);
        assert_eq!((result.unwrap_err().to_string().as_str(), out.len()), (message, 0));
    }
}
