//! The directories in which stores keep their databases, and the task that monitors their disks.

use std::any::Any;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use jraft_consensus::event::Event;
use jraft_spi::env::{Env, SpawnTarget};
use jraft_spi::{GroupId, LogIndex, RaftError, RuntimeOptions, Status};
use jraft_storage::DatabaseDir;

use super::Runtime;
use super::directories::DirPath;
use crate::node::{Node, NodeImpl};
use crate::state_machine::can_retry;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// How often the free space is measured.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The stores are maintained, and their size is measured, once per this many checks.
const CHECKS_PER_MAINTENANCE: u64 = 20;
/// The system or the process has no file descriptor left. All Unix systems use these numbers.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// Where a [`Store`](crate::store::Store) keeps the data of one group. Cloning is cheap.
#[derive(Clone)]
pub struct Location {
    directory: Arc<Directory>,
    group: GroupId,
}

/// The database directories of a runtime, by their resolved paths.
pub(super) type Databases = Mutex<BTreeMap<PathBuf, Arc<Directory>>>;

/// The state that the groups with the same database directory share.
pub(super) struct Directory {
    files: DatabaseDir,
    options: RuntimeOptions,
    shared_values: Mutex<Vec<Weak<dyn Any + Send + Sync>>>,
    is_low_on_space: AtomicBool,
    reusable_bytes: AtomicU64,
    /// The running nodes. `None` while the monitor task is not running.
    monitored: Mutex<Option<Vec<Monitored>>>,
}

/// Runs the periodic maintenance of a store.
type Maintain = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

#[derive(Clone)]
struct Monitored {
    node: Weak<NodeImpl>,
    maintain: Maintain,
}

/// The state of the disk of a [`Location`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct DiskSpace {
    /// The bytes that an unprivileged process can still write.
    pub free_bytes: u64,
    /// The free space below which commands are rejected.
    pub min_free_bytes: u64,
    /// Whether commands are being rejected. A store should then release all the space that it can.
    pub is_low: bool,
}

/// Returns whether a system call can succeed later without a repair: `EMFILE`, `ENFILE`, `ENOMEM`
/// or `EINTR`.
///
/// A [`Store`](crate::store::Store) should retry such a call, unless it is an fsync: a second fsync
/// can succeed although data was lost. An error that wraps another is not transient.
pub fn is_transient_error(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::OutOfMemory | io::ErrorKind::Interrupted)
        || matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

impl Runtime {
    /// Returns the location of `group` in `database_dir`, or else in `data_dir`.
    pub(in crate::service) fn database_location(
        &self,
        database_dir: Option<PathBuf>,
        data_dir: Option<&std::path::Path>,
        group: GroupId,
    ) -> Option<Location> {
        let path = database_dir.or_else(|| Some(DatabaseDir::in_data_dir(data_dir?).0))?;
        let path = DirPath::new(path);
        let mut databases = self.inner().databases.lock();
        let create = || Directory::new(path.given, self.inner().options.clone());
        let directory = Arc::clone(databases.entry(path.resolved).or_insert_with(create));
        Some(Location { directory, group })
    }
}

impl Location {
    /// Creates a location in the directory `root`, for testing a store without a node.
    pub fn new(root: impl Into<PathBuf>, group: GroupId) -> Self {
        Self { directory: Directory::new(root.into(), RuntimeOptions::default()), group }
    }

    /// Returns the location of another group in the same directory.
    #[must_use]
    pub fn for_group(&self, group: GroupId) -> Self {
        Self { group, ..self.clone() }
    }

    /// Returns the name of the group.
    pub const fn group(&self) -> &GroupId {
        &self.group
    }

    /// Returns the directory for the group's files, and durably creates it if necessary. The
    /// library deletes it when the group is destroyed.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn dir(&self) -> io::Result<PathBuf> {
        self.directory.files.create_group(&self.group)
    }

    /// Returns whether the group's directory or the [shared](Self::shared) one has the file `name`.
    /// It creates nothing.
    pub fn has_file(&self, name: &str) -> bool {
        self.directory.files.has_file(&self.group, name)
    }

    /// Returns the option `database_cache_bytes`, which is for a [shared](Self::shared) database.
    pub fn cache_bytes(&self) -> u64 {
        self.directory.options.database_cache_bytes
    }

    /// Measures the free space of the disk.
    ///
    /// # Errors
    /// Fails if the directory does not exist.
    pub fn disk_space(&self) -> io::Result<DiskSpace> {
        self.directory.disk_space()
    }

    /// Reports how much deleted data the files of a [shared](Self::shared) database have room for
    /// again. It counts as free space, for up to half of `min_free_disk_bytes`.
    pub fn set_reusable_bytes(&self, bytes: u64) {
        self.directory.reusable_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the database of type `T` that all groups of the directory share. If no group holds
    /// it, calls `open` with an existing directory for its files. The previous value may still be
    /// in its destructor at that time.
    ///
    /// Only one type of store per directory may use this. It must delete the data of the
    /// [destroyed groups](Self::collect_destroyed).
    ///
    /// # Errors
    /// Fails if the directory cannot be created, or with the error of `open`.
    pub fn shared<T: Send + Sync + 'static>(
        &self,
        open: impl FnOnce(PathBuf) -> io::Result<T>,
    ) -> io::Result<Arc<T>> {
        // Only other groups that need the same database wait for this lock.
        let mut values = self.directory.shared_values.lock();
        values.retain(|value| value.strong_count() > 0);
        if let Some(value) = values.iter().find_map(|value| value.upgrade()?.downcast().ok()) {
            return Ok(value);
        }
        let value = Arc::new(open(self.directory.files.create_shared()?)?);
        values.push(Arc::<T>::downgrade(&value));
        Ok(value)
    }

    /// Calls `delete` for each destroyed group whose data a [shared](Self::shared) database may
    /// still hold. `delete` must be durable, because the group is then forgotten.
    ///
    /// Call this in `open`, `maintain` and `on_destroyed`, and never twice at the same time.
    ///
    /// # Errors
    /// Fails on an I/O error, or with the error of `delete`.
    pub fn collect_destroyed(
        &self,
        mut delete: impl FnMut(&GroupId) -> io::Result<()>,
    ) -> io::Result<()> {
        let files = &self.directory.files;
        for group in files.destroyed_groups()? {
            delete(&group)?;
            files.forget_destroyed(&group)?;
        }
        Ok(())
    }

    /// Deletes the group's directory, and records the group as destroyed. Its store must be closed.
    /// The library calls this; it is public for tests of a store.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn destroy(&self) -> io::Result<()> {
        self.directory.files.mark_destroyed(&self.group)?;
        self.directory.files.delete_destroyed()
    }

    pub(crate) fn is_low_on_space(&self) -> bool {
        self.directory.is_low_on_space.load(Ordering::Relaxed)
    }

    /// Creates the group's directory, and frees what space it can for opening the store.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        self.dir()?;
        self.directory.files.delete_destroyed()?;
        self.directory.check_space().map(drop)
    }

    /// Until `node` stops, reports the state of the disk to it, and periodically runs `maintain` on
    /// its FSM worker.
    pub(crate) fn monitor(&self, node: &Node, maintain: Maintain) {
        let directory = Arc::clone(&self.directory);
        let node = node.inner();
        let mut monitored = self.directory.monitored.lock();
        node.inbox.send(Event::LowSpace(self.is_low_on_space()));
        if monitored.is_none() {
            let task = Box::pin(directory.run_monitor(node.env.clone()));
            node.env.spawn.spawn("disk monitor", &SpawnTarget::Pool, task);
        }
        monitored.get_or_insert_default().push(Monitored { node: Arc::downgrade(node), maintain });
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} in {}", self.group, self.directory.files.0.display())
    }
}

impl Directory {
    fn new(path: PathBuf, options: RuntimeOptions) -> Arc<Self> {
        Arc::new(Self {
            files: DatabaseDir(path),
            options,
            shared_values: Mutex::default(),
            is_low_on_space: AtomicBool::new(false),
            reusable_bytes: AtomicU64::new(0),
            monitored: Mutex::default(),
        })
    }

    fn disk_space(&self) -> io::Result<DiskSpace> {
        let (free_bytes, total_bytes) = self.files.free_and_total_bytes()?;
        let configured = u64::try_from(self.options.min_free_disk_bytes);
        let limit = configured.unwrap_or_else(|_| (total_bytes / 4).min(1 << 30));
        // The other half is for the log, which cannot use the space within a database.
        let min_free_bytes = limit - self.reusable_bytes.load(Ordering::Relaxed).min(limit / 2);
        // The margin keeps the state from changing with every small write.
        let was_low = self.is_low_on_space.load(Ordering::Relaxed);
        let margin = if was_low { (min_free_bytes / 32).min(4 << 20) } else { 0 };
        // The space that an export holds becomes reusable. It gets less than that half, because
        // the store's buffered writes follow, and the disk must not be low afterwards.
        let is_held_by_export =
            || !was_low && free_bytes >= limit - limit / 4 && self.has_open_export();
        let is_low = free_bytes < min_free_bytes + margin && !is_held_by_export();
        Ok(DiskSpace { free_bytes, min_free_bytes, is_low })
    }

    fn has_open_export(&self) -> bool {
        let has_export = |node: Arc<NodeImpl>| {
            node.storage.snapshots.as_ref().is_some_and(|worker| worker.saves.has_open_export())
        };
        self.monitored.lock().iter().flatten().filter_map(Monitored::running_node).any(has_export)
    }

    /// Measures the free space, and notifies the nodes if it has crossed the limit.
    fn check_space(&self) -> io::Result<DiskSpace> {
        let space = self.disk_space()?;
        // Some file systems cannot preallocate. The limit works without the ballast.
        drop(self.files.adjust_ballast(space.free_bytes, space.min_free_bytes));
        let monitored = self.monitored.lock();
        let was_low = self.is_low_on_space.swap(space.is_low, Ordering::Relaxed);
        if was_low != space.is_low {
            for node in monitored.iter().flatten().filter_map(Monitored::running_node) {
                node.inbox.send(Event::LowSpace(space.is_low));
            }
        }
        if space.is_low {
            for node in monitored.iter().flatten().filter_map(Monitored::running_node) {
                if let Some(snapshots) = &node.storage.snapshots {
                    snapshots.saves.on_low_space(space.free_bytes);
                }
            }
        }
        Ok(space)
    }

    async fn run_monitor(self: Arc<Self>, env: Env) {
        for check in 0_u64.. {
            // A check can create the ballast, so none may follow the shutdown of the last node.
            if !self.has_running_node() && self.retain_running().is_none() {
                return;
            }

            let free_bytes = self.check_space().map_or(0, |space| space.free_bytes);
            if check.is_multiple_of(CHECKS_PER_MAINTENANCE) {
                let Some(running) = self.retain_running() else { return };
                let used_bytes = self.files.used_bytes();
                for store in running {
                    store.schedule_maintenance(used_bytes, free_bytes);
                }
            }
            env.sleep(CHECK_INTERVAL).await;
        }
    }

    fn has_running_node(&self) -> bool {
        let monitored = self.monitored.lock();
        monitored.iter().flatten().any(|store| store.running_node().is_some())
    }

    /// Forgets the nodes that have stopped. Returns the others, or `None` if the monitor must end.
    fn retain_running(&self) -> Option<Vec<Monitored>> {
        let mut monitored = self.monitored.lock();
        let stores = monitored.as_mut()?;
        stores.retain(|store| store.running_node().is_some());
        if stores.is_empty() {
            *monitored = None;
        }
        monitored.clone()
    }
}

impl Monitored {
    fn running_node(&self) -> Option<Arc<NodeImpl>> {
        self.node.upgrade().filter(|node| !node.view.role().has_stopped())
    }

    fn schedule_maintenance(self, used_bytes: u64, free_bytes: u64) {
        let Some(node) = self.running_node() else { return };
        node.storage.log.metrics.database_bytes.set(used_bytes);
        node.storage.log.metrics.disk_free_bytes.set(free_bytes);
        let inbox = Arc::clone(&node.inbox);
        let maintain = move |wait_result: Result<(), Status>| {
            if wait_result.is_ok()
                && let Err(error) = (self.maintain)()
                && !can_retry(&error)
                && !is_transient_error(&error)
            {
                let message = format!("the database has failed: {error}");
                inbox.send(Event::Failed(Status::new(RaftError::EIO, message)));
            }
        };
        node.when_applied(LogIndex::ZERO, node.read_limit(), Box::new(maintain));
    }
}
