//! The files as they are on the disk.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::files::{TlsError, TlsFiles};

/// Their bytes.
#[derive(PartialEq, Eq)]
pub(super) struct PemFiles {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) ca_certs: Vec<u8>,
}

impl PemFiles {
    /// Reads all three. An error names the file.
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: read(&files.certificate)?,
            key: read(&files.key)?,
            ca_certs: read(&files.ca_certs)?,
        })
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let io_error = |error| TlsError::file(path, error);
    // A pipe would wait for its writer, perhaps for ever.
    if !path.metadata().map_err(io_error)?.is_file() {
        return Err(TlsError::file(path, "this is no file"));
    }
    let file = File::open(path).map_err(io_error)?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(io_error)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(TlsError::file(path, format!("it is longer than {MAX_FILE_BYTES} bytes")));
    }
    Ok(bytes)
}

/// A hundred authorities have less.
const MAX_FILE_BYTES: u64 = 1 << 20;
