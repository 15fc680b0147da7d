//! Errors for command-line arguments that need an optional Cargo feature of this crate.
//!
//! The databases take long to compile, so the demo is built without them. Their arguments
//! exist in every build, so that using one results in an error that names the feature.

/// Checks that this build has the rows store.
///
/// # Errors
/// Returns a message that names the missing feature.
pub fn require_on_disk() -> Result<(), String> {
    require("on-disk", cfg!(feature = "on-disk"))
}

/// Checks that this build has the SQLite store.
///
/// # Errors
/// Returns a message that names the missing feature.
pub fn require_sqlite() -> Result<(), String> {
    require("sqlite", cfg!(feature = "sqlite"))
}

fn require(feature: &str, is_enabled: bool) -> Result<(), String> {
    if is_enabled {
        return Ok(());
    }
    Err(format!(
        "this program was built without the Cargo feature `{feature}`; add \
         `--features jraft-example/{feature}` to the `cargo run` or `cargo build` command"
    ))
}
