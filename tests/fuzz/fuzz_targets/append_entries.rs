//! Compares the hand-written AppendEntries decoder with the one that prost generates.
//!
//! The input is the protobuf message. If the hand-written decoder accepts it, prost must accept it
//! and read the same fields. The converse does not hold: prost does not validate the fields.
#![no_main]

use bytes::Bytes;
use jraft_rpc::bolt::Class;
use jraft_rpc::convert::decode_request;
use jraft_spi::message::{AppendEntriesRequest, RaftRequest};
use jraft_spi::{EntryType, LogEntry, PeerId, pb};
use libfuzzer_sys::fuzz_target;
use prost::Message;

fuzz_target!(|message: &[u8]| {
    let Some(actual) = decode(message) else { return };
    let mut expected =
        pb::AppendEntriesRequest::decode(message).expect("prost must accept the message");

    assert_eq!(actual.group, expected.group_id().parse().unwrap());
    assert_eq!(actual.server, PeerId::parse_exact(expected.server_id()).unwrap());
    assert_eq!(actual.peer, PeerId::parse_exact(expected.peer_id()).unwrap());
    assert_eq!(Some(actual.term.0.cast_signed()), expected.term);
    assert_eq!(Some(actual.prev.term.0.cast_signed()), expected.prev_log_term);
    assert_eq!(Some(actual.prev.index.0.cast_signed()), expected.prev_log_index);
    assert_eq!(Some(actual.committed.0.cast_signed()), expected.committed_index);
    let lease = actual.lease.map(|lease| (lease.number, lease.ms));
    assert_eq!(lease, expected.lease_number.zip(expected.lease_ms));

    let entries = actual.entries.entries();
    assert_eq!(entries.len(), expected.entries.len());
    let mut data = Vec::new();
    for (offset, (entry, meta)) in (1..).zip(entries.iter().zip(&mut expected.entries)) {
        assert_eq!(entry.id.index.0, actual.prev.index.0 + offset);
        // If the `type` field occurs more than once and its last value is not a known enum value,
        // the hand-written decoder skips that value and keeps the earlier one, as protobuf-java
        // does. prost keeps the unknown value, so exclude this case from the comparison.
        if EntryType::try_from(meta.r#type.unwrap()).is_err() {
            meta.r#type = Some(entry.kind as i32);
        }
        compare_entry(entry, meta);
        data.extend_from_slice(&entry.data);
    }
    assert_eq!(data, expected.data());

    // The canonical encoding of the same fields must decode to the same request.
    assert_eq!(decode(&expected.encode_to_vec()), Some(actual));
});

fn decode(message: &[u8]) -> Option<AppendEntriesRequest> {
    // The header of a bolt request is a protobuf message with the first three fields of
    // AppendEntries, so the same bytes can serve as both header and content.
    match decode_request(Class::AppendEntriesRequest, message, &Bytes::copy_from_slice(message)) {
        Ok(RaftRequest::AppendEntries(request)) => Some(request),
        Ok(other) => panic!("expected AppendEntries, got {other:?}"),
        Err(_) => None,
    }
}

fn compare_entry(entry: &LogEntry, meta: &pb::EntryMeta) {
    assert_eq!(Some(entry.id.term.0.cast_signed()), meta.term);
    assert_eq!(Some(entry.kind as i32), meta.r#type);
    assert_eq!(entry.data.len() as i64, meta.data_len());
    assert_eq!(entry.checksum.map(u64::cast_signed), meta.checksum);
    let conf = entry.conf.as_deref().cloned().unwrap_or_default();
    let parse = |peers: &[String]| -> Vec<PeerId> {
        peers.iter().map(|peer| PeerId::parse_exact(peer).unwrap()).collect()
    };
    assert_eq!(conf.peers, parse(&meta.peers));
    assert_eq!(conf.old_peers, parse(&meta.old_peers));
    assert_eq!(conf.learners, parse(&meta.learners));
    assert_eq!(conf.old_learners, parse(&meta.old_learners));
    assert_eq!(conf.incarnations, meta.incarnations);
}
