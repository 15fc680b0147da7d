//! The checks of the `envelope` fuzz target in `tests/fuzz`. They are in this crate because they
//! use its private types.

use super::dedup::request_table::DedupTable;
use super::dedup::sessions::SessionTable;
use super::envelope::{self, Content, Envelope};
use super::forward::batch;
use super::stored::entry::EvaluatedEntry;

/// Decodes `input` as an envelope (the header in front of a command in a log entry), as an
/// evaluated entry, as each message between a member and the leader, and as the tables that
/// deduplicate retried requests.
///
/// # Panics
///
/// Panics if a decoded value does not survive a round trip through its encoder.
pub fn fuzz_forwarding(input: &[u8]) {
    if let Ok(decoded) = Envelope::decode(input)
        && let Content::Command(command_offset) = decoded.content
        && let (Some(time), Some(forward_id)) = (decoded.time, decoded.forward_id)
    {
        let header = envelope::header_with_owner(decoded.key, decoded.owner);
        let command = [&header[..], &input[command_offset..]].concat();
        let mut encoded = Vec::new();
        envelope::put_with_leader_fields(&mut encoded, &command, time, forward_id);
        assert_eq!(
            Envelope::decode(&encoded).map(|envelope| (envelope.key, envelope.owner)),
            Ok((decoded.key, decoded.owner))
        );
        assert!(encoded.ends_with(&input[command_offset..]));
    }
    if let Ok(entry) = EvaluatedEntry::decode(&bytes::Bytes::copy_from_slice(input)) {
        assert!(entry.writes().is_none_or(|writes| input.ends_with(writes)));
    }
    if let Ok((header, commands)) = batch::decode_request(input) {
        let encoded = batch::encode_request(&header, &commands);
        let (_, decoded) = batch::decode_request(&encoded).expect("an encoded request is valid");
        assert_eq!(decoded.as_slice(), commands.as_slice());
    }
    if let Ok(response) = batch::BatchResponse::decode(input) {
        assert!(batch::BatchResponse::decode(&response.encode()).is_ok());
    }
    if let Some(sessions) = SessionTable::decode(&mut &*input) {
        let mut encoded = Vec::new();
        sessions.encode(&mut encoded, /* with_replies */ true);
        assert_eq!(SessionTable::decode(&mut &*encoded), Some(sessions));
    }
    let decode = |bytes: &[u8]| DedupTable::decode(bytes, Default::default());
    if let Some(table) = decode(input) {
        let encode = |table: &DedupTable| {
            let mut encoded = Vec::new();
            table.encode(&mut encoded, /* with_replies */ true);
            encoded
        };
        let encoded = encode(&table);
        assert_eq!(decode(&encoded).as_ref().map(encode), Some(encoded));
    }
}
