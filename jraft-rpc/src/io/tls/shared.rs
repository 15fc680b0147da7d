//! The certificates in use, and the connections that were made with them.

use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::metrics::Counter;
use jraft_spi::stats::TlsStats;
use parking_lot::Mutex;
use slog::{info, warn};
use tokio::sync::oneshot;

use super::configs::TlsConfigs;
use super::files::{PlainRule, TlsError, TlsFiles};
use super::names::{check_names, check_server, identify};
use super::pem::PemFiles;
use super::revocable::{Peer, RevocableStream};
use super::trust::{Side, unix_time};
use crate::io::Stream;

/// What all ports and clients of a network share.
pub(super) struct Shared {
    pub(super) env: Env,
    current: Mutex<Arc<Current>>,
    peers: Mutex<Vec<Weak<Peer>>>,
    reloads: Counter,
    failed_reloads: Counter,
    /// Why the files of the last look were not taken over, so that it is said once.
    last_error: Mutex<Option<TlsError>>,
}

/// What new connections are made with.
pub(super) struct Current {
    pub(super) files: TlsFiles,
    pub(super) keys: TlsConfigs,
    pem: PemFiles,
}

impl Current {
    fn load(files: TlsFiles, env: &Env) -> Result<Arc<Self>, TlsError> {
        check_names(&files)?;
        let pem = PemFiles::read(&files)?;
        let keys = TlsConfigs::new(&files, &pem, env)?;
        Ok(Arc::new(Self { files, keys, pem }))
    }

    /// Why a connection would not be let in now, or not with the same rights.
    fn revocation_reason(&self, peer: &Peer, env: &Env) -> Option<String> {
        let Some(certificate) = peer.certificates.first() else {
            let is_allowed = match peer.side {
                Side::Client => self.files.plain == PlainRule::Accept,
                Side::Server => self.files.connect_plain,
            };
            return (!is_allowed).then(|| "plaintext connections are no longer allowed".to_owned());
        };
        if let Err(why) = self.keys.trust.check(&peer.certificates, peer.side, &*env.clock) {
            return Some(format!("the certificate of the other side {why}"));
        }
        if peer.side == Side::Server {
            return check_server(certificate, &self.files).err();
        }
        let identity = peer.identity.as_ref()?;
        let now = identify(certificate, &self.files);
        (now != **identity).then(|| format!("{identity} has other rights now"))
    }
}

impl Shared {
    /// Reads the files, and looks at them again from time to time.
    pub(super) fn start(env: &Env, files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let current = Current::load(files, env)?;
        let shared = Arc::new(Self {
            env: env.clone(),
            current: Mutex::new(current),
            peers: Mutex::default(),
            reloads: Counter::default(),
            failed_reloads: Counter::default(),
            last_error: Mutex::default(),
        });
        let weak = Arc::downgrade(&shared);
        let timer = env.clone();
        env.spawn_on_loop("certificates", async move {
            loop {
                timer.sleep(RELOAD_INTERVAL).await;
                let Some(shared) = weak.upgrade() else { return };
                let (guard, done) = oneshot::channel::<()>();
                // Reading files may take long, and so does looking at thousands of certificates.
                timer.spawn_on_thread("certificates", "jraft-tls", async move {
                    shared.poll_files();
                    drop(guard);
                });
                drop(done.await);
            }
        });
        Ok(shared)
    }

    pub(super) fn current(&self) -> Arc<Current> {
        Arc::clone(&self.current.lock())
    }

    /// Takes other settings. If they cannot be used, the old ones stay.
    pub(super) fn change(self: &Arc<Self>, files: TlsFiles) -> Result<(), TlsError> {
        let next = Current::load(files, &self.env)?;
        *self.current.lock() = next;
        let shared = Arc::clone(self);
        self.env.spawn_on_thread("certificates", "jraft-tls", async move {
            shared.recheck_peers(|_| true)
        });
        Ok(())
    }

    fn poll_files(&self) {
        let is_new = self.reload();
        let now = unix_time(&*self.env.clock).as_secs();
        self.recheck_peers(|peer| is_new || peer.expires < now);
    }

    /// Takes the files if they have changed and fit together; whether it did.
    fn reload(&self) -> bool {
        let current = self.current();
        if PemFiles::read(&current.files).is_ok_and(|pem| pem == current.pem) {
            *self.last_error.lock() = None;
            return false;
        }
        let log = &self.env.log;
        match Current::load(current.files.clone(), &self.env) {
            Ok(next) => {
                if !self.replace(&current, &next) {
                    return false;
                }
                info!(log, "took new certificates"; "from" => next.files.certificate.display());
                self.reloads.add(1);
                *self.last_error.lock() = None;
                true
            }
            Err(error) => {
                let mut last_error = self.last_error.lock();
                if last_error.as_ref() != Some(&error) {
                    warn!(log, "the certificates have changed, and do not fit together: the old ones stay in use"; "error" => %error);
                    self.failed_reloads.add(1);
                    *last_error = Some(error);
                }
                false
            }
        }
    }

    /// Installs reloaded files, unless [`Self::change`] ran meanwhile: its lists must not be undone.
    fn replace(&self, old: &Arc<Current>, new: &Arc<Current>) -> bool {
        let mut current = self.current.lock();
        let is_unchanged = Arc::ptr_eq(&current, old);
        if is_unchanged {
            *current = Arc::clone(new);
        }
        is_unchanged
    }

    /// Closes connections that would not be let in now. Runs on a lane.
    fn recheck_peers(&self, needs_check: impl Fn(&Peer) -> bool) {
        let current = self.current();
        let peers: Vec<_> = self.peers.lock().iter().filter_map(Weak::upgrade).collect();
        // Their clients come back at once, and are greeted one after the other.
        let pause = (MAX_REVOKE_DURATION / u32::try_from(peers.len()).unwrap_or(u32::MAX).max(1))
            .min(MAX_REVOKE_INTERVAL);
        for peer in peers.iter().filter(|peer| needs_check(peer)) {
            if let Some(why) = current.revocation_reason(peer, &self.env) {
                peer.revoke(why);
                self.env.clock.sleep_blocking(pause);
            }
        }
    }

    /// Keeps an eye on a connection that was made with these settings.
    pub(super) fn track(
        &self,
        created_with: &Arc<Current>,
        peer: Peer,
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
        let current = self.current();
        if !Arc::ptr_eq(created_with, &current)
            && let Some(why) = current.revocation_reason(&peer, &self.env)
        {
            peer.revoke(why);
        }
        Box::new(RevocableStream::new(stream, peer))
    }

    /// Adds what it knows.
    pub(super) fn fill_stats(&self, traffic: &mut TlsStats) {
        let keys = &self.current().keys;
        traffic.reloads = self.reloads.get();
        traffic.failed_reloads = self.failed_reloads.get();
        traffic.cert_expires = keys.cert_expires;
        traffic.ca_expires = keys.ca_expires;
    }
}

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Between two connections that are closed.
const MAX_REVOKE_INTERVAL: Duration = Duration::from_millis(10);
/// If there are thousands, the pauses are shorter.
const MAX_REVOKE_DURATION: Duration = Duration::from_secs(40);
