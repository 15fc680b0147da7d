//! Checks the length and nesting depth of a MessagePack value without recursion.

/// The maximum nesting depth of lists and maps. Decoding uses a few KiB of stack per level, and a
/// stack overflow aborts the process. `serde_json` has the same limit.
pub(super) const MAX_DEPTH: usize = 128;

/// A structural problem in a MessagePack value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ShapeError {
    #[error("lists and maps are nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    #[error("{0} trailing bytes after the value")]
    TrailingBytes(usize),
}

/// Checks that `bytes` holds exactly one value, nested at most [`MAX_DEPTH`] levels deep.
///
/// rmp-serde's own limit is 1,024 and does not count enum levels. It also ignores trailing bytes,
/// so it would decode unrelated data as a number. Malformed input is left for the decoder to
/// reject.
pub(super) fn check_shape(mut bytes: &[u8]) -> Result<(), ShapeError> {
    // The number of values remaining at each nesting level.
    let mut pending = vec![1u64];
    while let Some(left) = pending.last_mut() {
        if *left == 0 {
            pending.pop();
            continue;
        }
        *left -= 1;
        let Some((skipped, children)) = next_value(bytes) else { return Ok(()) };
        bytes = bytes.get(skipped..).unwrap_or_default();
        if children > 0 {
            if pending.len() > MAX_DEPTH {
                return Err(ShapeError::TooDeep);
            }
            pending.push(children);
        }
    }
    if bytes.is_empty() { Ok(()) } else { Err(ShapeError::TrailingBytes(bytes.len())) }
}

/// Returns the length of the next value, excluding its children, and the number of children.
fn next_value(bytes: &[u8]) -> Option<(usize, u64)> {
    let (&marker, rest) = bytes.split_first()?;
    let number = |width: usize| {
        let digits = rest.get(..width)?;
        Some(digits.iter().fold(0u64, |value, digit| value << 8 | u64::from(*digit)))
    };
    let plain = |width: usize| Some((1 + width, 0));
    let text = |width: usize, more: usize| {
        let len = usize::try_from(number(width)?).ok()?;
        Some(((1 + width + more).saturating_add(len), 0))
    };
    let list = |width: usize, each: u64| Some((1 + width, number(width)? * each));
    match marker {
        0x80..=0x8f => Some((1, u64::from(marker & 0x0f) * 2)),
        0x90..=0x9f => Some((1, u64::from(marker & 0x0f))),
        0xa0..=0xbf => plain(usize::from(marker & 0x1f)),
        0xc4..=0xc6 => text(1 << (marker - 0xc4), 0),
        0xc7..=0xc9 => text(1 << (marker - 0xc7), 1),
        0xca => plain(4),
        0xcb => plain(8),
        0xcc..=0xcf => plain(1 << (marker - 0xcc)),
        0xd0..=0xd3 => plain(1 << (marker - 0xd0)),
        0xd4..=0xd8 => plain(1 + (1 << (marker - 0xd4))),
        0xd9..=0xdb => text(1 << (marker - 0xd9), 0),
        0xdc | 0xdd => list(2 << (marker - 0xdc), 1),
        0xde | 0xdf => list(2 << (marker - 0xde), 2),
        _ => plain(0),
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;

    fn lists(depth: usize) -> Vec<u8> {
        let mut bytes = vec![0x91; depth];
        bytes.push(0xc0);
        bytes
    }

    #[test]
    fn enforces_depth_limit() {
        assert_eq!(check_shape(&lists(MAX_DEPTH)), Ok(()));
        assert_eq!(check_shape(&lists(MAX_DEPTH + 1)), Err(ShapeError::TooDeep));
        assert_eq!(check_shape(&lists(1_000_000)), Err(ShapeError::TooDeep), "must not recurse");
    }

    #[test]
    fn skips_every_value_type() {
        #[derive(Serialize)]
        enum Kind {
            Unit,
            Tuple(u8, f32),
            Named { text: String, other: Option<f64> },
        }
        let wide = |len: usize| "x".repeat(len);
        let numbers = [0, -1, -100, -1000, -100_000, i64::MIN, 200, 60_000, 1 << 30, i64::MAX];
        let values = (
            (true, (), numbers, 'x', 1.5f32, 1.5f64),
            (wide(3), wide(40), wide(300), wide(70_000)),
            (vec![1u8; 20], vec![[7u16; 2]; 70_000], std::collections::BTreeMap::from([(1, 2)])),
            (Kind::Unit, Kind::Tuple(1, 2.0), Kind::Named { text: wide(1), other: Some(0.5) }),
        );
        let mut bytes = rmp_serde::to_vec_named(&values).unwrap();
        // Binary and extension types, which serde's built-in types do not produce.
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
        bytes[0] = 0x9f;
        // Extends the 4-tuple to 15 elements: nine raw values, one byte, and the value under test.
        raw_values.iter().for_each(|value| bytes.extend_from_slice(value));
        bytes.push(7);
        let with = |last: &[u8]| [&bytes, last].concat();
        assert_eq!(check_shape(&with(&lists(MAX_DEPTH - 1))), Ok(()));
        assert_eq!(
            check_shape(&with(&lists(MAX_DEPTH))),
            Err(ShapeError::TooDeep),
            "the tuple adds one level"
        );
    }

    #[test]
    fn rejects_trailing_bytes() {
        // An entry in the counter's old format. Its first byte alone would decode as a number.
        assert_eq!(check_shape(&[0, 0, 0, 5]), Err(ShapeError::TrailingBytes(3)));
        assert_eq!(check_shape(&[0x92, 1, 2, 3]), Err(ShapeError::TrailingBytes(1)));
    }

    #[test]
    fn leaves_truncated_input_to_decoder() {
        for bytes in [&[][..], &[0x92], &[0xdd, 0xff], &[0xc6, 0xff, 0xff, 0xff, 0xff], &[0xa5]] {
            assert_eq!(check_shape(bytes), Ok(()), "{bytes:?}");
        }
    }
}
