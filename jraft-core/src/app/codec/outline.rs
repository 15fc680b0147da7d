//! Hashes the types, names and lengths in a value, but not its numbers and texts.
//!
//! MessagePack keeps every number and text. What a round trip can change is the structure: a `Some`
//! becomes `None`, or an untagged enum becomes another variant, whose integer has another width.
//! The outline shows that without `PartialEq`. It ignores the order of lists and maps, because a
//! decoded `HashSet` has another one.

use std::fmt::{self, Display};
use std::hash::Hasher;

use rustc_hash::FxHasher;
use serde::ser::{self, Serialize, Serializer};

/// The hash of a value's structure. It is only compared within one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outline(u64);

impl Outline {
    /// Returns the outline of `value`, or `None` if its `Serialize` fails. This recurses without a
    /// limit, so `value` must have been encoded or decoded.
    pub(super) fn of(value: &impl Serialize) -> Option<Self> {
        value.serialize(Outliner).ok().map(Self)
    }
}

/// Combines two hashes, in a way that depends on their order.
#[inline]
const fn mix(first: u64, second: u64) -> u64 {
    let word = first.rotate_left(23) ^ second ^ 0x2545_f491_4f6c_dd1d;
    let product = word as u128 * 0x9e37_79b9_7f4a_7c15;
    product as u64 ^ (product >> 64) as u64
}

#[inline]
fn hash_name(name: &str) -> u64 {
    let mut hasher = FxHasher::default();
    hasher.write(name.as_bytes());
    hasher.finish()
}

/// Hashes the kind of a value together with the names of its type and variant.
#[inline]
fn hash_names<const N: usize>(names: [&str; N]) -> u64 {
    names.into_iter().fold(0, |hash, name| mix(hash, hash_name(name)))
}

struct Outliner;

/// The outline of a compound so far.
struct Parts {
    hash: u64,
    /// The outline of the last key of a map.
    key: u64,
}

type Hashed = Result<u64, fmt::Error>;
type Name = &'static str;

/// Defines the methods for values that contain no others.
macro_rules! scalars {
    ($($method:ident($($type:ty)?))+) => {$(
        #[inline]
        fn $method(self, $(_: $type)?) -> Hashed {
            Ok(hash_name(stringify!($method)))
        }
    )+};
}

/// Defines the methods that open a compound. The names in brackets are hashed.
macro_rules! open_compounds {
    ($($compound:ident $method:ident([$($name:ident $(, $index:ty)?);*] $len:ty))+) => {$(
        type $compound = Parts;

        #[inline]
        fn $method(self, $($name: Name, $(_: $index,)?)* _: $len) -> Result<Parts, fmt::Error> {
            Ok(Parts { hash: hash_names([stringify!($method), $($name),*]), key: 0 })
        }
    )+};
}

impl Serializer for Outliner {
    type Ok = u64;
    type Error = fmt::Error;

    scalars! {
        serialize_bool(bool) serialize_char(char) serialize_f32(f32) serialize_f64(f64)
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_i128(i128) serialize_u128(u128) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_unit()
    }

    open_compounds! {
        SerializeSeq serialize_seq([] Option<usize>)
        SerializeMap serialize_map([] Option<usize>)
        SerializeTuple serialize_tuple([] usize)
        SerializeTupleStruct serialize_tuple_struct([name] usize)
        SerializeStruct serialize_struct([name] usize)
        SerializeTupleVariant serialize_tuple_variant([name, u32; variant] usize)
        SerializeStructVariant serialize_struct_variant([name, u32; variant] usize)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Hashed {
        Ok(mix(hash_name("some"), value.serialize(self)?))
    }

    fn serialize_unit_struct(self, name: Name) -> Hashed {
        Ok(hash_names(["unit", name]))
    }

    fn serialize_unit_variant(self, name: Name, _: u32, variant: Name) -> Hashed {
        Ok(hash_names(["unit", name, variant]))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Hashed {
        Ok(mix(hash_names(["newtype", name]), value.serialize(self)?))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Hashed {
        Ok(mix(hash_names(["newtype", name, variant]), value.serialize(self)?))
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Hashed {
        self.serialize_str("")
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl Parts {
    /// Adds a part whose position matters.
    #[inline]
    fn push(&mut self, part: &(impl Serialize + ?Sized)) -> fmt::Result {
        self.hash = mix(self.hash, part.serialize(Outliner)?);
        Ok(())
    }

    /// Adds a part whose position does not matter.
    #[inline]
    fn insert(&mut self, key: u64, part: &(impl Serialize + ?Sized)) -> fmt::Result {
        self.hash = self.hash.wrapping_add(mix(key, part.serialize(Outliner)?));
        Ok(())
    }
}

/// Implements the compounds that have one method, which evaluates the given expression.
macro_rules! compounds {
    ($($compound:ident $method:ident($parts:ident, $value:ident $(, $key:ident)?) $add:expr;)+) => {$(
        impl ser::$compound for Parts {
            type Ok = u64;
            type Error = fmt::Error;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($key: Name,)?
                $value: &T,
            ) -> fmt::Result {
                let $parts = self;
                $add
            }

            fn end(self) -> Hashed {
                Ok(self.hash)
            }
        }
    )+};
}

compounds! {
    SerializeSeq serialize_element(parts, item) parts.insert(0, item);
    SerializeTuple serialize_element(parts, item) parts.push(item);
    SerializeTupleStruct serialize_field(parts, item) parts.push(item);
    SerializeTupleVariant serialize_field(parts, item) parts.push(item);
    SerializeStruct serialize_field(parts, field, name) parts.insert(hash_name(name), field);
    SerializeStructVariant serialize_field(parts, field, name) parts.insert(hash_name(name), field);
}

impl ser::SerializeMap for Parts {
    type Ok = u64;
    type Error = fmt::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> fmt::Result {
        self.key = key.serialize(Outliner)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> fmt::Result {
        self.insert(self.key, value)
    }

    fn end(self) -> Hashed {
        Ok(self.hash)
    }
}
