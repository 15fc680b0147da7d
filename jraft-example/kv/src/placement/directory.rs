//! Keeps a copy of the placement on every machine, in memory and in its data directory.
//!
//! The copy lets a machine restart while the placement group has no quorum. It also lets anyone
//! find that group through any machine.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use jraft_core::client::GroupClient;
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Access, UserMessage};
use jraft_core::{RaftError, Runtime, Status};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::addresses;
use super::state::{Change, Group, Placement};
use crate::Result;

const FILE: &str = "placement.json";
/// The name of the request for a machine's copy.
const REQUEST: &str = "jraft-kv.Placement";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(3);

/// Asks `machines` for their copies. Returns each machine's copy, or why it has none.
pub async fn ask_machines<'a>(
    runtime: &Runtime,
    machines: impl IntoIterator<Item = &'a Endpoint>,
    timeout: Duration,
) -> Vec<Result<Placement>> {
    let client = &runtime.user_client();
    let ask = |machine| async move {
        let response = client.invoke(machine, UserMessage::new(REQUEST, ""), timeout).await?;
        Ok(rmp_serde::from_slice(&response.body)?)
    };
    join_all(machines.into_iter().map(ask).collect::<Vec<_>>()).await
}

/// Reads and changes the placement through its group.
#[derive(Clone)]
pub struct PlacementClient {
    group: GroupClient<Placement>,
    cluster_id: u32,
}

impl PlacementClient {
    /// Creates a client for the cluster of which `known` is any version.
    ///
    /// # Errors
    /// Fails if an address is invalid.
    pub fn new(runtime: &Runtime, known: &Placement) -> Result<Self> {
        // The client stays with the first cluster that responds, which may be another one that has
        // taken over an address. The next client then has a chance to start elsewhere.
        let mut seeds = Vec::from_iter(known.placement.hosts());
        fastrand::shuffle(&mut seeds);
        let client = addresses::client(runtime, seeds)?.timeout(TIMEOUT);
        let group = client.group(known.name(Group::Placement).as_str())?;
        Ok(Self { group, cluster_id: known.cluster_id })
    }

    /// Reads the placement linearizably. Returns `None` if `known` is current.
    ///
    /// # Errors
    /// Fails if the group has no quorum, or belongs to another cluster than `known`.
    pub async fn fetch(&self, known: &Placement) -> Result<Option<Placement>> {
        match self.group.query((known.cluster_id, known.version)).await? {
            Some(other) if known.version > 0 && other.cluster_id != known.cluster_id => {
                Err("the placement group belongs to another cluster".into())
            }
            answer => Ok(answer),
        }
    }

    /// Applies a change. The inner error is the reason why the group has refused it.
    ///
    /// # Errors
    /// Fails if the group has no quorum. Every change is safe to repeat.
    pub async fn change(&self, change: Change) -> Result<std::result::Result<(), String>> {
        Ok(self.group.propose((self.cluster_id, change)).await?)
    }
}

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct Stored {
    machine: Endpoint,
    placement: Placement,
}

/// This machine's copy of the placement. Its version never decreases, even across a crash.
pub struct Directory {
    runtime: Runtime,
    /// The Raft address of this machine.
    pub me: Endpoint,
    dir: PathBuf,
    current: watch::Sender<Arc<Placement>>,
    client: Mutex<Option<PlacementClient>>,
    is_confirmed: AtomicBool,
    /// Serializes the writes of the file.
    updating: tokio::sync::Mutex<()>,
}

impl Directory {
    /// Loads the copy in `dir`, and serves it on the Raft port. Without one, the version is 0.
    ///
    /// # Errors
    /// Fails if the file is unreadable, or belongs to a machine with another address.
    pub fn open(runtime: &Runtime, dir: &Path, me: Endpoint) -> Result<Arc<Self>> {
        let (current, copy) = watch::channel(Arc::new(load(&dir.join(FILE), &me)?));
        runtime.on_request(REQUEST, Access::MemberOrAdmin, move |_, _| {
            let placement = Arc::clone(&copy.borrow());
            async move {
                let body =
                    rmp_serde::to_vec_named(&*placement).ok().filter(|_| placement.version > 0);
                let error = || Status::new(RaftError::EAGAIN, "it is not part of a cluster yet");
                Ok(UserMessage::new(REQUEST, body.ok_or_else(error)?))
            }
        })?;
        let (runtime, dir, client) = (runtime.clone(), dir.to_owned(), Mutex::default());
        let (is_confirmed, updating) = Default::default();
        Ok(Arc::new(Self { runtime, me, dir, current, client, is_confirmed, updating }))
    }

    /// Returns the copy.
    pub fn current(&self) -> Arc<Placement> {
        Arc::clone(&self.current.borrow())
    }

    /// Returns whether the copy has been current at any time since this process started. Until
    /// then it may be older than the local replicas, if the file was lost or replaced.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    /// Returns a receiver that observes each new version.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Placement>> {
        self.current.subscribe()
    }

    /// Returns a client for the placement group.
    ///
    /// # Errors
    /// Fails if this machine has no copy yet.
    pub fn client(&self) -> Result<PlacementClient> {
        let mut client = self.client.lock();
        match &*client {
            Some(client) => Ok(client.clone()),
            None => {
                let new = PlacementClient::new(&self.runtime, &self.current())?;
                Ok(client.insert(new).clone())
            }
        }
    }

    /// Persists and publishes `placement`, if it is newer than the copy.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn update(&self, placement: Placement) -> Result<()> {
        let _guard = self.updating.lock().await;
        let old = self.current();
        let is_foreign = old.version > 0 && old.cluster_id != placement.cluster_id;
        if is_foreign || placement.version <= old.version {
            return Ok(());
        }
        let (dir, stored) = (self.dir.clone(), Stored { machine: self.me.clone(), placement });
        let stored = tokio::task::spawn_blocking(move || save(&dir, &stored).map(|()| stored));
        let new = Arc::new(stored.await??.placement);
        self.current.send_replace(Arc::clone(&new));
        if old.placement != new.placement {
            *self.client.lock() = None;
        }
        Ok(())
    }

    /// Keeps the copy up to date. `address` is this machine's address for clients.
    ///
    /// # Errors
    /// Returns only if the file cannot be written.
    pub async fn follow(&self, address: &Endpoint) -> Result<()> {
        loop {
            let (known, client) = (self.current(), self.client()?);
            let fetched = client.fetch(&known).await;
            if matches!(fetched, Ok(None)) {
                self.is_confirmed.store(true, Ordering::Release);
            }
            let registered = known.machines.get(&self.me).map(|machine| &machine.address);
            match fetched {
                Ok(Some(placement)) => self.update(placement).await?,
                Ok(None) if registered.is_some_and(|registered| registered != address) => {
                    drop(client.change(Change::SetAddress(self.me.clone(), address.clone())).await);
                }
                Ok(None) => {}
                // The group may have moved while this machine was down.
                Err(_) => {
                    *self.client.lock() = None;
                    let copies =
                        ask_machines(&self.runtime, known.machines.keys(), TIMEOUT / 3).await;
                    for placement in copies.into_iter().flatten() {
                        self.update(placement).await?;
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn load(path: &Path, me: &Endpoint) -> Result<Placement> {
    let bytes = match fs_err::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Placement::default()),
        bytes => bytes?,
    };
    let path = path.display();
    let Stored { machine, placement } = serde_json::from_slice(&bytes)
        .map_err(|error| format!("{path} is invalid: {error}. Delete it to fetch a new copy"))?;
    if machine != *me {
        return Err(format!("{path} belongs to the machine {machine}, but --raft is {me}").into());
    }
    Ok(placement)
}

fn save(dir: &Path, stored: &Stored) -> Result<()> {
    let temporary = dir.join(FILE).with_extension("tmp");
    let mut file = fs_err::File::create(&temporary)?;
    file.write_all(&serde_json::to_vec(stored)?)?;
    file.sync_all()?;
    fs_err::rename(temporary, dir.join(FILE))?;
    Ok(fs_err::File::open(dir)?.sync_all()?)
}
