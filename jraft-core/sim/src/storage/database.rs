//! The database of a simulated member. It provides only what the library may assume: a crash
//! loses any suffix of the transactions that were not synced, independently of the log.

use std::collections::VecDeque;
use std::sync::Arc;

use jraft_core::sim::{PendingSync, Position};
use parking_lot::Mutex;

use crate::executor::{Executor, ProcessId};
use crate::rng::SimRng;

/// The text in the error of a node that refuses to start with a mismatched database.
const REFUSAL: &str = "Nothing was deleted";

/// What a database holds after a transaction. The default is an empty database.
#[derive(Clone, Debug, Default)]
pub struct Contents<S> {
    /// The stored position.
    pub position: Position,
    /// The application's rows.
    pub state: S,
}

/// A database that stores states of type `S`. It outlives processes, and clones share it.
#[derive(Clone)]
pub struct SimDatabase<S>(Arc<Mutex<Storage<S>>>);

struct Storage<S> {
    durable: Contents<S>,
    /// The result of each later transaction, oldest first.
    unsynced: VecDeque<Contents<S>>,
    /// The number of transactions that have become durable.
    synced_count: usize,
    /// The durable contents before each sync, oldest first.
    stale_copies: Vec<Contents<S>>,
    /// The contents that match the data directory, if the current ones may not.
    remedy: Option<Contents<S>>,
    /// The contents of the volume that is not mounted, until anything is written in its place.
    unmounted: Option<Volume<S>>,
    rng: SimRng,
}

/// The part of a [`Storage`] that is hidden while its volume is not mounted.
struct Volume<S> {
    durable: Contents<S>,
    unsynced: VecDeque<Contents<S>>,
}

impl<S: Clone + Default> SimDatabase<S> {
    /// Creates an empty database. `seed` and `name` determine what crashes lose.
    pub fn new(seed: u64, name: &str) -> Self {
        Self(Arc::new(Mutex::new(Storage {
            durable: Contents::default(),
            unsynced: VecDeque::new(),
            synced_count: 0,
            stale_copies: Vec::new(),
            remedy: None,
            unmounted: None,
            rng: SimRng::new(seed, name),
        })))
    }

    /// Returns the contents that any crash preserves.
    pub fn durable(&self) -> Contents<S> {
        self.0.lock().durable.clone()
    }

    /// Opens the database for a process.
    pub fn connect(&self, executor: &Arc<Executor>, pid: ProcessId) -> Connection<S> {
        Connection { database: self.clone(), executor: Arc::clone(executor), pid }
    }

    /// Replaces the contents with a copy that is `age` syncs old, or with an empty database if
    /// there is no such copy.
    pub fn revert(&self, age: u64) {
        let mut storage = self.0.lock();
        let index = (storage.stale_copies.len() as u64).checked_sub(age);
        let copy = index.and_then(|index| storage.stale_copies.get(index as usize)).cloned();
        storage.replace(copy.unwrap_or_default());
    }

    /// Hides the contents until [`Self::remount`], as if the database's volume were not mounted.
    pub fn unmount(&self) {
        let mut storage = self.0.lock();
        let volume =
            Volume { durable: storage.durable.clone(), unsynced: storage.unsynced.clone() };
        storage.replace(Contents::default());
        storage.unmounted = Some(volume);
    }

    /// Returns whether [`Self::remount`] would restore the contents.
    pub fn is_unmounted(&self) -> bool {
        self.0.lock().unmounted.is_some()
    }

    /// Undoes [`Self::unmount`], unless the member has written a new database meanwhile.
    pub fn remount(&self) {
        let mut storage = self.0.lock();
        if let Some(volume) = storage.unmounted.take() {
            storage.durable = volume.durable;
            storage.unsynced = volume.unsynced;
        }
    }

    /// Replaces the contents with those of another database. If the node then refuses to start, the
    /// operator undoes that.
    pub fn swap_in(&self, contents: Contents<S>) {
        let mut storage = self.0.lock();
        if storage.remedy.is_none() {
            storage.remedy = Some(storage.durable.clone());
        }
        storage.replace(contents);
    }

    /// Records that the data directory was replaced by one that needs `matching`. In half of the
    /// cases, the operator forgets the database until the node refuses to start.
    pub fn on_directory_replaced(&self, matching: Contents<S>) {
        let mut storage = self.0.lock();
        storage.remedy = Some(matching.clone());
        if storage.rng.chance(500) {
            storage.replace(matching);
        }
    }

    /// Installs the contents that the replaced data directory needs, without waiting for a refusal.
    pub fn match_directory(&self) {
        let mut storage = self.0.lock();
        if let Some(matching) = storage.remedy.take() {
            storage.replace(matching);
        }
    }

    /// Records that the node has accepted the database.
    pub fn on_started(&self) {
        self.0.lock().remedy = None;
    }

    /// Returns whether the start error `reason` is an expected refusal. If so, installs the
    /// contents with which the next start must succeed.
    pub fn resolve_refusal(&self, reason: &str) -> bool {
        if !reason.contains(REFUSAL) {
            return false;
        }
        let mut storage = self.0.lock();
        let Some(matching) = storage.remedy.take() else { return false };
        storage.replace(matching);
        true
    }
}

impl<S: Clone> Storage<S> {
    fn replace(&mut self, contents: Contents<S>) {
        self.durable = contents;
        self.unmounted = None;
        self.stale_copies.clear();
        self.truncate(0);
    }

    /// Keeps the first `count` unsynced transactions, and returns the resulting contents.
    fn truncate(&mut self, count: usize) -> Contents<S> {
        self.unsynced.truncate(count);
        self.unsynced.back().unwrap_or(&self.durable).clone()
    }

    /// Persists the first `count` transactions of all time.
    fn sync(&mut self, count: usize) {
        let count = count.saturating_sub(self.synced_count).min(self.unsynced.len());
        self.synced_count += count;
        if let Some(contents) = self.unsynced.drain(..count).next_back() {
            self.stale_copies.push(std::mem::replace(&mut self.durable, contents));
        }
    }
}

/// The access of one process to a database. Writes have no effect once the process has crashed.
#[derive(Clone)]
pub struct Connection<S> {
    database: SimDatabase<S>,
    executor: Arc<Executor>,
    pid: ProcessId,
}

impl<S: Clone + Default + Send + 'static> Connection<S> {
    fn write(&self, change: impl FnOnce(&mut Storage<S>)) {
        if self.executor.is_alive(self.pid) {
            change(&mut self.database.0.lock());
        }
    }

    /// Loses a random suffix of the unsynced transactions. Returns the contents, and whether
    /// anything was lost. The remaining transactions are still not synced.
    pub fn recover(&self) -> (Contents<S>, bool) {
        let mut storage = self.database.0.lock();
        let count = storage.unsynced.len();
        let any = storage.rng.index(count + 1);
        // Losing only the last transaction interrupts a snapshot load, if there was one.
        let kept = storage.rng.choose(&[0, any, any, count.saturating_sub(1), count]);
        (storage.truncate(kept), kept < count)
    }

    /// Loses the transactions after the last one that stored `position`. Returns `None` if no crash
    /// can lead to that position.
    pub fn recover_at(&self, position: Position) -> Option<Contents<S>> {
        let mut storage = self.database.0.lock();
        let last = storage.unsynced.iter().rposition(|contents| contents.position == position);
        let contents = storage.truncate(last.map_or(0, |last| last + 1));
        (contents.position == position).then_some(contents)
    }

    /// Returns the position that any crash preserves.
    pub fn durable_position(&self) -> Position {
        self.database.0.lock().durable.position
    }

    /// Commits a transaction without syncing it.
    pub fn commit(&self, position: Position, state: S) {
        self.write(|storage| {
            storage.unmounted = None;
            storage.unsynced.push_back(Contents { position, state });
        });
    }

    /// Deletes the position and all rows, which is the first transaction of a snapshot load.
    pub fn clear(&self) {
        self.commit(Position::NONE, S::default());
    }

    /// Returns a closure that persists the transactions so far, and no later one.
    pub fn sync(&self) -> PendingSync {
        let storage = self.database.0.lock();
        let connection = self.clone();
        let count = storage.synced_count + storage.unsynced.len();
        Box::new(move || {
            connection.write(|storage| storage.sync(count));
            Ok(())
        })
    }
}
