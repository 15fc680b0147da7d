//! The files as they are on the disk.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::files::TlsFiles;

/// Their bytes.
#[derive(PartialEq, Eq)]
pub(super) struct PemFiles {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) ca_certs: Vec<u8>,
}

impl PemFiles {
    /// Reads all three. An error names the file.
    pub(super) fn read(files: &TlsFiles) -> Result<Self, String> {
        Ok(Self {
            certificate: read(&files.certificate)?,
            key: read(&files.key)?,
            ca_certs: read(&files.ca_certs)?,
        })
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let named = |why: &dyn fmt::Display| format!("{}: {why}", path.display());
    // A pipe would wait for its writer, perhaps for ever.
    if !path.metadata().map_err(|error| named(&error))?.is_file() {
        return Err(named(&"this is no file"));
    }
    let file = File::open(path).map_err(|error| named(&error))?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(|error| named(&error))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(named(&format!("it is longer than {MAX_FILE_BYTES} bytes")));
    }
    Ok(bytes)
}

/// A hundred authorities have less.
const MAX_FILE_BYTES: u64 = 1 << 20;
