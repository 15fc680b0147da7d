//! Raw connections to a node, frames to send through them, and frames that were recorded from Java nodes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use jraft_core::rpc::message::RaftRequest;
use jraft_rpc::bolt::{Accepts, BoltCodec, Class, Frame, RequestFrame, ResponseFrame};
use jraft_rpc::convert::encode_request;
use jraft_rpc::io::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::codec::{Decoder, Encoder};

use crate::world::World;

/// How long an answer may take.
const LONGEST: Duration = Duration::from_secs(10);
/// How long silence must last to count as such.
const SILENCE: Duration = Duration::from_millis(300);

/// What came back.
#[derive(Debug)]
pub enum Answer {
    /// A frame.
    Frame(Frame),
    /// The node closed the connection.
    Closed,
    /// Nothing, and the connection is still open.
    Nothing,
}

/// A connection without a client behind it.
pub struct Raw {
    stream: Box<dyn Stream>,
    world: World,
    /// What came and was not taken yet.
    buffer: BytesMut,
    /// Every byte that came.
    pub received: Vec<u8>,
}

impl Raw {
    /// Connects, in a world with virtual time.
    pub fn connect(world: &World, to: &str) -> Self {
        let stream = world.block_on(world.net().connect(&to.parse().unwrap())).unwrap();
        Self { stream, world: world.clone(), buffer: BytesMut::new(), received: Vec::new() }
    }

    /// Sends, as far as the node lets it.
    pub fn send(&mut self, bytes: &[u8]) {
        // A node that has had enough closes in the middle; that shows in what comes back.
        drop(self.world.block_on(self.stream.write_all(bytes)));
    }

    /// Waits for a frame or the end.
    pub fn answer(&mut self) -> Answer {
        self.answer_within(LONGEST)
    }

    /// Waits a little: nothing should come.
    pub fn silence(&mut self) -> Answer {
        self.answer_within(SILENCE)
    }

    fn answer_within(&mut self, limit: Duration) -> Answer {
        let mut bytes = [0; 4096];
        loop {
            if let Some(frame) = codec().decode(&mut self.buffer).unwrap() {
                return Answer::Frame(frame);
            }
            match self.world.timeout(limit, self.stream.read(&mut bytes)) {
                None => return Answer::Nothing,
                Some(Ok(0) | Err(_)) => return Answer::Closed,
                Some(Ok(count)) => {
                    self.buffer.extend_from_slice(&bytes[..count]);
                    self.received.extend_from_slice(&bytes[..count]);
                }
            }
        }
    }

    /// Waits for a response.
    pub fn response(&mut self) -> ResponseFrame {
        match self.answer() {
            Answer::Frame(Frame::Response(response)) => response,
            other => panic!("no response: {other:?}"),
        }
    }

    /// The node still answers here.
    pub fn assert_alive(&mut self) {
        self.send(&request_frame(&RaftRequest::Ping, 4711));
        assert_eq!(self.response().id, 4711);
    }
}

/// A request as its frame.
pub fn request_frame(request: &RaftRequest, id: i32) -> Vec<u8> {
    encode_request(request, 1).to_frame(id, 5000).to_vec()
}

/// A frame with these parts.
pub fn frame(class: &[u8], header: &[u8], content: &[u8]) -> Vec<u8> {
    let [class, header, content] = [class, header, content].map(Bytes::copy_from_slice);
    let (id, one_way, serializer, timeout_ms) = (7, false, 1, 5000);
    let request =
        RequestFrame { id, one_way, codec: serializer, timeout_ms, class, header, content };
    let mut out = BytesMut::new();
    codec().encode(Frame::Request(request), &mut out).unwrap();
    out.to_vec()
}

const fn codec() -> BoltCodec {
    BoltCodec::new(Accepts::Responses, 64 << 20)
}

/// The name of a message on the wire.
pub fn class(class: Class) -> &'static [u8] {
    class.name().as_bytes()
}

/// The bytes of a frame that was recorded: `recorded("1.4.1/ping.request")`.
pub fn recorded(name: &str) -> Vec<u8> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../jraft-rpc/tests/vectors");
    let text = fs::read_to_string(folder.join(format!("{name}.txt"))).unwrap();
    let hex: String = text.lines().filter(|line| !line.starts_with('#')).collect();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}
