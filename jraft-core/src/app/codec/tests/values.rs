//! Tests of single values that MessagePack or serde would change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use bytes::BytesMut;
use jraft_spi::LogIndex;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::super::shape::check_depth_and_length;
use super::super::{decode, decode_reply, decode_state, encode_reply, encode_state};
use super::{
    assert_refused, assert_survives, command_bytes, copies, reply_bytes, samples, state_bytes,
};
use crate::command::MARKS_SINCE;

const CHANGES: &str = "it changes when it is encoded and decoded";

samples! {
    struct Unit;
    struct Newtype<T>(T);
    struct Field<T> { value: T }
    #[serde(tag = "type")]
    enum Tagged<T> { Only { value: T } }
    #[serde(untagged)]
    enum Either<A, B> { First(A), Second(B) }
    struct Flat<T> { id: u8, #[serde(flatten)] inner: T }
    struct Patch {
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
        email: Option<Option<String>>,
    }
}

fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

#[test]
fn nested_options_survive() {
    assert_survives(Some(()));
    assert_survives(Field { value: Some(None::<String>) });
    assert_survives((None::<u8>, Unit, Some(Value::Null), (), json!([null]), Some(Some(()))));
    assert_survives(Some(Newtype(Some(Newtype(None::<u8>)))));
    assert_survives(BTreeMap::from([(None, 0), (Some(None::<u8>), 1)]));
    assert_survives(Flat { id: 1, inner: Tagged::Only { value: Some(None::<u8>) } });
}

#[test]
fn marked_encodings_are_stable() {
    let value = (None::<u8>, Some(Some(())), ());
    let bytes = [0xc9, 0, 0, 0, 3, 0x53, 0, 2, 0, 0x93, 0xc0, 0xc0, 0xc0];
    assert_eq!(command_bytes(&value).unwrap(), bytes);
    assert_eq!(reply_bytes(&value), bytes);
    assert_eq!(state_bytes(&value).unwrap(), [&[2], &bytes[..]].concat());
}

#[test]
fn stored_nil_still_means_none() {
    assert_eq!(decode::<Option<()>>(&[0xc0]).unwrap(), None);
    assert_eq!(decode_state::<Option<Option<u8>>>(&[1, 0xc0]).unwrap(), None);
}

#[test]
fn double_option_keeps_its_bytes() {
    let patch = Patch { email: Some(None) };
    let plain = rmp_serde::to_vec_named(&patch).unwrap();
    assert_eq!(command_bytes(&patch).unwrap(), plain);
    assert_eq!(encode_reply(&mut BytesMut::new(), &patch, 1), plain);
    assert_eq!(encode_state(&patch, 1).unwrap(), [&[1], &plain[..]].concat());
    // One part needs marks, and the other one cannot read them.
    assert_refused((patch, Some(())), "remove `deserialize_with`");
}

/// Older builds run this check on each command and reply.
#[test]
fn decoder_without_marks_refuses_marked_values() {
    for bytes in [command_bytes(&Some(())).unwrap(), reply_bytes(&Some(()))] {
        let error = check_depth_and_length(&bytes).unwrap_err();
        assert_eq!(error.to_string(), "1 trailing bytes after the value");
    }
}

#[test]
fn marks_need_their_protocol_version() {
    let reply = encode_reply(&mut BytesMut::new(), &Some(()), MARKS_SINCE - 1);
    let errors = [
        decode_reply::<Option<()>>(&reply, LogIndex(1)).unwrap_err().to_string(),
        encode_state(&Some(()), MARKS_SINCE - 1).unwrap_err().to_string(),
    ];
    for error in errors {
        assert!(error.contains("needs protocol version 3"), "{error}");
    }
}

#[test]
fn skipped_fields_of_a_reply_keep_later_marks_in_place() {
    samples! { struct New { added: (Option<u8>, Option<()>), value: Option<Option<u8>> } }
    for value in [None, Some(None)] {
        let bytes = reply_bytes(&New { added: (None, Some(())), value });
        assert_eq!(decode_reply::<Field<_>>(&bytes, LogIndex(1)).unwrap(), Field { value });
    }
}

#[test]
fn rejects_marks_that_do_not_match() {
    let too_few = [0xc9, 0, 0, 0, 1, 0x53, 1, 0x92, 0xc0, 0xc0];
    let too_many = [0xc9, 0, 0, 0, 2, 0x53, 1, 1, 0x91, 0xc0];
    for bytes in [too_few, too_many] {
        let error = decode::<Vec<Option<()>>>(&bytes).unwrap_err().to_string();
        assert!(error.contains("do not match"), "{error}");
        assert!(decode_reply::<IgnoredAny>(&bytes, LogIndex(1)).is_err());
    }
    assert!(decode_state::<Option<()>>(&[2, 0xc0]).is_err());
}

#[test]
fn untagged_value_that_becomes_another_variant_is_refused() {
    assert_refused(Either::<u32, u64>::Second(5), CHANGES);
    assert_refused(Either::<f64, i64>::Second(i64::MAX), CHANGES);
    assert_refused(Either::<f32, f64>::Second(0.1), CHANGES);
    assert_refused(Either::<String, char>::Second('x'), CHANGES);
    assert_refused(Either::<Option<u8>, ()>::Second(()), CHANGES);
    assert_refused(Either::<Vec<u8>, Unit>::Second(Unit), CHANGES);
    assert_refused(Either::<String, u128>::Second(65), CHANGES);
    assert_refused((Newtype(1_u8), vec![Either::<u8, Newtype<u8>>::Second(Newtype(1))]), CHANGES);
    assert_survives(Either::<u32, u64>::Second(1 << 40));
    assert_survives(Either::<i64, f64>::Second(1.0));
}

#[test]
fn untagged_value_that_loses_a_field_is_refused() {
    samples! { struct Long { value: u8, owner: String } }
    let value = Either::<Field<u8>, Long>::Second(Long { value: 1, owner: "ann".to_owned() });
    let [command, reply, state] = copies(&value).map(Result::unwrap_err);
    assert!(command.contains("it loses the field `owner`"), "{command}");
    assert!(reply.contains(CHANGES), "{reply}");
    assert!(state.contains("it loses the field `owner`"), "{state}");
}

#[test]
fn flattened_none_that_becomes_some_is_refused() {
    assert_refused(Flat { id: 1, inner: None::<Field<Option<u8>>> }, CHANGES);
    assert_survives(Flat { id: 1, inner: None::<Field<u8>> });
}

#[test]
fn values_that_serde_cannot_buffer_are_refused() {
    assert_refused(Tagged::Only { value: i128::MIN }, "i128");
    assert_refused(Tagged::Only { value: IpAddr::from([10, 0, 0, 1]) }, "invalid type");
}

#[test]
fn unusual_scalars_and_keys_survive() {
    assert_survives((i128::MIN, u128::MAX, '\u{10ffff}', Unit, Some(Unit), [(); 0]));
    assert_survives(BTreeMap::from([((1_u8, 'x'), BTreeSet::from([Some(()), None]))]));
    assert_survives(Tagged::Only { value: BTreeMap::from([(-1_i64, Unit)]) });
}

#[test]
fn floats_keep_their_bits() {
    for number in [f64::NAN, -f64::NAN, -0.0, f64::NEG_INFINITY] {
        for copy in copies(&(Tagged::Only { value: number }, Some(()))) {
            let (Tagged::Only { value }, _) = copy.unwrap();
            assert_eq!(value.to_bits(), number.to_bits());
        }
    }
}

#[test]
#[expect(clippy::disallowed_types, reason = "the order must not matter")]
fn order_of_hash_tables_does_not_matter() {
    use std::collections::{HashMap, HashSet};
    let option = |number: u32| number.is_multiple_of(2).then_some(());
    let map: HashMap<_, _> = (0..50).map(|number| (number.to_string(), option(number))).collect();
    let set: HashSet<_> = (0..50).map(|number| (number, option(number))).collect();
    assert_survives(Tagged::Only { value: (map, set) });
}

#[test]
fn wrapped_bytes_remain_a_byte_string() {
    samples! { #[serde(transparent)] struct Level(u8); }
    assert_eq!(command_bytes(&vec![Level(200)]).unwrap(), [0xc4, 1, 200]);
    assert_eq!(command_bytes(&vec![Box::new(200_u8)]).unwrap(), [0xc4, 1, 200]);
}
