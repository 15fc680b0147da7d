//! Tests of the codec without a group.

mod depth;
mod fields;
mod generated;
mod profiles;
mod values;

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::net::IpAddr;

use bytes::BytesMut;
use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use jraft_spi::LogIndex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    InvalidCommand, decode, decode_reply, decode_state, encode_command_into, encode_reply,
    encode_state,
};

/// Derives the traits of a [`Sample`] for each type.
macro_rules! samples {
    ($($item:item)+) => {$(
        #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
        $item
    )+};
}
pub(crate) use samples;

trait Sample: Serialize + DeserializeOwned + PartialEq + Debug + 'static {}

impl<T: Serialize + DeserializeOwned + PartialEq + Debug + 'static> Sample for T {}

fn command_bytes(command: &impl Sample) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    encode_command_into(&mut bytes, command, usize::MAX).map_err(|error| error.to_string())?;
    Ok(bytes)
}

fn reply_bytes(reply: &impl Sample) -> Vec<u8> {
    encode_reply(&mut BytesMut::new(), reply, PROTOCOL_VERSION).into()
}

fn state_bytes(state: &impl Sample) -> Result<Vec<u8>, String> {
    encode_state(state, PROTOCOL_VERSION).map_err(|error| error.to_string())
}

/// Returns what becomes of `value` as a command, as a reply and as a state.
fn copies<T: Sample>(value: &T) -> [Result<T, String>; 3] {
    let command = command_bytes(value).map(|bytes| decode(&bytes).expect("it was accepted"));
    let reply = decode_reply(&reply_bytes(value), LogIndex(1)).map_err(|error| error.to_string());
    let state = state_bytes(value)
        .and_then(|bytes| decode_state(&bytes).map_err(|error| error.to_string()));
    [command, reply, state]
}

#[track_caller]
fn assert_survives<T: Sample>(value: T) {
    for copy in copies(&value) {
        assert_eq!(copy.as_ref(), Ok(&value));
    }
}

#[track_caller]
fn assert_refused<T: Sample>(value: T, reason: &str) {
    for copy in copies(&value) {
        assert!(copy.as_ref().is_err_and(|error| error.contains(reason)), "{copy:?}");
    }
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Add {
    amount: i64,
    #[serde(default)]
    note: String,
}

#[test]
fn decodes_command_from_older_version() {
    #[derive(Serialize, Deserialize)]
    struct OldAdd {
        amount: i64,
    }
    let mut bytes = Vec::new();
    encode_command_into(&mut bytes, &OldAdd { amount: 5 }, usize::MAX).unwrap();
    assert_eq!(decode::<Add>(&bytes).unwrap(), Add { amount: 5, note: String::new() });
}

#[test]
fn encoding_stops_at_limit() {
    fn assert_stops<C: Serialize + DeserializeOwned>(command: &C) {
        let mut bytes = Vec::new();
        let result = encode_command_into(&mut bytes, command, 1000);
        assert!(matches!(result, Err(InvalidCommand::TooLarge)), "{result:?}");
        assert!(bytes.capacity() <= 2000);
    }
    assert_stops(&vec![7_u8; 1 << 20]);
    assert_stops(&"x".repeat(1 << 20));
    assert_stops(&vec![Some(-1); 1 << 20]);
    assert!(encode_command_into(&mut Vec::new(), &vec![200_u8; 997], 1000).is_ok());
}

/// Checks that `command` survives its encoding, and returns the length of that.
fn round_trip<C: Serialize + DeserializeOwned + PartialEq + Debug>(command: &C) -> usize {
    let mut bytes = b"header".to_vec();
    encode_command_into(&mut bytes, command, usize::MAX).unwrap();
    let encoded = bytes.strip_prefix(b"header").unwrap();
    assert_eq!(&decode::<C>(encoded).unwrap(), command);
    encoded.len()
}

#[test]
fn bytes_of_a_command_need_no_annotation() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    enum Command {
        Put { value: Option<Vec<u8>> },
    }
    // In a list, each of these numbers would take two bytes.
    let len = round_trip(&Command::Put { value: Some(vec![255; 1000]) });
    assert!(len < 1050, "{len}");
}

#[test]
fn other_collections_of_bytes_survive_their_encoding() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Level(u8);
    round_trip(&([1_u8, 2], BTreeSet::from([1_u8, 2]), VecDeque::from([1_u8, 2])));
    round_trip(&(vec![Level(1)], vec![Some(1_u8), None], vec![vec![1_u8], vec![]]));
    round_trip(&(Box::<[u8]>::from([1, 2]), IpAddr::from([10, 0, 0, 1])));
}

#[test]
fn bytes_survive_where_serde_buffers_them() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(untagged)]
    enum Value {
        Small(u8),
        Bytes(Vec<u8>),
        Text(String),
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(tag = "type")]
    enum Command {
        Put { value: Vec<u8> },
    }
    round_trip(&Value::Bytes(b"also valid text".to_vec()));
    round_trip(&vec![Value::Small(1), Value::Text("not a byte".to_owned())]);
    round_trip(&Command::Put { value: vec![1, 2] });
}

#[test]
fn only_replies_may_have_unknown_fields() {
    #[derive(Serialize, Deserialize, Debug)]
    struct OldAdd {
        amount: i64,
    }
    let add = Add { amount: 5, note: "new".to_owned() };
    let reply = encode_reply(&mut BytesMut::new(), &add, PROTOCOL_VERSION);
    assert_eq!(decode_reply::<OldAdd>(&reply, LogIndex(1)).unwrap().amount, 5);
    assert!(decode::<OldAdd>(&reply).is_err());
    assert!(decode_state::<OldAdd>(&encode_state(&add, PROTOCOL_VERSION).unwrap()).is_err());
}

#[test]
fn tells_unknown_names_from_other_mismatches() {
    fn has_unknown_name<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
        decode::<T>(bytes).is_err_and(|error| error.is_unknown_name())
    }
    #[derive(Serialize, Deserialize)]
    enum Plain {
        Add(Add),
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        Clear {},
    }
    let encode = |value| rmp_serde::to_vec_named(&value).unwrap();
    assert!(has_unknown_name::<Plain>(&encode(json!("Double"))));
    assert!(has_unknown_name::<Plain>(&encode(json!({"Set": 1}))));
    assert!(has_unknown_name::<Plain>(&encode(json!({"Add": {"amount": 1, "new": 2}}))));
    assert!(has_unknown_name::<Tagged>(&encode(json!({"type": "Double"}))));
    assert!(!has_unknown_name::<Plain>(&encode(json!({"Add": {"amount": "one"}}))));
    assert!(!has_unknown_name::<Plain>(&encode(json!({"Add": {"amount": 1}}))));
    assert!(has_unknown_name::<Tagged>(&encode(json!({"type": "Clear", "new": 2}))));
    assert!(!has_unknown_name::<Plain>(&[0xc1]));
}

#[test]
fn rejects_malformed_bytes() {
    // In MessagePack: no value, an invalid marker, a truncated array, and an empty array
    // followed by an extra byte.
    for bytes in [&[][..], &[0xc1], &[0x93, 1], &[0x90, 1]] {
        assert!(decode::<Add>(bytes).is_err(), "{bytes:?}");
        assert!(decode_reply::<Add>(bytes, LogIndex(1)).is_err(), "{bytes:?}");
        assert!(decode_state::<Add>(bytes).is_err(), "{bytes:?}");
    }
}
