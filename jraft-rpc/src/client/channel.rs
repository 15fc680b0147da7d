//! The socket of a client connection, with the I/O of its protocol.

use std::io;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use jraft_spi::{Endpoint, RpcProtocol};
use tokio::io::{AsyncRead, AsyncWriteExt, split};
use tokio_util::codec::{Decoder, Encoder};

use super::connection::Connection;
#[cfg(feature = "grpc")]
use super::grpc::GrpcChannel;
use crate::bolt::{Accepts, BoltCodec, Frame, FrameError, RequestFrame, ResponseFrame};
use crate::convert::{Expected, ResponseError, decode_response, ping_frame};
use crate::io::RejectedCertificate;
use crate::io::Stream;
use crate::member_names::WRONG_MEMBER;
use crate::stream_io::{read_some, write_loop};

const MAX_PING_RESPONSE_BYTES: usize = 4096;

/// A connected socket that is ready for requests.
pub(super) enum Channel {
    Bolt(Box<dyn Stream>),
    #[cfg(feature = "grpc")]
    Grpc(Box<GrpcChannel>),
}

impl Channel {
    /// Performs the handshakes of the network and of the protocol.
    pub(super) async fn open(stream: Box<dyn Stream>, connection: &Connection) -> io::Result<Self> {
        let options = &connection.shared.options;
        let name = connection.to.unpinned().map_or_else(|| connection.to.clone(), |(name, _)| name);
        let stream = connection.shared.net.client_handshake(stream, &name).await?;
        match options.rpc_protocol {
            RpcProtocol::Bolt => Ok(Self::Bolt(stream)),
            #[cfg(feature = "grpc")]
            RpcProtocol::Grpc => {
                let channel = GrpcChannel::open(stream, &name, options.frame_limit());
                Ok(Self::Grpc(Box::new(Box::pin(channel).await?)))
            }
            #[cfg(not(feature = "grpc"))]
            RpcProtocol::Grpc => Err(io::Error::other("the feature `grpc` is not enabled")),
        }
    }

    /// Fails if the server is another member than `member`. See `member_names`.
    pub(super) async fn verify_member(
        &mut self,
        member: &Endpoint,
        request_id: i32,
    ) -> io::Result<()> {
        let request = ping_frame(request_id, member.to_string().into());
        let response = match self {
            Self::Bolt(stream) => call_over_bolt(stream, request).await?,
            #[cfg(feature = "grpc")]
            Self::Grpc(channel) => channel.call(&request).await?,
        };
        match decode_response(Expected::Ping, &response) {
            Err(ResponseError::Remote(status)) if status.is(WRONG_MEMBER) => {
                Err(io::Error::other(status.message().to_owned()))
            }
            _ => Ok(()),
        }
    }

    /// Sends the requests of `connection` and delivers their responses, until an error occurs.
    pub(super) async fn serve(self, connection: &Connection) -> io::Error {
        match self {
            Self::Bolt(stream) => {
                let (read_half, write_half) = split(stream);
                tokio::select! {
                    biased;
                    error = read_responses(connection, read_half) => error,
                    error = write_loop(connection, write_half) => error,
                }
            }
            #[cfg(feature = "grpc")]
            Self::Grpc(mut channel) => {
                let Err(error) = channel.serve(connection).await;
                error
            }
        }
    }
}

async fn call_over_bolt(
    stream: &mut Box<dyn Stream>,
    request: RequestFrame,
) -> io::Result<ResponseFrame> {
    let mut codec = BoltCodec::new(Accepts::Responses, MAX_PING_RESPONSE_BYTES);
    let mut buffer = BytesMut::new();
    codec.encode(Frame::Request(request), &mut buffer)?;
    stream.write_all_buf(&mut buffer).await?;
    stream.flush().await?;
    loop {
        match codec.decode(&mut buffer)? {
            Some(Frame::Response(response)) => return Ok(response),
            Some(_) => return Err(io::Error::other("the response to a ping is a heartbeat")),
            None => read_some(stream, &mut buffer).await?,
        };
    }
}

async fn read_responses(connection: &Connection, mut reader: impl AsyncRead + Unpin) -> io::Error {
    let mut codec = BoltCodec::new(Accepts::Responses, connection.shared.options.frame_limit());
    let mut buffer = BytesMut::new();
    let error = loop {
        match codec.decode(&mut buffer) {
            Ok(Some(frame)) => connection.handle_frame(&frame),
            Ok(None) => {
                connection.restart_suspect_timeout();
                match read_some(&mut reader, &mut buffer).await {
                    Ok(bytes) => connection.record_read(bytes),
                    Err(error) => break error,
                }
            }
            Err(error) => break error,
        }
    };
    if !connection.has_received_frame.load(Ordering::Relaxed) && is_refusal(&error) {
        connection.mark_calls_undelivered();
    }
    error
}

/// Returns whether the server expects TLS, gRPC or another certificate, and so has read no request.
fn is_refusal(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|error| {
        matches!(error.downcast_ref(), Some(FrameError::TlsRequired | FrameError::Grpc))
            || matches!(error.downcast_ref(), Some(RejectedCertificate { in_handshake: true, .. }))
    })
}
