//! The directories in which stores keep their databases. [`database_disk`](super::database_disk)
//! monitors their space.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use jraft_spi::{GroupId, RuntimeOptions};
use jraft_storage::{DatabaseDir, RealDisk};

use super::Runtime;
use super::database_disk::{Directory, DiskSpace, MonitoredStore};
use super::directories::DirPath;
use crate::node::Node;
use crate::sync::Mutex;

/// Where a [`Store`](crate::store::Store) keeps the data of one group. Cloning is cheap.
#[derive(Clone)]
pub struct Location {
    directory: Arc<Directory>,
    group: GroupId,
}

/// The database directories of a runtime, by their resolved paths.
pub(super) type Databases = Mutex<BTreeMap<PathBuf, Arc<Directory>>>;

/// Returns whether a system call can succeed later without a repair: `EMFILE`, `ENFILE`, `ENOMEM`,
/// `EINTR`, or their equivalents on Windows.
///
/// A [`Store`](crate::store::Store) should retry such a call, unless it is an fsync: a second fsync
/// can succeed although data was lost. An error that wraps another is not transient.
pub fn is_transient_error(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::OutOfMemory | io::ErrorKind::Interrupted)
        || jraft_storage::platform::is_out_of_descriptors(error)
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
        let create = || Directory::new(path.given, self.inner().options.clone(), self.disk());
        let directory = Arc::clone(databases.entry(path.resolved).or_insert_with(create));
        Some(Location { directory, group })
    }
}

impl Location {
    /// Creates a location in the directory `root`, for testing a store without a node.
    pub fn new(root: impl Into<PathBuf>, group: GroupId) -> Self {
        let disk = Arc::new(RealDisk::new());
        Self { directory: Directory::new(root.into(), RuntimeOptions::default(), disk), group }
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

    /// Returns all groups that have a [directory](Self::dir) beside this one's, whatever their
    /// store, and whether or not they are running.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn groups(&self) -> io::Result<Vec<GroupId>> {
        self.directory.files.groups()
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

    /// Reports how much new data the files of a [shared](Self::shared) database have room for. It
    /// counts as free space, but half of `min_free_disk_bytes` must be outside the database.
    pub fn set_reusable_bytes(&self, bytes: u64) {
        self.directory.set_reusable_bytes(bytes);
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

    /// Creates the group's directory, and frees what space it can for opening the store.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        self.dir()?;
        self.directory.files.delete_destroyed()?;
        self.directory.files.delete_spill_files()?;
        self.directory.check_space().map(drop)
    }

    /// Until `node` stops, reports the state of the disk to it, and maintains and measures `store`.
    pub(crate) fn monitor(&self, node: &Node, store: MonitoredStore) {
        self.directory.monitor(node.inner(), store);
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} in {}", self.group, self.directory.files.0.display())
    }
}
