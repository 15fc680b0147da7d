//! Serializes a value with rmp-serde, while it limits the depth and collects the [marks].
//!
//! The bytes are those that rmp-serde writes by itself, which the test
//! `generated_values_survive_or_are_refused` checks.
//!
//! [marks]: super::marks

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::io;

use rmp_serde::config::BytesMode;
use serde::ser::{self, Error, Serialize, Serializer};

use super::byte_strings::is_byte_string;
use super::depth::{TooDeep, max_steps};

/// How a `Vec<u8>` is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ByteLists {
    AsLists,
    /// Several times faster than serde's list of numbers.
    AsStrings,
}

/// What the writer has noticed about a value.
pub(super) struct Written {
    /// Empty unless a nil is within a `Some`.
    pub(super) marks: Vec<u8>,
    /// Whether a map had no known length, as that of a struct with a flattened field.
    pub(super) has_open_map: bool,
}

/// Writes `value` to `output`, without its marks. Fails if it is nested more than `max_depth`
/// levels deep.
pub(super) fn write(
    output: impl io::Write,
    value: &impl Serialize,
    byte_lists: ByteLists,
    max_depth: Depth,
) -> Result<Written, rmp_serde::encode::Error> {
    let mode = match byte_lists {
        ByteLists::AsLists => BytesMode::Normal,
        ByteLists::AsStrings => BytesMode::ForceIterables,
    };
    let mut serializer = rmp_serde::Serializer::new(output).with_struct_map().with_bytes(mode);
    let notes = Notes {
        byte_lists,
        max_depth: max_depth.stated,
        nils: Cell::new(0),
        marks: RefCell::default(),
        has_open_map: Cell::new(false),
    };
    let steps = max_steps(max_depth.stated);
    let place = Place { notes: &notes, levels: max_depth.levels, steps, somes: 0 };
    value.serialize(place.wrap(&mut serializer))?;

    let mut marks = notes.marks.into_inner();
    if !marks.is_empty() {
        if u32::try_from(notes.nils.get()).is_err() {
            return Err(Error::custom("a value with marks has more than 2^32 nils"));
        }
        marks.resize(notes.nils.get(), 0);
    }
    Ok(Written { marks, has_open_map: notes.has_open_map.get() })
}

/// A limit on the depth.
#[derive(Clone, Copy)]
pub(super) struct Depth {
    /// The limit that an error names.
    stated: u16,
    levels: u16,
}

impl Depth {
    pub(super) const fn exactly(limit: u16) -> Self {
        Self { stated: limit, levels: limit }
    }

    /// For a value whose decoder does not count an empty list or map as a level.
    pub(super) const fn without_empty(limit: u16) -> Self {
        Self { stated: limit, levels: limit + 1 }
    }
}

/// The state that all parts of a value share.
struct Notes {
    byte_lists: ByteLists,
    max_depth: u16,
    nils: Cell<usize>,
    /// Ends with the last mark that is not zero.
    marks: RefCell<Vec<u8>>,
    has_open_map: Cell<bool>,
}

impl Notes {
    #[cold]
    fn mark(&self, position: usize, somes: u8) {
        let mut marks = self.marks.borrow_mut();
        marks.resize(position, 0);
        marks.push(somes);
    }
}

/// The position of a part within its value.
#[derive(Clone, Copy)]
struct Place<'a> {
    notes: &'a Notes,
    /// How many more lists, maps and structs may be opened.
    levels: u16,
    /// How many more values of any kind may be opened.
    steps: u16,
    /// The number of `Some`s since the last byte that was written.
    somes: u8,
}

impl<'a> Place<'a> {
    #[inline]
    const fn wrap<T>(self, inner: T) -> Writer<'a, T> {
        Writer { inner, place: self }
    }

    /// Returns the place within an option, a newtype or a newtype variant.
    #[inline]
    fn step<E: Error>(self, somes: u8) -> Result<Self, E> {
        match self.steps.checked_sub(1) {
            Some(steps) => Ok(Self { steps, somes, ..self }),
            None => Err(refuse(TooDeep::Steps(max_steps(self.notes.max_depth)))),
        }
    }

    /// Returns the place within a list, a map or a struct.
    #[inline]
    fn level<E: Error>(self) -> Result<Self, E> {
        match self.levels.checked_sub(1) {
            Some(levels) => Self { levels, ..self }.step(0),
            None => Err(refuse(TooDeep::Levels(self.notes.max_depth))),
        }
    }
}

/// Creates an error out of line, so that the methods of [`Writer`] remain small enough to inline.
#[cold]
#[inline(never)]
fn refuse<E: Error>(reason: impl Display) -> E {
    E::custom(reason)
}

/// Wraps a serializer, a compound or a value. Each forwards all calls, and wraps their arguments.
struct Writer<'a, T> {
    inner: T,
    place: Place<'a>,
}

impl<T: Serialize> Serialize for Writer<'_, T> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.inner.serialize(self.place.wrap(serializer))
    }
}

type Name = &'static str;

/// Defines the methods for values that contain no others.
macro_rules! forward_scalars {
    ($($method:ident($($argument:ident: $type:ty),*))+) => {$(
        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<S::Ok, S::Error> {
            self.inner.$method($($argument),*)
        }
    )+};
}

/// Defines the methods that open a compound.
macro_rules! open_compounds {
    ($($compound:ident $method:ident($($argument:ident: $type:ty),*))+) => {$(
        type $compound = Writer<'a, S::$compound>;

        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Self::$compound, S::Error> {
            let place = self.place.level::<S::Error>()?;
            Ok(place.wrap(self.inner.$method($($argument),*)?))
        }
    )+};
}

impl<'a, S: Serializer> Serializer for Writer<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeMap = Writer<'a, S::SerializeMap>;

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        let Some(somes) = self.place.somes.checked_add(1) else {
            return Err(refuse("more than 255 options directly contain each other"));
        };
        self.inner.serialize_some(&self.place.step::<S::Error>(somes)?.wrap(value))
    }

    #[inline]
    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        self.serialize_unit()
    }

    #[inline]
    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        let Place { notes, somes, .. } = self.place;
        let position = notes.nils.get();
        notes.nils.set(position + 1);
        if somes > 0 {
            notes.mark(position, somes);
        }
        self.inner.serialize_unit()
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let place = self.place.step::<S::Error>(self.place.somes)?;
        self.inner.serialize_newtype_struct(name, &place.wrap(value))
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: Name,
        index: u32,
        variant: Name,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let place = self.place.step::<S::Error>(0)?;
        self.inner.serialize_newtype_variant(name, index, variant, &place.wrap(value))
    }

    #[inline]
    fn serialize_map(self, len: Option<usize>) -> Result<Self::SerializeMap, S::Error> {
        if len.is_none() {
            self.place.notes.has_open_map.set(true);
        }
        let place = self.place.level::<S::Error>()?;
        Ok(place.wrap(self.inner.serialize_map(len)?))
    }

    #[inline]
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<S::Ok, S::Error> {
        let place = self.place.level::<S::Error>()?;
        let mut items = items.into_iter().peekable();
        if place.notes.byte_lists == ByteLists::AsStrings && is_byte_string(&mut items) {
            // A reference is small enough for rmp-serde to take it for the iterator of a slice.
            return self.inner.collect_seq(&mut items);
        }
        self.inner.collect_seq(items.map(|item| place.wrap(item)))
    }

    /// The default is `true`, which would change how addresses and UUIDs are written.
    #[inline]
    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }

    forward_scalars! {
        serialize_bool(value: bool) serialize_char(value: char)
        serialize_f32(value: f32) serialize_f64(value: f64)
        serialize_i8(value: i8) serialize_i16(value: i16) serialize_i32(value: i32)
        serialize_u8(value: u8) serialize_u16(value: u16) serialize_u32(value: u32)
        serialize_i64(value: i64) serialize_i128(value: i128)
        serialize_u64(value: u64) serialize_u128(value: u128)
        serialize_str(value: &str) serialize_bytes(value: &[u8])
        serialize_unit_struct(name: Name)
        serialize_unit_variant(name: Name, index: u32, variant: Name)
    }

    open_compounds! {
        SerializeSeq serialize_seq(len: Option<usize>)
        SerializeTuple serialize_tuple(len: usize)
        SerializeTupleStruct serialize_tuple_struct(name: Name, len: usize)
        SerializeStruct serialize_struct(name: Name, len: usize)
        SerializeTupleVariant serialize_tuple_variant(name: Name, index: u32, of: Name, len: usize)
        SerializeStructVariant
            serialize_struct_variant(name: Name, index: u32, of: Name, len: usize)
    }
}

/// Implements the compounds, whose methods pass on a wrapped value.
macro_rules! compounds {
    ($($compound:ident { $($method:ident($($key:ident)?))+ })+) => {$(
        impl<C: ser::$compound> ser::$compound for Writer<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            $(#[inline]
            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($key: Name,)?
                value: &T,
            ) -> Result<(), C::Error> {
                self.inner.$method($($key,)? &self.place.wrap(value))
            })+

            #[inline]
            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )+};
}

compounds! {
    SerializeSeq { serialize_element() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeStruct { serialize_field(key) }
    SerializeStructVariant { serialize_field(key) }
}
