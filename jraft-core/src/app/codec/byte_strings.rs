//! Recognizes the collections that rmp-serde can write as byte strings.
//!
//! It does so by the sizes of the iterator and of its items, which a wrapper around the items would
//! change. The writer therefore has to know beforehand which collections to leave unwrapped.

use std::fmt;
use std::iter::Peekable;

use serde::ser::{Impossible, Serialize, Serializer};

/// Returns whether rmp-serde would write `items` as a byte string. It then fails at any item that
/// is not a byte, so it never recurses.
#[inline]
pub(super) fn is_byte_string<I: Iterator<Item: Serialize>>(items: &mut Peekable<I>) -> bool {
    let is_like_slice = size_of::<I>() <= size_of::<std::slice::Iter<'_, u8>>()
        && (size_of::<I::Item>() == 1 || size_of::<I::Item>() == size_of::<&u8>());
    let (min_len, max_len) = items.size_hint();
    is_like_slice
        && max_len == Some(min_len)
        && u32::try_from(min_len).is_ok()
        && items.peek().is_some_and(|item| item.serialize(OnlyByte).is_ok())
}

/// Succeeds for a `u8`, and fails at the first call for any other value.
struct OnlyByte;

type Never = Impossible<(), fmt::Error>;
type Name = &'static str;

/// Defines methods that fail.
macro_rules! refuse {
    ($($method:ident$(<$value:ident>)?($($argument:ty),*) -> $output:ty;)+) => {$(
        #[inline]
        fn $method$(<$value: Serialize + ?Sized>)?(
            self,
            $(_: $argument),*
        ) -> Result<$output, fmt::Error> {
            Err(fmt::Error)
        }
    )+};
}

impl Serializer for OnlyByte {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    #[inline]
    fn serialize_u8(self, _: u8) -> fmt::Result {
        Ok(())
    }

    refuse! {
        serialize_bool(bool) -> (); serialize_char(char) -> ();
        serialize_i8(i8) -> (); serialize_i16(i16) -> ();
        serialize_i32(i32) -> (); serialize_i64(i64) -> ();
        serialize_u16(u16) -> (); serialize_u32(u32) -> (); serialize_u64(u64) -> ();
        serialize_f32(f32) -> (); serialize_f64(f64) -> ();
        serialize_str(&str) -> (); serialize_bytes(&[u8]) -> ();
        serialize_none() -> (); serialize_some<T>(&T) -> ();
        serialize_unit() -> (); serialize_unit_struct(Name) -> ();
        serialize_unit_variant(Name, u32, Name) -> ();
        serialize_newtype_struct<T>(Name, &T) -> ();
        serialize_newtype_variant<T>(Name, u32, Name, &T) -> ();
        serialize_seq(Option<usize>) -> Never; serialize_map(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never; serialize_tuple_struct(Name, usize) -> Never;
        serialize_struct(Name, usize) -> Never;
        serialize_tuple_variant(Name, u32, Name, usize) -> Never;
        serialize_struct_variant(Name, u32, Name, usize) -> Never;
    }
}
