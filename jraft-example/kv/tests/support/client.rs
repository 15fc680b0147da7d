//! Sends commands that are written as text, and compares the replies with patterns.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use redis::{ConnectionLike, Value};

use super::{Machine, TIMEOUT};

/// Formats a reply on one line. Strings are not quoted, and an error starts with `-`.
pub(crate) fn show(value: &Value) -> String {
    match value {
        Value::Nil => "nil".into(),
        Value::Okay => "OK".into(),
        Value::Int(number) => format!(":{number}"),
        Value::BulkString(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => text.clone(),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(show)).join(" ")),
        Value::Map(fields) => {
            let fields = fields.iter().map(|(name, value)| show(name) + "=" + &show(value));
            format!("{{{}}}", Vec::from_iter(fields).join(" "))
        }
        Value::ServerError(error) => format!("-{} {}", error.code(), error.details().unwrap_or("")),
        other => panic!("unexpected reply: {other:?}"),
    }
}

/// Sends a command whose words are separated by spaces, and returns the reply as [`show`] does. A
/// word in backticks may be empty, or contain spaces.
#[track_caller]
pub(crate) fn call<'a>(connection: &mut dyn ConnectionLike, line: &'a str) -> String {
    let mut command = redis::Cmd::new();
    let split = |(index, part): (usize, &'a str)| match index % 2 {
        0 => part.trim_start().split_terminator(' ').collect(),
        _ => vec![part],
    };
    for word in line.split('`').enumerate().flat_map(split) {
        command.arg(word);
    }
    match connection.req_command(&command) {
        Ok(value) => show(&value),
        // The cluster client converts error replies.
        Err(error) if error.code().is_some() => {
            format!("-{} {}", error.code().unwrap(), error.detail().unwrap_or(""))
        }
        Err(error) => panic!("{line:.100}: {error}"),
    }
}

/// Asserts that the reply to `line` is `expected`, in which `?` matches any character, and `...` at
/// the end matches any rest.
#[track_caller]
pub(crate) fn check(connection: &mut dyn ConnectionLike, line: &str, expected: &str) {
    let (reply, prefix) = (call(connection, line), expected.trim_end_matches("..."));
    let is_match = reply == expected
        || (reply.len() == prefix.len() || prefix != expected && reply.len() > prefix.len())
            && reply.bytes().zip(prefix.bytes()).all(|(byte, it)| it == byte || it == b'?');
    assert!(is_match, "{line:.100}: expected {expected:.200}, got {reply:.200}");
}

/// Runs [`check`] on each line of the form `COMMAND => REPLY`.
#[track_caller]
pub(crate) fn check_all(connection: &mut dyn ConnectionLike, script: &str) {
    for line in script.trim().lines() {
        let (command, expected) = line.split_once(" =>").unwrap();
        check(connection, command.trim(), expected.trim());
    }
}

/// Opens a connection without a client library, and sends `request` on it.
pub(crate) fn send_raw(machine: &Machine, request: impl AsRef<[u8]>) -> TcpStream {
    let mut socket = TcpStream::connect(&machine.address).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.set_write_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(request.as_ref()).unwrap();
    socket
}

/// Reads until the server closes or resets the connection.
pub(crate) fn read_until_closed(mut socket: TcpStream) -> String {
    let mut bytes = Vec::new();
    if let Err(error) = socket.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
    }
    String::from_utf8(bytes).unwrap()
}

/// Returns a number from `INFO`.
pub(crate) fn info(connection: &mut dyn ConnectionLike, name: &str) -> usize {
    let text = call(connection, "INFO");
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap()
}
