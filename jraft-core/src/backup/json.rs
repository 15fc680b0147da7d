//! Reads the JSON files that have a version: the manifests of backups, and the file of a machine.

use std::io;

use jraft_spi::format::Format;
use serde::Deserialize;
use serde::de::DeserializeOwned;

#[derive(Deserialize)]
struct Versioned {
    format: Option<u32>,
}

/// Decodes a JSON object whose field `format` has its version, which is 1 if that is absent.
///
/// # Errors
/// Fails with [`io::ErrorKind::Unsupported`] for an unknown version, whatever the other fields are,
/// and with another kind if the object is malformed.
pub fn decode_json<T: DeserializeOwned>(json: &[u8], format: &Format) -> io::Result<T> {
    let Versioned { format: version } = serde_json::from_slice(json)?;
    let unsupported = |error| io::Error::new(io::ErrorKind::Unsupported, error);
    format.check(version.unwrap_or(1)).map_err(unsupported)?;
    Ok(serde_json::from_slice(json)?)
}
