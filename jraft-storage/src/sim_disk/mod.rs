//! A simulated disk: it keeps apart what was written and what is durable, fails as told, and crashes at any instant.
//!
//! A [`SimDisk`] is the disk of one machine, in memory. It uses no operating system and no clock, and all random
//! choices come from seeds: the same calls give the same bytes. Its [`Disk`](crate::Disk) side is for the process that
//! runs on the machine: a crash ends all handles and open files of that process, and returns the handle for the next
//! one. The other methods are for the simulator, and work through any handle, even that of a dead process.
//!
//! What it keeps: a write is readable at once, and durable after `sync_data` of the file. That does not make the name
//! of the file durable; `sync_dir` of its directory does. A crash that takes the power undoes what is not durable: all
//! of it, or any part, in sectors of 512 bytes. There is no order between files, nor among the writes to one file.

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
mod rest;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

pub use crash::Crash;
pub use faults::{Hook, ReadFault, HookAction, When};
pub use file::SECTOR;
pub use op::Op;

use faults::{Faults, dead_process_error, injected_error};
use image::Image;

/// A simulated disk: see the module.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    epoch: u64,
}

struct State {
    image: Image,
    faults: Faults,
    /// The process that holds each lock, by its epoch; the locks of a dead process are gone.
    locked: BTreeMap<PathBuf, u64>,
    /// How many processes died.
    epoch: u64,
    dead_process_ops: u64,
    recorded: Option<Vec<Op>>,
    last_unique_id: u64,
}

impl SimDisk {
    /// An empty disk. `seed` tells which numbers [`Disk::unique`](crate::Disk::unique) returns.
    pub fn new(seed: u64) -> Self {
        Self::from_parts(Image::default(), seed, None, 0)
    }

    fn from_parts(image: Image, last_unique_id: u64, recorded: Option<Vec<Op>>, epoch: u64) -> Self {
        let faults = Faults::default();
        let locked = BTreeMap::new();
        let state = State { image, faults, locked, epoch, dead_process_ops: 0, recorded, last_unique_id };
        Self { state: Arc::new(Mutex::new(state)), epoch }
    }

    /// Ends the process that uses the disk, and returns the handle for the next one.
    ///
    /// May be called at any instant, also by a hook inside a call. Hook, read fault and capacity stay; what was told by
    /// [`fail`](Self::fail) and [`lose_next_sync`](Self::lose_next_sync) is forgotten.
    pub fn crash(&self, crash: Crash) -> Self {
        self.state.lock().crash(crash);
        self.boot()
    }

    /// A handle for the process that runs now: after a crash, the one that [`crash`](Self::crash) returned.
    pub fn boot(&self) -> Self {
        let epoch = self.state.lock().epoch;
        Self { state: Arc::clone(&self.state), epoch }
    }

    /// A disk with the same content, durable or not, that shares nothing: no hook, no fault, no lock, no open file.
    pub fn fork(&self) -> Self {
        let state = self.state.lock();
        let mut image = state.image.clone();
        image.crash(Crash::Kill); // no file of the copy is open
        let recorded = state.recorded.as_ref().map(|_| Vec::new());
        Self::from_parts(image, state.last_unique_id, recorded, state.epoch)
    }

    /// The number of the last call that changed something, 0 if there was none. Numbers rise by one, through crashes
    /// too; syncs have one, refused calls have none.
    pub fn last_op(&self) -> u64 {
        self.state.lock().image.last_op
    }

    /// The smallest number of a call that changed something in `dir` or below, and that a power loss could undo now:
    /// a write or a length that was not synced, a name, or a directory's own name; `u64::MAX` if there is none. Calls up
    /// to `n` are durable there if this is above `n`. Cheap.
    pub fn unsynced_floor(&self, dir: &Path) -> u64 {
        self.state.lock().image.floor(dir).unwrap_or(u64::MAX)
    }

    /// The same, of those files and names in `dir` and below that count. Looks at each file.
    pub fn unsynced_floor_of(&self, dir: &Path, filter: impl Fn(&Path) -> bool) -> u64 {
        self.state.lock().image.floor_of(dir, &filter).unwrap_or(u64::MAX)
    }

    /// How many calls that would have changed something came from dead processes. They were refused.
    pub fn dead_process_ops(&self) -> u64 {
        self.state.lock().dead_process_ops
    }

    /// From now on remembers all changing calls that were not refused.
    pub fn record(&self) {
        self.state.lock().recorded.get_or_insert_default();
    }

    /// The calls remembered so far, oldest first.
    pub fn ops(&self) -> Vec<Op> {
        self.state.lock().recorded.clone().unwrap_or_default()
    }

    /// Asks `hook` before and after each changing call of a living process. A hook that holds a handle of this disk
    /// keeps it alive: take it out again.
    pub fn set_hook(&self, hook: Option<Hook>) {
        let old = std::mem::replace(&mut self.state.lock().faults.hook, hook);
        drop(old); // without the lock: it may own open files of this disk
    }

    /// Asks `fault` before each read of a living process.
    pub fn set_read_fault(&self, fault: Option<ReadFault>) {
        let old = std::mem::replace(&mut self.state.lock().faults.read, fault);
        drop(old); // as above
    }

    /// How many bytes all files together may have; a removed file counts until its removal is durable. A write beyond
    /// it writes what fits; it, or a new length beyond it, fails with [`io::ErrorKind::StorageFull`].
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().image.capacity = bytes;
    }

    /// Fails the `n`-th call from now on, counted from 0, that `kind` names, and every call behind it.
    pub fn fail(&self, n: usize, kind: fn(&Op) -> bool) {
        self.state.lock().faults.fail(n, kind);
    }

    /// The next sync of a file fails as with [`HookAction::FailAndDropPages`].
    pub fn lose_next_sync(&self) {
        self.state.lock().faults.lose_sync = true;
    }

    /// Runs a changing call, unless its process is dead or it is told to fail.
    fn change<T>(
        &self,
        op: Op,
        run: impl FnOnce(&mut Image, HookAction) -> io::Result<T>,
    ) -> io::Result<T> {
        let (scheduled, hook) = self.state.lock().admit(self.epoch, &op)?;
        let run_hook = |when| hook.as_ref().map_or(HookAction::Proceed, |hook| hook(&op, when)).for_op(&op, when);
        let action = scheduled.unwrap_or_else(|| run_hook(When::Before));
        let result = self.lock_for(action)?.run(&op, action, run);
        // If several faults apply, the caller gets the error of the last one.
        drop(self.lock_for(run_hook(When::After))?);
        result
    }

    /// The state, if the process is still alive after a hook, and the call goes on.
    fn lock_for(&self, action: HookAction) -> io::Result<parking_lot::MutexGuard<'_, State>> {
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

    /// The state, for a call that changes nothing.
    fn lock_if_alive(&self) -> io::Result<parking_lot::MutexGuard<'_, State>> {
        self.lock_for(HookAction::Proceed)
    }
}

impl State {
    fn crash(&mut self, crash: Crash) {
        self.epoch += 1;
        self.locked.clear();
        self.faults.crash();
        self.image.crash(crash);
    }

    /// Admits a changing call of a living process. Returns the fault that was ordered for it, and the hook to ask.
    fn admit(&mut self, epoch: u64, op: &Op) -> io::Result<(Option<HookAction>, Option<Hook>)> {
        if epoch != self.epoch {
            self.dead_process_ops += 1;
            return Err(dead_process_error());
        }
        Ok((self.faults.next_action(op), self.faults.hook.clone()))
    }

    fn run<T>(
        &mut self,
        op: &Op,
        action: HookAction,
        run: impl FnOnce(&mut Image, HookAction) -> io::Result<T>,
    ) -> io::Result<T> {
        self.image.last_op += 1;
        if let Some(recorded) = &mut self.recorded {
            recorded.push(op.clone());
        }
        run(&mut self.image, action)
    }
}

#[cfg(test)]
mod tests;
