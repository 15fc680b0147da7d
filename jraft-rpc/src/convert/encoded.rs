//! A serialized request, ready to be queued.

use std::borrow::Cow;

use bytes::Bytes;
use prost::Message;

use crate::bolt::{CODEC_HESSIAN, Class, FixedHeader, FrameKind};
use crate::out_queue::OutQueue;

/// A serialized request, without the request ID that is assigned when it is sent.
///
/// A frame of bolt, SOFAJRaft's RPC protocol, consists of a fixed header, the Java class name of
/// the request, a variable-length *bolt header*, and the content.
///
/// The content is kept in parts so that large payloads are not copied. It consists of `fields`,
/// with `metas` inserted at `metas_offset`, followed by `data`.
#[derive(Clone, Debug)]
pub struct EncodedRequest {
    pub(super) class: Cow<'static, str>,
    /// The length of the prefix of `fields` that is also sent as the bolt header.
    pub(super) header_len: usize,
    /// The content other than `metas` and `data`.
    pub(super) fields: Vec<u8>,
    /// The offset in `fields` at which `metas` is inserted.
    pub(super) metas_offset: usize,
    /// The entry metadata of an AppendEntries request. Empty for other requests.
    pub(super) metas: Bytes,
    /// The end of the content: the entry payloads, or the whole message for other requests.
    pub(super) data: Bytes,
}

impl EncodedRequest {
    /// Returns the length of the class name in bytes.
    pub fn class_len(&self) -> usize {
        self.class.len()
    }

    /// Returns the length of the content in bytes.
    pub fn content_len(&self) -> usize {
        self.fields.len() + self.metas.len() + self.data.len()
    }

    /// Appends the frame to `out`.
    pub(crate) fn put(self, out: &mut OutQueue, id: i32, timeout_ms: i32) {
        let kind = FrameKind::Request { one_way: false, timeout_ms };
        let lens = [self.class.len(), self.header_len, self.content_len()];
        let (fields_before_metas, fields_after_metas) = self.fields.split_at(self.metas_offset);
        let tail = out.tail();
        // SOFAJRaft declares the Hessian codec even when the content is protobuf.
        FixedHeader { kind, id, codec: CODEC_HESSIAN, lens }.put(tail);
        tail.extend_from_slice(self.class.as_bytes());
        tail.extend_from_slice(&self.fields[..self.header_len]);
        tail.extend_from_slice(fields_before_metas);
        out.put_bytes(self.metas);
        out.tail().extend_from_slice(fields_after_metas);
        out.put_bytes(self.data);
    }

    /// Returns the frame as one contiguous buffer, for tests and tools.
    ///
    /// # Panics
    /// Panics if the class name, the bolt header or the content is too long for its length field.
    pub fn to_frame(&self, id: i32, timeout_ms: i32) -> Bytes {
        let mut out = OutQueue::default();
        self.clone().put(&mut out, id, timeout_ms);
        out.concat()
    }

    pub(super) fn from_message(class: Class, message: &impl Message) -> Self {
        Self::from_content(class.name().into(), message.encode_to_vec().into())
    }

    pub(super) const fn from_content(class: Cow<'static, str>, data: Bytes) -> Self {
        Self {
            class,
            header_len: 0,
            fields: Vec::new(),
            metas_offset: 0,
            metas: Bytes::new(),
            data,
        }
    }
}
