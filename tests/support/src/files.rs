//! File operations that tests need on every operating system.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns a path in `dir` for the member at `address`. Windows allows no colon in a file name.
pub fn member_dir(dir: &Path, address: &str) -> PathBuf {
    dir.join(address.replace(':', "_"))
}

/// Replaces the path separators of Windows in `text` with `/`, so that a test can compare it.
pub fn with_slashes(text: impl ToString) -> String {
    // `Debug` doubles each backslash.
    text.to_string().replace("\\\\", "/").replace('\\', "/")
}

/// Creates a symbolic link at `link`.
///
/// Windows allows that only with a privilege, so a test that calls this must be ignored there.
pub fn symlink(target: impl AsRef<Path>, link: impl AsRef<Path>) {
    #[cfg(unix)]
    std::os::unix::fs::symlink(target, link).unwrap();
    #[cfg(windows)]
    panic!("cannot link {:?} to {:?} on Windows", link.as_ref(), target.as_ref());
}

/// Copies the directory `from` with its contents, and replaces anything that is at `to`.
pub fn copy_dir(from: &Path, to: &Path) {
    if to.exists() {
        fs::remove_dir_all(to).unwrap();
    }
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let source = entry.unwrap().path();
        let target = to.join(source.file_name().unwrap());
        if source.is_dir() {
            copy_dir(&source, &target);
        } else {
            fs::copy(source, target).unwrap();
        }
    }
}

/// The byte order mark with which some editors start a file in UTF-8.
pub const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Encodes `text` as the `>` of Windows PowerShell does.
pub fn utf16_with_bom(text: &str) -> Vec<u8> {
    "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
}
