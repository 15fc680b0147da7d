//! Reads the script of the command `sql` from a file or a pipe.

use std::fmt;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use jraft_core::internal::MAX_SCRIPT_BYTES;
use jraft_core::{Configuration, GroupId};

/// No more is read. A line end, which takes the most space, has four bytes in UTF-16.
const MAX_INPUT_BYTES: usize = 4 * MAX_SCRIPT_BYTES + 4;

/// Why a file is no script.
#[derive(Debug)]
pub(crate) enum ReadError {
    Io(io::Error),
    TooLarge(&'static Encoding),
    /// The number of a line, and what is wrong with it.
    Line(usize, String),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::TooLarge(_) => write!(f, "a script may have at most {MAX_SCRIPT_BYTES} bytes"),
            Self::Line(number, problem) => write!(f, "line {number} {problem}"),
        }
    }
}

/// Returns the text of `input`. Like `sqlite3`, converts CRLF to LF, also within a string.
pub(crate) fn read(input: impl Read) -> Result<String, ReadError> {
    let mut bytes = Vec::new();
    input.take(MAX_INPUT_BYTES as u64).read_to_end(&mut bytes)?;
    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    let text = text.replace("\r\n", "\n");
    if bytes.len() == MAX_INPUT_BYTES || text.len() > MAX_SCRIPT_BYTES {
        return Err(ReadError::TooLarge(encoding));
    }

    let (character, problem) = if text.contains('\0') {
        ('\0', ZERO_BYTE.to_owned())
    } else if is_malformed {
        let problem = format!("is not valid {}: save the script as UTF-8", encoding.name());
        (char::REPLACEMENT_CHARACTER, problem)
    } else if text.contains('\r') {
        // It does not end a comment, so SQLite would skip the statements that follow one.
        ('\r', CARRIAGE_RETURN.to_owned())
    } else {
        return Ok(text);
    };
    let line = text.split('\n').take_while(|line| !line.contains(character)).count() + 1;
    Err(ReadError::Line(line, problem))
}

/// A script that exceeds the limit, and the group that it was meant for.
pub(crate) struct LargeScript<'a> {
    pub(crate) peers: &'a Configuration,
    pub(crate) group: &'a GroupId,
    /// `None` for standard input.
    pub(crate) path: Option<&'a Path>,
    pub(crate) encoding: &'static Encoding,
}

impl LargeScript<'_> {
    /// Returns the commands that run it in parts, while the group serves requests.
    pub(crate) fn describe_split(&self) -> String {
        let admin = self.admin_command();
        let split = self.as_input_of(&format!("split -C {MAX_SCRIPT_BYTES} - \"$parts\"/"));
        let save = if self.path.is_none() { "save it as script.sql, and " } else { "" };
        format!(
            "Split it into several scripts, each of which is a transaction. If each statement is \
             one line, and none is BEGIN, {save}run:\n\n  \
             (set -e; parts=$(mktemp -d); {split}\n   \
             for part in \"$parts\"/*; do {admin} sql --write -f \"$part\"; done\n   \
             rm -r \"$parts\")"
        )
    }

    /// Returns the commands that apply it to a backup of the group.
    pub(crate) fn describe_bulk_load(&self) -> String {
        let admin = self.admin_command();
        let load = self.as_input_of(
            "sqlite3 -bail -cmd 'PRAGMA foreign_keys=ON; PRAGMA synchronous=OFF' load.sqlite",
        );
        let save = if self.path.is_none() { "save it as script.sql, " } else { "" };
        format!(
            "Or apply it to a backup, as a whole. For that, {save}stop the application's writes, \
             and run:\n\n  \
             {admin} backup before-load &&\n  \
             created=$(jraft-admin backup-to-sqlite before-load load.sqlite) &&\n  \
             {load} &&\n  \
             jraft-admin sqlite-to-backup load.sqlite loaded --app-version \"${{created##* }}\"\n\n\
             Then stop all members, and start each with an empty data directory and \
             `recover_from(\"loaded\")`."
        )
    }

    fn admin_command(&self) -> String {
        format!("jraft-admin {} -g {}", quote(&self.peers.to_string()), self.group)
    }

    /// Returns a shell command that runs `command` with the script as its input, in UTF-8.
    fn as_input_of(&self, command: &str) -> String {
        let file = self
            .path
            .map_or_else(|| "script.sql".to_owned(), |path| quote(&path.to_string_lossy()));
        if self.encoding == UTF_8 {
            format!("{command} < {file}")
        } else {
            format!("iconv -f UTF-16 -t UTF-8 < {file} | {command}")
        }
    }
}

/// Quotes `word` for a POSIX shell.
fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

const ZERO_BYTE: &str = "has a zero byte, as in a binary file, or in UTF-16 without a byte order \
    mark. Save the script as UTF-8. In a string, write `char(0)`";
const CARRIAGE_RETURN: &str = "has a carriage return without a line feed. End the lines with LF \
    or CRLF. In a string, write `char(13)`";
