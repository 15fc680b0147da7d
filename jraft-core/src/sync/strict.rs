//! Wrappers of `parking_lot` locks that panic instead of blocking in a simulation.
//!
//! A simulation is single-threaded, so contention means that a guard was held across an await or
//! that a lock was taken twice. Either can deadlock in production.
//!
//! The simulator marks its thread as *strict* ([`is_strict`]). On all other threads these locks
//! block as usual. This is necessary because Cargo's feature unification also enables the wrappers
//! for tests that use real threads.

use std::any::type_name;
use std::panic::Location;

use jraft_spi::sim::is_strict;
use parking_lot::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

/// A `parking_lot::Mutex` that panics on contention in a simulation.
#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    #[track_caller]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        assert_unlocked::<T>(self.0.is_locked());
        self.0.lock()
    }

    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock()
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

/// A `parking_lot::RwLock` that panics on contention in a simulation.
#[derive(Debug, Default)]
pub(crate) struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(parking_lot::RwLock::new(value))
    }

    pub(crate) fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.0.try_read()
    }

    /// Acquires a read lock. Also panics on a recursive read, which would deadlock if a writer
    /// arrived between the two reads.
    #[track_caller]
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
        assert_unlocked::<T>(self.0.is_locked());
        self.0.read()
    }

    #[track_caller]
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        assert_unlocked::<T>(self.0.is_locked());
        self.0.write()
    }
}

/// A `parking_lot::Condvar` that panics on a wait in a simulation.
#[derive(Debug, Default)]
pub(crate) struct Condvar(parking_lot::Condvar);

impl Condvar {
    pub(crate) const fn new() -> Self {
        Self(parking_lot::Condvar::new())
    }

    #[track_caller]
    pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        assert!(
            !is_strict(),
            "condvar wait at {} would deadlock the simulation",
            Location::caller()
        );
        self.0.wait(guard);
    }

    pub(crate) fn notify_all(&self) {
        self.0.notify_all();
    }
}

#[track_caller]
fn assert_unlocked<T>(is_locked: bool) {
    // The message includes the caller's location, because code that catches the panic with
    // `catch_unwind` receives only the message.
    assert!(
        !(is_locked && is_strict()),
        "lock of {} requested at {} is already held: was a guard kept across an await?",
        type_name::<T>(),
        Location::caller()
    );
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use jraft_spi::sim::set_strict;

    use super::*;
    use crate::sync::panic_text;

    /// Runs `code` in simulation mode and returns its panic message, if any.
    fn panic_in_sim(code: impl FnOnce()) -> Option<String> {
        set_strict(true);
        let result = catch_unwind(AssertUnwindSafe(code));
        set_strict(false);
        result.err().map(|panic| panic_text(&*panic))
    }

    #[test]
    fn contended_lock_panics_in_simulation() {
        let mutex = Mutex::new(1_u8);
        let guard = mutex.lock();
        let text = panic_in_sim(|| drop(mutex.lock())).unwrap();
        assert!(text.contains("u8") && text.contains("strict.rs"), "{text}");
        drop(guard);
        assert_eq!(panic_in_sim(|| drop(mutex.lock())), None);
        let lock = RwLock::new(1_u8);
        let guard = lock.read();
        assert!(panic_in_sim(|| drop(lock.read())).is_some());
        assert!(panic_in_sim(|| drop(lock.write())).is_some());
        drop(guard);
        let guard = lock.write();
        assert!(panic_in_sim(|| drop(lock.read())).is_some());
        drop(guard);
        assert_eq!(panic_in_sim(|| drop(lock.write())), None);
    }

    #[test]
    fn condvar_wait_panics_in_simulation() {
        let (mutex, condvar) = (Mutex::new(()), Condvar::new());
        assert!(panic_in_sim(|| condvar.wait(&mut mutex.lock())).is_some());
    }

    #[test]
    fn locks_block_outside_simulation() {
        let (mutex, lock) = (Mutex::new(0), RwLock::new(0));
        let (guard, read_guard) = (mutex.lock(), lock.read());
        // Readers do not block each other.
        assert_eq!(*lock.read(), 0);
        std::thread::scope(|scope| {
            scope.spawn(|| *mutex.lock() += 1);
            scope.spawn(|| *lock.write() += 1);
            drop((guard, read_guard));
        });
        assert_eq!((*mutex.lock(), *lock.read()), (1, 1));
    }
}
