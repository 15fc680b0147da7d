//! Keeps a port closed to other hosts, unless the settings say who may use it.
//!
//! The check reads the addresses that a port has bound, before it accepts a connection. It
//! therefore covers host names and wildcards, and exempts transports without sockets. A member
//! binds its port last, so it also checks the address before it touches its data.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(feature = "tls")]
use jraft_rpc::internal::TlsNet;
use jraft_rpc::{Accept, Net, TcpNet};
use jraft_spi::Endpoint;

use crate::status::process::Openness;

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
    pub(super) has_tls_port: AtomicBool,
}

impl Exposure {
    /// Fails unless `port` may accept connections.
    pub(crate) fn admit(&self, port: &dyn Accept, log: &slog::Logger) -> io::Result<()> {
        if are_loopback(port.addresses()) {
            return Ok(());
        }
        let earlier = self.openness();
        let has_tls = port.acceptor().is_some();
        self.allow_other_hosts(has_tls).map_err(io::Error::other)?;
        let opened = if has_tls { &self.has_tls_port } else { &self.has_plain_port };
        opened.store(true, Ordering::Relaxed);
        if let Some(openness) = self.openness().filter(|openness| Some(*openness) != earlier) {
            slog::warn!(log, "this process {}", openness.description());
        }
        Ok(())
    }

    /// Fails if [`admit`](Self::admit) would refuse a TCP port at `endpoint`.
    pub(super) async fn check_address(
        &self,
        endpoint: &Endpoint,
        has_tls: bool,
    ) -> Result<(), &'static str> {
        let Err(advice) = self.allow_other_hosts(has_tls) else { return Ok(()) };
        // Binding reports a name that does not resolve.
        let mut addresses = TcpNet.addresses(endpoint).await.unwrap_or_default();
        addresses.extend(endpoint.to_string().parse::<SocketAddr>());
        if are_loopback(&addresses) { Ok(()) } else { Err(advice) }
    }

    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "no port has TLS"))]
    fn allow_other_hosts(&self, has_tls: bool) -> Result<(), &'static str> {
        #[cfg(feature = "tls")]
        match &self.tls {
            Some(tls) if has_tls => return tls.has_chosen_members().ok_or(NEEDS_MEMBERS),
            Some(_) => return self.is_insecure.ok_or(NEEDS_HTTPS),
            None => {}
        }
        self.is_insecure.ok_or(NEEDS_TLS)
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

fn are_loopback(addresses: &[SocketAddr]) -> bool {
    addresses.iter().all(|address| address.ip().to_canonical().is_loopback())
}
