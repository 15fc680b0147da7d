//! Walks through a MessagePack value without recursion: checks its length and depth, or lists its
//! maps.

use std::ops::Range;

use smallvec::SmallVec;

use super::depth::{MAX_DEPTH, TooDeep};

/// A structural problem in a MessagePack value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ShapeError {
    #[error("{}", TooDeep::Levels(MAX_DEPTH))]
    TooDeep,
    #[error("{0} trailing bytes after the value")]
    TrailingBytes(usize),
}

/// Checks that `bytes` holds exactly one value, nested at most [`MAX_DEPTH`] levels deep.
///
/// rmp-serde's own checks are not sufficient. Its depth limit is 1,024 and does not count nested
/// enums. It also ignores trailing bytes, so it could decode the first byte of unrelated data as a
/// number. Other malformed input passes this check, and is left for the decoder to reject.
pub(super) fn check_depth_and_length(mut bytes: &[u8]) -> Result<(), ShapeError> {
    // The number of values remaining at each nesting level.
    let mut pending = SmallVec::<u64, 8>::from([1]);
    while let Some(remaining) = pending.last_mut() {
        if *remaining == 0 {
            pending.pop();
            continue;
        }
        *remaining -= 1;
        let Some(ValueHeader { len, children }) = next_value(bytes) else { return Ok(()) };
        bytes = bytes.get(len..).unwrap_or_default();
        if children > 0 {
            if pending.len() > usize::from(MAX_DEPTH) {
                return Err(ShapeError::TooDeep);
            }
            pending.push(children);
        }
    }
    if bytes.is_empty() { Ok(()) } else { Err(ShapeError::TrailingBytes(bytes.len())) }
}

/// A map within a value.
pub(super) struct Map<'a, 'keys> {
    /// The position of its header.
    pub(super) header: Range<usize>,
    /// The number of its entries.
    pub(super) len: u32,
    /// The number of lists and maps around it.
    pub(super) depth: usize,
    /// Those of its keys that are strings.
    pub(super) keys: &'keys [Key<'a>],
}

/// A key of a map that is a string.
#[derive(Clone)]
pub(super) struct Key<'a> {
    pub(super) name: &'a [u8],
    /// The position of the string with its header.
    pub(super) position: Range<usize>,
    /// Its value, if that is a string too.
    pub(super) text: Option<&'a [u8]>,
}

/// A list or a map whose end has not been reached.
struct Open {
    header: Range<usize>,
    is_map: bool,
    children: u64,
    next_child: u64,
    /// The number of keys that belong to the maps around it.
    outer_keys: usize,
}

/// Calls `visit` at the end of each map in the value that `bytes` starts with, unless it is empty.
pub(super) fn for_each_map<'a>(bytes: &'a [u8], mut visit: impl FnMut(Map<'a, '_>)) {
    let mut open = Vec::<Open>::new();
    let mut keys = Vec::<Key<'a>>::new();
    let mut offset = 0;
    while let Some(ValueHeader { len, children }) = next_value(&bytes[offset..]) {
        let position = offset..offset.saturating_add(len);
        let Some(value) = bytes.get(position.clone()) else { return };
        offset = position.end;
        if let Some(parent) = open.last_mut() {
            if let Some(text) = text_of(value).filter(|_| parent.is_map) {
                if parent.next_child % 2 == 0 {
                    keys.push(Key { name: text, position: position.clone(), text: None });
                } else if let Some(key) = keys.last_mut()
                    && key.position.end == position.start
                {
                    key.text = Some(text);
                }
            }
            parent.next_child += 1;
        }
        if children > 0 {
            open.push(Open {
                header: position,
                is_map: matches!(value[0], 0x80..=0x8f | 0xde | 0xdf),
                children,
                next_child: 0,
                outer_keys: keys.len(),
            });
        }

        while let Some(ended) = open.pop_if(|last| last.next_child == last.children) {
            let Open { header, is_map, children, outer_keys, .. } = ended;
            if is_map {
                let len = (children / 2) as u32;
                visit(Map { header, len, depth: open.len(), keys: &keys[outer_keys..] });
            }
            keys.truncate(outer_keys);
        }
        if open.is_empty() {
            return;
        }
    }
}

/// Returns the content of `value` if it is a string.
fn text_of(value: &[u8]) -> Option<&[u8]> {
    match value[0] {
        0xa0..=0xbf => value.get(1..),
        marker @ 0xd9..=0xdb => value.get(1 + (1 << (marker - 0xd9))..),
        _ => None,
    }
}

/// What the header of a value says about its size.
struct ValueHeader {
    /// The length in bytes, excluding any nested values.
    len: usize,
    /// The number of values nested directly in it.
    children: u64,
}

/// Parses the header of the next value. Returns `None` if it is truncated.
fn next_value(bytes: &[u8]) -> Option<ValueHeader> {
    let (&marker, rest) = bytes.split_first()?;
    let read_length = |width: usize| {
        let length_bytes = rest.get(..width)?;
        Some(length_bytes.iter().fold(0u64, |value, byte| value << 8 | u64::from(*byte)))
    };
    let fixed_size = |width: usize| Some(ValueHeader { len: 1 + width, children: 0 });
    let length_prefixed = |width: usize, type_len: usize| {
        let len = usize::try_from(read_length(width)?).ok()?;
        Some(ValueHeader { len: (1 + width + type_len).saturating_add(len), children: 0 })
    };
    let collection = |width: usize, values_per_item: u64| {
        Some(ValueHeader { len: 1 + width, children: read_length(width)? * values_per_item })
    };
    let fixed_collection = |values_per_item: u64| {
        Some(ValueHeader { len: 1, children: u64::from(marker & 0x0f) * values_per_item })
    };

    match marker {
        0x80..=0x8f => fixed_collection(2),                      // fixmap
        0x90..=0x9f => fixed_collection(1),                      // fixarray
        0xa0..=0xbf => fixed_size(usize::from(marker & 0x1f)),   // fixstr
        0xc4..=0xc6 => length_prefixed(1 << (marker - 0xc4), 0), // bin
        0xc7..=0xc9 => length_prefixed(1 << (marker - 0xc7), 1), // ext
        0xca => fixed_size(4),                                   // float 32
        0xcb => fixed_size(8),                                   // float 64
        0xcc..=0xcf => fixed_size(1 << (marker - 0xcc)),         // uint
        0xd0..=0xd3 => fixed_size(1 << (marker - 0xd0)),         // int
        0xd4..=0xd8 => fixed_size(1 + (1 << (marker - 0xd4))),   // fixext
        0xd9..=0xdb => length_prefixed(1 << (marker - 0xd9), 0), // str
        0xdc | 0xdd => collection(2 << (marker - 0xdc), 1),      // array
        0xde | 0xdf => collection(2 << (marker - 0xde), 2),      // map
        _ => fixed_size(0),                                      // nil, bool, fixint
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;

    const MAX_DEPTH: usize = super::MAX_DEPTH as usize;

    /// Encodes `depth` nested one-element lists (0x91) around nil (0xc0).
    fn nested_lists(depth: usize) -> Vec<u8> {
        let mut bytes = vec![0x91; depth];
        bytes.push(0xc0);
        bytes
    }

    #[test]
    fn enforces_depth_limit() {
        assert_eq!(check_depth_and_length(&nested_lists(MAX_DEPTH)), Ok(()));
        assert_eq!(check_depth_and_length(&nested_lists(MAX_DEPTH + 1)), Err(ShapeError::TooDeep));
        assert_eq!(
            check_depth_and_length(&nested_lists(1_000_000)),
            Err(ShapeError::TooDeep),
            "the check must not recurse"
        );
    }

    #[test]
    fn skips_every_value_type() {
        #[derive(Serialize)]
        enum Kind {
            Unit,
            Tuple(u8, f32),
            Named { text: String, other: Option<f64> },
        }
        let string = |len: usize| "x".repeat(len);
        let numbers = [0, -1, -100, -1000, -100_000, i64::MIN, 200, 60_000, 1 << 30, i64::MAX];
        let values = (
            (true, (), numbers, 'x', 1.5f32, 1.5f64),
            (string(3), string(40), string(300), string(70_000)),
            (vec![1u8; 20], vec![[7u16; 2]; 70_000], std::collections::BTreeMap::from([(1, 2)])),
            (Kind::Unit, Kind::Tuple(1, 2.0), Kind::Named { text: string(1), other: Some(0.5) }),
        );
        let mut bytes = rmp_serde::to_vec_named(&values).unwrap();
        // Binary and extension values, which serde's built-in types do not produce, and an empty
        // `map16`. The payload bytes are 0x91, which would open a list if they were not skipped.
        let raw_values: [&[u8]; 9] = [
            &[0xc4, 1, 0x91],
            &[0xc5, 0, 1, 0x91],
            &[0xc6, 0, 0, 0, 1, 0x91],
            &[0xc7, 1, 5, 0x91],
            &[0xc8, 0, 1, 5, 0x91],
            &[0xc9, 0, 0, 0, 1, 5, 0x91],
            &[0xd4, 5, 0x91],
            &[0xd5, 5, 0x91, 0x91],
            &[0xde, 0, 0],
        ];
        // Change the header of the 4-tuple to that of a 15-element list. The 11 added elements are
        // the nine raw values, the integer 7, and the argument of `ending_with`.
        bytes[0] = 0x9f;
        for value in &raw_values {
            bytes.extend_from_slice(value);
        }
        bytes.push(7);
        let ending_with = |last: &[u8]| [&bytes, last].concat();
        assert_eq!(check_depth_and_length(&ending_with(&nested_lists(MAX_DEPTH - 1))), Ok(()));
        assert_eq!(
            check_depth_and_length(&ending_with(&nested_lists(MAX_DEPTH))),
            Err(ShapeError::TooDeep),
            "the tuple must count as one level"
        );
    }

    #[test]
    fn rejects_trailing_bytes() {
        // A raw big-endian integer, not MessagePack. Its first byte alone would decode as a number.
        assert_eq!(check_depth_and_length(&[0, 0, 0, 5]), Err(ShapeError::TrailingBytes(3)));
        assert_eq!(check_depth_and_length(&[0x92, 1, 2, 3]), Err(ShapeError::TrailingBytes(1)));
    }

    #[test]
    fn leaves_truncated_input_to_decoder() {
        for bytes in [&[][..], &[0x92], &[0xdd, 0xff], &[0xc6, 0xff, 0xff, 0xff, 0xff], &[0xa5]] {
            assert_eq!(check_depth_and_length(bytes), Ok(()), "{bytes:?}");
        }
    }
}
