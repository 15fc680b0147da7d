//! The JSON files that have a version and a checksum: the manifests of backups, and the file of a
//! machine.
//!
//! The field `crc32` covers all other fields, in compact form and with sorted keys. Reformatting a
//! file therefore keeps it valid. 00c3e06d neither writes nor checks that field.

use std::io;

use jraft_spi::format::Format;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

const CHECKSUM_FIELD: &str = "crc32";

#[derive(Deserialize)]
struct Versioned {
    format: Option<u32>,
}

/// Encodes `object` with its checksum.
///
/// # Errors
/// Fails if it cannot be encoded as a JSON object.
pub fn encode_json(object: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut object = serde_json::to_value(object)?;
    object[CHECKSUM_FIELD] = checksum(&mut object).into();
    Ok(serde_json::to_vec(&object)?)
}

/// Decodes a JSON object whose field `format` has its version, which is 1 if that is absent.
///
/// # Errors
/// Fails with [`io::ErrorKind::Unsupported`] for an unknown version, whatever the other fields are,
/// and with another kind if the object is malformed or does not match its checksum.
pub fn decode_json<T: DeserializeOwned>(json: &[u8], format: &Format) -> io::Result<T> {
    let Versioned { format: version } = serde_json::from_slice(json)?;
    let unsupported = |error| io::Error::new(io::ErrorKind::Unsupported, error);
    format.check(version.unwrap_or(1)).map_err(unsupported)?;

    let mut object: Value = serde_json::from_slice(json)?;
    let recorded = object.as_object_mut().and_then(|fields| fields.remove(CHECKSUM_FIELD));
    if recorded.is_some_and(|recorded| recorded != checksum(&mut object)) {
        let message = "the file is corrupt or was edited: it does not match its checksum";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(serde_json::from_slice(json)?)
}

fn checksum(object: &mut Value) -> u32 {
    // Another crate of the program may have made serde_json preserve the order.
    object.sort_all_objects();
    crc32fast::hash(object.to_string().as_bytes())
}
