//! Validation of snapshot file names, which arrive from other nodes and become local paths.

use std::collections::BTreeSet;

use crate::storage::StorageError;

/// The file name of the snapshot table, on disk and in GetFile requests. The table holds the
/// snapshot's metadata and the list of its files.
pub const TABLE_NAME: &str = "__raft_snapshot_meta";

/// The file that makes a snapshot a *checkpoint*: a snapshot without the application's files, for a
/// `StoredApp`. The file holds the position that the database has persisted.
pub const CHECKPOINT_FILE: &str = "jraft.checkpoint";

/// The file that a restore writes in place of the database, which is imported directly from the
/// backup. It holds the size (u64) and the CRC-32 (u32) of the omitted file, both big-endian.
pub const OMITTED_FILE: &str = "jraft.omitted";

/// The maximum number of files in a snapshot.
pub const MAX_FILES: usize = 65_536;

/// The maximum length of a path component on common file systems, in bytes.
const MAX_COMPONENT_BYTES: usize = 255;
/// The maximum length of a file name including its directories, in bytes.
pub const MAX_NAME_BYTES: usize = 1024;

/// Validates the file names of a snapshot. Both the sender and the receiver call it.
///
/// # Errors
///
/// Returns [`StorageError::Malformed`] if there are more than [`MAX_FILES`], or if a name is too
/// long, reserved or repeated, could escape the snapshot directory, or is also a parent directory
/// in another name, as with `a` and `a/b`. Windows also rejects what is no file name there, such as
/// `a:b` and `nul`.
pub fn check_names<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), StorageError> {
    let mut unique_names = BTreeSet::new();
    for name in names {
        check_name(name).map_err(|reason| invalid_name(name, reason))?;
        if !unique_names.insert(name) {
            return Err(invalid_name(name, "listed twice"));
        }
        if unique_names.len() > MAX_FILES {
            return Err(StorageError::Malformed(format!("more than {MAX_FILES} files")));
        }
    }
    for name in &unique_names {
        let mut parents = name.match_indices('/').map(|(slash, _)| &name[..slash]);
        if let Some(file) = parents.find(|dir| unique_names.contains(dir)) {
            return Err(invalid_name(file, "is both a file and a directory"));
        }
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), &'static str> {
    if name.len() > MAX_NAME_BYTES {
        return Err("too long");
    }
    if name == TABLE_NAME {
        return Err("reserved for the snapshot table");
    }
    if name.contains(|character: char| character.is_control() || character == '\\') {
        return Err("contains a control character or a backslash");
    }
    for part in name.split('/') {
        match part {
            "" => return Err("is absolute or has an empty component"),
            "." | ".." => return Err("has a . or .. component"),
            _ if part.len() > MAX_COMPONENT_BYTES => {
                return Err("has a component that is too long");
            }
            _ if cfg!(windows) && !is_file_name_on_windows(part) => {
                return Err("is not allowed on Windows");
            }
            _ => {}
        }
    }
    Ok(())
}

/// Windows would take `c:x` for a path on another drive, `x.` for `x`, and `nul.x` for a device.
fn is_file_name_on_windows(part: &str) -> bool {
    let stem = part.split('.').next().unwrap_or(part).trim_end().to_ascii_lowercase();
    let is_numbered_device = ["com", "lpt"].iter().any(|device| {
        stem.strip_prefix(device).is_some_and(|number| {
            number.chars().count() == 1 && number.chars().all(char::is_numeric)
        })
    });
    let is_device = is_numbered_device
        || ["con", "conin$", "conout$", "prn", "aux", "nul"].contains(&stem.as_str());
    !is_device && !part.contains([':', '*', '?', '"', '<', '>', '|']) && !part.ends_with(['.', ' '])
}

fn invalid_name(name: &str, reason: &'static str) -> StorageError {
    let name: String = name.chars().take(80).collect();
    StorageError::Malformed(format!("file name {name:?}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(names: &[&str]) -> Result<(), String> {
        check_names(names.iter().copied()).map_err(|error| error.to_string())
    }

    #[test]
    fn accepts_ordinary_file_names() {
        assert_eq!(
            check(&["data", "a/b/c", "a/b/d", "Größe-1.sst", "..a", "a..b", "com10", "null"]),
            Ok(())
        );
        assert_eq!(check(&[]), Ok(()));
    }

    #[test]
    fn only_windows_rejects_names_that_are_special_there() {
        for name in ["127.0.0.1:8081", " ", "c:x", "a.", "a?", "NUL", "aux.txt", "com1", "con .x"] {
            assert!(!is_file_name_on_windows(name), "{name:?}");
            assert_eq!(check(&[&format!("dir/{name}")]).is_err(), cfg!(windows), "{name:?}");
        }
    }

    #[test]
    fn rejects_unsafe_file_names() {
        for name in [
            "",
            ".",
            "..",
            "../x",
            "a/../../x",
            "a/./x",
            "/etc/x",
            "a//b",
            "a/",
            "..\\x",
            "C:\\x",
            "a\0b",
            "a\nb",
            "\u{1b}[2J",
            TABLE_NAME,
        ] {
            assert!(check(&[name]).is_err(), "{name:?}");
        }
        assert!(check(&[&"x".repeat(256)]).is_err());
        assert!(check(&[&"x/".repeat(600)]).is_err());
        assert!(check(&[&"x".repeat(255)]).is_ok());
    }

    #[test]
    fn rejects_conflicting_or_too_many_names() {
        assert!(check(&["a", "b", "a"]).unwrap_err().contains("\"a\": listed twice"));
        assert!(
            check(&["a/b", "a"]).unwrap_err().contains("\"a\": is both a file and a directory")
        );
        assert!(check(&["a", "a-b", "a/b/c"]).is_err());
        let names: Vec<String> = (0..=MAX_FILES).map(|i| i.to_string()).collect();
        assert!(check_names(names.iter().map(String::as_str)).is_err());
        assert!(check_names(names[1..].iter().map(String::as_str)).is_ok());
    }
}
