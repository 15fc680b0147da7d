//! Deserializes a value with rmp-serde, while it refuses unknown fields, limits the depth and
//! restores the `Some`s that the [marks](super::marks) describe.
//!
//! By default, serde skips a field that the type lacks. A member with an old binary would then
//! apply only part of a newer command, and diverge.
//!
//! The crate `serde_ignored` uses the same technique, but cannot be used here. It fails on maps
//! whose keys are tuples or structs, which MessagePack allows, and it allocates for every key.

use std::any::type_name;
use std::cell::Cell;
use std::fmt;

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::depth::{MAX_STATE_DEPTH, TooDeep, max_steps};
use super::error::CodecError;
use super::marks::{Encoded, Nil};

/// What happens to a field that the type lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnknownFields {
    Refuse,
    Skip,
}

/// A value, and how it was decoded.
pub(super) struct Decoded<T> {
    pub(super) value: T,
    /// Whether a part was read without its type. Serde does that for untagged and internally tagged
    /// enums and flattened fields, and decodes them from a buffer, where no rule of this module
    /// applies.
    pub(super) is_buffered: bool,
    /// Whether the type has received a byte string without asking for one.
    pub(super) has_buffered_bytes: bool,
}

/// Deserializes a `T`. If `max_depth` is below [`MAX_STATE_DEPTH`], the caller must have checked
/// the depth of the lists and maps.
pub(super) fn read<T: DeserializeOwned>(
    encoded: Encoded<'_>,
    max_depth: u16,
    unknown_fields: UnknownFields,
) -> Result<Decoded<T>, CodecError> {
    let seen = Seen::new(encoded, max_depth, unknown_fields);
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(encoded.body);
    // The decoder fails on reaching this depth.
    deserializer.set_max_depth(usize::from(MAX_STATE_DEPTH) + 1);
    let strict = Strict { inner: &mut deserializer, seen: &seen, steps: seen.max_steps };
    let value = T::deserialize(strict).map_err(|error| seen.explain(error))?;
    // A type has taken a nil for a scalar, so the later marks went to the wrong nils.
    if seen.marks.get().is_some_and(|unused| !unused.is_empty()) {
        return Err(CodecError::Marks);
    }
    Ok(Decoded {
        value,
        is_buffered: seen.is_buffered.get(),
        has_buffered_bytes: seen.has_buffered_bytes.get(),
    })
}

/// Returns whether `T` reads any value without a type, and keeps all its parts as they are.
#[inline]
pub(super) fn keeps_everything<T>() -> bool {
    type_name::<T>() == type_name::<serde_json::Value>()
}

/// What the wrappers have seen of the input.
struct Seen<'de> {
    unknown_fields: UnknownFields,
    max_steps: u16,
    /// The marks of the nils that have not been read yet, if the value has marks.
    marks: Cell<Option<&'de [u8]>>,
    /// The most recently read string. When a struct skips a field, this is the field's name.
    last_string: Cell<&'de str>,
    is_buffered: Cell<bool>,
    has_buffered_bytes: Cell<bool>,
    has_unknown_name: Cell<bool>,
}

impl<'de> Seen<'de> {
    #[inline]
    fn new(encoded: Encoded<'de>, max_depth: u16, unknown_fields: UnknownFields) -> Self {
        Self {
            unknown_fields,
            max_steps: max_steps(max_depth),
            marks: Cell::new(encoded.has_marks().then_some(encoded.marks)),
            last_string: Cell::new(""),
            is_buffered: Cell::new(false),
            has_buffered_bytes: Cell::new(false),
            has_unknown_name: Cell::new(false),
        }
    }

    /// Returns the number of `Some`s around the nil that was just read.
    #[inline]
    fn next_mark<E: Error>(&self) -> Result<u8, E> {
        let Some(marks) = self.marks.get() else { return Ok(0) };
        let (somes, rest) = marks.split_first().ok_or_else(|| E::custom(CodecError::Marks))?;
        self.marks.set(Some(rest));
        Ok(*somes)
    }

    fn explain(&self, error: rmp_serde::decode::Error) -> CodecError {
        match error {
            rmp_serde::decode::Error::DepthLimitExceeded => TooDeep::Levels(MAX_STATE_DEPTH).into(),
            error if self.has_unknown_name.get() => CodecError::UnknownName(error),
            error => CodecError::Body(error),
        }
    }
}

/// Wraps a deserializer, or any of the objects that it exchanges with the type being deserialized.
/// Each wrapper forwards all calls, and wraps their arguments in turn.
struct Strict<'a, 'de, T> {
    inner: T,
    seen: &'a Seen<'de>,
    /// How many more values may be opened. A type such as `struct List(Option<Box<List>>)` would
    /// otherwise recurse forever on any input but nil.
    steps: u16,
}

impl<'a, 'de, T> Strict<'a, 'de, T> {
    const fn wrap<U>(&self, inner: U) -> Strict<'a, 'de, U> {
        Strict { inner, seen: self.seen, steps: self.steps }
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

/// Defines methods for scalars. A scalar is no nil and has no fields, so its visitor needs no
/// wrapper.
macro_rules! forward_scalars {
    ($($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method(visitor)
        }
    )+};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Strict<'_, 'de, D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        if !keeps_everything::<V::Value>() {
            self.seen.is_buffered.set(true);
        }
        let visitor = self.wrap(visitor);
        self.inner.deserialize_any(visitor)
    }

    /// A unit struct is an empty list, which the visitor receives like a nil. It has no mark.
    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.inner.deserialize_unit_struct(name, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        if self.seen.unknown_fields == UnknownFields::Skip {
            // The skipped nils have marks too.
            let visitor = self.wrap(visitor);
            return self.inner.deserialize_ignored_any(visitor);
        }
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
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
    }

    forward_with_visitor! {
        deserialize_unit()
        deserialize_option()
        deserialize_seq()
        deserialize_map()
        deserialize_tuple(len: usize)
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
    ($($method:ident($value:ident: $type:ty))+) => {$(
        fn $method<E: Error>(self, $value: $type) -> Result<Self::Value, E> {
            self.inner.$method($value)
        }
    )+};
}

/// Defines visitor methods that pass on a wrapped source of nested values.
macro_rules! visit_nested {
    ($($method:ident($source:ident))+) => {$(
        fn $method<S: $source<'de>>(self, source: S) -> Result<Self::Value, S::Error> {
            let Some(steps) = self.steps.checked_sub(1) else {
                return Err(Error::custom(TooDeep::Steps(self.seen.max_steps)));
            };
            self.inner.$method(Strict { inner: source, seen: self.seen, steps })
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
        self.seen.has_buffered_bytes.set(true);
        self.inner.visit_borrowed_bytes(bytes)
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        match self.seen.next_mark()? {
            0 => self.inner.visit_none(),
            somes => self.inner.visit_some(Nil::within(somes - 1)),
        }
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        match self.seen.next_mark()? {
            0 => self.inner.visit_unit(),
            somes => self.inner.visit_some(Nil::within(somes - 1)),
        }
    }

    visit_scalars! {
        visit_bool(value: bool) visit_char(value: char)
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
        Ok((name, Strict { inner, seen: self.seen, steps: self.steps }))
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

    use serde::{Deserialize, Serialize};

    use super::*;

    fn convert<T: DeserializeOwned>(value: &impl Serialize) -> Result<T, String> {
        let bytes = rmp_serde::to_vec_named(value).unwrap();
        let decoded = read(Encoded::unmarked(&bytes), MAX_STATE_DEPTH, UnknownFields::Refuse);
        decoded.map(|decoded| decoded.value).map_err(|error| error.to_string())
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
}
