//! Deserialization that fails on unknown fields, as if every struct had
//! `#[serde(deny_unknown_fields)]`.
//!
//! By default, serde skips a field that the type lacks. A member with an old binary would then
//! apply only part of a newer command, and diverge.
//!
//! The crate `serde_ignored` uses the same technique, but cannot be used here. It fails on maps
//! whose keys are tuples or structs, which MessagePack allows, and it allocates for every key.

use std::cell::Cell;
use std::fmt;

use serde::Deserialize;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// Deserializes a `T`, and fails if `T` skips any part of the input.
pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    deserialize_and_inspect(deserializer).0
}

/// Like [`deserialize`], but also returns whether `T` has received a byte string without asking for
/// one. That happens within untagged and internally tagged enums and flattened fields, which serde
/// buffers before it knows their types.
pub(super) fn deserialize_and_inspect<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> (Result<T, D::Error>, bool) {
    let seen = Seen::default();
    let result = T::deserialize(Strict { inner: deserializer, seen: &seen });
    (result, seen.has_untyped_bytes.get())
}

/// Returns whether [`deserialize`] fails at the name of a field or a variant.
pub(super) fn has_unknown_name<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> bool {
    let seen = Seen::default();
    T::deserialize(Strict { inner: deserializer, seen: &seen }).is_err()
        && seen.has_unknown_name.get()
}

/// What the wrappers have seen of the input.
#[derive(Default)]
struct Seen<'de> {
    /// The most recently read string. When a struct skips a field, this is the field's name.
    last_string: Cell<&'de str>,
    has_untyped_bytes: Cell<bool>,
    has_unknown_name: Cell<bool>,
}

/// Wraps a deserializer, or any of the objects that it exchanges with the type being deserialized.
/// Each wrapper forwards all calls, and wraps their arguments in turn. Only
/// `deserialize_ignored_any`, with which a type skips a value, is not forwarded.
struct Strict<'a, 'de, T> {
    inner: T,
    seen: &'a Seen<'de>,
}

impl<'a, 'de, T> Strict<'a, 'de, T> {
    const fn wrap<U>(&self, inner: U) -> Strict<'a, 'de, U> {
        Strict { inner, seen: self.seen }
    }
}

/// Defines methods that pass a wrapped visitor to the method of the same name.
macro_rules! forward_with_visitor {
    ($($method:ident($($argument:ident: $type:ty),*))+) => {$(
        fn $method<V: Visitor<'de>>(
            self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            let visitor = self.wrap(visitor);
            self.inner.$method($($argument,)* visitor)
        }
    )+};
}

/// Defines methods for scalars. A scalar contains no fields, so its visitor needs no wrapper.
macro_rules! forward_scalars {
    ($($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method(visitor)
        }
    )+};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Strict<'_, 'de, D> {
    type Error = D::Error;

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, D::Error> {
        self.seen.has_unknown_name.set(true);
        Err(Error::custom(format_args!("unknown field `{}`", self.seen.last_string.get())))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let visitor = self.wrap(visitor);
        self.seen.last_string.set("");
        let result = self.inner.deserialize_identifier(visitor);
        // The encoder writes names, so any other identifier is from a value of another type.
        if result.is_err() && !self.seen.last_string.get().is_empty() {
            self.seen.has_unknown_name.set(true);
        }
        result
    }

    forward_scalars! {
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64 deserialize_unit
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
    }

    forward_with_visitor! {
        deserialize_any()
        deserialize_option()
        deserialize_seq()
        deserialize_map()
        deserialize_tuple(len: usize)
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

/// Defines visitor methods that pass on a scalar.
macro_rules! visit_scalars {
    ($($method:ident($($value:ident: $type:ty)?))+) => {$(
        fn $method<E: Error>(self, $($value: $type)?) -> Result<Self::Value, E> {
            self.inner.$method($($value)?)
        }
    )+};
}

/// Defines visitor methods that pass on a wrapped source of nested values.
macro_rules! visit_nested {
    ($($method:ident($source:ident))+) => {$(
        fn $method<S: $source<'de>>(self, source: S) -> Result<Self::Value, S::Error> {
            let source = self.wrap(source);
            self.inner.$method(source)
        }
    )+};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Strict<'_, 'de, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<V::Value, E> {
        self.seen.last_string.set(text);
        self.inner.visit_borrowed_str(text)
    }

    fn visit_borrowed_bytes<E: Error>(self, bytes: &'de [u8]) -> Result<V::Value, E> {
        // The visitor of `deserialize_bytes` is not wrapped, so it does not get here.
        self.seen.has_untyped_bytes.set(true);
        self.inner.visit_borrowed_bytes(bytes)
    }

    visit_scalars! {
        visit_none() visit_unit() visit_bool(value: bool) visit_char(value: char)
        visit_f32(value: f32) visit_f64(value: f64)
        visit_i8(value: i8) visit_i16(value: i16) visit_i32(value: i32) visit_i64(value: i64)
        visit_u8(value: u8) visit_u16(value: u16) visit_u32(value: u32) visit_u64(value: u64)
        visit_i128(value: i128) visit_u128(value: u128)
        visit_str(value: &str) visit_string(value: String)
        visit_bytes(value: &[u8]) visit_byte_buf(value: Vec<u8>)
    }

    visit_nested! {
        visit_some(Deserializer)
        visit_newtype_struct(Deserializer)
        visit_seq(SeqAccess)
        visit_map(MapAccess)
        visit_enum(EnumAccess)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Strict<'_, 'de, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        let deserializer = self.wrap(deserializer);
        self.inner.deserialize(deserializer)
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Strict<'_, 'de, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(self.wrap(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Strict<'_, 'de, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(self.wrap(seed))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.wrap(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Strict<'a, 'de, A> {
    type Error = A::Error;
    type Variant = Strict<'a, 'de, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let seed = self.wrap(seed);
        let (name, inner) = self.inner.variant_seed(seed)?;
        Ok((name, Strict { inner, seen: self.seen }))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Strict<'_, 'de, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        let seed = self.wrap(seed);
        self.inner.newtype_variant_seed(seed)
    }

    forward_with_visitor! {
        tuple_variant(len: usize)
        struct_variant(fields: &'static [&'static str])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use super::*;

    fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
        let bytes = rmp_serde::to_vec_named(value).unwrap();
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(&bytes);
        deserialize(&mut deserializer).map_err(|error| error.to_string())
    }

    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Old {
        id: u8,
    }

    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
    struct New {
        id: u8,
        extra: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Newtype<T>(T);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Pair<T>(u8, T);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Container<T: Ord> {
        Newtype(Newtype<T>),
        Tuple(u8, T),
        Struct { field: T },
        TupleStruct(Pair<T>),
        Optional(Option<T>),
        List(Vec<(u8, T)>),
        MapValue(BTreeMap<String, T>),
        MapKey(BTreeMap<T, u8>),
    }

    fn containers<T: Copy + Ord>(value: T) -> [Container<T>; 8] {
        [
            Container::Newtype(Newtype(value)),
            Container::Tuple(1, value),
            Container::Struct { field: value },
            Container::TupleStruct(Pair(1, value)),
            Container::Optional(Some(value)),
            Container::List(vec![(1, value)]),
            Container::MapValue([("key".to_owned(), value)].into()),
            Container::MapKey([(value, 1)].into()),
        ]
    }

    #[test]
    fn rejects_unknown_field_in_any_container() {
        for container in containers(New { id: 1, extra: 2 }) {
            let error = convert::<Container<Old>>(&container).unwrap_err();
            assert_eq!(error, "unknown field `extra`");
        }
    }

    #[test]
    fn accepts_values_without_unknown_fields() {
        let address: IpAddr = [10, 0, 0, 1].into();
        let scalars = (true, 'x', -1i8, u128::MAX, 1.5f32, (), "text".to_owned(), None::<u8>);
        let untyped = serde_json::json!({"list": [1, -2, 0.5, null, true, "text"]});
        let value = (containers(Old { id: 1 }), scalars, address, untyped);
        assert_eq!(convert(&value).as_ref(), Ok(&value));
    }

    /// Serde buffers the input of these types, and skips fields in that buffer. The book lists
    /// them as exceptions.
    #[test]
    fn cannot_detect_unknown_fields_that_serde_buffers() {
        #[derive(Deserialize)]
        struct Flattened {
            #[serde(flatten)]
            inner: Old,
        }

        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Untagged {
            Only(Old),
        }

        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum InternallyTagged<T> {
            Only(T),
        }

        let new = New { id: 1, extra: 2 };
        let Flattened { inner: first } = convert(&new).unwrap();
        let Untagged::Only(second) = convert(&new).unwrap();
        let InternallyTagged::Only(third) = convert(&InternallyTagged::Only(new)).unwrap();
        assert_eq!([first, second, third], [Old { id: 1 }; 3]);
    }
}
