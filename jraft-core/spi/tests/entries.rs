//! Tests that log entry encodings and checksums match SOFAJRaft's, and that the decoder never
//! panics.
//!
//! `rows` reads a table of test vectors from `tests/vectors`, and `hex` decodes a hexadecimal
//! string.

use crate::vectors::{Row, hex, rows};
use bytes::Bytes;
use jraft_spi::{EntryPeers, EntryType, LogEntry, LogId, LogIndex, PeerId, Term};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

#[test]
fn checksums_match_sofajraft() {
    let all_rows = rows("log_entry_checksum.tsv").into_iter().chain(rows("entries.tsv"));
    for row in all_rows {
        let entry = entry(&row);
        let sum = entry.compute_checksum();
        assert_eq!(format!("{sum:016x}"), row["checksum_hex"], "{row:?}");
        assert_eq!(sum.cast_signed().to_string(), row["checksum_dec"], "{row:?}");
        entry.with_checksum().verify_checksum().unwrap();
    }
}

/// The payload is a slice of a larger buffer, and only that slice may affect the checksum.
#[test]
fn slice_checksum_matches_sofajraft() {
    for row in rows("log_entry_slice_checksum.tsv") {
        let cell = |column: &str| row[column].parse::<usize>().unwrap();
        let data = Bytes::from(hex(&row["buffer_hex"])).slice(cell("position")..cell("limit"));
        let entry = LogEntry::data(id(&row), data);
        assert_eq!(format!("{:016x}", entry.compute_checksum()), row["checksum_hex"]);
    }
}

// SOFAJRaft: LogEntryTest.testChecksum
#[test]
fn checksum_detects_corruption() {
    let id = LogId::new(LogIndex(5), Term(1));
    let mut entry = LogEntry::data(id, Bytes::from_static(b"hello")).with_checksum();
    let expected = entry.checksum.unwrap();
    entry.data = Bytes::from_static(b"hellp");
    let (expected, actual) = (expected.cast_signed(), entry.compute_checksum().cast_signed());
    assert_eq!(
        entry.verify_checksum().unwrap_err().to_string(),
        format!(
            "The log entry is corrupted, index=5, term=1, expectedChecksum={expected}, \
             realChecksum={actual}"
        )
    );
    entry.data = Bytes::from_static(b"hello");
    entry.verify_checksum().unwrap();
    entry.id.index = LogIndex(6);
    assert!(entry.verify_checksum().is_err());
    entry.checksum = None;
    entry.verify_checksum().unwrap();
}

// SOFAJRaft: BaseLogEntryCodecFactoryTest.testEncodeDecodeEmpty,
// BaseLogEntryCodecFactoryTest.testEmptyData,
// LogEntryV2CodecFactoryTest.testEncodeDecodeWithLearners,
// LogEntryV2CodecFactoryTest.testDecodeV1LogEntry, LogEntryTest
#[test]
fn entry_encodings_match_sofajraft() {
    for row in rows("entries.tsv") {
        let plain_entry = entry(&row);
        let checksummed_entry = plain_entry.clone().with_checksum();
        for (entry, column) in
            [(&plain_entry, "v2_hex"), (&checksummed_entry, "v2_with_checksum_hex")]
        {
            let bytes = hex(&row[column]);
            assert_eq!(entry.encode(), bytes, "{column} {row:?}");
            // `encode_into` must append to the existing content.
            let mut buf = vec![7];
            assert_eq!(entry.encode_into(&mut buf), bytes.len());
            assert_eq!(buf[1..], bytes);
            check_decoded(&bytes, entry);
        }
    }
}

// SOFAJRaft: LogEntryTest.testSliceReadOnlyData
#[test]
fn decode_bytes_does_not_copy_payload() {
    let entry = LogEntry::data(LogId::NONE, Bytes::from_static(b"hello"));
    let encoded = entry.encode();
    let data = LogEntry::decode_bytes(&encoded).unwrap().data;
    assert!(encoded.as_ptr_range().contains(&data.as_ptr()));
}

#[test]
fn decode_errors_state_their_cause() {
    let error = |hex_input: &str| LogEntry::decode(&hex(hex_input)).unwrap_err().to_string();
    for (hex_input, text) in [
        ("", "log entry: truncated at 0 bytes"),
        ("bbd2010000", "log entry: truncated at 5 bytes"),
        ("0bd201000000", "log entry: unknown magic bytes [0b, d2]"),
        ("bbd202000000", "log entry: unknown version 2"),
        ("bbd201000000", "log entry: missing required field type"),
        ("bbd20100000008021001180132", "log entry: failed to decode Protobuf message: "),
        ("bbd2010000000802100118013205", "log entry: failed to decode Protobuf message: "),
        ("bbd201000000080210011801", "log entry: missing required field data"),
        ("bbd2010000000804100118013200", "log entry: entry type \"4\": expected 0 to 3"),
        ("bbd20100000008031001180122013a3200", "log entry: peer id \":\": no host"),
        (
            "bbd201000000080210011 8ffffffffffffffffff013200",
            "log entry: index must not be negative, got -1",
        ),
    ] {
        let error = error(&hex_input.replace(' ', ""));
        assert!(error.starts_with(text), "{hex_input}: {error}");
    }
    // The three reserved header bytes (here `ffffff`) are ignored.
    assert!(LogEntry::decode(&hex("bbd201ffffff080210011801320568656c6c6f")).is_ok());
}

#[test]
fn truncation_never_changes_payload() {
    for row in rows("entries.tsv") {
        for column in ["v2_hex", "v2_with_checksum_hex"] {
            let bytes = hex(&row[column]);
            for len in 0..bytes.len() {
                // Decoding may succeed only if the truncation removed just the optional fields
                // after the payload.
                if let Ok(entry) = LogEntry::decode(&bytes[..len]) {
                    assert_eq!(entry.data, data(&row), "{column} {len} {row:?}");
                }
            }
        }
    }
}

#[test]
fn decoder_survives_random_input() {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
    let valid_encodings: Vec<Vec<u8>> =
        rows("entries.tsv").iter().map(|row| hex(&row["v2_with_checksum_hex"])).collect();
    let mut random_below = |end: usize| usize::try_from(random.next_u64() % end as u64).unwrap();
    for _ in 0..100_000 {
        let mut bytes = valid_encodings[random_below(valid_encodings.len())].clone();
        for _ in 0..=random_below(4) {
            let i = random_below(bytes.len());
            bytes[i] = u8::try_from(random_below(256)).unwrap();
        }
        bytes.truncate(bytes.len() - random_below(bytes.len().min(9)));
        if let Ok(entry) = LogEntry::decode(&bytes) {
            let round_tripped = LogEntry::decode(&entry.encode());
            assert_eq!(round_tripped.unwrap(), entry, "{bytes:02x?}");
        }
        let noise: Vec<u8> =
            (0..random_below(64)).map(|_| u8::try_from(random_below(256)).unwrap()).collect();
        // Try the noise alone, and after a header.
        for head in [&[][..], &[0xBB, 0xD2, 1, 0, 0, 0]] {
            let _ = LogEntry::decode(&[head, &noise].concat());
        }
    }
}

fn check_decoded(bytes: &[u8], entry: &LogEntry) {
    assert_eq!(LogEntry::decode(bytes).as_ref().unwrap(), entry);
    assert_eq!(LogEntry::decode_bytes(&Bytes::copy_from_slice(bytes)).as_ref().unwrap(), entry);
    // `PeerId` equality ignores the priority, so compare the string forms too.
    let texts = |entry: &LogEntry| -> Vec<String> {
        entry.conf.iter().flat_map(|conf| conf.iter().map(ToString::to_string)).collect()
    };
    let decoded = LogEntry::decode(bytes).expect("the entry must decode");
    assert_eq!(texts(&decoded), texts(entry));
}

fn entry(row: &Row) -> LogEntry {
    let list = |column: &str| -> Vec<PeerId> {
        let texts = row[column].split(',').filter(|text| *text != "-");
        texts.map(|text| text.parse().expect("the cell must contain valid peer IDs")).collect()
    };
    let peers = EntryPeers {
        peers: list("peers"),
        old_peers: list("old_peers"),
        learners: list("learners"),
        old_learners: list("old_learners"),
        incarnations: Vec::new(),
    };
    let mut entry = LogEntry::configuration(id(row), peers);
    let kind: i32 = row["type"].parse().expect("the type must be a number");
    entry.kind = EntryType::try_from(kind).expect("the entry type must be valid");
    if entry.kind != EntryType::Configuration {
        assert_eq!(entry.conf.take().as_deref(), Some(&EntryPeers::default()), "{row:?}");
    }
    entry.data = data(row);
    entry
}

fn data(row: &Row) -> Bytes {
    if &row["data_hex"] == "-" { Bytes::new() } else { hex(&row["data_hex"]).into() }
}

fn id(row: &Row) -> LogId {
    let number = |column: &str| row[column].parse::<u64>().expect("the cell must be a number");
    LogId::new(LogIndex(number("index")), Term(number("term")))
}
