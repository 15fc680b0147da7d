//! Keeps a port closed to other hosts, unless the settings say who may use it.
//!
//! The check reads the addresses that a port has bound, before it accepts a connection. It
//! therefore covers host names and wildcards, and exempts transports without sockets.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use jraft_rpc::Accept;
#[cfg(feature = "tls")]
use jraft_rpc::internal::TlsNet;

use crate::service::admin::reports::Openness;

const NEEDS_TLS: &str = "without TLS, anyone who can reach this address could use the port. Create \
    a secret with `jraft-admin new-secret FILE`, and pass it with `--secret FILE` or \
    `.secret(FILE)`. If only trusted hosts can reach it, or the group has plain SOFAJRaft members, \
    choose `--insecure` or `.insecure()`. See docs/tasks/tls.md";
#[cfg(feature = "tls")]
const NEEDS_HTTPS: &str = "without TLS, anyone who can reach this address could read the status. \
    Use `serve_status_with_tls` or a loopback address, or choose `--insecure` or `.insecure()`";
#[cfg(feature = "tls")]
pub(super) const NEEDS_MEMBERS: &str = "every certificate of the CA could read and change all \
    data. List the names of the members with `--member NAME` or `TlsFiles::members`. If the CA \
    signs nothing else, choose `--trust-every-certificate` or `TlsFiles::trust_every_certificate`";

/// What the ports of a runtime may expose to other hosts, and what they do.
#[derive(Default)]
pub(crate) struct Exposure {
    pub(super) is_insecure: bool,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<TlsNet>,
    pub(super) has_plain_port: AtomicBool,
    #[cfg(feature = "tls")]
    pub(super) has_tls_port: AtomicBool,
}

impl Exposure {
    /// Fails unless `port` may accept connections.
    pub(crate) fn admit(&self, port: &dyn Accept, log: &slog::Logger) -> io::Result<()> {
        if port.addresses().iter().all(|address| address.ip().to_canonical().is_loopback()) {
            return Ok(());
        }
        let earlier = self.openness();
        self.admit_other_hosts(port).map_err(io::Error::other)?;
        if let Some(openness) = self.openness().filter(|openness| Some(*openness) != earlier) {
            slog::warn!(log, "this process {}", openness.description());
        }
        Ok(())
    }

    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "no port has TLS"))]
    fn admit_other_hosts(&self, port: &dyn Accept) -> Result<(), &'static str> {
        #[cfg(feature = "tls")]
        match (&self.tls, port.acceptor()) {
            (Some(tls), Some(_)) if tls.has_chosen_members() => {
                self.has_tls_port.store(true, Ordering::Relaxed);
                return Ok(());
            }
            (Some(_), Some(_)) => return Err(NEEDS_MEMBERS),
            (Some(_), None) if !self.is_insecure => return Err(NEEDS_HTTPS),
            _ => {}
        }
        if !self.is_insecure {
            return Err(NEEDS_TLS);
        }
        self.has_plain_port.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the choice that lets the most hosts in, if there is any.
    pub(super) fn openness(&self) -> Option<Openness> {
        #[cfg(feature = "tls")]
        if let Some(tls) = self.tls.as_ref().filter(|_| self.has_tls_port.load(Ordering::Relaxed)) {
            if tls.accepts_plaintext() {
                return Some(Openness::AcceptsPlaintext);
            }
            if !tls.lists_members() {
                return Some(Openness::TrustsEveryCertificate);
            }
        }
        self.has_plain_port.load(Ordering::Relaxed).then_some(Openness::Insecure)
    }
}
