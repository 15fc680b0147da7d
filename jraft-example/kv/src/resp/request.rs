//! Splits the bytes of a connection into commands.

use std::{fmt, mem};

use bytes::{Buf, Bytes, BytesMut};

use super::parse_integer;
use crate::limits::{MAX_ARGUMENTS, MAX_INLINE_BYTES, MAX_MESSAGE_BYTES, MAX_VALUE_BYTES};

/// The maximum length of a line such as `$123`.
const MAX_HEADER_BYTES: usize = 32;

/// Malformed input, or an exceeded limit. The connection cannot continue after it.
#[derive(Debug, PartialEq, Eq)]
pub struct ProtocolError(String);

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Protocol error: {}", self.0)
    }
}

fn fail<T>(message: impl Into<String>) -> Result<T, ProtocolError> {
    Err(ProtocolError(message.into()))
}

/// An incremental decoder of requests: arrays of binary strings, or inline commands.
#[derive(Default)]
pub struct Decoder {
    arguments: Vec<Bytes>,
    /// The number of arguments that the current command still lacks.
    missing: usize,
    /// The total length of `arguments`.
    bytes: usize,
}

impl Decoder {
    /// Removes the next command from `input`, and returns its name and arguments. Returns `None` if
    /// it needs more input.
    ///
    /// # Errors
    /// Fails on malformed input, and as soon as a header announces more than a limit allows.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        while self.missing == 0 {
            match input.first() {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(header) = peek_header(input, "multibulk")? else { return Ok(None) };
                    input.advance(header.line_len);
                    // Redis ignores empty and null arrays.
                    self.missing = usize::try_from(header.number).unwrap_or(0);
                    if self.missing > MAX_ARGUMENTS {
                        return fail(format!("more than {MAX_ARGUMENTS} arguments"));
                    }
                }
                Some(_) => match take_inline(input)? {
                    Some(words) if words.is_empty() => {}
                    words => return Ok(words),
                },
            }
        }
        while self.missing > 0 {
            if !self.take_argument(input)? {
                return Ok(None);
            }
        }
        self.bytes = 0;
        Ok(Some(mem::take(&mut self.arguments)))
    }

    /// Returns the memory that the incomplete command uses, in bytes.
    pub const fn size(&self) -> usize {
        self.bytes + self.arguments.capacity() * 2 * size_of::<Bytes>()
    }

    /// Returns `false` if the argument is incomplete.
    fn take_argument(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        match input.first() {
            None => return Ok(false),
            Some(b'$') => {}
            Some(other) => return fail(format!("expected '$', got '{}'", other.escape_ascii())),
        }
        let Some(header) = peek_header(input, "bulk")? else { return Ok(false) };
        let Ok(len) = usize::try_from(header.number) else { return fail("invalid bulk length") };
        if len > MAX_VALUE_BYTES {
            return fail(format!("an argument of {len} bytes exceeds the limit {MAX_VALUE_BYTES}"));
        }
        if self.bytes + len > MAX_MESSAGE_BYTES {
            return fail(format!("the command exceeds the limit of {MAX_MESSAGE_BYTES} bytes"));
        }

        let end = header.line_len + len + 2;
        let Some(line) = input.get(header.line_len..end) else { return Ok(false) };
        let Some(argument) = line.strip_suffix(b"\r\n") else {
            return fail("an argument is longer than its header says");
        };
        // A slice would keep the whole input buffer allocated while the command is queued.
        self.arguments.push(Bytes::copy_from_slice(argument));
        input.advance(end);
        self.bytes += len;
        self.missing -= 1;
        Ok(true)
    }
}

/// A line such as `$123`.
struct Header {
    number: i64,
    /// The length of the line, including its end.
    line_len: usize,
}

/// Parses the header at the start of `input`. Returns `None` if it is incomplete.
fn peek_header(input: &[u8], kind: &str) -> Result<Option<Header>, ProtocolError> {
    let end = input.iter().take(MAX_HEADER_BYTES).position(|&byte| byte == b'\n');
    if end.is_none() && input.len() < MAX_HEADER_BYTES {
        return Ok(None);
    }
    if let Some(end) = end
        && let Some(digits) = input[1..end].strip_suffix(b"\r")
        && let Some(number) = parse_integer(digits)
    {
        return Ok(Some(Header { number, line_len: end + 1 }));
    }
    fail(format!("invalid {kind} length"))
}

/// Removes a line from `input` and splits it into words.
fn take_inline(input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
    let Some(end) = input.iter().take(MAX_INLINE_BYTES).position(|&byte| byte == b'\n') else {
        return if input.len() < MAX_INLINE_BYTES {
            Ok(None)
        } else {
            fail("too big inline request")
        };
    };

    let mut rest = input[..end].trim_ascii();
    let mut words = Vec::new();
    while !rest.is_empty() {
        let Some(word) = take_word(&mut rest) else { return fail("unbalanced quotes in request") };
        words.push(word.into());
        rest = rest.trim_ascii_start();
    }
    input.advance(end + 1);
    Ok(Some(words))
}

/// Removes a word, which may be quoted as in `redis-cli`. Returns `None` if a quote is not closed.
fn take_word(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut word = Vec::new();
    let mut quote = None;
    loop {
        let (byte, len) = match (quote, *rest) {
            (None, []) => return Some(word),
            (None, [byte, ..]) if byte.is_ascii_whitespace() => return Some(word),
            (None, [byte @ (b'"' | b'\''), ..]) => {
                quote = Some(*byte);
                (None, 1)
            }
            (Some(_), []) => return None,
            (Some(quote), [byte, after @ ..]) if *byte == quote => {
                *rest = after;
                return after.first().is_none_or(u8::is_ascii_whitespace).then_some(word);
            }
            (Some(b'"'), [b'\\', b'x', high, low, ..]) if hex(*high, *low).is_some() => {
                (hex(*high, *low), 4)
            }
            (Some(b'"'), [b'\\', escaped, ..]) => (Some(unescape(*escaped)), 2),
            (Some(b'\''), [b'\\', b'\'', ..]) => (Some(b'\''), 2),
            (_, [byte, ..]) => (Some(*byte), 1),
        };
        word.extend(byte);
        *rest = &rest[len..];
    }
}

fn hex(high: u8, low: u8) -> Option<u8> {
    u8::try_from(char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).ok()
}

const fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'a' => 0x07,
        b'b' => 0x08,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use resp_rs::resp2::{Frame, frame_to_bytes};

    use super::*;

    fn decode(input: &[u8], chunk_len: usize) -> Result<Vec<Vec<Bytes>>, ProtocolError> {
        let (mut decoder, mut buffer, mut commands) = (Decoder::default(), BytesMut::new(), vec![]);
        for chunk in input.chunks(chunk_len) {
            buffer.extend_from_slice(chunk);
            while let Some(command) = decoder.decode(&mut buffer)? {
                commands.push(command);
            }
        }
        Ok(commands)
    }

    proptest! {
        #[test]
        fn decodes_what_another_library_encodes(
            commands in vec(vec(vec(any::<u8>(), 0..20), 1..5), 1..5),
            chunk_len in 1..50_usize,
        ) {
            let mut input = Vec::new();
            for command in &commands {
                let string = |bytes: &Vec<u8>| Frame::BulkString(Some(bytes.clone().into()));
                input.extend(frame_to_bytes(&Frame::Array(Some(command.iter().map(string).collect()))));
            }
            prop_assert_eq!(decode(&input, chunk_len).unwrap(), commands);
        }

        #[test]
        fn result_does_not_depend_on_packet_boundaries(input in r#"([*$][-0-2]{1,2}\r\n|[a"'\\x \n]|\r\n){0,30}"#) {
            prop_assert_eq!(decode(input.as_bytes(), 1), decode(input.as_bytes(), 1000));
        }
    }

    #[test]
    fn decodes_inline_commands() {
        let input = b"PING\r\n\r\n*0\r\n set \"a b\\x41\\n\" 'it\\'s' \"\"\n";
        assert_eq!(decode(input, 3).unwrap(), [vec!["PING"], vec!["set", "a bA\n", "it's", ""]]);
    }

    #[test]
    fn rejects_oversized_requests_before_they_arrive() {
        let full = format!("${MAX_VALUE_BYTES}\r\n{}\r\n", "x".repeat(MAX_VALUE_BYTES));
        for (input, expected) in [
            ("*65537\r\n", "more than 65536 arguments"),
            ("*1\r\n$4194305\r\n", "exceeds the limit 4194304"),
            (&format!("*3\r\n{full}{full}$1\r\n"), "the command exceeds"),
            (&"a".repeat(MAX_INLINE_BYTES), "too big inline request"),
            (&format!("*{}", "1".repeat(40)), "invalid multibulk length"),
            ("*1\r\n$-1\r\n", "invalid bulk length"),
            ("*1\r\n*1\r\n", "expected '$', got '*'"),
            ("*1\r\n$1\r\nabc", "longer than its header"),
            ("get \"a\r\n", "unbalanced quotes"),
        ] {
            let error = decode(input.as_bytes(), 1 << 20).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
