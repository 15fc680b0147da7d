//! Builds HTTP/2 frames by hand, so that tests can send what no gRPC library would.

/// The bytes with which a client starts, before its SETTINGS frame.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The type of a frame with a part of a body.
pub const DATA: u8 = 0;
/// The type of a frame with headers or trailers.
pub const HEADERS: u8 = 1;
/// The type of a frame that resets a stream.
pub const RST_STREAM: u8 = 3;
/// The type of a frame with the settings of a connection.
pub const SETTINGS: u8 = 4;
/// The type of a frame that checks a connection.
pub const PING: u8 = 6;
/// The type of a frame that ends a connection.
pub const GOAWAY: u8 = 7;
/// The type of a frame that lets the peer send more.
pub const WINDOW_UPDATE: u8 = 8;
/// The flag of the last frame of a stream.
pub const END_STREAM: u8 = 1;
/// The class of SOFAJRaft's AppendEntries request.
pub const APPEND_ENTRIES: &str = "com.alipay.sofa.jraft.rpc.RpcRequests$AppendEntriesRequest";

const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const CANCEL: u32 = 8;

/// Encodes one frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the start of a client's connection, which also acknowledges the server's settings.
pub fn client_handshake() -> Vec<u8> {
    [PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(SETTINGS, ACK, 0, &[])].concat()
}

/// Returns the frame that starts a call with a request of `class`, which has at most 119 bytes.
pub fn open_call(stream: u32, class: &str) -> Vec<u8> {
    let path = format!("/{class}/_call");
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", &path),
        ("content-type", "application/grpc"),
    ] {
        // HPACK's literal without indexing.
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    frame(HEADERS, END_HEADERS, stream, &block)
}

/// Returns the start of a gRPC body whose message has `len` bytes.
pub fn message_prefix(len: usize) -> Vec<u8> {
    [&[0][..], &(len as u32).to_be_bytes()].concat()
}

/// Returns the name of each attack on a server, and all bytes that one of its connections sends.
pub fn floods() -> Vec<(&'static str, Vec<u8>)> {
    let open = |stream| open_call(stream, APPEND_ENTRIES);
    let reset = |stream| frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes());
    let declare =
        |stream, len| [open(stream), frame(DATA, 0, stream, &message_prefix(len))].concat();
    let repeat = |count: u32, frames: &dyn Fn(u32) -> Vec<u8>| {
        let streams = (0..count).map(|number| 2 * number + 1);
        client_handshake().into_iter().chain(streams.flat_map(frames)).collect()
    };
    // The start of a header whose name has about 2 MiB.
    let long_header = [&[0, 0x7f, 0xff, 0xff, 0x7f][..], &[b'a'; 16_000]].concat();
    vec![
        ("opened streams", repeat(1100, &open)),
        ("reset streams", repeat(1100, &|stream| [open(stream), reset(stream)].concat())),
        ("incomplete messages", repeat(50, &|stream| declare(stream, 4 << 20))),
        ("oversized messages", repeat(50, &|stream| declare(stream, u32::MAX as usize))),
        ("incomplete headers", repeat(1, &|stream| frame(HEADERS, 0, stream, &long_header))),
        ("malformed frames", repeat(50, &|stream| frame(HEADERS, END_HEADERS, stream, &[255; 9]))),
    ]
}
