//! Tests of unknown fields in the types that serde buffers.

use std::collections::BTreeMap;

use jraft_spi::LogIndex;
use serde_json::{Value, json};

use super::super::{decode, decode_reply, decode_state};
use super::{Sample, command_bytes, samples};

samples! {
    struct User {
        id: u8,
        #[serde(alias = "mail")]
        email: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        roles: Vec<String>,
        #[serde(default, skip_serializing)]
        legacy: Value,
        home: Option<Box<Home>>,
    }
    struct Home { city: Option<String> }

    #[serde(tag = "type")]
    enum Tagged { Put(User), Invite { id: u8, phone: Option<String> }, Clear }
    #[serde(untagged)]
    enum Untagged { Put(User), Get { id: u8 } }
    #[serde(tag = "type", content = "content")]
    enum Adjacent { Put(User) }
    struct Flat { #[serde(flatten)] user: User }
    struct Open { id: u8, #[serde(flatten)] rest: BTreeMap<String, Value> }
}

/// Decodes `input` as a command and as a state, which must agree.
#[track_caller]
fn convert<T: Sample>(input: &Value) -> Result<T, String> {
    let bytes = rmp_serde::to_vec_named(input).unwrap();
    let command = decode::<T>(&bytes).map_err(|error| error.to_string());
    let state = decode_state(&[&[1], &bytes[..]].concat()).map_err(|error| error.to_string());
    assert_eq!(command, state);
    assert!(decode_reply::<T>(&bytes, LogIndex(1)).is_ok(), "a reply may have any field");
    command
}

/// Returns the errors of decoding `user` within each kind of type.
fn errors(user: &Value) -> [Option<String>; 4] {
    let mut tagged = user.clone();
    tagged["type"] = json!("Put");
    [
        convert::<Tagged>(&tagged).err(),
        convert::<Untagged>(user).err(),
        convert::<Adjacent>(&json!({"content": user, "type": "Put"})).err(),
        convert::<Flat>(user).err(),
    ]
}

#[test]
fn unknown_field_is_refused_by_name() {
    let inputs = [
        (json!({"id": 1, "address": "ann@example.com"}), "address"),
        (json!({"id": 1, "address": null}), "address"),
        (json!({"id": 1, "mail": "ann@example.com", "roles": [], "zone": 2}), "zone"),
        (json!({"id": 1, "home": {"town": "Oslo"}}), "town"),
    ];
    for (user, name) in inputs {
        assert_eq!(errors(&user), [(); 4].map(|()| Some(format!("unknown field `{name}`"))));
    }
    let clear = json!({"type": "Clear", "id": 1});
    assert_eq!(convert::<Tagged>(&clear).unwrap_err(), "unknown field `id`");
}

#[test]
fn aliases_defaults_and_omitted_fields_are_accepted() {
    let inputs = [
        json!({"id": 1}),
        json!({"id": 1, "mail": "ann@example.com"}),
        json!({"id": 1, "roles": []}),
        json!({"id": 1, "legacy": {"any": {"key": 1}}}),
    ];
    for user in inputs {
        assert_eq!(errors(&user), [None, None, None, None], "{user}");
    }
    assert_eq!(convert::<Open>(&json!({"id": 1, "any": 2})).unwrap().rest["any"], 2);
}

#[test]
fn field_that_another_variant_knows_is_refused() {
    let mut items = vec![json!({"type": "Invite", "id": 1, "phone": "1"}); 1000];
    items.extend(vec![json!({"type": "Put", "id": 1, "mail": "ann@example.com"}); 1000]);
    assert!(convert::<Vec<Tagged>>(&json!(items)).is_ok());
    items.push(json!({"type": "Put", "id": 1, "phone": "1"}));
    let error = convert::<Vec<Tagged>>(&json!(items)).err();
    assert_eq!(error.as_deref(), Some("unknown field `phone`"));
}

#[test]
fn unknown_field_in_marked_value_is_refused_by_name() {
    samples! {
        #[serde(tag = "type")]
        enum Newer { Invite { id: u8, fax: Option<Option<String>> } }
        struct NewerHome { city: Option<String>, zip: Option<()> }
    }
    let bytes = command_bytes(&Newer::Invite { id: 1, fax: Some(None) }).unwrap();
    assert_eq!(decode::<Tagged>(&bytes).unwrap_err().to_string(), "unknown field `fax`");
    let bytes = command_bytes(&NewerHome { city: None, zip: Some(()) }).unwrap();
    assert_eq!(decode::<Home>(&bytes).unwrap_err().to_string(), "unknown field `zip`");
}
