//! An in-memory disk for deterministic simulation, with fault injection and crashes.
//!
//! A [`SimDisk`] is the disk of one machine. It uses no clock or system call, and derives all
//! random choices from seeds. The simulated process uses it through the [`Disk`](crate::Disk)
//! trait. A crash invalidates that process's handles and open files. The methods defined on
//! `SimDisk` itself are for the simulator, and work on any handle, even an invalidated one.
//!
//! # Durability model
//!
//! A write is readable immediately, and durable after `sync_data` on the file. A file's name is
//! durable only after `sync_dir` on its directory. A power loss undoes any subset of the unsynced
//! changes, in sectors of 512 bytes. Unsynced writes are not ordered, even within one file.
//!
//! The tests `unsynced_writes_survive_kill_but_not_power_loss`,
//! `name_is_durable_after_directory_fsync` and `torn_write_keeps_any_subset_of_sectors` check this
//! model.

mod at_rest;
mod changes;
mod crash;
mod dirs;
mod faults;
mod file;
mod handles;
mod image;
mod op;
mod pages;
mod pending;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

pub use crash::Crash;
pub use faults::{Hook, HookAction, HookPhase, ReadFault};
pub use file::SECTOR;
pub use op::Op;

use faults::{Faults, dead_process_error, injected_error};
use image::Image;

/// A handle to a simulated disk that tracks which changes are durable. Clones share the disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// Identifies the process that owns this handle, by the number of crashes before that process
    /// started. The next crash invalidates the handle.
    epoch: u64,
}

impl std::fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimDisk").finish_non_exhaustive()
    }
}

struct State {
    /// The disk's files and directories.
    image: Image,
    faults: Faults,
    /// The epoch of the process that holds each lock. A crash releases all locks.
    locks: BTreeMap<PathBuf, u64>,
    /// Number of crashes so far, which identifies the running process.
    epoch: u64,
    rejected_ops_after_crash: u64,
    recorded_ops: Option<Vec<Op>>,
    last_unique_id: u64,
}

impl SimDisk {
    /// Creates an empty disk. `seed` determines the results of
    /// [`Disk::unique_id`](crate::Disk::unique_id).
    pub fn new(seed: u64) -> Self {
        Self::from_parts(Image::default(), seed, /* recorded_ops */ None, /* epoch */ 0)
    }

    fn from_parts(
        image: Image,
        last_unique_id: u64,
        recorded_ops: Option<Vec<Op>>,
        epoch: u64,
    ) -> Self {
        let faults = Faults::default();
        let locks = BTreeMap::new();
        let state = State {
            image,
            faults,
            locks,
            epoch,
            rejected_ops_after_crash: 0,
            recorded_ops,
            last_unique_id,
        };
        Self { state: Arc::new(Mutex::new(state)), epoch }
    }

    /// Crashes the running process and returns a handle for the next one.
    ///
    /// Can be called at any time, including from a [hook](Self::set_hook). The hook, the read fault
    /// and the capacity limit remain set. Faults scheduled by [`fail_after`](Self::fail_after) and
    /// [`fail_next_sync_and_drop_pages`](Self::fail_next_sync_and_drop_pages) are cleared.
    pub fn crash(&self, crash: Crash) -> Self {
        self.state.lock().crash(crash);
        self.current_handle()
    }

    /// Returns a handle for the current process, that is, the one started after the latest crash.
    /// Works even if `self` was invalidated by a crash.
    pub fn current_handle(&self) -> Self {
        let epoch = self.state.lock().epoch;
        Self { state: Arc::clone(&self.state), epoch }
    }

    /// Returns an independent copy with the same durable and unsynced content, but no hook, faults,
    /// locks or open files.
    pub fn fork(&self) -> Self {
        let state = self.state.lock();
        let mut image = state.image.clone();
        image.crash(Crash::Kill); // Closes the copy's files.
        let recorded_ops = state.recorded_ops.as_ref().map(|_| Vec::new());
        Self::from_parts(image, state.last_unique_id, recorded_ops, state.epoch)
    }

    /// Returns a copy of the disk after a power loss. `survives` is called once per unsynced
    /// change, always in the same order, and decides whether that change is kept.
    #[cfg(test)]
    pub(crate) fn fork_after_power_loss(&self, survives: &mut dyn FnMut() -> bool) -> Self {
        let copy = self.fork();
        copy.state.lock().image.power_loss(survives);
        copy
    }

    /// Makes all files copy-on-write, except for later ones that disable it.
    #[cfg(test)]
    pub(crate) fn convert_to_btrfs(&self) {
        self.state.lock().faults.is_btrfs = true;
    }

    /// Returns the sequence number of the last mutating operation, or 0 if there was none.
    ///
    /// Operations are numbered consecutively, and a crash does not reset the numbering. Syncs are
    /// counted; rejected operations are not.
    pub fn last_op_number(&self) -> u64 {
        self.state.lock().image.last_op_number
    }

    /// Returns the number of the oldest operation under `dir` that a power loss could undo, or
    /// `u64::MAX` if there is none.
    ///
    /// All operations under `dir` with lower numbers are durable. This covers writes, lengths, file
    /// names and directory names. This method is cheap enough to call after every simulation step.
    pub fn oldest_unsynced_op_under(&self, dir: &Path) -> u64 {
        self.state.lock().image.oldest_unsynced_op(dir).unwrap_or(u64::MAX)
    }

    /// Like [`oldest_unsynced_op_under`](Self::oldest_unsynced_op_under), but considers only
    /// the files that match `filter`. Takes time linear in the number of files.
    pub fn oldest_unsynced_op_matching(&self, dir: &Path, filter: impl Fn(&Path) -> bool) -> u64 {
        self.state.lock().image.oldest_unsynced_op_matching(dir, &filter).unwrap_or(u64::MAX)
    }

    /// Returns how many mutating operations were rejected because their process had crashed.
    pub fn rejected_ops_after_crash(&self) -> u64 {
        self.state.lock().rejected_ops_after_crash
    }

    /// Starts recording the mutating operations that are not rejected.
    pub fn start_recording(&self) {
        self.state.lock().recorded_ops.get_or_insert_default();
    }

    /// Returns the recorded operations, oldest first.
    pub fn ops(&self) -> Vec<Op> {
        self.state.lock().recorded_ops.clone().unwrap_or_default()
    }

    /// Sets the hook that runs before and after each mutating operation of the running process.
    ///
    /// A hook that captures a handle to this disk forms a reference cycle; clear it when done.
    pub fn set_hook(&self, hook: Option<Hook>) {
        let old_hook = std::mem::replace(&mut self.state.lock().faults.hook, hook);
        // Drop it after unlocking, because the hook may own open files of this disk.
        drop(old_hook);
    }

    /// Sets the callback that runs before each read of the running process.
    pub fn set_read_fault(&self, fault: Option<ReadFault>) {
        let old_fault = std::mem::replace(&mut self.state.lock().faults.read, fault);
        drop(old_fault); // Drop it after unlocking, as in `set_hook`.
    }

    /// Limits the total size of all files, in bytes.
    ///
    /// A removed file counts until its removal is durable. A write or `set_len` beyond the limit
    /// fails with [`io::ErrorKind::StorageFull`]. Such a write first stores the bytes that fit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().image.capacity = bytes;
    }

    /// Sets the sizes of the files that do not use this disk's API, such as those of a database.
    /// They have no content, and only count as used space.
    pub fn set_external_files(&self, sizes: BTreeMap<PathBuf, u64>) {
        self.state.lock().image.external_files = sizes;
    }

    /// Lets `count` more operations that match `filter` succeed. Then fails the next matching
    /// operation, and every operation after it.
    pub fn fail_after(&self, count: usize, filter: fn(&Op) -> bool) {
        self.state.lock().faults.fail_after(count, filter);
    }

    /// Makes the next file sync fail and lose the unsynced writes, as with
    /// [`HookAction::FailAndDropPages`].
    pub fn fail_next_sync_and_drop_pages(&self) {
        self.state.lock().faults.drop_pages_on_next_sync = true;
    }

    /// Runs a mutating operation, subject to crashes and injected faults.
    fn run_mutating_op<T>(
        &self,
        op: Op,
        run: impl FnOnce(&mut Image, HookAction) -> io::Result<T>,
    ) -> io::Result<T> {
        let (scheduled, hook) = self.state.lock().admit(self.epoch, &op)?;
        // If the hook returns a fault that does not apply to this operation, `for_op` replaces it
        // with a plain error. For example, a short write does not apply to a sync.
        let run_hook = |phase| {
            hook.as_ref().map_or(HookAction::Proceed, |hook| hook(&op, phase)).for_op(&op, phase)
        };
        let action = scheduled.unwrap_or_else(|| run_hook(HookPhase::Before));
        let result = self.lock_and_apply(action)?.run(&op, action, run);
        // If the hook fails the operation or kills the process at this point, that error replaces
        // `result`, even if `result` is an error too.
        drop(self.lock_and_apply(run_hook(HookPhase::After))?);
        result
    }

    /// Locks the state and applies `action`. Fails if the process is dead or `action` is a failure.
    fn lock_and_apply(&self, action: HookAction) -> io::Result<parking_lot::MutexGuard<'_, State>> {
        let mut state = self.state.lock();
        if state.epoch == self.epoch && action == HookAction::Kill {
            state.crash(Crash::Kill);
        }
        match action {
            _ if state.epoch != self.epoch => Err(dead_process_error()),
            HookAction::Fail(kind) => Err(injected_error(kind)),
            _ => Ok(state),
        }
    }

    /// Locks the state for a read-only operation. Fails if the process is dead.
    fn lock_if_alive(&self) -> io::Result<parking_lot::MutexGuard<'_, State>> {
        self.lock_and_apply(HookAction::Proceed)
    }
}

impl State {
    fn crash(&mut self, crash: Crash) {
        self.epoch += 1;
        self.locks.clear();
        self.faults.clear_after_crash();
        self.image.crash(crash);
    }

    /// Rejects an operation from a crashed process. Otherwise returns the fault that is scheduled
    /// for the operation, if any, and the current hook.
    fn admit(&mut self, epoch: u64, op: &Op) -> io::Result<(Option<HookAction>, Option<Hook>)> {
        if epoch != self.epoch {
            self.rejected_ops_after_crash += 1;
            return Err(dead_process_error());
        }
        Ok((self.faults.next_action(op), self.faults.hook.clone()))
    }

    /// Numbers and records `op`, then performs it by calling `run`.
    fn run<T>(
        &mut self,
        op: &Op,
        action: HookAction,
        run: impl FnOnce(&mut Image, HookAction) -> io::Result<T>,
    ) -> io::Result<T> {
        self.image.last_op_number += 1;
        if let Some(recorded_ops) = &mut self.recorded_ops {
            recorded_ops.push(op.clone());
        }
        run(&mut self.image, action)
    }
}

#[cfg(test)]
mod tests;
