//! Reads the PEM files for TLS: the certificate, its private key and the CA certificates.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use super::files::{TlsError, TlsFiles};

/// The raw contents of the three files. Comparing them with an earlier read detects changes.
#[derive(PartialEq, Eq)]
pub(super) struct PemFiles {
    pub(super) certificate: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) ca_certs: Vec<u8>,
}

impl PemFiles {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: read_file(&files.certificate)?,
            key: read_file(&files.key)?,
            ca_certs: read_file(&files.ca_certs)?,
        })
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, TlsError> {
    let io_error = |error| TlsError::file(path, error);
    // Check the file type first, because opening a FIFO could block forever.
    if !path.metadata().map_err(io_error)?.is_file() {
        return Err(TlsError::file(path, "not a regular file"));
    }
    let file = File::open(path).map_err(io_error)?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(io_error)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(TlsError::file(path, format!("file is larger than {MAX_FILE_BYTES} bytes")));
    }
    Ok(bytes)
}

/// Maximum size of each file. Large enough for more than a hundred CA certificates.
const MAX_FILE_BYTES: u64 = 1 << 20;
