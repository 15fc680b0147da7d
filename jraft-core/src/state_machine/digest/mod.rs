//! A hash of a serde value that ignores the order of its maps and sets, unless they keep it.
//!
//! Members compare the digests of their states and replies, so a change to this algorithm needs a
//! new protocol version. The test `digests_are_stable` checks that.
//!
//! Types that can decode each other's encoding have the same digest, such as `u32` and `u64`, or
//! `T` and `Option<T>`. A new release may therefore change them. All NaNs are equal, because their
//! bits depend on the processor.
#![cfg_attr(not(feature = "sim"), allow(unreachable_pub, reason = "the simulator exports these"))]

use std::any::type_name;
use std::fmt::Display;

use serde::{Deserialize, Serialize, ser};

/// Limits the recursion. A list or a map counts [`COMPOUND_DEPTH`], and a `Some` or a newtype 1.
const MAX_DEPTH: u32 = 6 * 1024;
const COMPOUND_DEPTH: u32 = 4;
const MAX_SHAPES: usize = 256;

/// The digest of `None` and `()`. Each `Some` directly around them adds 1.
const NIL: u64 = 0x6a09_e667_f3bc_c908;
const BOOL: u64 = 1;
const INTEGER: u64 = 2;
const FLOAT: u64 = 3;
const BYTES: u64 = 4;
const LIST: u64 = 5;
const MAP: u64 = 6;

/// Returns a hash of `sum` followed by `word`.
#[inline]
pub(crate) const fn mix(sum: u64, word: u64) -> u64 {
    let input = sum.rotate_left(23) ^ word ^ 0xbb67_ae85_84ca_a73b;
    let product = input as u128 * 0x9e37_79b9_7f4a_7c15;
    product as u64 ^ (product >> 64) as u64
}

/// Returns the digest of a value of one `kind`, which is summarized by `word`.
#[inline]
const fn scalar(kind: u64, word: u64) -> u64 {
    mix(mix(0, kind), word)
}

#[inline]
fn hash_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let start = scalar(BYTES, bytes.len() as u64);
    let sum = words.iter().fold(start, |sum, word| mix(sum, u64::from_le_bytes(*word)));
    mix(sum, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
}

#[inline]
fn hash_name(name: &str) -> u64 {
    hash_bytes(name.as_bytes())
}

/// Returns the name of a type without its parameters.
#[inline]
fn path_of<T>() -> &'static str {
    let name = type_name::<T>();
    name.split_once('<').map_or(name, |(path, _)| path)
}

/// Returns whether a map or a set keeps the order of insertion, which is then a part of its value.
#[inline]
fn keeps_order<T>() -> bool {
    let path = path_of::<T>();
    ["IndexMap", "IndexSet", "LinkedHashMap", "LinkedHashSet"]
        .iter()
        .any(|name| path.ends_with(name))
}

/// The structs that digests have included: for each, a hash of its name and one of its field names.
///
/// A release may add a field to a state or a reply. Its digests then differ from those of the
/// previous release, although no member has diverged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shapes(Vec<(u32, u32)>);

impl Shapes {
    /// Returns the digest of `value`, and records its structs.
    pub(crate) fn digest(&mut self, value: &impl Serialize) -> Result<u64, DigestError> {
        value.serialize(Digest { shapes: self, depth: 0 })
    }

    /// Returns whether the two come from binaries in which a struct has different fields.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        // One name can have several shapes, and a member may have met only some of them.
        self.missing_in(other).any(|name| other.missing_in(self).any(|other| other == name))
    }

    /// Returns the names of the shapes that `other` lacks.
    fn missing_in(&self, other: &Self) -> impl Iterator<Item = u32> {
        self.0.iter().filter(|shape| !other.0.contains(shape)).map(|(name, _)| *name)
    }

    #[inline]
    fn record(&mut self, shape: (u32, u32)) {
        if let Err(position) = self.0.binary_search(&shape)
            && self.0.len() < MAX_SHAPES
        {
            self.0.insert(position, shape);
        }
    }
}

/// The value is nested too deeply, or its `Serialize` has failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct DigestError(Box<str>);

impl ser::Error for DigestError {
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string().into())
    }
}

type Outcome<T = u64> = Result<T, DigestError>;

struct Digest<'a> {
    shapes: &'a mut Shapes,
    depth: u32,
}

impl<'a> Digest<'a> {
    #[inline]
    fn deeper(self, levels: u32) -> Outcome<Self> {
        if self.depth >= MAX_DEPTH {
            return Err(ser::Error::custom("the value is nested too deeply"));
        }
        Ok(Self { depth: self.depth + levels, ..self })
    }

    /// Starts a list or a map. `start` identifies its kind, or its variant of an enum.
    #[inline]
    fn parts(self, start: u64) -> Outcome<Parts<'a>> {
        Ok(Parts { digest: self.deeper(COMPOUND_DEPTH)?, sum: mix(0, start), key: 0 })
    }

    #[inline]
    fn fields(self, name: u64, start: u64) -> Outcome<Fields<'a>> {
        Ok(Fields { parts: self.parts(start)?, name, field_names: 0 })
    }
}

macro_rules! integers {
    ($($method:ident $type:ty),+) => {$(
        #[inline]
        fn $method(self, value: $type) -> Outcome {
            self.serialize_i128(value.into())
        }
    )+};
}

impl<'a> ser::Serializer for Digest<'a> {
    type Ok = u64;
    type Error = DigestError;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Fields<'a>;
    type SerializeStructVariant = Fields<'a>;

    integers!(serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64);
    integers!(serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64);

    #[inline]
    fn serialize_i128(self, value: i128) -> Outcome {
        self.serialize_u128(value.cast_unsigned())
    }

    #[inline]
    fn serialize_u128(self, value: u128) -> Outcome {
        Ok(mix(scalar(INTEGER, (value >> 64) as u64), value as u64))
    }

    #[inline]
    fn serialize_bool(self, value: bool) -> Outcome {
        Ok(scalar(BOOL, value.into()))
    }

    #[inline]
    fn serialize_f32(self, value: f32) -> Outcome {
        self.serialize_f64(value.into())
    }

    #[inline]
    fn serialize_f64(self, value: f64) -> Outcome {
        Ok(scalar(FLOAT, if value.is_nan() { u64::MAX } else { value.to_bits() }))
    }

    fn serialize_char(self, value: char) -> Outcome {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, text: &str) -> Outcome {
        Ok(hash_name(text))
    }

    #[inline]
    fn serialize_bytes(self, bytes: &[u8]) -> Outcome {
        Ok(hash_bytes(bytes))
    }

    #[inline]
    fn serialize_none(self) -> Outcome {
        Ok(NIL)
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Outcome {
        let inner = value.serialize(self.deeper(1)?)?;
        let is_nil = inner.wrapping_sub(NIL) <= u64::from(MAX_DEPTH);
        Ok(inner + u64::from(is_nil))
    }

    #[inline]
    fn serialize_unit(self) -> Outcome {
        Ok(NIL)
    }

    fn serialize_unit_struct(self, _: &str) -> Outcome {
        Ok(scalar(LIST, 0))
    }

    #[inline]
    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Outcome {
        Ok(hash_name(variant))
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Outcome {
        value.serialize(self.deeper(1)?)
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Outcome {
        Ok(mix(hash_name(variant), value.serialize(self.deeper(COMPOUND_DEPTH)?)?))
    }

    #[inline]
    fn serialize_seq(self, _: Option<usize>) -> Outcome<Parts<'a>> {
        self.parts(LIST)
    }

    #[inline]
    fn serialize_tuple(self, _: usize) -> Outcome<Parts<'a>> {
        self.parts(LIST)
    }

    #[inline]
    fn serialize_tuple_struct(self, _: &str, _: usize) -> Outcome<Parts<'a>> {
        self.parts(LIST)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Outcome<Parts<'a>> {
        self.parts(hash_name(variant))
    }

    #[inline]
    fn serialize_map(self, _: Option<usize>) -> Outcome<Parts<'a>> {
        self.parts(MAP)
    }

    #[inline]
    fn serialize_struct(self, name: &str, _: usize) -> Outcome<Fields<'a>> {
        self.fields(hash_name(name), MAP)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        name: &str,
        _: u32,
        variant: &str,
        _: usize,
    ) -> Outcome<Fields<'a>> {
        self.fields(mix(hash_name(name), hash_name(variant)), hash_name(variant))
    }

    /// Serde has no sets, but a set passes itself to this method.
    #[inline]
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Outcome {
        let is_set = path_of::<I>().ends_with("Set") && !keeps_order::<I>();
        let mut parts = self.parts(LIST)?;
        for item in items {
            if is_set { parts.add_unordered(NIL, &item)? } else { parts.add(&item)? }
        }
        Ok(parts.finish())
    }

    #[inline]
    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(
        self,
        entries: I,
    ) -> Outcome {
        let is_ordered = keeps_order::<I>();
        let mut parts = self.parts(MAP)?;
        for (key, value) in entries {
            if is_ordered {
                parts.add(&(key, value))?;
            } else {
                ser::SerializeMap::serialize_entry(&mut parts, &key, &value)?;
            }
        }
        Ok(parts.finish())
    }

    /// The default is `true`, for which addresses and times are formatted as text.
    fn is_human_readable(&self) -> bool {
        false
    }
}

/// A list or a map that is being hashed.
struct Parts<'a> {
    digest: Digest<'a>,
    sum: u64,
    /// The digest of the last key.
    key: u64,
}

impl Parts<'_> {
    #[inline]
    fn digest_of<T: Serialize + ?Sized>(&mut self, part: &T) -> Outcome {
        part.serialize(Digest { shapes: self.digest.shapes, depth: self.digest.depth })
    }

    #[inline]
    fn add<T: Serialize + ?Sized>(&mut self, part: &T) -> Outcome<()> {
        self.sum = mix(self.sum, self.digest_of(part)?);
        Ok(())
    }

    #[inline]
    fn add_unordered<T: Serialize + ?Sized>(&mut self, key: u64, value: &T) -> Outcome<()> {
        self.sum = self.sum.wrapping_add(mix(key, self.digest_of(value)?));
        Ok(())
    }

    #[inline]
    const fn finish(&self) -> u64 {
        mix(self.sum, 0)
    }
}

macro_rules! lists {
    ($($kind:ident $method:ident),+) => {$(
        impl ser::$kind for Parts<'_> {
            type Ok = u64;
            type Error = DigestError;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome<()> {
                self.add(value)
            }

            #[inline]
            fn end(self) -> Outcome {
                Ok(self.finish())
            }
        }
    )+};
}

lists!(SerializeSeq serialize_element, SerializeTuple serialize_element);
lists!(SerializeTupleStruct serialize_field, SerializeTupleVariant serialize_field);

impl ser::SerializeMap for Parts<'_> {
    type Ok = u64;
    type Error = DigestError;

    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Outcome<()> {
        self.key = self.digest_of(key)?;
        Ok(())
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome<()> {
        self.add_unordered(self.key, value)
    }

    #[inline]
    fn end(self) -> Outcome {
        Ok(self.finish())
    }
}

/// A struct that is being hashed.
struct Fields<'a> {
    parts: Parts<'a>,
    name: u64,
    /// The sum of the hashes of its field names, including the skipped ones.
    field_names: u64,
}

macro_rules! structs {
    ($($kind:ident),+) => {$(
        impl ser::$kind for Fields<'_> {
            type Ok = u64;
            type Error = DigestError;

            #[inline]
            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Outcome<()> {
                // No field can be a bare `str`, so this is the tag of a variant of its own shape.
                if type_name::<T>() == "str" {
                    self.name = mix(self.name, self.parts.digest_of(value)?);
                }
                let key = hash_name(name);
                self.field_names = self.field_names.wrapping_add(key);
                self.parts.add_unordered(key, value)
            }

            #[inline]
            fn skip_field(&mut self, name: &'static str) -> Outcome<()> {
                self.field_names = self.field_names.wrapping_add(hash_name(name));
                Ok(())
            }

            #[inline]
            fn end(self) -> Outcome {
                self.parts.digest.shapes.record((self.name as u32, self.field_names as u32));
                Ok(self.parts.finish())
            }
        }
    )+};
}

structs!(SerializeStruct, SerializeStructVariant);

#[cfg(test)]
mod tests;
