//! The data directory of a machine.
//!
//! ```text
//! machine.json      its identity, and its copy of the placement
//! LOST              exists once it was declared lost
//! raft/             the logs, snapshots and databases of its replicas
//! jraft-disk-check  rewritten every few seconds, to detect a failed disk
//! jraft-uploads/    the backups of shards that it is to bootstrap, without their databases
//! jraft-deleted/    what remains of `raft/` while a drained machine deletes it
//! ```
//!
//! The last three are deleted as a whole, so they have names that an operator would not choose.

use std::path::PathBuf;
use std::sync::Arc;

use jraft_core::internal::{Format, MACHINE_FILE, OpenDatabase, RuntimeExt, StoppedDirectory};
use jraft_core::members::Endpoint;
use jraft_core::storage::{Disk, DiskLock};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, ensure};
use crate::files::DiskPath;
use crate::placement::{AddressMapping, Placement};
use crate::sync::random_id;

const FORMAT: Format = Format::new("file of a machine", 1..=1);
const LOST_MARKER: &str = "LOST";
/// Exists in the data directory of groups that run without a cluster.
const GROUP_DIRECTORY_MARKER: &str = "FORMAT";

/// The content of [`MACHINE_FILE`].
#[derive(Clone, Serialize, Deserialize)]
struct Stored {
    format: u8,
    address: Endpoint,
    directory_id: u64,
    membership: Option<Membership>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Membership {
    /// The ID of this machine in the placement.
    pub(super) id: u64,
    pub(super) placement: Arc<Placement>,
}

pub(super) struct DataDir {
    pub(super) root: DiskPath,
    address: Endpoint,
    /// A random number that is lost with the directory.
    pub(super) id: u64,
    lock: Mutex<Option<Box<dyn DiskLock>>>,
}

impl DataDir {
    /// Locks the directory of the machine at `address`, and creates it if necessary.
    pub(super) async fn open(
        root: DiskPath,
        address: &Endpoint,
    ) -> Result<(Self, Option<Membership>)> {
        let lock = root.run(|disk, path| {
            disk.create_dir_durable(path)?;
            Ok(disk.lock(&path.join("LOCK"))?)
        });
        let lock = Mutex::new(Some(lock.await?));
        if root.join(LOST_MARKER).exists().await? {
            return Err(Error::Lost);
        }

        let file = root.join(MACHINE_FILE);
        let id = random_id(&root.runtime.env(), "data directory");
        let dir = Self { root, address: address.clone(), id, lock };
        if !file.exists().await? {
            ensure!(
                !dir.root.join(GROUP_DIRECTORY_MARKER).exists().await?,
                InvalidInput,
                "{} is the data directory of a single group, whose data a cluster cannot use: \
                 choose an empty directory, and copy the data with commands",
                dir.root.path.display()
            );
            dir.save(None).await?;
            return Ok((dir, None));
        }

        let invalid = |error: Error| {
            error.map_message_unless_unsupported(|message| {
                format!("{message}. Delete this file to fetch a new copy")
            })
        };
        let Stored { address: owner, directory_id, membership, .. } =
            file.read_json(FORMAT).await.map_err(invalid)?;
        let path = file.path.display();
        ensure!(
            owner == *address,
            InvalidInput,
            "{path} belongs to the machine {owner}, but this is {address}. If the directory or the \
             address is a mistake, correct it. If the addresses of the cluster have changed, stop \
             all its machines, and run `jraft-admin cluster readdress` on each data directory: see \
             its `--help`"
        );
        if let Some(membership) = &membership {
            membership.placement.validate().map_err(Error::storage)?;
        }
        Ok((Self { id: directory_id, ..dir }, membership))
    }

    pub(super) async fn save(&self, membership: Option<Membership>) -> Result<()> {
        self.assert_locked();
        let stored = Stored {
            format: FORMAT.newest(),
            address: self.address.clone(),
            directory_id: self.id,
            membership,
        };
        self.root.join(MACHINE_FILE).write_json(stored).await
    }

    /// Keeps the machine from starting again, even if it cannot reach any other.
    pub(super) async fn mark_lost(&self) -> Result<()> {
        self.assert_locked();
        // An empty file also fits on a full disk.
        self.root.join(LOST_MARKER).write_chunk(0, "".into()).await
    }

    pub(super) fn raft(&self) -> PathBuf {
        self.root.path.join("raft")
    }

    pub(super) fn uploads(&self) -> DiskPath {
        self.root.join("jraft-uploads")
    }

    pub(super) fn upload(&self, backup_id: u64, shard: usize) -> DiskPath {
        self.uploads().join(format!("{backup_id}/{shard}"))
    }

    /// Deletes the log and the databases, whose files still have the contents of deleted replicas.
    pub(super) async fn delete_data(&self) -> Result<()> {
        self.assert_locked();
        let raft = self.raft();
        self.uploads().remove().await?;
        self.root
            .run(move |disk, root| {
                // A crash must not leave a part of the directory for the next start.
                let deleted = root.join("jraft-deleted");
                // An earlier attempt may have failed before its rename was durable.
                disk.sync_dir(root).map_err(Error::storage)?;
                disk.remove_tree(&deleted)?;
                if disk.exists(&raft).map_err(Error::storage)? {
                    disk.rename(&raft, &deleted).map_err(Error::storage)?;
                    disk.sync_dir(root).map_err(Error::storage)?;
                }
                Ok(disk.remove_tree(&deleted)?)
            })
            .await
    }

    pub(super) fn unlock(&self) {
        self.lock.lock().take();
    }

    /// After `unlock`, the directory may belong to another process.
    fn assert_locked(&self) {
        assert!(
            self.lock.lock().is_some(),
            "a machine changes its directory only while it is locked"
        );
    }
}

/// Applies `mapping` to the data directory of a stopped machine, with one atomic write. Returns the
/// new address of the machine.
pub(crate) async fn readdress_directory(
    root: DiskPath,
    mapping: AddressMapping,
) -> Result<Endpoint> {
    let file = root.join(MACHINE_FILE);
    let path = root.path.display();
    ensure!(
        file.exists().await?,
        InvalidInput,
        "{path} is not the data directory of a machine: it has no {MACHINE_FILE}"
    );
    let Stored { address, .. } = file.read_json(FORMAT).await?;
    let (mut dir, membership) = DataDir::open(root.clone(), &address).await?;
    let membership = membership.filter(|own| own.placement.machines.contains_key(&address));
    let Some(Membership { id, placement }) = membership else {
        let message = format!(
            "the machine of {path} has not joined a cluster, or is drained: start it with an \
             empty data directory"
        );
        return Err(Error::InvalidInput(message.into()));
    };

    let (address, placement) = placement.readdressed(address, mapping)?;
    dir.address = address;
    dir.save(Some(Membership { id, placement: placement.into() })).await?;
    Ok(dir.address)
}

/// Opens the data directory of a stopped machine for a backup. Also returns its placement.
pub(crate) async fn open_stopped(
    root: DiskPath,
    open_database: OpenDatabase,
) -> Result<(Arc<Placement>, StoppedDirectory)> {
    let Stored { membership, .. } = root.join(MACHINE_FILE).read_json(FORMAT).await?;
    let not_joined = || format!("the machine of {} has not joined a cluster", root.path.display());
    let placement = membership.ok_or_else(|| Error::InvalidInput(not_joined().into()))?.placement;
    placement.validate().map_err(Error::storage)?;

    let raft = root.path.join("raft");
    let open = move |_: &dyn Disk| StoppedDirectory::open(&raft, open_database);
    Ok((placement, root.runtime.with_disk(open).await??))
}
