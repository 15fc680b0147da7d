//! The active TLS configuration. Reloads the certificate files, and revokes connections that the
//! new configuration does not allow.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::identity::Identity;
use jraft_spi::metrics::Counter;
use jraft_spi::stats::TlsStats;
use parking_lot::Mutex;
use slog::{info, warn};
use tokio::sync::oneshot;

use super::configs::TlsConfigs;
use super::files::{PlaintextPolicy, TlsError, TlsFiles};
use super::names::{check_names, check_server_is_member, identify};
use super::pem::PemFiles;
use super::revocable::{PeerCredentials, RevocableStream};
use super::trust::{Side, unix_time};
use crate::io::Stream;

/// State shared by all ports and clients of a `TlsNet`.
pub(super) struct Shared {
    pub(super) env: Env,
    current: Mutex<Arc<ActiveConfig>>,
    /// The hosts of the members that this process serves.
    pub(super) hosts: Mutex<BTreeSet<String>>,
    peers: Mutex<Vec<Weak<PeerCredentials>>>,
    reloads: Counter,
    failed_reloads: Counter,
    /// The error of the last reload, kept so that a repeated error is logged only once.
    last_error: Mutex<Option<TlsError>>,
}

/// The configuration for new connections.
pub(super) struct ActiveConfig {
    /// The file paths and the TLS settings.
    pub(super) files: TlsFiles,
    /// The rustls configurations that were built from the files.
    pub(super) configs: TlsConfigs,
    pub(super) own_identity: Arc<Identity>,
    /// The contents of the files, kept to detect changes.
    pem: PemFiles,
}

impl ActiveConfig {
    fn load(files: TlsFiles, env: &Env) -> Result<Arc<Self>, TlsError> {
        check_names(&files)?;
        let pem = PemFiles::read(&files)?;
        let configs = TlsConfigs::new(&files, &pem, env)?;
        let own_identity = Arc::new(identify(&configs.own_chain[0], &files));
        Ok(Arc::new(Self { files, configs, own_identity, pem }))
    }

    /// Returns the reason for revoking a connection, if this configuration would reject `peer` or
    /// give it different roles (member, admin).
    fn revocation_reason(&self, peer: &PeerCredentials, env: &Env) -> Option<String> {
        // A peer without a certificate uses a plaintext connection. If the peer is the client, the
        // connection is incoming, and the `plain` setting decides whether it is allowed. Otherwise
        // it is outgoing, and is allowed only if `connect_plain` is set.
        let Some(certificate) = peer.certificates.first() else {
            let is_allowed = match peer.side {
                Side::Client => self.files.plain == PlaintextPolicy::Accept,
                Side::Server => self.files.connect_plain,
            };
            return (!is_allowed).then(|| "plaintext connections are no longer allowed".to_owned());
        };
        if let Err(reason) =
            self.configs.trust_store.check_chain(&peer.certificates, peer.side, &*env.clock)
        {
            return Some(format!("peer certificate {reason}"));
        }
        if peer.side == Side::Server {
            return check_server_is_member(certificate, &self.files).err();
        }
        let identity = peer.identity.as_ref()?;
        let new_identity = identify(certificate, &self.files);
        (new_identity != **identity).then(|| format!("the roles of {identity} have changed"))
    }
}

impl Shared {
    /// Loads the files, and spawns a task that polls them for changes.
    pub(super) fn start(env: &Env, files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let current = ActiveConfig::load(files, env)?;
        let shared = Arc::new(Self {
            env: env.clone(),
            current: Mutex::new(current),
            hosts: Mutex::default(),
            peers: Mutex::default(),
            reloads: Counter::default(),
            failed_reloads: Counter::default(),
            last_error: Mutex::default(),
        });
        let weak = Arc::downgrade(&shared);
        let task_env = env.clone();
        env.spawn_on_loop("certificates", async move {
            loop {
                task_env.sleep(RELOAD_INTERVAL).await;
                let Some(shared) = weak.upgrade() else { return };
                let (guard, completion) = oneshot::channel::<()>();
                // File I/O and verifying thousands of certificates would block the event loop.
                task_env.spawn_on_thread("certificates", "jraft-tls", async move {
                    shared.poll_files();
                    drop(guard);
                });
                drop(completion.await);
            }
        });
        Ok(shared)
    }

    pub(super) fn active_config(&self) -> Arc<ActiveConfig> {
        Arc::clone(&self.current.lock())
    }

    /// Replaces the configuration. On error, the old one stays in use.
    pub(super) fn change(self: &Arc<Self>, files: TlsFiles) -> Result<(), TlsError> {
        let new_config = self.load_replacement(files)?;
        *self.current.lock() = new_config;
        let shared = Arc::clone(self);
        self.env.spawn_on_thread("certificates", "jraft-tls", async move {
            shared.recheck_peers(|_| true)
        });
        Ok(())
    }

    /// Loads `files`, and checks that the peers of the local members would accept the new
    /// certificate. A problem that the current certificate also has is tolerated, because it must
    /// not block a renewal.
    fn load_replacement(&self, files: TlsFiles) -> Result<Arc<ActiveConfig>, TlsError> {
        let old = self.active_config();
        let new = ActiveConfig::load(files, &self.env)?;
        let hosts = self.hosts.lock().clone();
        for host in &hosts {
            let old_problems = old.configs.serving_problems(&new.files, host, &self.env);
            let new_problems = new.configs.serving_problems(&new.files, host, &self.env);
            let added_problem = new_problems.iter().find(|problem| !old_problems.contains(problem));
            if let Some(problem) = added_problem {
                let reason = format!("peers would reject this certificate: it {problem}");
                return Err(TlsError::file(&new.files.certificate, reason));
            }
        }
        Ok(new)
    }

    fn poll_files(&self) {
        let was_reloaded = self.reload();
        let now = unix_time(&*self.env.clock).as_secs();
        self.recheck_peers(|peer| was_reloaded || peer.expiry_secs < now);
    }

    /// Reloads the files if they have changed and are valid. Returns whether they were reloaded.
    fn reload(&self) -> bool {
        let current = self.active_config();
        if PemFiles::read(&current.files).is_ok_and(|pem| pem == current.pem) {
            *self.last_error.lock() = None;
            return false;
        }
        let log = &self.env.log;
        match self.load_replacement(current.files.clone()) {
            Ok(new_config) => {
                if !self.replace_if_unchanged(&current, &new_config) {
                    return false;
                }
                info!(log, "reloaded TLS certificates";
                    "file" => new_config.files.certificate.display());
                self.reloads.add(1);
                *self.last_error.lock() = None;
                true
            }
            Err(error) => {
                let mut last_error = self.last_error.lock();
                if last_error.as_ref() != Some(&error) {
                    warn!(log, "cannot reload TLS certificates, keeping the old ones";
                        "error" => %error);
                    self.failed_reloads.add(1);
                    *last_error = Some(error);
                }
                false
            }
        }
    }

    /// Replaces the configuration `old` with `new`, and returns `true`. Does nothing if
    /// [`Self::change`] has replaced `old` in the meantime, because that change must not be undone.
    fn replace_if_unchanged(&self, old: &Arc<ActiveConfig>, new: &Arc<ActiveConfig>) -> bool {
        let mut current = self.current.lock();
        let is_unchanged = Arc::ptr_eq(&current, old);
        if is_unchanged {
            *current = Arc::clone(new);
        }
        is_unchanged
    }

    /// Checks each connection for which `needs_check` returns `true`, and revokes it if it is no
    /// longer authorized. This function blocks, so it must be called on a worker thread.
    fn recheck_peers(&self, needs_check: impl Fn(&PeerCredentials) -> bool) {
        let current = self.active_config();
        let peers: Vec<_> = self.peers.lock().iter().filter_map(Weak::upgrade).collect();
        // Spread out the revocations, because each client reconnects immediately and needs a
        // handshake.
        let pause = (MAX_REVOKE_DURATION / u32::try_from(peers.len()).unwrap_or(u32::MAX).max(1))
            .min(MAX_REVOKE_INTERVAL);
        for peer in peers.iter().filter(|peer| needs_check(peer)) {
            if let Some(reason) = current.revocation_reason(peer, &self.env) {
                peer.revoke(reason);
                self.env.clock.sleep_blocking(pause);
            }
        }
    }

    /// Registers a connection so that it can be revoked later. If the configuration changed during
    /// the handshake, also checks the connection against the new configuration immediately.
    pub(super) fn register_revocable(
        &self,
        handshake_config: &Arc<ActiveConfig>,
        peer: PeerCredentials,
        stream: Box<dyn Stream>,
    ) -> Box<dyn Stream> {
        let peer = Arc::new(peer);
        {
            let mut peers = self.peers.lock();
            if peers.len() == peers.capacity() {
                peers.retain(|peer| peer.strong_count() > 0);
            }
            peers.push(Arc::downgrade(&peer));
        }
        let current = self.active_config();
        if !Arc::ptr_eq(handshake_config, &current)
            && let Some(reason) = current.revocation_reason(&peer, &self.env)
        {
            peer.revoke(reason);
        }
        Box::new(RevocableStream::new(stream, peer))
    }

    /// Fills in the reload counters and the certificate expiry times of `stats`.
    pub(super) fn fill_stats(&self, stats: &mut TlsStats) {
        let configs = &self.active_config().configs;
        stats.reloads = self.reloads.get();
        stats.failed_reloads = self.failed_reloads.get();
        stats.cert_expires = configs.own_validity.expiry_secs;
        stats.cert_lifetime_secs = configs.own_validity.lifetime_secs;
        stats.ca_expires = configs.ca_validity.expiry_secs;
        stats.ca_lifetime_secs = configs.ca_validity.lifetime_secs;
    }
}

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum pause between two revocations.
const MAX_REVOKE_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum total duration of the pauses between revocations. With thousands of connections, each
/// pause is shortened to meet this limit.
const MAX_REVOKE_DURATION: Duration = Duration::from_secs(40);
