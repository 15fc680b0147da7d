//! Maps the subject alternative names of a certificate to roles and hosts.

use std::net::IpAddr;

use jraft_spi::identity::Identity;
use parking_lot::Mutex;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use webpki::EndEntityCert;

use super::files::{TlsError, TlsFiles};

/// Validates one entry of a list of names in the TLS settings.
fn check_name(name: &str) -> Result<(), TlsError> {
    if is_uri(name) || ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok() {
        return Ok(());
    }
    Err(TlsError::InvalidName(name.to_owned()))
}

/// Validates all names in the TLS settings.
pub(super) fn check_names(files: &TlsFiles) -> Result<(), TlsError> {
    let lists = [&files.members, &files.admins, &files.monitors, &files.backup_jobs];
    lists.into_iter().flatten().try_for_each(|name| check_name(name))?;
    match &files.server_name {
        Some(name) if ServerName::try_from(name.as_str()).is_err() => {
            Err(TlsError::InvalidServerName(name.clone()))
        }
        _ => Ok(()),
    }
}

fn is_uri(name: &str) -> bool {
    name.contains("://")
}

/// Returns the names and roles of a verified certificate. The roles follow from the lists in
/// `files`.
pub(super) fn identify(certificate: &CertificateDer<'_>, files: &TlsFiles) -> Identity {
    let mut identity = Identity::default();
    // The certificate was already verified, so parsing succeeds.
    let Ok(certificate) = EndEntityCert::try_from(certificate) else { return identity };
    let names = certificate.valid_uri_names().chain(certificate.valid_dns_names());
    identity.names = names.map(str::to_owned).collect();
    let is_listed = |names: &[String]| names.iter().any(|entry| matches_entry(&certificate, entry));
    identity.is_monitor = is_listed(&files.monitors);
    identity.is_backup_job = is_listed(&files.backup_jobs);
    identity.is_member = match &files.members[..] {
        [] => !identity.is_monitor && !identity.is_backup_job,
        members => is_listed(members),
    };
    identity.is_admin = match &files.admins[..] {
        [] => identity.is_member,
        admins => is_listed(admins),
    };
    identity
}

/// Checks that the server of an outgoing connection is a member.
///
/// The server's responses count as votes and acknowledgements, so `members` applies to servers as
/// well as to clients.
pub(super) fn check_server_is_member(
    certificate: &CertificateDer<'_>,
    files: &TlsFiles,
) -> Result<(), String> {
    let identity = identify(certificate, files);
    if identity.is_member {
        return Ok(());
    }
    Err(format!("the server's certificate ({identity}) is not listed in `members`"))
}

/// Returns whether the certificate matches one entry of a list of names.
///
/// DNS names are compared literally, apart from case. Ordinary host name verification expands
/// wildcards, which would let a certificate for `*.example.com` act as `admin.example.com`.
fn matches_entry(certificate: &EndEntityCert<'_>, entry: &str) -> bool {
    if is_uri(entry) {
        return certificate.valid_uri_names().any(|name| match entry.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == entry,
        });
    }
    if entry.parse::<IpAddr>().is_ok() {
        return is_valid_for(certificate, entry);
    }
    let entry = entry.trim_end_matches('.');
    certificate.valid_dns_names().any(|name| name.eq_ignore_ascii_case(entry))
}

fn is_valid_for(certificate: &EndEntityCert<'_>, host: &str) -> bool {
    server_name(host)
        .is_some_and(|name| certificate.verify_is_valid_for_subject_name(&name).is_ok())
}

/// Converts a host to a TLS server name, removing the brackets of an IPv6 address.
pub(super) fn server_name(host: &str) -> Option<ServerName<'_>> {
    ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']')).ok()
}

/// The hosts for which a certificate is valid. Caches the last match, because every request is
/// checked and the host rarely changes.
pub(super) struct CertifiedHosts {
    certificate: CertificateDer<'static>,
    last_match: Mutex<Option<String>>,
}

impl CertifiedHosts {
    pub(super) const fn new(certificate: CertificateDer<'static>) -> Self {
        Self { certificate, last_match: Mutex::new(None) }
    }

    pub(super) fn contains(&self, host: &str) -> bool {
        let mut last_match = self.last_match.lock();
        if last_match.as_deref() == Some(host) {
            return true;
        }
        let certificate = EndEntityCert::try_from(&self.certificate);
        let is_valid = certificate.is_ok_and(|certificate| is_valid_for(&certificate, host));
        if is_valid {
            *last_match = Some(host.to_owned());
        }
        is_valid
    }
}
