//! Protobuf primitives. Some messages are encoded and decoded by hand with these, because generated
//! code would copy or allocate.

use std::ops::Range;

use super::DecodeError;

/// The key of a protobuf field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) field: u64,
    pub(crate) wire_type: u8,
}

/// Wire type of integers.
pub(crate) const VARINT: u8 = 0;
/// Wire type of strings, bytes and messages.
pub(crate) const LENGTH_DELIMITED: u8 = 2;
/// Wire type of 8-byte numbers.
const FIXED_64: u8 = 1;
/// Wire type of 4-byte numbers.
const FIXED_32: u8 = 5;

/// A cursor over the fields of a message.
pub(crate) struct Reader<'a> {
    bytes: &'a [u8],
    offset: usize,
    end: usize,
}

impl<'a> Reader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, offset: 0, end: bytes.len() }
    }

    /// Returns a reader for the nested message at `range`. Its ranges remain relative to the start
    /// of the outermost message.
    pub(crate) const fn nested(&self, range: &Range<usize>) -> Self {
        Self { bytes: self.bytes, offset: range.start, end: range.end }
    }

    pub(crate) const fn remaining(&self) -> usize {
        self.end - self.offset
    }

    /// Reads the next key, or returns `None` at the end of the message.
    #[inline]
    pub(crate) fn key(&mut self) -> Result<Option<Key>, DecodeError> {
        if self.offset == self.end {
            return Ok(None);
        }
        let key = self.varint()?;
        if key >> 3 == 0 {
            return Err(DecodeError::unparsable("field number 0"));
        }
        if key > u64::from(u32::MAX) {
            return Err(DecodeError::unparsable("field key exceeds 32 bits"));
        }
        Ok(Some(Key { field: key >> 3, wire_type: (key & 7) as u8 }))
    }

    #[inline]
    pub(crate) fn varint(&mut self) -> Result<u64, DecodeError> {
        let (value, len) = read_varint(&self.bytes[self.offset..self.end]);
        if len == 0 {
            return Err(DecodeError::unparsable("unterminated varint"));
        }
        self.offset += len;
        Ok(value)
    }

    /// Returns the unread bytes.
    pub(crate) fn rest(&self) -> &'a [u8] {
        &self.bytes[self.offset..self.end]
    }

    /// Reads a length-delimited field, and returns the range of its bytes.
    #[inline]
    pub(crate) fn range(&mut self, key: Key) -> Result<Range<usize>, DecodeError> {
        if key.wire_type != LENGTH_DELIMITED {
            return Err(wrong_wire_type(key));
        }
        let len = self.varint()?;
        let start = self.offset;
        let end = usize::try_from(len).ok().and_then(|len| start.checked_add(len));
        match end {
            Some(end) if end <= self.end => {
                self.offset = end;
                Ok(start..end)
            }
            _ => Err(DecodeError::unparsable("field length exceeds the message")),
        }
    }

    /// Reads a string field.
    pub(crate) fn string(&mut self, key: Key) -> Result<&'a str, DecodeError> {
        let range = self.range(key)?;
        std::str::from_utf8(&self.bytes[range])
            .map_err(|_| DecodeError::unparsable(format!("field {} is not UTF-8", key.field)))
    }

    /// Reads an `int64` field.
    #[inline]
    pub(crate) fn int64(&mut self, key: Key) -> Result<i64, DecodeError> {
        if key.wire_type != VARINT {
            return Err(wrong_wire_type(key));
        }
        self.varint().map(u64::cast_signed)
    }

    /// Skips an unknown field.
    pub(crate) fn skip(&mut self, key: Key) -> Result<(), DecodeError> {
        let len = match key.wire_type {
            VARINT => return self.varint().map(drop),
            LENGTH_DELIMITED => return self.range(key).map(drop),
            FIXED_64 => 8,
            FIXED_32 => 4,
            _ => return Err(wrong_wire_type(key)),
        };
        if self.remaining() < len {
            return Err(DecodeError::unparsable("truncated fixed-width field"));
        }
        self.offset += len;
        Ok(())
    }
}

/// Decodes the leading varint. Returns its value and length, or length 0 if it is unterminated.
#[inline]
fn read_varint(bytes: &[u8]) -> (u64, usize) {
    match bytes.first() {
        Some(byte) if *byte < 0x80 => (u64::from(*byte), 1),
        _ => read_long_varint(bytes),
    }
}

fn read_long_varint(bytes: &[u8]) -> (u64, usize) {
    let mut value = 0_u64;
    for (position, byte) in bytes.iter().take(10).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * position);
        // The tenth byte may only hold the 64th bit.
        if *byte < 0x80 && (position < 9 || *byte < 2) {
            return (value, position + 1);
        }
    }
    (0, 0)
}

/// If `message` starts with the one-byte `key`, returns that field's varint and the remaining
/// bytes.
#[inline]
pub(crate) fn strip_varint_field(key: u8, message: &[u8]) -> Option<(u64, &[u8])> {
    let (first, rest) = message.split_first()?;
    let (value, len) = read_varint(rest);
    (*first == key && len > 0).then(|| (value, &rest[len..]))
}

fn wrong_wire_type(key: Key) -> DecodeError {
    DecodeError::unparsable(format!(
        "unexpected wire type {} in field {}",
        key.wire_type, key.field
    ))
}

/// Appends a varint.
#[inline]
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Returns the number of bytes that [`put_varint`] appends.
#[inline]
pub(crate) const fn varint_len(value: u64) -> usize {
    (((value | 1).ilog2() + 7) / 7) as usize
}

/// Appends a varint field with a one-byte `key`.
#[inline]
pub(crate) fn put_varint_field(out: &mut Vec<u8>, key: u8, value: u64) {
    out.push(key);
    put_varint(out, value);
}

/// Appends a string field. `key` is `field_number << 3 | 2`.
pub(crate) fn put_string(out: &mut Vec<u8>, key: u8, text: &str) {
    put_varint_field(out, key, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varint_len_matches_encoding() {
        for shift in 0..64 {
            for value in [1_u64 << shift, (1 << shift) - 1, u64::MAX >> shift] {
                let mut out = Vec::new();
                put_varint(&mut out, value);
                assert_eq!(out.len(), varint_len(value), "{value}");
                let mut reader = Reader::new(&out);
                assert_eq!(reader.varint().unwrap(), value);
                assert_eq!(reader.remaining(), 0);
            }
        }
    }

    #[test]
    fn rejects_truncated_input() {
        assert!(Reader::new(&[0x80; 12]).varint().is_err());
        assert!(Reader::new(&[]).varint().is_err());
        let key = Key { field: 1, wire_type: LENGTH_DELIMITED };
        assert!(Reader::new(&[3, 1, 2]).range(key).is_err());
        assert!(Reader::new(&[0xff; 10]).range(key).is_err());
        let max_varint = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
        assert!(Reader::new(&max_varint).range(key).is_err());
        assert!(Reader::new(&[1, 2, 3]).skip(Key { field: 1, wire_type: FIXED_32 }).is_err());
        // Wire type 3 starts a protobuf group, which is not supported.
        assert!(Reader::new(&[1, 2, 3]).skip(Key { field: 1, wire_type: 3 }).is_err());
        assert!(Reader::new(&[0]).key().is_err());
    }
}
