//! The client's side of the check in `member_names`.

use std::io;

use bytes::{Bytes, BytesMut};
use jraft_spi::{Endpoint, pb};
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio_util::codec::{Decoder, Encoder};

use crate::bolt::{Accepts, BoltCodec, CODEC_HESSIAN, Class, Frame, RequestFrame};
use crate::convert::{Expected, ResponseError, decode_response};
use crate::io::Stream;
use crate::member_names::WRONG_MEMBER;
use crate::stream_io::read_some;

const MAX_RESPONSE_BYTES: usize = 4096;

/// Fails if the server of a new connection is another member than `member`.
pub(super) async fn verify_member(
    stream: &mut Box<dyn Stream>,
    member: &Endpoint,
    request_id: i32,
) -> io::Result<()> {
    let mut codec = BoltCodec::new(Accepts::Responses, MAX_RESPONSE_BYTES);
    let mut buffer = BytesMut::new();
    codec.encode(ping_for(member, request_id), &mut buffer)?;
    stream.write_all_buf(&mut buffer).await?;
    stream.flush().await?;

    let response = loop {
        match codec.decode(&mut buffer)? {
            Some(Frame::Response(response)) => break response,
            Some(_) => return Err(io::Error::other("the response to a ping is a heartbeat")),
            None => read_some(stream, &mut buffer).await?,
        };
    };
    match decode_response(Expected::Ping, &response) {
        Err(ResponseError::Remote(status)) if status.is(WRONG_MEMBER) => {
            Err(io::Error::other(status.message().to_owned()))
        }
        _ => Ok(()),
    }
}

fn ping_for(member: &Endpoint, id: i32) -> Frame {
    Frame::Request(RequestFrame {
        id,
        one_way: false,
        codec: CODEC_HESSIAN,
        timeout_ms: 0,
        class: Bytes::from_static(Class::PingRequest.name().as_bytes()),
        header: member.to_string().into(),
        content: pb::PingRequest { send_timestamp: Some(0) }.encode_to_vec().into(),
    })
}
