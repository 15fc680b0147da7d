//! The stable formats. If one of these tests fails, a cluster cannot be upgraded to this version.

use super::*;

/// The `Write` of each kind of command, as the library's client encodes it.
#[rustfmt::skip]
const WRITES: &[(&str, &[u8])] = &[
    ("set k v", b"\x81\xa3Put\x92\xc4\x01k\xc4\x01v"),
    ("getset k v", b"\x81\xa3Set\x85\xa3key\xc4\x01k\xa5value\xc4\x01v\xa9condition\xa6Always\xa3ttl\xa5Clear\xa5reply\xa8Previous"),
    ("setnx k v", b"\x81\xa3Set\x85\xa3key\xc4\x01k\xa5value\xc4\x01v\xa9condition\xa6Absent\xa3ttl\xa5Clear\xa5reply\xa4Flag"),
    ("set k v xx keepttl", b"\x81\xa3Set\x85\xa3key\xc4\x01k\xa5value\xc4\x01v\xa9condition\xa7Present\xa3ttl\xa4Keep\xa5reply\xa6Status"),
    ("set k v ifeq w", b"\x81\xa3Set\x85\xa3key\xc4\x01k\xa5value\xc4\x01v\xa9condition\x81\xa5Equal\xc4\x01w\xa3ttl\xa5Clear\xa5reply\xa6Status"),
    ("msetnx k v", b"\x81\xa7SetMany\x82\xa5pairs\x91\x92\xc4\x01k\xc4\x01v\xaeonly_if_absent\xc3"),
    ("getdel k", b"\x81\xa9GetDelete\xc4\x01k"),
    ("getex k px 5", b"\x81\xa9GetExpire\x92\xc4\x01k\x81\xa3Set\x83\xa2ms\x05\xa7unix_ms\x05\xabis_absolute\xc2"),
    ("append k v", b"\x81\xa6Append\x92\xc4\x01k\xc4\x01v"),
    ("setrange k 2 v", b"\x81\xa8SetRange\x83\xa3key\xc4\x01k\xa6offset\x02\xa5value\xc4\x01v"),
    ("decr k", b"\x81\xa9Increment\x92\xc4\x01k\x81\xa7Integer\xff"),
    ("incrbyfloat k 2", b"\x81\xa9Increment\x92\xc4\x01k\x81\xa5Float\xcb\x40\0\0\0\0\0\0\0"),
    ("del k", b"\x81\xa6Delete\x91\xc4\x01k"),
    ("delifeq k v", b"\x81\xadDeleteIfEqual\x92\xc4\x01k\xc4\x01v"),
    ("rename k {k}", b"\x81\xa6Rename\x83\xa4from\xc4\x01k\xa2to\xc4\x03{k}\xaeonly_if_absent\xc2"),
    ("pexpire k -1 nx", b"\x81\xa6Expire\x93\xc4\x01k\x83\xa2ms\0\xa7unix_ms\xff\xabis_absolute\xc2\x91\xa9Permanent"),
    ("pexpire k 5 xx gt", b"\x81\xa6Expire\x93\xc4\x01k\x83\xa2ms\x05\xa7unix_ms\x05\xabis_absolute\xc2\x92\xa8Expiring\xa5Later"),
    ("pexpire k 5 lt", b"\x81\xa6Expire\x93\xc4\x01k\x83\xa2ms\x05\xa7unix_ms\x05\xabis_absolute\xc2\x91\xa7Earlier"),
    ("hsetnx k f v", b"\x81\xa4Hash\x92\xc4\x01k\x81\xa3Set\x83\xa5pairs\x91\x92\xc4\x01f\xc4\x01v\xaeonly_if_absent\xc3\xaareturns_ok\xc2"),
    ("hincrby k f 2", b"\x81\xa4Hash\x92\xc4\x01k\x81\xa9Increment\x92\xc4\x01f\x81\xa7Integer\x02"),
    ("hdel k f", b"\x81\xa4Hash\x92\xc4\x01k\x81\xa6Delete\x91\xc4\x01f"),
    ("watch k", b"\x81\xa5Watch\x91\xc4\x01k"),
    ("persist k", b"\x81\xa7Persist\xc4\x01k"),
];

#[test]
fn encoding_of_writes_is_stable() {
    let writes = WRITES.iter().map(|(line, bytes)| (write(line), *bytes));
    let operations = vec![Operation::Write(Write::Flush), Operation::Read(Read::Count)];
    #[rustfmt::skip]
    let composed: [(_, &[u8]); _] = [
        (Write::Transaction(vec![("k".into(), 1)], operations), b"\x81\xabTransaction\x92\x91\x92\xc4\x01k\x01\x92\x81\xa5Write\xa5Flush\x81\xa4Read\xa5Count"),
        (Write::Replay(Replay { time: 1, operations: Vec::new(), digest: "d".into() }), b"\x81\xa6Replay\x83\xa4time\x01\xaaoperations\x90\xa6digest\xc4\x01d"),
    ];
    for (write, bytes) in writes.chain(composed) {
        assert_eq!(Bytes::from(rmp_serde::to_vec_named(&write).unwrap()), bytes, "{write:?}");
        assert_eq!(rmp_serde::from_slice::<Write>(bytes).unwrap(), write);
    }
}

#[test]
fn layout_of_rows_is_stable() {
    let database = Database::new();
    database.set_time(0x10);
    database.run(["hset  a v", "set a w px 5"]);
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let rows = database.rows().prefix([]).map(Result::unwrap);
    let rows: Vec<_> = rows.map(|(key, value)| format!("{}={}", hex(&key), hex(&value))).collect();
    // The XXH3 hashes of "" and "a", from the reference implementation.
    let [empty, a] = [0x2d06_8005_38d3_94c2_u64, 0xe6c6_32b6_1e96_4e1f].map(|hash| hash >> 21);
    let expected = [
        "00 = 97 10 15 02 02 01 00 93 90 c2 00".into(),
        format!("02 {empty:016x} = 0000000000000000 00 01 0000000000000001 0000000000000001"),
        format!("02 {a:016x} 61 = 0000000000000001 01 0000000000000015 0000000000000005 00 77"),
        format!("03 0000000000000001 {a:016x} 61 = 76"),
        "04 0000000000000015 61 =".into(),
    ];
    assert_eq!(rows, expected.map(|row| row.replace(' ', "")));
}
