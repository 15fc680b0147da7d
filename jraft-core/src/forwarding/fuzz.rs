//! The checks of the `envelope` fuzz target in `tests/fuzz`, which need private types.

use bytes::Bytes;

use super::dedup::Remembered;
use super::envelope::{self, Call, Content, Envelope};

/// Decodes `input` as an envelope, as a forwarded request and as a dedup table.
///
/// # Panics
///
/// Panics if a decoded value does not survive a round trip through its encoder.
pub fn fuzz_forwarding(input: &[u8]) {
    if let Ok(decoded) = Envelope::read(input)
        && let Content::Command(start) = decoded.content
    {
        let mut encoded = envelope::begin(decoded.request);
        encoded.extend_from_slice(&input[start..]);
        if let Some(stamp) = decoded.stamp {
            encoded = envelope::with_stamp(&encoded, stamp);
        }
        if let Some(time) = decoded.time {
            encoded = envelope::with_time(&encoded, time);
        }
        assert_eq!(encoded, input);
    }
    if let Ok(request) = Call::decode(&Bytes::copy_from_slice(input)) {
        assert_eq!(request.encode(), input);
    }
    if let Some(table) = Remembered::decode(input) {
        let encode = |table: &Remembered| {
            let mut encoded = Vec::new();
            table.encode(&mut encoded, true);
            encoded
        };
        let encoded = encode(&table);
        assert_eq!(Remembered::decode(&encoded).as_ref().map(encode), Some(encoded));
    }
}
