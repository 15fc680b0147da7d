//! Compares generated values before and after their encoding.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::option::of as option_of;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde_json::{Value, json};

use super::{command_bytes, copies, reply_bytes, samples, state_bytes};

const CASES: usize = 3000;

samples! {
    struct Unit;
    struct Newtype(Option<()>);
    struct Optional { nick: Option<Option<u8>> }

    /// Every value of this type must survive, unless it contains one that can be refused.
    enum Node {
        Empty,
        Scalars(bool, i64, f64, char, String, Unit),
        Options(Option<()>, Option<Option<Option<u8>>>, Option<Newtype>),
        Json(Option<Value>),
        Bytes(Vec<u8>),
        List(Vec<Option<Self>>),
        Map(BTreeMap<Option<Option<u8>>, Self>),
        Tagged(Box<Tagged>),
        Adjacent(Box<Adjacent>),
        Flat(Box<Flat<Inner>>),
        // These can be refused.
        Wide(i128),
        Ambiguous(Ambiguous),
        FlatOption(Flat<Option<Optional>>),
    }
    #[serde(tag = "type")]
    enum Tagged { Only { node: Node, flag: Option<()> } }
    #[serde(tag = "type", content = "content")]
    enum Adjacent { Only(Option<Node>) }
    struct Flat<T> { id: u8, #[serde(flatten)] inner: T }
    struct Inner { node: Node }
    #[serde(untagged)]
    enum Ambiguous {
        Small(u8),
        Float(f32),
        Large(u64),
        Text(String),
        Letter(char),
        Short { id: u8 },
        Long { id: u8, flag: Option<()> },
    }
}

fn leaf() -> impl Strategy<Value = Node> {
    let scalars = (any::<bool>(), any::<i64>(), -1e300..1e300, any::<char>(), "[a-z]{0,40}");
    let newtype = option_of(any::<Option<()>>().prop_map(Newtype));
    let json = prop_oneof![Just(json!(null)), Just(json!({"list": [null, -1, 0.5]}))];
    prop_oneof![
        Just(Node::Empty),
        scalars.prop_map(|(flag, integer, float, letter, text)| {
            Node::Scalars(flag, integer, float, letter, text, Unit)
        }),
        (any::<Option<()>>(), any::<Option<Option<Option<u8>>>>(), newtype)
            .prop_map(|(unit, nested, newtype)| Node::Options(unit, nested, newtype)),
        option_of(json).prop_map(Node::Json),
        vec(any::<u8>(), 0..20).prop_map(Node::Bytes),
    ]
}

fn refusable_leaf() -> impl Strategy<Value = Node> {
    let ambiguous = prop_oneof![
        any::<u8>().prop_map(Ambiguous::Small),
        (-9.0_f32..9.0).prop_map(Ambiguous::Float),
        any::<u64>().prop_map(Ambiguous::Large),
        "[a-z]{0,2}".prop_map(Ambiguous::Text),
        any::<char>().prop_map(Ambiguous::Letter),
        any::<u8>().prop_map(|id| Ambiguous::Short { id }),
        any::<Option<()>>().prop_map(|flag| Ambiguous::Long { id: 1, flag }),
    ];
    let optional = option_of(any::<Option<Option<u8>>>().prop_map(|nick| Optional { nick }));
    prop_oneof![
        any::<i128>().prop_map(Node::Wide),
        ambiguous.prop_map(Node::Ambiguous),
        optional.prop_map(|inner| Node::FlatOption(Flat { id: 1, inner })),
    ]
}

fn tree(leaf: impl Strategy<Value = Node> + 'static) -> impl Strategy<Value = Node> {
    leaf.prop_recursive(/* depth */ 4, /* size */ 24, /* branches */ 3, |node| {
        prop_oneof![
            vec(option_of(node.clone()), 0..4).prop_map(Node::List),
            btree_map(any::<Option<Option<u8>>>(), node.clone(), 0..4).prop_map(Node::Map),
            (node.clone(), any::<Option<()>>())
                .prop_map(|(node, flag)| Node::Tagged(Box::new(Tagged::Only { node, flag }))),
            option_of(node.clone()).prop_map(|node| Node::Adjacent(Box::new(Adjacent::Only(node)))),
            node.prop_map(|node| Node::Flat(Box::new(Flat { id: 1, inner: Inner { node } }))),
        ]
    })
}

/// Returns the same values in each run.
fn generate(strategy: impl Strategy<Value = Node>) -> Vec<Node> {
    let mut runner = TestRunner::deterministic();
    (0..CASES).map(|_| strategy.new_tree(&mut runner).unwrap().current()).collect()
}

/// Returns whether rmp-serde alone keeps `node`. If so, checks that the codec writes its bytes.
fn keeps_bytes_of_rmp_serde(node: &Node) -> bool {
    let plain = rmp_serde::to_vec_named(node).unwrap();
    if rmp_serde::from_slice::<Node>(&plain).ok().as_ref() != Some(node) {
        return false;
    }
    assert_eq!(reply_bytes(node), plain, "{node:?}");
    assert_eq!(state_bytes(node).unwrap(), [&[1], &plain[..]].concat(), "{node:?}");
    let serializer = rmp_serde::Serializer::new(Vec::new()).with_struct_map();
    let mut serializer = serializer.with_bytes(BytesMode::ForceIterables);
    node.serialize(&mut serializer).unwrap();
    assert!([plain, serializer.into_inner()].contains(&command_bytes(node).unwrap()), "{node:?}");
    true
}

#[test]
fn generated_values_survive() {
    let mut marked = 0;
    for node in generate(tree(leaf())) {
        for copy in copies(&node) {
            assert_eq!(copy.as_ref(), Ok(&node));
        }
        marked += usize::from(!keeps_bytes_of_rmp_serde(&node));
    }
    assert!((CASES / 10..CASES * 9 / 10).contains(&marked), "{marked} values have marks");
}

#[test]
fn generated_values_survive_or_are_refused() {
    let mut refused = 0;
    for node in generate(tree(prop_oneof![leaf(), refusable_leaf()])) {
        let copies = copies(&node);
        for copy in copies.iter().flatten() {
            assert_eq!(copy, &node);
        }
        let is_refused = copies.iter().any(Result::is_err);
        assert!(!(keeps_bytes_of_rmp_serde(&node) && is_refused), "{node:?}");
        refused += usize::from(is_refused);
    }
    assert!((CASES / 10..CASES * 9 / 10).contains(&refused), "{refused} values were refused");
}
