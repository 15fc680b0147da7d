//! A record as a line of JSON, for files that people can read. MessagePack has the same shapes, and the library writes that already: so this needs
//! no further dependency.

use std::fmt::Write;

use super::record::Record;

impl Record {
    /// The record as JSON, without an end of the line.
    pub(crate) fn to_json(&self) -> String {
        let bytes = rmp_serde::to_vec_named(self).unwrap_or_default();
        let mut json = String::with_capacity(2 * bytes.len());
        // It is whole, since it was written just now.
        let _ = value(&mut bytes.as_slice(), &mut json);
        json
    }
}

/// Moves one value. Nothing if the bytes end before it, or are of a kind that no record has.
fn value(bytes: &mut &[u8], json: &mut String) -> Option<()> {
    let kind = number(bytes, 1)?;
    match kind {
        0x00..=0x7f => write!(json, "{kind}").ok(),
        0x80..=0x8f => list(bytes, json, 2 * (kind & 0xf), ['{', '}']),
        0x90..=0x9f => list(bytes, json, kind & 0xf, ['[', ']']),
        0xa0..=0xbf => text(bytes, json, kind & 0x1f),
        0xc0 => json.write_str("null").ok(),
        0xc2 => json.write_str("false").ok(),
        0xc3 => json.write_str("true").ok(),
        0xcc..=0xcf => write!(json, "{}", number(bytes, 1 << (kind - 0xcc))?).ok(),
        0xd9..=0xdb => {
            let length = number(bytes, 1 << (kind - 0xd9))?;
            text(bytes, json, length)
        }
        0xdc | 0xdd => {
            let length = number(bytes, 2 << (kind - 0xdc))?;
            list(bytes, json, length, ['[', ']'])
        }
        _ => None,
    }
}

/// The next `size` bytes as a number.
fn number(bytes: &mut &[u8], size: usize) -> Option<u64> {
    let (digits, rest) = bytes.split_at_checked(size)?;
    *bytes = rest;
    Some(digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)))
}

/// So many values in brackets. Names and values of an object take turns.
fn list(bytes: &mut &[u8], json: &mut String, count: u64, [open, close]: [char; 2]) -> Option<()> {
    json.push(open);
    for place in 0..count {
        if place > 0 {
            json.push(if open == '{' && place % 2 == 1 { ':' } else { ',' });
        }
        value(bytes, json)?;
    }
    json.push(close);
    Some(())
}

fn text(bytes: &mut &[u8], json: &mut String, length: u64) -> Option<()> {
    let (text, rest) = bytes.split_at_checked(usize::try_from(length).ok()?)?;
    *bytes = rest;
    json.push('"');
    for letter in std::str::from_utf8(text).ok()?.chars() {
        match letter {
            '"' | '\\' => json.extend(['\\', letter]),
            '\0'..=' ' if letter != ' ' => write!(json, "\\u{:04x}", u32::from(letter)).ok()?,
            _ => json.push(letter),
        }
    }
    json.push('"');
    Some(())
}

#[cfg(test)]
mod tests {
    use jraft_spi::Cause;

    use super::*;
    use crate::explain::{Fact, Fall, support::record};

    #[test]
    fn a_record_reads_as_it_was_written() {
        let silent = (0..40).map(|peer| (format!("a:{peer}").parse().unwrap(), peer * 1000, None));
        let mut silent: Vec<_> = silent.collect();
        silent[0].2 = Some("a \"quoted\" \\ word\nand ä…".repeat(20));
        let why = "x".repeat(70_000);
        let fall = Fall { term: u64::MAX, cause: Cause::Killed, why, limit: 900, silent };
        let late = Fact::Late { by: 70_000, suspended: true };
        for fact in [Fact::Falls(fall), late, Fact::Other] {
            let record = record("b:1", 1_798_761_599_999, fact);
            let json = record.to_json();
            assert!(!json.contains('\n'));
            assert_eq!(serde_json::from_str::<Record>(&json).unwrap(), record, "{json}");
        }
    }
}
