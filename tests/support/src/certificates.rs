//! Generates CAs and certificates for tests.

use std::path::{Path, PathBuf};

use graviola::hashing::Sha256;
use graviola::signing::ecdsa::{P256, SigningKey};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, Error, IsCa, Issuer, PublicKeyData,
    SanType, SerialNumber, SignatureAlgorithm,
};

/// A signing key implemented in pure Rust, so that the tests need no C compiler.
struct Key {
    key: SigningKey<P256>,
    /// The public key, as encoded in a certificate.
    public_key: Vec<u8>,
}

impl Key {
    fn new() -> Self {
        let key = SigningKey::generate().unwrap();
        let mut buffer = [0; 256];
        let spki = key.to_spki_der(&mut buffer).unwrap();
        // The last 65 bytes are the uncompressed curve point.
        let public_key = spki[spki.len() - 65..].to_vec();
        Self { key, public_key }
    }

    fn pem(&self) -> String {
        let mut buffer = [0; 512];
        let der = self.key.to_pkcs8_der(&mut buffer).unwrap();
        pem::encode(&pem::Pem::new("PRIVATE KEY", der))
    }
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let mut buffer = [0; 128];
        let signature = self.key.sign_asn1::<Sha256>(&[message], &mut buffer);
        Ok(signature.unwrap().to_vec())
    }
}

/// A certificate authority.
pub struct Authority {
    issuer: Issuer<'static, Key>,
    certificate: Certificate,
}

impl Authority {
    /// Creates a self-signed CA with this common name.
    pub fn new(name: &str) -> Self {
        let mut params = certificate_params(&[]);
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = Key::new();
        let certificate = params.self_signed(&key).unwrap();
        Self { issuer: Issuer::new(params, key), certificate }
    }

    /// Creates an intermediate CA that expires at the start of `expiry_year`.
    pub fn intermediate(&self, expiry_year: i32) -> Self {
        let mut params = certificate_params(&[]);
        params.distinguished_name.push(DnType::CommonName, "intermediate");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
        let key = Key::new();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        Self { issuer: Issuer::new(params, key), certificate }
    }

    /// Returns the CA certificate in PEM format.
    pub fn pem(&self) -> String {
        self.certificate.pem()
    }

    /// Issues a certificate for a new key. Returns `[certificate, key]` in PEM format.
    pub fn sign(&self, params: &CertificateParams) -> [String; 2] {
        let key = Key::new();
        [params.signed_by(&key, &self.issuer).unwrap().pem(), key.pem()]
    }

    /// Issues a certificate for `names`, and writes it with its key and the CA certificate to
    /// `dir`, replacing existing files.
    pub fn issue_certificate(&self, dir: &Path, names: &[&str]) -> PemFiles {
        write_tls_files(dir, &self.sign(&certificate_params(names)), &self.pem())
    }
}

/// Returns certificate parameters with these DNS names, IP addresses and URIs.
pub fn certificate_params(names: &[&str]) -> CertificateParams {
    let (uris, hosts): (Vec<&str>, Vec<&str>) = names.iter().partition(|name| name.contains("://"));
    let hosts: Vec<String> = hosts.into_iter().map(str::to_owned).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params
        .subject_alt_names
        .extend(uris.into_iter().map(|uri| SanType::URI(uri.try_into().unwrap())));
    params.serial_number = Some(SerialNumber::from(7_u64));
    params
}

/// Writes a certificate, its key and the trusted CAs to `dir`. The files are named `own.pem`,
/// `own.key` and `ca.pem`.
pub fn write_tls_files(dir: &Path, [certificate, key]: &[String; 2], ca_certs: &str) -> PemFiles {
    let files = [("own.pem", certificate.as_str()), ("own.key", key), ("ca.pem", ca_certs)];
    for (name, text) in files {
        std::fs::write(dir.join(name), text).unwrap();
    }
    let [certificate, key, ca_certs] = files.map(|(name, _)| dir.join(name));
    PemFiles { certificate, key, ca_certs }
}

/// The paths of a certificate, its key and the trusted CAs.
#[derive(Debug)]
pub struct PemFiles {
    certificate: PathBuf,
    key: PathBuf,
    ca_certs: PathBuf,
}

impl PemFiles {
    /// Passes the paths to `new`, as in `files.convert(TlsFiles::new)`.
    ///
    /// This crate cannot name `TlsFiles`. That would enable TLS in the tests of every layer.
    pub fn convert<T>(self, new: impl FnOnce(PathBuf, PathBuf, PathBuf) -> T) -> T {
        new(self.certificate, self.key, self.ca_certs)
    }
}
