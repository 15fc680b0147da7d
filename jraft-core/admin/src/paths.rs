//! Parses the paths in arguments, and reports those that a command has written.

use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use jraft_core::internal::check_local_path;

/// Refuses what is not meant as a local path, such as a URL or `-`.
pub(crate) fn local_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| check_local_path(&path).map(|()| path))
}

/// Returns `path` as text, so that a reader need not know the working directory.
pub(crate) fn absolute(path: &Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}
