//! A dynamically typed MessagePack value, for comparing and printing application data.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// A decoded MessagePack value. Map entries are sorted, since a `HashMap` has no defined order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// `None`, or `()`.
    Nil,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i128),
    /// The bits of a floating-point number.
    Float(u64),
    /// A string.
    Text(String),
    /// A byte string.
    Bytes(Vec<u8>),
    /// A list or a set.
    List(Vec<Self>),
    /// A map, a struct, or a variant with its fields.
    Map(Vec<(Self, Self)>),
}

impl Value {
    /// Decodes a value.
    ///
    /// # Errors
    ///
    /// Returns the decoder's message if `bytes` is not valid MessagePack.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        rmp_serde::from_slice(jraft_core::sim::without_marks(bytes))
            .map_err(|error| error.to_string())
    }

    /// Returns a hash that is stable across runs.
    pub fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }

    /// Returns a copy with all lists sorted, so that equal sets compare equal. A set is encoded as
    /// a list in arbitrary order.
    pub fn with_sorted_lists(&self) -> Self {
        match self {
            Self::List(items) => {
                let mut items: Vec<Self> = items.iter().map(Self::with_sorted_lists).collect();
                items.sort();
                Self::List(items)
            }
            Self::Map(items) => Self::sorted_map(
                items
                    .iter()
                    .map(|(key, value)| (key.with_sorted_lists(), value.with_sorted_lists())),
            ),
            other => other.clone(),
        }
    }

    fn sorted_map(items: impl Iterator<Item = (Self, Self)>) -> Self {
        let mut items: Vec<_> = items.collect();
        items.sort();
        Self::Map(items)
    }

    /// Describes the first difference from `other`, or returns `None` if there is none. The
    /// description consists of the path to the differing field, its value in `self` and its value
    /// in `other`, as in `locks.printer.token: 7, not 9`.
    pub fn difference(&self, other: &Self) -> Option<String> {
        match (self, other) {
            (Self::Map(ours), Self::Map(theirs)) if has_same_keys(ours, theirs) => {
                ours.iter().zip(theirs).find_map(|((key, our_value), (_, their_value))| {
                    our_value.nested_difference(their_value, &key.to_unquoted_string())
                })
            }
            (Self::List(ours), Self::List(theirs)) if ours.len() == theirs.len() => {
                ours.iter().zip(theirs).enumerate().find_map(|(index, (our_item, their_item))| {
                    our_item.nested_difference(their_item, &index.to_string())
                })
            }
            _ => (self != other).then(|| format!(": {self}, not {other}")),
        }
    }

    /// Like [`Self::difference`], for values that their parents hold under `key`.
    fn nested_difference(&self, other: &Self, key: &str) -> Option<String> {
        let inner = self.difference(other)?;
        let dot = if inner.starts_with(": ") { "" } else { "." };
        Some(format!("{key}{dot}{inner}"))
    }

    /// Formats the value, without quotes if it is an identifier.
    fn to_unquoted_string(&self) -> String {
        match self {
            Self::Text(text) if is_identifier(text) => text.clone(),
            other => other.to_string(),
        }
    }
}

fn has_same_keys(left: &[(Value, Value)], right: &[(Value, Value)]) -> bool {
    left.iter().map(|(key, _)| key).eq(right.iter().map(|(key, _)| key))
}

fn is_identifier(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|char| char.is_alphanumeric() || char == '_')
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("nothing"),
            Self::Bool(value) => value.fmt(f),
            Self::Int(value) => value.fmt(f),
            Self::Float(bits) => f64::from_bits(*bits).fmt(f),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Bytes(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Self::List(items) => {
                f.write_str("[")?;
                for (index, item) in items.iter().enumerate() {
                    write!(f, "{}{item}", if index > 0 { ", " } else { "" })?;
                }
                f.write_str("]")
            }
            Self::Map(items) => match &items[..] {
                // An enum variant.
                [(Self::Text(name), value)]
                    if is_identifier(name) && name.starts_with(char::is_uppercase) =>
                {
                    write!(f, "{name} {value}")
                }
                _ => {
                    f.write_str("{")?;
                    for (index, (key, value)) in items.iter().enumerate() {
                        write!(
                            f,
                            "{}{}: {value}",
                            if index > 0 { ", " } else { "" },
                            key.to_unquoted_string()
                        )?;
                    }
                    f.write_str("}")
                }
            },
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Nil)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Int(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Int(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Float(value.to_bits()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(Value::Text(text.to_owned()))
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Value, E> {
        Ok(Value::Bytes(bytes.to_vec()))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Value, D::Error> {
        Value::deserialize(inner)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(item) = items.next_element()? {
            elements.push(item);
        }
        Ok(Value::List(elements))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut elements = Vec::new();
        while let Some(item) = items.next_entry()? {
            elements.push(item);
        }
        Ok(Value::sorted_map(elements.into_iter()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;

    use super::*;

    #[derive(Serialize)]
    enum Order {
        Buy { item: String, count: i8 },
    }

    fn value(input: impl Serialize) -> Value {
        Value::decode(&rmp_serde::to_vec_named(&input).unwrap()).unwrap()
    }

    #[test]
    fn formats_values() {
        let order = Order::Buy { item: "tea".to_owned(), count: -1 };
        assert_eq!(value(order).to_string(), "Buy {count: -1, item: \"tea\"}");
        let tuple = (None::<u8>, true, 1.5, [1, 2], BTreeMap::from([(3, "c d")]));
        assert_eq!(value(tuple).to_string(), "[nothing, true, 1.5, [1, 2], {3: \"c d\"}]");
        // MessagePack never uses the byte 0xc1.
        assert!(Value::decode(&[0xc1]).is_err());
    }

    #[test]
    fn difference_includes_path() {
        let a = value(BTreeMap::from([("locks", BTreeMap::from([("printer", [7, 8])]))]));
        let b = value(BTreeMap::from([("locks", BTreeMap::from([("printer", [7, 9])]))]));
        assert_eq!(a.difference(&b).as_deref(), Some("locks.printer.1: 8, not 9"));
        assert_eq!(a.difference(&a), None);
        assert_eq!(value(1).difference(&value(2)).as_deref(), Some(": 1, not 2"));
    }

    #[test]
    fn ignores_order_of_sets_and_maps() {
        let pairs = |elements: [(u8, u8); 2]| {
            Value::sorted_map(elements.into_iter().map(|(a, b)| (value(a), value(b))))
        };
        assert_eq!(pairs([(1, 2), (3, 4)]).digest(), pairs([(3, 4), (1, 2)]).digest());
        assert_ne!(value([1, 2]).digest(), value([2, 1]).digest());
        assert_eq!(value([[1, 2]]).with_sorted_lists(), value([[2, 1]]).with_sorted_lists());
    }
}
