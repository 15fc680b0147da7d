//! Detects access to the system clock, entropy or environment from simulated code.
//!
//! Simulated code must get time, randomness and configuration from the simulator; otherwise a seed
//! does not reproduce its run.
//!
//! This crate overrides three C library functions: `clock_gettime` (used by `Instant::now` and
//! `SystemTime::now`), `getrandom` (`RandomState::new`) and `getenv` (`env::var`). The overrides
//! return the usual results, and record the access if detection is enabled on the thread (see
//! [`arm`]). Detection works on Linux only.

use std::cell::Cell;

thread_local! {
    static ARMED: Cell<bool> = const { Cell::new(false) };
    static LAST_ACCESS: Cell<Option<&'static str>> = const { Cell::new(None) };
    /// While this is set, `getrandom` returns bytes derived from it instead of real entropy.
    #[cfg(target_os = "linux")]
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes the hash maps of this thread deterministic, by deriving their hasher keys from `seed`.
///
/// The standard library generates these keys once per thread, so call this before the thread
/// creates its first hash map.
pub fn seed_hash_maps(seed: u64) {
    #[cfg(target_os = "linux")]
    SEED.set(Some(seed));
    drop(std::hash::RandomState::new());
    #[cfg(target_os = "linux")]
    SEED.set(None);
    _ = seed;
}

/// Enables or disables detection on this thread.
pub fn arm(is_armed: bool) {
    ARMED.set(is_armed);
}

/// Runs `call` without detection. For code whose result does not depend on what it accesses.
pub fn exempt<T>(call: impl FnOnce() -> T) -> T {
    let was_armed = ARMED.replace(false);
    let result = call();
    ARMED.set(was_armed);
    result
}

/// Returns and clears the last resource that this thread accessed while detection was enabled.
pub fn take_nondeterministic_access() -> Option<&'static str> {
    LAST_ACCESS.take()
}

#[cfg(target_os = "linux")]
fn record_access(resource: &'static str) {
    if ARMED.get() {
        LAST_ACCESS.set(Some(resource));
    }
}

#[cfg(target_os = "linux")]
mod overrides {
    use std::ffi::{c_char, c_int, c_uint, c_void};

    use super::{SEED, record_access};

    /// Overrides `clock_gettime(2)`.
    ///
    /// # Safety
    ///
    /// `time` must point to a writable `timespec`.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
        record_access("the clock of the operating system");
        // SAFETY: the caller guarantees that the arguments are valid for the system call.
        unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int }
    }

    /// Overrides `getrandom(2)`.
    ///
    /// # Safety
    ///
    /// `buffer` must point to `length` writable bytes.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
        if let Some(seed) = SEED.get() {
            // SAFETY: the caller guarantees that `buffer` points to `length` writable bytes.
            let buffer = unsafe { std::slice::from_raw_parts_mut(buffer.cast::<u8>(), length) };
            for (byte, seed_byte) in buffer.iter_mut().zip(seed.to_le_bytes().into_iter().cycle()) {
                *byte = seed_byte;
            }
            return length as isize;
        }
        record_access("the entropy of the operating system");
        // SAFETY: the caller guarantees that the arguments are valid for the system call.
        unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize }
    }

    unsafe extern "C" {
        static environ: *const *const c_char;
    }

    /// Overrides `getenv(3)`.
    ///
    /// # Safety
    ///
    /// `name` must be NUL-terminated, and the environment must not be modified concurrently.
    #[unsafe(no_mangle)]
    unsafe extern "C" fn getenv(name: *const c_char) -> *mut c_char {
        record_access("the environment of the process");
        // SAFETY: `environ` is a null-terminated array of C strings, and the caller guarantees that
        // `name` is a C string.
        unsafe {
            let length = libc::strlen(name);
            let mut cursor = environ;
            while !cursor.is_null() && !(*cursor).is_null() {
                let entry = *cursor;
                if libc::strncmp(entry, name, length) == 0 && *entry.add(length) == b'=' as c_char {
                    return entry.add(length + 1).cast_mut();
                }
                cursor = cursor.add(1);
            }
        }
        std::ptr::null_mut()
    }
}

#[cfg(all(test, target_os = "linux"))]
#[expect(clippy::disallowed_methods, reason = "tests that the banned calls are detected")]
mod tests {
    use std::time::{Duration, Instant, SystemTime};

    use super::*;

    fn access_during(read: impl FnOnce()) -> Option<&'static str> {
        arm(/* is_armed */ true);
        read();
        arm(/* is_armed */ false);
        take_nondeterministic_access()
    }

    #[test]
    fn detects_system_access() {
        let clock = Some("the clock of the operating system");
        assert_eq!(access_during(|| _ = Instant::now()), clock);
        assert_eq!(access_during(|| _ = SystemTime::now()), clock);
        assert_eq!(
            access_during(|| drop(std::env::var("HOME"))),
            Some("the environment of the process")
        );
        // Use a new thread, because only the first `RandomState` of a thread reads entropy.
        let thread = std::thread::spawn(|| access_during(|| drop(std::hash::RandomState::new())));
        assert_eq!(
            thread.join().expect("the thread must not panic"),
            Some("the entropy of the operating system")
        );
    }

    #[test]
    fn seed_determines_hash_map_order() {
        use std::hash::BuildHasher;
        let hash = |seed| {
            let thread = std::thread::spawn(move || {
                seed_hash_maps(seed);
                let hash = std::hash::RandomState::new().hash_one(7);
                assert_eq!(access_during(|| drop(std::hash::RandomState::new())), None);
                hash
            });
            thread.join().expect("the thread must not panic")
        };
        assert_eq!(hash(1), hash(1));
        assert_ne!(hash(1), hash(2));
    }

    #[test]
    fn ignores_disarmed_thread_and_other_calls() {
        _ = Instant::now();
        assert_eq!(take_nondeterministic_access(), None);
        assert_eq!(access_during(|| drop(Box::new([0; 1000]))), None);
    }

    #[test]
    fn overrides_return_real_results() {
        let start = Instant::now();
        let wall = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .expect("the clock must be after the Unix epoch");
        assert!(
            wall > Duration::from_secs(1_700_000_000) && start.elapsed() < Duration::from_secs(60)
        );
        assert_eq!(std::env::var("PATH").is_ok(), std::env::vars().any(|(name, _)| name == "PATH"));
        assert!(std::env::var("JRAFT_THERE_IS_NO_SUCH_VARIABLE").is_err());
    }
}
