//! Reads the PEM files for TLS: the certificate, its private key and the CA certificates.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use pem::Pem;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::files::{TlsError, TlsFiles};
use super::secret;

/// Maximum size of each file. Large enough for more than a hundred CA certificates.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The text of the three files. Comparing it with an earlier read detects changes.
#[derive(PartialEq, Eq)]
pub(super) struct PemFiles {
    pub(super) certificate: String,
    pub(super) key: String,
    pub(super) ca_certs: String,
}

impl PemFiles {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        Ok(Self {
            certificate: read_text(&files.certificate)?,
            key: read_text(&files.key)?,
            ca_certs: read_text(&files.ca_certs)?,
        })
    }
}

/// Reads a file in UTF-8, or with a byte order mark.
pub(super) fn read_text(path: &Path) -> Result<String, TlsError> {
    // Any other error would show the path.
    if path.to_str().is_some_and(|path| secret::is_in(path) || path.contains("-----BEGIN")) {
        return Err(TlsError::SecretAsPath);
    }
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
    match conversion_of_binary(&bytes) {
        Some(advice) => Err(TlsError::file(path, advice)),
        None => Ok(encoding_rs::UTF_8.decode(&bytes).0.into_owned()),
    }
}

/// Recognizes the other formats of certificates and keys by their first bytes.
const fn conversion_of_binary(bytes: &[u8]) -> Option<&'static str> {
    Some(match bytes {
        [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..] => {
            "is in the format PKCS#12; convert it to PEM with `openssl pkcs12 -in FILE -nodes`"
        }
        [0x30, 0x82, _, _, 0x30, 0x81 | 0x82, ..] => {
            "is a certificate in DER; convert it to PEM with `openssl x509 -inform der -in FILE`"
        }
        [0x30, 0x81 | 0x82, ..] | [0x30, _, 2, 1, ..] => {
            "is a key in DER; convert it to PEM with `openssl pkey -inform der -in FILE`"
        }
        [0xfe, 0xed, 0xfe, 0xed, ..] => {
            "is a Java keystore; convert it to PKCS#12 with `keytool -importkeystore`, and that to \
             PEM with `openssl pkcs12 -in FILE -nodes`"
        }
        _ => return None,
    })
}

pub(super) fn parse_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let sections = parse_sections(text)?.into_iter();
    let certificates = sections.filter(|section| section.tag() == "CERTIFICATE");
    let certificates: Vec<_> = certificates.map(|section| section.into_contents().into()).collect();
    if certificates.is_empty() {
        return Err("no PEM certificate found".to_owned());
    }
    Ok(certificates)
}

pub(super) fn parse_private_key(text: &str) -> Result<PrivateKeyDer<'static>, String> {
    let sections = parse_sections(text)?;
    let key = sections.into_iter().find(|section| section.tag().ends_with("PRIVATE KEY"));
    let key = key.ok_or("no PEM private key found")?;
    if key.tag().starts_with("ENCRYPTED") || key.headers().get("DEK-Info").is_some() {
        return Err("the key is encrypted; decrypt it with `openssl pkey -in FILE`".to_owned());
    }
    let tag = key.tag().to_owned();
    PrivateKeyDer::try_from(key.into_contents())
        .map_err(|_| format!("the {tag} is not in the format PKCS#8, PKCS#1 or SEC1"))
}

fn parse_sections(text: &str) -> Result<Vec<Pem>, String> {
    if secret::is_in(text) {
        return Err("this is a secret, not a credential or a certificate: use `--secret`".into());
    }
    let sections = pem::parse_many(text).map_err(|error| format!("malformed PEM: {error}"))?;
    // The parser skips those. One of several CAs would be missed only once it is needed.
    if ["-----BEGIN", "-----END"].iter().any(|mark| text.matches(mark).count() != sections.len()) {
        return Err("a PEM section is incomplete: it lacks its first or last line".to_owned());
    }
    Ok(sections)
}
