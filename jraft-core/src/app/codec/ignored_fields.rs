//! Finds the unknown fields that serde drops from its buffer.
//!
//! Serde buffers the content of tagged and untagged enums and of flattened fields, and skips
//! unknown fields where no deserializer can see it. If a value was buffered, it is therefore
//! encoded again, and its keys are compared with those of the input.
//!
//! A key that has disappeared need not be unknown: it may be an alias, or be omitted because of
//! `skip_serializing_if`. To find out, the input is decoded once more with a second entry for that
//! key. A struct that knows the field fails at the duplicate, and a map fails at its value.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::CodecError;
use super::marks::Encoded;
use super::outline::Outline;
use super::shape::{Key, Map, for_each_map};
use super::strict::{Decoded, UnknownFields, read};
use super::writer::{ByteLists, Depth, write};

/// Each trial decodes the whole input, so their number is limited: in total, and for one key in
/// maps that differ only in their first text, which may be data instead of a tag.
const MAX_TRIALS: usize = 256;
const MAX_TRIALS_PER_LAYOUT: usize = 8;
/// An extension, which the types of serde and `serde_json` do not accept. It is no nil, so the
/// marks of the input remain valid.
const UNACCEPTABLE_VALUE: [u8; 3] = [0xd4, 0, 0];
/// MessagePack's `map 32`.
const MAP_32: u8 = 0xdf;

/// Decodes a value, and fails if it has an unknown field anywhere.
pub(super) fn decode_all_fields<T: Serialize + DeserializeOwned>(
    encoded: Encoded<'_>,
    max_depth: u16,
) -> Result<Decoded<T>, CodecError> {
    let decoded = read::<T>(encoded, max_depth, UnknownFields::Refuse)?;
    if !decoded.is_buffered {
        return Ok(decoded);
    }
    // A member that only receives commands has never needed their `Serialize` to work.
    let find = AssertUnwindSafe(|| find_ignored_field(encoded, &decoded.value, max_depth));
    match catch_unwind(find) {
        Ok(Some(name)) => Err(CodecError::IgnoredField(name)),
        Ok(None) | Err(_) => Ok(decoded),
    }
}

fn find_ignored_field<T: Serialize + DeserializeOwned>(
    input: Encoded<'_>,
    value: &T,
    max_depth: u16,
) -> Option<String> {
    let mut output = Vec::with_capacity(input.body.len());
    write(&mut output, value, ByteLists::AsLists, Depth::without_empty(max_depth)).ok()?;
    let is_ignored = |suspect: &Suspect<'_>| {
        let body = suspect.duplicate_in(input.body);
        // After a failure, an untagged enum tries its next variant, and an option becomes `None`.
        read::<T>(Encoded { body: &body, ..input }, max_depth, UnknownFields::Refuse)
            .is_ok_and(|copy| Outline::of(&copy.value) == Outline::of(value))
    };
    let ignored = suspects(input.body, &output).into_iter().find(is_ignored)?;
    Some(String::from_utf8_lossy(ignored.key.name).into_owned())
}

/// A key in the input that may be an unknown field.
struct Suspect<'a> {
    key: Key<'a>,
    map_header: std::ops::Range<usize>,
    map_len: u32,
}

impl Suspect<'_> {
    /// Returns `input` with a second entry for the key, which precedes the first one.
    fn duplicate_in(&self, input: &[u8]) -> Vec<u8> {
        let Key { position, .. } = &self.key;
        [
            &input[..self.map_header.start],
            &[MAP_32],
            &self.map_len.saturating_add(1).to_be_bytes(),
            &input[self.map_header.end..position.end],
            &UNACCEPTABLE_VALUE,
            &input[position.start..],
        ]
        .concat()
    }
}

/// Returns one occurrence of each key that `output` has less often than `input`, for each kind of
/// map that has it.
fn suspects<'a>(input: &'a [u8], output: &[u8]) -> Vec<Suspect<'a>> {
    // The bytes differ if the value has a `HashMap`.
    if input == output || sum_of_keys(input) == sum_of_keys(output) {
        return Vec::new();
    }
    let lost = surplus(input, output, |map, count| {
        for key in map.keys {
            count(hash(&(map.depth, key.name)));
        }
    });
    let is_lost = |map: &Map<'_, '_>, key: &Key<'_>| lost.contains(&hash(&(map.depth, key.name)));
    let has_lost_key = |map: &Map<'_, '_>| map.keys.iter().any(|key| is_lost(map, key));
    // Another variant may have the same keys, and keep them. Its tag then occurs equally often.
    let changed = surplus(input, output, |map, count| {
        if has_lost_key(map) {
            for entry in entries(map) {
                count(entry);
            }
        }
    });

    let mut suspects = Vec::new();
    let mut tried_kinds = BTreeSet::new();
    let mut trials_of_layouts = BTreeMap::<u64, usize>::new();
    for_each_map(input, |map| {
        if !has_lost_key(&map) || !entries(&map).all(|entry| changed.contains(&entry)) {
            return;
        }
        let layout = layout(&map);
        let trials = trials_of_layouts.entry(layout).or_default();
        // Serde writes the tag of an enum first.
        let first_text = map.keys.iter().find_map(|key| key.text);
        if *trials == MAX_TRIALS_PER_LAYOUT || !tried_kinds.insert((layout, first_text)) {
            return;
        }
        *trials += 1;
        let room = MAX_TRIALS - suspects.len();
        for key in map.keys.iter().filter(|key| is_lost(&map, key)).take(room) {
            let map_header = map.header.clone();
            suspects.push(Suspect { key: key.clone(), map_header, map_len: map.len });
        }
    });
    suspects
}

/// Returns the hashes that `list` counts more often for the maps of `input` than for those of
/// `output`.
fn surplus(
    input: &[u8],
    output: &[u8],
    list: impl Fn(&Map<'_, '_>, &mut dyn FnMut(u64)),
) -> BTreeSet<u64> {
    let mut balances = BTreeMap::<u64, i64>::new();
    for (bytes, change) in [(input, 1), (output, -1)] {
        let mut count = |hash| *balances.entry(hash).or_default() += change;
        for_each_map(bytes, |map| list(&map, &mut count));
    }
    balances.into_iter().filter(|(_, balance)| *balance > 0).map(|(hash, _)| hash).collect()
}

/// Hashes each key of a map together with its text and with the other keys.
fn entries(map: &Map<'_, '_>) -> impl Iterator<Item = u64> {
    let layout = layout(map);
    map.keys.iter().map(move |key| hash(&(layout, key.name, key.text)))
}

fn sum_of_keys(bytes: &[u8]) -> u64 {
    let mut sum = 0_u64;
    for_each_map(bytes, |map| sum = sum.wrapping_add(layout(&map)));
    sum
}

/// Hashes the depth and the keys of a map, in any order.
fn layout(map: &Map<'_, '_>) -> u64 {
    map.keys.iter().fold(0, |sum, key| hash(&(map.depth, key.name)).wrapping_add(sum))
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
