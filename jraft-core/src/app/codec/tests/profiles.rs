//! Tests that only the types that can change pay for the checks.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::super::decode;
use super::super::profile::Profile;
use super::{command_bytes, reply_bytes, samples, state_bytes};

samples! {
    struct Record { id: NonZeroU64, name: Option<String>, age: Duration, children: Vec<Self> }
    enum Reply<T> { Done, Found(Record, SocketAddr, T), Listed { all: BTreeMap<(u8, String), T> } }
    struct Newtype<T>(T);
    #[serde(untagged)]
    enum Untagged { Number(u8) }
    struct Flat { #[serde(flatten)] record: Record }
}

/// Returns whether `T` may buffer, and whether it may need marks.
fn profile<T: DeserializeOwned + 'static>() -> (bool, bool) {
    let profile = Profile::of::<T>();
    (profile.may_buffer, profile.may_need_marks)
}

#[test]
fn plain_types_need_no_check() {
    assert_eq!(profile::<()>(), (false, false));
    assert_eq!(profile::<Result<Reply<Option<u8>>, String>>(), (false, false));
    assert_eq!(profile::<(Reply<u8>, Value, [u8; 4], Option<Vec<()>>)>(), (false, false));
}

#[test]
fn finds_nested_options() {
    assert_eq!(profile::<Option<()>>(), (false, true));
    assert_eq!(profile::<Reply<Option<Value>>>(), (false, true));
    assert_eq!(profile::<(Newtype<Option<u8>>, Option<Newtype<Option<u8>>>)>(), (false, true));
}

#[test]
fn finds_buffered_parts() {
    assert_eq!(profile::<(Reply<u8>, Reply<Untagged>)>(), (true, true));
    assert_eq!(profile::<BTreeMap<String, Vec<Option<Flat>>>>(), (true, true));
}

thread_local! {
    /// How often a [`Counted`] was serialized and deserialized.
    static CALLS: Cell<(u32, u32)> = const { Cell::new((0, 0)) };
}

#[derive(Debug, PartialEq)]
struct Counted;

impl Serialize for Counted {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        CALLS.set((CALLS.get().0 + 1, CALLS.get().1));
        serializer.serialize_none()
    }
}

impl<'de> Deserialize<'de> for Counted {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::<u8>::deserialize(deserializer)?;
        CALLS.set((CALLS.get().0, CALLS.get().1 + 1));
        Ok(Self)
    }
}

#[test]
fn plain_value_is_traversed_only_as_often_as_necessary() {
    let value = Newtype(Counted);
    let bytes = command_bytes(&value).unwrap();
    assert_eq!(CALLS.take(), (1, 1));
    decode::<Newtype<Counted>>(&bytes).unwrap();
    assert_eq!(CALLS.take(), (0, 1));
    reply_bytes(&value);
    assert_eq!(CALLS.take(), (1, 0));
    state_bytes(&value).unwrap();
    assert_eq!(CALLS.take(), (1, 0));
}
