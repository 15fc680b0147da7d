//! Monitors the disk of some databases, and decides who may use its space.
//!
//! The disk keeps a *reserve*, `min_free_disk_bytes`. With less free space it is *low*, and
//! commands may be rejected (`jraft_consensus::health::low_space`). Transfers must not cause that:
//!
//! 1. A spill file or a downloaded copy is written only if all of it fits above the reserve.
//! 2. Transfers may use a quarter of the reserve before the disk counts as low, because the space
//!    that they hold returns. This lasts for a while after their end, until the store has noticed.
//! 3. Once half of that is used, the backups are ended, which frees their space.
//! 4. They are also ended if a repair could spill without them. Its view would otherwise grow until
//!    commands are rejected, and by then it would no longer fit.

use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_consensus::event::{DiskUser, Event};
use jraft_spi::env::{Env, SpawnTarget};
use jraft_spi::{LogIndex, RaftError, RuntimeOptions, Status};
use jraft_storage::{DatabaseDir, Disk};

use super::databases::is_transient_error;
use crate::node::NodeImpl;
use crate::state_machine::can_retry;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use crate::worker::snapshot::spill::{Claim, DatabaseDisk, SpillFile};

/// How often the free space is measured.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The stores are maintained, and their size is measured, once per this many checks.
const CHECKS_PER_MAINTENANCE: u64 = 20;
/// The number of checks within which a store releases the space that a transfer has held.
const CHECKS_TO_RELEASE: u64 = 100;

/// The state that the groups with the same database directory share.
pub(super) struct Directory {
    pub(super) files: DatabaseDir,
    pub(super) options: RuntimeOptions,
    pub(super) shared_values: Mutex<Vec<Weak<dyn Any + Send + Sync>>>,
    /// Measures the space. If it is simulated, the real sizes of the stores are ignored, because
    /// they depend on the timing of their threads.
    disk: Arc<dyn Disk>,
    is_low_on_space: AtomicBool,
    reusable_bytes: AtomicU64,
    claims: Mutex<Vec<Weak<AtomicU64>>>,
    /// The smallest claim of a repair that has not fitted since the last check, or `u64::MAX`.
    requested_bytes: AtomicU64,
    /// Each transfer that holds space has a clone.
    transfers: Arc<()>,
    /// For how many more checks the space of a transfer that has ended may still be held.
    checks_to_release: AtomicU64,
    /// The running nodes. `None` while the monitor task is not running.
    monitored: Mutex<Option<Vec<Monitored>>>,
}

/// The calls that the monitor makes to the store of one group.
pub(crate) struct MonitoredStore {
    /// Runs on the FSM worker.
    pub(crate) maintain: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
    pub(crate) size: Box<dyn Fn() -> Option<u64> + Send + Sync>,
}

#[derive(Clone)]
struct Monitored {
    node: Weak<NodeImpl>,
    store: Arc<MonitoredStore>,
}

/// The state of the disk of a [`Location`](super::databases::Location).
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

impl Directory {
    pub(super) fn new(path: PathBuf, options: RuntimeOptions, disk: Arc<dyn Disk>) -> Arc<Self> {
        Arc::new(Self {
            files: DatabaseDir(path),
            options,
            shared_values: Mutex::default(),
            disk,
            is_low_on_space: AtomicBool::new(false),
            reusable_bytes: AtomicU64::new(0),
            claims: Mutex::default(),
            requested_bytes: AtomicU64::new(u64::MAX),
            transfers: Arc::default(),
            checks_to_release: AtomicU64::new(0),
            monitored: Mutex::default(),
        })
    }

    pub(super) fn set_reusable_bytes(&self, bytes: u64) {
        if self.disk.is_real() {
            self.reusable_bytes.store(bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn disk_space(&self) -> io::Result<DiskSpace> {
        let space = self.disk.space(&self.files.0)?;
        let free_bytes = space.free_bytes;
        let reserve = space.reserve_bytes(self.options.min_free_disk_bytes);
        // The other half is for the log, which cannot use the space within a database.
        let min_free_bytes = reserve - self.reusable_bytes.load(Ordering::Relaxed).min(reserve / 2);
        let is_low = if self.is_low_on_space.load(Ordering::Relaxed) {
            // The margin keeps the state from changing with every small write.
            free_bytes < min_free_bytes + (min_free_bytes / 32).min(4 << 20)
        } else if self.has_transfer() || self.checks_to_release.load(Ordering::Relaxed) > 0 {
            free_bytes + reserve / 4 < min_free_bytes
        } else {
            free_bytes < min_free_bytes
        };
        Ok(DiskSpace { free_bytes, min_free_bytes, is_low })
    }

    fn has_transfer(&self) -> bool {
        Arc::strong_count(&self.transfers) > 1
    }

    /// Returns the space that transfers may fill. The margin is for the clients meanwhile.
    fn spare_bytes(&self) -> u64 {
        let Ok(space) = self.disk_space() else { return 0 };
        let margin = (space.min_free_bytes / 8).max(8 << 20);
        space.free_bytes.saturating_sub(space.min_free_bytes.saturating_add(margin))
    }

    /// Until `node` stops, reports the state of the disk to it, and maintains and measures `store`.
    pub(super) fn monitor(self: &Arc<Self>, node: &Arc<NodeImpl>, store: MonitoredStore) {
        if let Some(snapshots) = &node.storage.snapshots {
            snapshots.database_disk.get_or_init(|| Arc::clone(self) as _);
        }
        let mut monitored = self.monitored.lock();
        node.inbox.send(Event::LowSpace(
            DiskUser::Database,
            self.is_low_on_space.load(Ordering::Relaxed),
        ));
        if monitored.is_none() {
            let task = Box::pin(Arc::clone(self).run_monitor(node.env.clone()));
            node.env.spawn.spawn("disk monitor", &SpawnTarget::Pool, task);
        }
        let added = Monitored { node: Arc::downgrade(node), store: store.into() };
        monitored.get_or_insert_default().push(added.clone());
        drop(monitored);

        // A transfer may start before the next maintenance.
        let directory = Arc::clone(self);
        let measure = Box::pin(async move { directory.measure(&added) });
        node.env.spawn.spawn("disk monitor", &SpawnTarget::Pool, measure);
    }

    /// Measures the free space, notifies the nodes if it has crossed the limit, and ends the
    /// transfers that must release their space.
    pub(super) fn check_space(&self) -> io::Result<DiskSpace> {
        let space = self.disk_space()?;
        // Some file systems cannot preallocate. The limit works without the ballast.
        drop(self.files.adjust_ballast(space.free_bytes, space.min_free_bytes));
        let monitored = self.monitored.lock();
        let nodes = || monitored.iter().flatten().filter_map(Monitored::running_node);
        let was_low = self.is_low_on_space.swap(space.is_low, Ordering::Relaxed);
        if was_low != space.is_low {
            nodes().for_each(|node| {
                node.inbox.send(Event::LowSpace(DiskUser::Database, space.is_low))
            });
        }
        if self.has_transfer() && space.free_bytes < space.min_free_bytes / 8 * 7 {
            for snapshots in nodes().filter_map(|node| node.storage.snapshots.clone()) {
                // Ending a backup does not help a disk that was low without it.
                if was_low {
                    snapshots.saves.on_low_space(space.free_bytes);
                } else {
                    snapshots.saves.end_backups();
                }
            }
        }
        Ok(space)
    }

    fn end_backups_if_repair_needs_space(&self) {
        let requested_bytes = self.requested_bytes.swap(u64::MAX, Ordering::Relaxed);
        if requested_bytes == u64::MAX {
            return;
        }
        let monitored = self.monitored.lock().clone().unwrap_or_default();
        let nodes = monitored.iter().filter_map(Monitored::running_node);
        let workers: Vec<_> = nodes.filter_map(|node| node.storage.snapshots.clone()).collect();
        let spilled_bytes: u64 =
            workers.iter().map(|worker| worker.saves.spilled_backup_bytes()).sum();
        if spilled_bytes > 0 && requested_bytes <= claimable(self.spare_bytes() + spilled_bytes) {
            workers.iter().for_each(|worker| worker.saves.end_backups());
        }
    }

    async fn run_monitor(self: Arc<Self>, env: Env) {
        for check in 0_u64.. {
            // A check can create the ballast, so none may follow the shutdown of the last node.
            if !self.has_running_node() && self.retain_running().is_none() {
                return;
            }

            let remaining = self.checks_to_release.load(Ordering::Relaxed).saturating_sub(1);
            let remaining = if self.has_transfer() { CHECKS_TO_RELEASE } else { remaining };
            self.checks_to_release.store(remaining, Ordering::Relaxed);
            let free_bytes = self.check_space().map_or(0, |space| space.free_bytes);
            self.end_backups_if_repair_needs_space();
            if check.is_multiple_of(CHECKS_PER_MAINTENANCE) {
                let Some(running) = self.retain_running() else { return };
                let used_bytes = self.files.used_bytes(&*self.disk);
                let reusable_bytes = self.reusable_bytes.load(Ordering::Relaxed);
                for monitored in running {
                    self.measure(&monitored);
                    monitored.publish_sizes(used_bytes, free_bytes, reusable_bytes);
                    monitored.schedule_maintenance();
                }
            }
            env.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Records the size of the database of one group.
    fn measure(&self, monitored: &Monitored) {
        let Some(node) = monitored.running_node() else { return };
        let reported = self.disk.is_real().then(&monitored.store.size).flatten();
        let bytes =
            reported.unwrap_or_else(|| self.files.used_bytes_of(&node.id.group, &*self.disk));
        if let Some(snapshots) = &node.storage.snapshots {
            *snapshots.database_bytes.lock() = Some(bytes);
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

impl DatabaseDisk for Directory {
    fn try_claim(&self, claim: &Claim) -> bool {
        let spare_bytes = self.spare_bytes();
        let mut claims = self.claims.lock();
        claims.retain(|other| other.strong_count() > 0);
        if claims.iter().any(|other| other.as_ptr() == Arc::as_ptr(claim)) {
            return true;
        }
        let all = claims.iter().filter_map(Weak::upgrade).chain([Arc::clone(claim)]);
        let bytes = all.map(|claim| claim.load(Ordering::Relaxed)).fold(0, u64::saturating_add);
        let fits = bytes <= claimable(spare_bytes);
        if fits {
            claims.push(Arc::downgrade(claim));
        }
        fits
    }

    fn request_space_for_repair(&self, bytes: u64) {
        self.requested_bytes.fetch_min(bytes, Ordering::Relaxed);
    }

    fn has_room(&self) -> bool {
        self.spare_bytes() > 0
    }

    fn fits_into(&self, dir: &Path, bytes: u64) -> bool {
        self.disk.space(dir).is_ok_and(|space| {
            space.free_bytes.saturating_sub(bytes)
                > space.reserve_bytes(self.options.min_free_disk_bytes)
        })
    }

    fn create_spill_file(&self) -> io::Result<Box<dyn SpillFile>> {
        Ok(Box::new(self.files.create_spill_file(&*self.disk)?))
    }

    fn track_transfer(&self) -> Arc<()> {
        Arc::clone(&self.transfers)
    }
}

/// Returns the part of the spare space that can be claimed. The rest is for the writes of the
/// clients meanwhile.
const fn claimable(spare_bytes: u64) -> u64 {
    spare_bytes - spare_bytes / 4
}

impl SpillFile for jraft_storage::SpillFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        Self::write_at(self, offset, bytes)
    }

    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        Self::read_exact_at(self, offset, buffer)
    }
}

impl Monitored {
    fn running_node(&self) -> Option<Arc<NodeImpl>> {
        self.node.upgrade().filter(|node| !node.view.role().has_stopped())
    }

    fn publish_sizes(&self, used_bytes: u64, free_bytes: u64, reusable_bytes: u64) {
        let Some(node) = self.running_node() else { return };
        let metrics = &node.storage.log.metrics;
        metrics.database_bytes.set(used_bytes);
        metrics.disk_free_bytes.set(free_bytes);
        metrics.reusable_bytes.set(reusable_bytes);
    }

    fn schedule_maintenance(self) {
        let Some(node) = self.running_node() else { return };
        let inbox = Arc::clone(&node.inbox);
        let maintain = move |wait_result: Result<(), Status>| {
            if wait_result.is_ok()
                && let Err(error) = (self.store.maintain)()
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
