//! Tests which differences between two values change their digest.

#![expect(clippy::disallowed_types, reason = "tests values whose order differs between members")]

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

use indexmap::{IndexMap, IndexSet};
use serde::Serialize;
use serde_json::{Value, json};

use super::Shapes;

fn digest(value: impl Serialize) -> u64 {
    Shapes::default().digest(&value).unwrap()
}

fn shapes(value: impl Serialize) -> Shapes {
    let mut shapes = Shapes::default();
    shapes.digest(&value).unwrap();
    shapes
}

#[derive(Serialize)]
#[serde(tag = "type")]
enum Tagged {
    Empty,
    Full { count: u8 },
}

#[test]
fn digests_are_stable() {
    let value = (json!({"list": [1, -2, 0.5, null, true, "some text"]}), BTreeSet::from([7_u8]));
    assert_eq!(
        digest((value, Tagged::Full { count: 1 }, Ok::<_, ()>(Some(())))),
        6_972_890_111_129_417_976
    );
}

#[test]
fn ignores_order_of_maps_and_sets() {
    let sets = || (0..50).map(|key| (key, (0..key).collect::<HashSet<u32>>()));
    let sorted = sets().map(|(key, set)| (key, BTreeSet::from_iter(set)));
    assert_eq!(digest(HashMap::<_, _>::from_iter(sets())), digest(BTreeMap::from_iter(sorted)));
}

#[test]
fn order_of_insertion_counts() {
    let map = |keys: [u8; 2]| digest(IndexMap::<_, _>::from_iter(keys.map(|key| (key, ()))));
    let set = |keys: [u8; 2]| digest(IndexSet::<_>::from_iter(keys));
    assert_ne!(map([1, 2]), map([2, 1]));
    assert_ne!(set([1, 2]), set([2, 1]));
}

#[test]
fn ignores_what_a_release_or_a_processor_may_change() {
    assert_eq!(digest((1_u8, -1_i8, 0.5_f32, 'x', 3)), digest((1_u64, -1_i128, 0.5, "x", Some(3))));
    assert_eq!(digest(vec![1, 2]), digest(VecDeque::from([1, 2])));
    assert_eq!(digest(f64::NAN), digest(-f32::NAN));
}

#[test]
fn similar_values_differ() {
    let mut digests = vec![
        digest(None::<()>),
        digest(Some(())),
        digest(Some(Some(()))),
        digest(u64::MAX),
        digest(-0.0),
        digest(Ok::<u8, u8>(1)),
        digest(Err::<u8, u8>(1)),
        digest(BTreeSet::from([1, 4])),
        digest(BTreeSet::from([2, 3])),
    ];
    let values = r#"[0, -1, 0.0, false, "", "\u0000", "a", "a\u0000", "\u0000a", [], {}, [[]], [0],
        [0, 0], [1, 2], [2, 1], [[1], 2], [1, [2]], ["ab", "c"], ["a", "bc"], {"a": "b"}, {"b": "a"},
        {"a": "a"}, {"b": "b"}, {"a": 1, "b": 2}, {"a": 2, "b": 1}, {"a": {"b": 1}}, {"b": {"a": 1}}]"#;
    digests.extend(serde_json::from_str::<Vec<Value>>(values).unwrap().iter().map(digest));
    assert_eq!(BTreeSet::from_iter(&digests).len(), digests.len(), "{digests:x?}");
}

#[test]
fn only_different_fields_are_a_conflict() {
    #[derive(Serialize)]
    #[serde(rename = "User")]
    struct Old {
        #[serde(skip_serializing_if = "Option::is_none")]
        mail: Option<u8>,
    }
    #[derive(Serialize)]
    #[serde(rename = "User")]
    struct New {
        mail: Option<u8>,
        points: u8,
    }
    let old = shapes(Old { mail: None });
    assert!(old.conflicts_with(&shapes(New { mail: None, points: 0 })));
    assert!(!old.conflicts_with(&shapes(Old { mail: Some(1) })));
    assert!(!old.conflicts_with(&shapes(Vec::<New>::new())));
    assert!(!shapes(Tagged::Empty).conflicts_with(&shapes(Tagged::Full { count: 1 })));
}

#[test]
fn endless_value_is_an_error() {
    struct Endless;
    impl Serialize for Endless {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_some(self)
        }
    }
    let error = Shapes::default().digest(&Endless).unwrap_err();
    assert_eq!(error.to_string(), "the value is nested too deeply");
}
