//! Determines from a type alone whether its values can change in their encoding.
//!
//! Nothing in the serialization of an untagged enum shows that it is one. Decoding every reply as a
//! check would slow down the many types that have none, so each type is explored once instead.
//!
//! A `Deserialize` reveals the parts of its type one at a time. Each *trip* calls it with a
//! deserializer that follows a path of fields, variants and items, notes what is requested at its
//! end, and then fails. To get past the earlier items of a tuple, it supplies samples. If a type
//! cannot be explored, it counts as one that can change, which costs only time.

use std::any::{TypeId, type_name};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

use super::strict::keeps_everything;

/// The maximum depth of a sample. The first variant of an enum may contain the enum.
const MAX_SAMPLE_DEPTH: u8 = 16;

/// What the values of a type may need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Profile {
    /// Whether serde may buffer a part of a value, and so decode it as another one.
    pub(super) may_buffer: bool,
    /// Whether a nil may be directly within a `Some`.
    pub(super) may_need_marks: bool,
}

thread_local! {
    /// A program has few types of replies and states, so a list is the fastest map.
    static PROFILES: RefCell<Vec<(TypeId, Profile)>> = const { RefCell::new(Vec::new()) };
}

impl Profile {
    const UNKNOWN: Self = Self { may_buffer: true, may_need_marks: true };

    /// Returns the profile of `T`. Only the first call on a thread explores the type.
    #[inline]
    pub(super) fn of<T: DeserializeOwned + 'static>() -> Self {
        Self::cached(TypeId::of::<T>(), |explorer| drop(T::deserialize(explorer)))
    }

    fn cached(id: TypeId, deserialize: fn(Explorer<'_>)) -> Self {
        let find = |profiles: &Vec<(TypeId, Self)>| {
            profiles.iter().find(|(known, _)| *known == id).map(|(_, profile)| *profile)
        };
        // A command may be proposed while its thread's variables are destroyed.
        if let Ok(Some(profile)) = PROFILES.try_with(|profiles| find(&profiles.borrow())) {
            return profile;
        }
        let profile = catch_unwind(AssertUnwindSafe(|| explore(deserialize)));
        let profile = profile.unwrap_or(Self::UNKNOWN);
        let _ = PROFILES.try_with(|profiles| profiles.borrow_mut().push((id, profile)));
        profile
    }
}

fn explore(deserialize: fn(Explorer<'_>)) -> Profile {
    let mut profile = Profile { may_buffer: false, may_need_marks: false };
    let mut explored = BTreeSet::new();
    let mut paths = vec![Vec::new()];
    while let Some(path) = paths.pop() {
        let found = Cell::new(None);
        deserialize(Explorer::Trip(Trip { path: &path, found: &found, is_in_some: false }));
        let Some(Part { count, name, needs_mark }) = found.get() else { return Profile::UNKNOWN };
        profile.may_need_marks |= needs_mark;
        // A type may contain itself.
        if name.is_none_or(|name| explored.insert(name)) {
            paths.extend((0..count).map(|position| [&path[..], &[position]].concat()));
        }
    }
    profile
}

/// What a trip has found at the end of its path. It finds nothing where serde buffers.
#[derive(Clone, Copy, Default)]
struct Part {
    /// The number of its own parts.
    count: usize,
    /// Its type and its visitor, and whether it is directly within a `Some`. A variant has no name.
    name: Option<(&'static str, &'static str, bool)>,
    needs_mark: bool,
}

#[derive(Clone, Copy)]
struct Trip<'a> {
    /// The remaining positions of the field, variant or item to enter.
    path: &'a [usize],
    found: &'a Cell<Option<Part>>,
    is_in_some: bool,
}

#[derive(Clone, Copy)]
enum Explorer<'a> {
    Trip(Trip<'a>),
    /// Supplies a value, which may have this many further levels.
    Sample(u8),
}

fn end_of_trip() -> Error {
    Error::custom("the type is only explored")
}

impl Explorer<'_> {
    /// Returns the position of the part to enter, and the explorer for that. Fails at the end of
    /// the path, and notes `part`.
    fn enter(self, part: Part) -> Result<(usize, Self), Error> {
        match self {
            Self::Sample(0) => Err(end_of_trip()),
            Self::Sample(levels) => Ok((0, Self::Sample(levels - 1))),
            Self::Trip(trip) => {
                let Some((position, path)) = trip.path.split_first() else {
                    trip.found.set(Some(part));
                    return Err(end_of_trip());
                };
                Ok((*position, Self::Trip(Trip { path, is_in_some: false, ..trip })))
            }
        }
    }

    const fn is_sample(self) -> bool {
        matches!(self, Self::Sample(_))
    }

    const fn is_in_some(self) -> bool {
        matches!(self, Self::Trip(Trip { is_in_some: true, .. }))
    }

    const fn in_some(self, is_in_some: bool) -> Self {
        match self {
            Self::Trip(trip) => Self::Trip(Trip { is_in_some, ..trip }),
            sample @ Self::Sample(_) => sample,
        }
    }

    /// Describes the type that `V` creates, which has `count` parts.
    fn part<'de, V: Visitor<'de>>(self, count: usize) -> Part {
        let name = (type_name::<V::Value>(), type_name::<V>(), self.is_in_some());
        Part { count, name: Some(name), needs_mark: false }
    }

    /// Like [`Self::part`], for a type that can be a nil.
    fn nil<'de, V: Visitor<'de>>(self, count: usize) -> Part {
        Part { needs_mark: self.is_in_some(), ..self.part::<V>(count) }
    }

    fn visit_tuple<'de, V: Visitor<'de>>(self, part: Part, visitor: V) -> Result<V::Value, Error> {
        let (position, inner) = self.enter(part)?;
        if self.is_sample() {
            return visitor.visit_seq(Items { samples: part.count, sample: inner, last: None });
        }
        let sample = Self::Sample(MAX_SAMPLE_DEPTH);
        visitor.visit_seq(Items { samples: position, sample, last: Some(inner) })
    }

    fn visit_struct<'de, V: Visitor<'de>>(
        self,
        part: Part,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.is_sample() {
            return self.visit_tuple(part, visitor);
        }
        let (position, inner) = self.enter(part)?;
        let name = fields.get(position).ok_or_else(end_of_trip)?;
        visitor.visit_map(Entry { key: Some(EntryKey::Field(name)), value: inner })
    }
}

/// Defines the methods for scalars, with their samples. A type may refuse zero.
macro_rules! scalars {
    ($($method:ident $visit:ident($sample:expr))+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.enter(Part::default())?;
            visitor.$visit($sample)
        }
    )+};
}

type Name = &'static str;

impl<'de> Deserializer<'de> for Explorer<'_> {
    type Error = Error;

    scalars! {
        deserialize_bool visit_bool(true) deserialize_char visit_char('a')
        deserialize_f32 visit_f32(1.0) deserialize_f64 visit_f64(1.0)
        deserialize_i8 visit_i8(1) deserialize_i16 visit_i16(1) deserialize_i32 visit_i32(1)
        deserialize_u8 visit_u8(1) deserialize_u16 visit_u16(1) deserialize_u32 visit_u32(1)
        deserialize_i64 visit_i64(1) deserialize_i128 visit_i128(1)
        deserialize_u64 visit_u64(1) deserialize_u128 visit_u128(1)
        deserialize_str visit_str("a") deserialize_string visit_str("a")
        deserialize_bytes visit_bytes(&[1; 16]) deserialize_byte_buf visit_bytes(&[1; 16])
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if !keeps_everything::<V::Value>() {
            return Err(end_of_trip());
        }
        self.deserialize_unit(visitor)
    }

    /// Only a struct with a flattened field asks for a name where no struct was announced.
    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(end_of_trip())
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.enter(self.nil::<V>(0))?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.enter(Part::default())?;
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (_, inner) = self.enter(self.nil::<V>(1))?;
        if self.is_sample() {
            visitor.visit_none()
        } else {
            visitor.visit_some(inner.in_some(true))
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: Name,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (_, inner) = self.enter(self.part::<V>(1))?;
        visitor.visit_newtype_struct(inner.in_some(self.is_in_some()))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let count = if self.is_sample() { 0 } else { 1 };
        self.visit_tuple(self.part::<V>(count), visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.visit_tuple(self.part::<V>(len), visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: Name,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    /// The parts of a map are its key and its value.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let (position, inner) = self.enter(self.part::<V>(2))?;
        let key = match position {
            _ if self.is_sample() => None,
            0 => Some(EntryKey::Explored(inner)),
            _ => Some(EntryKey::Skipped),
        };
        visitor.visit_map(Entry { key, value: inner })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: Name,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.visit_struct(self.part::<V>(fields.len()), fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: Name,
        variants: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (position, content) = self.enter(self.part::<V>(variants.len()))?;
        let name = variants.get(position).ok_or_else(end_of_trip)?;
        visitor.visit_enum(Variant { name, content })
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// A list of samples, which the item to explore may follow.
struct Items<'a> {
    samples: usize,
    sample: Explorer<'a>,
    last: Option<Explorer<'a>>,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let item = match self.samples {
            0 => self.last.take(),
            _ => Some(self.sample),
        };
        self.samples = self.samples.saturating_sub(1);
        item.map(|item| seed.deserialize(item)).transpose()
    }
}

/// A map with at most one entry.
struct Entry<'a> {
    key: Option<EntryKey<'a>>,
    value: Explorer<'a>,
}

#[derive(Clone, Copy)]
enum EntryKey<'a> {
    Field(Name),
    Explored(Explorer<'a>),
    /// Only the value is explored.
    Skipped,
}

impl<'de> MapAccess<'de> for Entry<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let key = match self.key.take() {
            None => return Ok(None),
            Some(EntryKey::Field(name)) => {
                return seed.deserialize(StrDeserializer::new(name)).map(Some);
            }
            Some(EntryKey::Explored(key)) => key,
            Some(EntryKey::Skipped) => Explorer::Sample(MAX_SAMPLE_DEPTH),
        };
        seed.deserialize(key).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.value)
    }

    /// The standard maps call this method, so their keys need no sample.
    fn next_entry_seed<K: DeserializeSeed<'de>, S: DeserializeSeed<'de>>(
        &mut self,
        key_seed: K,
        value_seed: S,
    ) -> Result<Option<(K::Value, S::Value)>, Error> {
        if matches!(self.key, Some(EntryKey::Skipped)) {
            self.key = None;
            self.next_value_seed(value_seed)?;
            return Err(end_of_trip());
        }
        let Some(key) = self.next_key_seed(key_seed)? else { return Ok(None) };
        Ok(Some((key, self.next_value_seed(value_seed)?)))
    }
}

struct Variant<'a> {
    name: Name,
    content: Explorer<'a>,
}

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = Explorer<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Explorer<'a>), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self.content))
    }
}

impl<'de> VariantAccess<'de> for Explorer<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.enter(Part::default()).map(drop)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.visit_tuple(Part { count: len, ..Part::default() }, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [Name],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.visit_struct(Part { count: fields.len(), ..Part::default() }, fields, visitor)
    }
}
