//! The marks that tell `Some(None)` and `Some(())` from `None`.
//!
//! MessagePack writes all three as nil. The *mark* of a nil is the number of `Some`s directly
//! around it. If a value needs marks, they precede it as an extension, with one byte for each of
//! its nils:
//!
//! ```text
//! c9, number of nils u32, 53, the marks in the order of the nils, the value as without marks
//! ```
//!
//! These are two MessagePack values, so a build that knows no marks fails at the trailing bytes,
//! whatever type it expects. The test `decoder_without_marks_refuses_marked_values` checks this.

use std::marker::PhantomData;

use serde::de::{Deserializer, Error, Visitor};

/// MessagePack's `ext 32`.
const EXTENSION: u8 = 0xc9;
const EXTENSION_TYPE: u8 = 0x53;

/// An encoded value, apart from its marks.
#[derive(Clone, Copy)]
pub(super) struct Encoded<'a> {
    /// Empty if the value has none.
    pub(super) marks: &'a [u8],
    pub(super) body: &'a [u8],
}

impl<'a> Encoded<'a> {
    pub(super) const fn unmarked(body: &'a [u8]) -> Self {
        Self { marks: &[], body }
    }

    /// Splits off the marks, if `bytes` starts with some.
    #[inline]
    pub(super) fn parse(bytes: &'a [u8]) -> Self {
        if let [EXTENSION, rest @ ..] = bytes
            && let Some((len, [EXTENSION_TYPE, rest @ ..])) = rest.split_first_chunk()
            && let Some((marks, body)) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)
            // Without a body, the extension is a value of the application.
            && !marks.is_empty()
            && !body.is_empty()
        {
            return Self { marks, body };
        }
        Self::unmarked(bytes)
    }

    pub(super) const fn has_marks(self) -> bool {
        !self.marks.is_empty()
    }
}

/// Returns the bytes that precede a value with `marks`.
pub(super) fn prefix(marks: &[u8]) -> Vec<u8> {
    let len = u32::try_from(marks.len()).expect("the writer limits the number of marks");
    [&[EXTENSION][..], &len.to_be_bytes(), &[EXTENSION_TYPE], marks].concat()
}

/// Deserializes a nil within a number of `Some`s.
pub(super) struct Nil<E> {
    somes: u8,
    error: PhantomData<E>,
}

impl<E> Nil<E> {
    pub(super) const fn within(somes: u8) -> Self {
        Self { somes, error: PhantomData }
    }
}

impl<'de, E: Error> Deserializer<'de> for Nil<E> {
    type Error = E;

    /// Serde's buffer keeps a `Some`, so tagged, untagged and flattened types get it back.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        match self.somes {
            0 => visitor.visit_unit(),
            somes => visitor.visit_some(Self::within(somes - 1)),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        if self.somes == 0 { visitor.visit_none() } else { self.deserialize_any(visitor) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, E> {
        visitor.visit_newtype_struct(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
