//! Finds the enum variant of a command or a query, without encoding its fields.

use std::any::type_name;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::ser::{Error, Impossible, Serialize, Serializer};

use crate::node::CallName;

/// Returns the variant of `value` as serde names it, or else the name of its type.
///
/// Serde does not reveal the variant of an enum with `tag` or `untagged`. A tag looks like any
/// other field, whose value must not become a name.
#[inline]
pub(crate) fn call_name<T: Serialize>(value: &T) -> CallName {
    // A member that only receives commands has never needed their `Serialize` to work.
    match catch_unwind(AssertUnwindSafe(|| value.serialize(FindVariant))) {
        Ok(Err(Found(Some(variant)))) => CallName::Text(variant),
        _ => CallName::Type(type_name::<T>()),
    }
}

/// Fails at its first call, with the variant if that call has one.
struct FindVariant;

#[derive(Debug, thiserror::Error)]
#[error("only the variant is needed")]
struct Found(Option<&'static str>);

impl Error for Found {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(None)
    }
}

type Never = Impossible<(), Found>;

/// Defines the methods for values that are not enums.
macro_rules! without_variant {
    ($($method:ident($($argument:ty),*) -> $output:ty;)+) => {$(
        #[inline]
        fn $method(self, $(_: $argument),*) -> Result<$output, Found> {
            Err(Found(None))
        }
    )+};
}

/// Defines the methods for variants.
macro_rules! with_variant {
    ($($method:ident($($argument:ty),*) -> $output:ty;)+) => {$(
        #[inline]
        fn $method(
            self,
            _: &'static str,
            _: u32,
            variant: &'static str,
            $(_: $argument),*
        ) -> Result<$output, Found> {
            Err(Found(Some(variant)))
        }
    )+};
}

impl Serializer for FindVariant {
    type Ok = ();
    type Error = Found;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    with_variant! {
        serialize_unit_variant() -> ();
        serialize_tuple_variant(usize) -> Never;
        serialize_struct_variant(usize) -> Never;
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: &T,
    ) -> Result<(), Found> {
        Err(Found(Some(variant)))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        inner: &T,
    ) -> Result<(), Found> {
        inner.serialize(self)
    }

    without_variant! {
        serialize_bool(bool) -> ();
        serialize_i8(i8) -> ();
        serialize_i16(i16) -> ();
        serialize_i32(i32) -> ();
        serialize_i64(i64) -> ();
        serialize_u8(u8) -> ();
        serialize_u16(u16) -> ();
        serialize_u32(u32) -> ();
        serialize_u64(u64) -> ();
        serialize_f32(f32) -> ();
        serialize_f64(f64) -> ();
        serialize_char(char) -> ();
        serialize_str(&str) -> ();
        serialize_bytes(&[u8]) -> ();
        serialize_none() -> ();
        serialize_unit() -> ();
        serialize_unit_struct(&'static str) -> ();
        serialize_seq(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never;
        serialize_tuple_struct(&'static str, usize) -> Never;
        serialize_map(Option<usize>) -> Never;
        serialize_struct(&'static str, usize) -> Never;
    }

    fn serialize_some<T: Serialize + ?Sized>(self, _: &T) -> Result<(), Found> {
        Err(Found(None))
    }

    fn collect_str<T: fmt::Display + ?Sized>(self, _: &T) -> Result<(), Found> {
        Err(Found(None))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;

    struct Panics;

    impl Serialize for Panics {
        fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            panic!("this must not be encoded")
        }
    }

    #[derive(Serialize)]
    enum Command {
        Unit,
        Newtype(Panics),
        Tuple(Panics, u8),
        #[serde(rename = "renamed")]
        Struct {
            field: Panics,
        },
    }

    #[test]
    fn finds_each_kind_of_variant_without_encoding_its_fields() {
        #[derive(Serialize)]
        struct Wrapper(Box<Command>);
        let names = [
            call_name(&Command::Unit),
            call_name(&Command::Newtype(Panics)),
            call_name(&Command::Tuple(Panics, 1)),
            call_name(&Command::Struct { field: Panics }),
            call_name(&Wrapper(Box::new(Command::Unit))),
        ];
        assert_eq!(names, ["Unit", "Newtype", "Tuple", "renamed", "Unit"].map(CallName::Text));
    }

    #[test]
    fn other_values_are_named_after_their_type() {
        assert_eq!(call_name(&"a secret"), CallName::Type("&str"));
        assert_eq!(call_name(&Panics), CallName::Type(type_name::<Panics>()));
        assert!(matches!(call_name(&vec![Command::Unit]), CallName::Type(_)));
    }
}
