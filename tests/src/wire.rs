//! Raw connections to a node, and frame builders.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use jraft_rpc::Stream;
use jraft_rpc::bolt::{Accepts, BoltCodec, Class, Frame, RequestFrame, ResponseFrame};
use jraft_rpc::convert::encode_request;
use jraft_spi::message::RaftRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::codec::{Decoder, Encoder};

use crate::world::World;

/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before concluding that there is no response.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(300);

/// The result of reading from a connection.
#[derive(Debug)]
pub enum ReadOutcome {
    /// A frame.
    Frame(Frame),
    /// The node closed the connection.
    Closed,
    /// Nothing arrived, and the connection is still open.
    TimedOut,
}

/// A connection that sends arbitrary bytes, without an RPC client.
pub struct RawConnection {
    stream: Box<dyn Stream>,
    world: World,
    /// Received bytes that have not been decoded yet.
    buffer: BytesMut,
    /// All received bytes.
    pub received: Vec<u8>,
}

impl RawConnection {
    /// Connects to `address` on the network of `world`, which must use virtual time.
    pub fn connect(world: &World, address: &str) -> Self {
        let stream = world.block_on(world.net().connect(&address.parse().unwrap())).unwrap();
        Self { stream, world: world.clone(), buffer: BytesMut::new(), received: Vec::new() }
    }

    /// Sends `bytes`, ignoring write errors.
    pub fn send(&mut self, bytes: &[u8]) {
        // The node may close the connection during the write. The next read reports that.
        drop(self.world.block_on(self.stream.write_all(bytes)));
    }

    /// Waits for a frame or for the connection to close.
    pub fn read_frame(&mut self) -> ReadOutcome {
        self.read_within(TIMEOUT)
    }

    /// Reads with a short timeout, for cases in which no response is expected.
    pub fn read_briefly(&mut self) -> ReadOutcome {
        self.read_within(SILENCE_TIMEOUT)
    }

    fn read_within(&mut self, timeout: Duration) -> ReadOutcome {
        let mut bytes = [0; 4096];
        loop {
            if let Some(frame) = codec(Accepts::Responses).decode(&mut self.buffer).unwrap() {
                return ReadOutcome::Frame(frame);
            }
            match self.world.timeout(timeout, self.stream.read(&mut bytes)) {
                None => return ReadOutcome::TimedOut,
                Some(Ok(0) | Err(_)) => return ReadOutcome::Closed,
                Some(Ok(count)) => {
                    self.buffer.extend_from_slice(&bytes[..count]);
                    self.received.extend_from_slice(&bytes[..count]);
                }
            }
        }
    }

    /// Waits for a response.
    pub fn response(&mut self) -> ResponseFrame {
        match self.read_frame() {
            ReadOutcome::Frame(Frame::Response(response)) => response,
            other => panic!("expected a response, got {other:?}"),
        }
    }

    /// Asserts that the node still responds on this connection.
    pub fn assert_alive(&mut self) {
        // The request ID is arbitrary.
        self.send(&request_frame(&RaftRequest::Ping, 4711));
        assert_eq!(self.response().id, 4711);
    }
}

/// Encodes a request as a frame.
pub fn request_frame(request: &RaftRequest, id: i32) -> Vec<u8> {
    let (wall_ms, timeout_ms) = (1, 5000);
    encode_request(request, wall_ms).to_frame(id, timeout_ms).to_vec()
}

/// Builds a request frame. `class` is the Java class name that identifies the message type.
pub fn frame(class: &[u8], header: &[u8], content: &[u8]) -> Vec<u8> {
    let [class, header, content] = [class, header, content].map(Bytes::copy_from_slice);
    let (id, one_way, hessian_codec, timeout_ms) = (7, false, 1, 5000);
    let request =
        RequestFrame { id, one_way, codec: hessian_codec, timeout_ms, class, header, content };
    let mut out = BytesMut::new();
    codec(Accepts::Responses).encode(Frame::Request(request), &mut out).unwrap();
    out.to_vec()
}

/// Returns a codec for frames of up to 64 MiB.
pub const fn codec(accepts: Accepts) -> BoltCodec {
    BoltCodec::new(accepts, 64 << 20)
}

/// Returns the wire name of a message class.
pub fn class(class: Class) -> &'static [u8] {
    class.name().as_bytes()
}
