//! Derives a CA from a shared secret, and issues the certificates of members and other roles.
//!
//! ```text
//! secret: "jraft1." creation time in Unix seconds "." 64 random hex digits "." check
//! check:  the first 8 hex digits of the SHA-256 of everything before its dot
//! ```
//!
//! A certificate lets anyone test guesses offline, so the check refuses a secret that a person has
//! chosen, and also one that was cut. The key of the CA is the Ed25519 key whose seed is
//! HKDF-SHA256 of the secret. That key and the name of the CA must never change, because members
//! and credentials of different builds compare them. `authority_of_secret_is_stable` pins both.

use std::fmt::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer};
use rcgen::{KeyIdMethod, KeyUsagePurpose, PublicKeyData, SerialNumber, SignatureAlgorithm};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::crypto::tls13::expand;
use tokio_rustls::rustls::pki_types::{DnsName, PrivatePkcs8KeyDer};
use tokio_rustls::rustls::sign::SigningKey;
use tokio_rustls::rustls::{CipherSuite, SignatureScheme, Tls13CipherSuite};

use super::files::TlsError;
use super::pem::read_text;
use super::provider::provider;

const PREFIX: &str = "jraft1.";
const ADVICE: &str = "create one with `jraft-admin new-secret FILE`";

/// The names that grant the roles. No other name may end like these.
pub(super) const MEMBER_NAME: &str = "member.jraft";
pub(super) const ADMIN_NAME: &str = "admin.jraft";
pub(super) const MONITOR_NAME: &str = "monitor.jraft";
pub(super) const BACKUP_NAME: &str = "backup.jraft";

/// What precedes the seed of an Ed25519 key in PKCS#8: RFC 8410, section 10.3.
const PKCS8_HEADER: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// What the holder of a credential may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Changes members, runs SQL, and does all that the other roles may.
    Admin,
    /// Reads the status and the metrics.
    Monitor,
    /// Takes backups, and reads the status.
    Backup,
    /// Sends the requests that the application allows.
    Client,
}

/// The CAs of the secrets in one file, in its order. There is at least one.
pub struct Secrets {
    crypto: Crypto,
    authorities: Vec<Authority>,
}

struct Authority {
    /// The start of its public key, in hex.
    id: String,
    created_secs: u64,
    certificate: String,
    issuer: Issuer<'static, Key>,
}

/// Returns whether `text` has something that looks like a secret.
pub(super) fn is_in(text: &str) -> bool {
    let is_random =
        |part: &str| part.len() == 64 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    text.contains(PREFIX) && text.split('.').any(is_random)
}

impl Secrets {
    /// Returns the text of a file with one new secret.
    ///
    /// # Errors
    /// Fails if the cryptography provider does not support this CPU.
    pub fn generate(now: SystemTime) -> Result<String, TlsError> {
        let crypto = Crypto::new()?;
        let created_secs = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let body = format!("{PREFIX}{created_secs}.{}", hex(&crypto.random()));
        Ok(format!("{body}.{}\n", crypto.check_of(&body)))
    }

    /// Reads a file with one secret per line. Lines that start with `#` are ignored.
    ///
    /// # Errors
    /// Fails if the file cannot be read, has no secret, or has a line that is no intact secret.
    pub fn read(path: &Path) -> Result<Self, TlsError> {
        Self::parse(&read_text(path)?, path)
    }

    pub(super) fn parse(text: &str, path: &Path) -> Result<Self, TlsError> {
        if text.contains("-----BEGIN") {
            let reason = "this is a credential or a certificate, not a secret. A member needs the \
                          secret, and a client uses `--credential`";
            return Err(TlsError::file(path, reason));
        }
        let crypto = Crypto::new()?;
        let mut authorities = Vec::new();
        for (number, line) in (1_usize..).zip(text.lines()) {
            // Files that were concatenated have several byte order marks.
            let line = line.trim_matches(|edge: char| edge.is_whitespace() || edge == '\u{feff}');
            if !line.is_empty() && !line.starts_with('#') {
                let invalid = |reason| TlsError::file(path, format!("line {number} {reason}"));
                authorities.push(crypto.authority(line).map_err(invalid)?);
            }
        }
        if authorities.is_empty() {
            return Err(TlsError::file(path, format!("the file has no secret; {ADVICE}")));
        }
        Ok(Self { crypto, authorities })
    }

    /// Returns the text of a credential: a certificate, its key and the CAs that it trusts.
    ///
    /// The newest secret signs it, so that it outlasts a rotation that is in progress.
    ///
    /// # Errors
    /// Fails if `name` is no DNS name or is reserved, or if a client has none.
    #[expect(clippy::missing_panics_doc, reason = "`parse` refuses a file without a secret")]
    pub fn credential(&self, role: Role, name: Option<&str>) -> Result<String, TlsError> {
        let role_name = match role {
            Role::Admin => Some(ADMIN_NAME),
            Role::Monitor => Some(MONITOR_NAME),
            Role::Backup => Some(BACKUP_NAME),
            Role::Client => None,
        };
        if name.is_some() || role == Role::Client {
            check_credential_name(name.unwrap_or_default())?;
        }
        let names = name.into_iter().chain(role_name).map(str::to_owned).collect();
        let newest = self.authorities.iter().max_by_key(|authority| authority.created_secs);
        let newest = newest.expect("there is a secret");
        // It cannot act as a server, whatever its name.
        let own = self.issue(newest, names, vec![ExtendedKeyUsagePurpose::ClientAuth])?;
        Ok(own + &self.trusted_certificates())
    }

    /// Returns a certificate of the first secret for a member, followed by its key.
    pub(super) fn member_certificate(&self, hosts: &[String]) -> Result<String, TlsError> {
        let hosts = hosts.iter().map(|host| host.trim_matches(['[', ']', '.']));
        let names = [MEMBER_NAME].into_iter().chain(hosts).map(str::to_owned).collect();
        let usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        self.issue(&self.authorities[0], names, usages)
    }

    pub(super) fn ids(&self) -> Vec<String> {
        self.authorities.iter().map(|authority| authority.id.clone()).collect()
    }

    pub(super) fn trusted_certificates(&self) -> String {
        self.authorities.iter().map(|authority| authority.certificate.as_str()).collect()
    }

    fn issue(
        &self,
        authority: &Authority,
        names: Vec<String>,
        usages: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<String, TlsError> {
        let invalid = |_| TlsError::InvalidName(names.join(", "));
        let key = self.crypto.key(self.crypto.random());
        let mut params = key.params(&names[0]);
        params.subject_alt_names =
            CertificateParams::new(names.clone()).map_err(invalid)?.subject_alt_names;
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &authority.issuer).map_err(invalid)?;
        Ok(encode("CERTIFICATE", certificate.der()) + &encode("PRIVATE KEY", &key.pkcs8))
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({})", self.authorities.len())
    }
}

fn check_credential_name(name: &str) -> Result<(), TlsError> {
    let last_label = name.rsplit('.').next().unwrap_or_default();
    let is_reserved = last_label.is_empty() || last_label.eq_ignore_ascii_case("jraft");
    if is_reserved || DnsName::try_from(name).is_err() {
        return Err(TlsError::InvalidCredentialName(name.to_owned()));
    }
    Ok(())
}

/// The primitives of whichever provider the Cargo features select.
struct Crypto {
    provider: CryptoProvider,
    sha256: &'static Tls13CipherSuite,
}

impl Crypto {
    fn new() -> Result<Self, TlsError> {
        let (provider, _) = provider()?;
        let mut suites = provider.cipher_suites.iter();
        let suite = suites.find(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
        let sha256 = suite.and_then(|suite| suite.tls13()).expect("TLS 1.3 requires this suite");
        Ok(Self { provider, sha256 })
    }

    fn random(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        self.provider.secure_random.fill(&mut bytes).expect("the system has random numbers");
        bytes
    }

    fn check_of(&self, body: &str) -> String {
        hex(&self.sha256.common.hash_provider.hash(body.as_bytes()).as_ref()[..4])
    }

    /// The error does not quote `secret`.
    fn authority(&self, secret: &str) -> Result<Authority, String> {
        let Some(fields) = secret.strip_prefix(PREFIX) else {
            return Err(format!("is not a generated secret, and could be guessed; {ADVICE}"));
        };
        let (body, check) = secret.rsplit_once('.').unwrap_or_default();
        let is_intact = is_in(secret) && check == self.check_of(body);
        let created_secs = fields.split('.').next().and_then(|secs| secs.parse().ok());
        let created_secs = created_secs.filter(|_| is_intact).ok_or(
            "is a secret that was cut or changed, or has more than one secret; copy the file again",
        )?;

        let expander = self.sha256.hkdf_provider.extract_from_secret(None, secret.as_bytes());
        let key = self.key(expand(&*expander, &[b"jraft CA"]));
        // The name differs between secrets, so that a verifier finds the right CA.
        let id = hex(&key.public[..8]);
        let mut params = key.params(&format!("jraft secret {id}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key).expect("the parameters are valid");
        let certificate = encode("CERTIFICATE", certificate.der());
        Ok(Authority { id, created_secs, certificate, issuer: Issuer::new(params, key) })
    }

    fn key(&self, seed: [u8; 32]) -> Key {
        let pkcs8 = [&PKCS8_HEADER[..], &seed].concat();
        let der = PrivatePkcs8KeyDer::from(pkcs8.clone()).into();
        let private = self.provider.key_provider.load_private_key(der).expect("any seed is a key");
        let key_info = private.public_key().expect("each provider derives the public key");
        let public = *key_info.last_chunk().expect("the structure ends with the key");
        Key { private, public, pkcs8 }
    }
}

/// An Ed25519 key.
struct Key {
    private: Arc<dyn SigningKey>,
    public: [u8; 32],
    pkcs8: Vec<u8>,
}

impl Key {
    /// Returns the parameters of a certificate for this key. It is valid from 1975 to 4096, so that
    /// no clock matters.
    fn params(&self, common_name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(SerialNumber::from_slice(&self.public[..16]));
        params.key_identifier_method = KeyIdMethod::PreSpecified(self.public[..20].to_vec());
        params
    }
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ED25519
    }
}

impl rcgen::SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signer = self.private.choose_scheme(&[SignatureScheme::ED25519]);
        signer.and_then(|signer| signer.sign(message).ok()).ok_or(rcgen::Error::RemoteKeyError)
    }
}

fn encode(tag: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(tag, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string accepts any text");
        text
    })
}
