//! Simulator hooks: named crash points, lower thresholds, and a strict mode that forbids waiting
//! for a lock.
//!
//! They require the `sim` feature, which the production crates do not enable. Without it,
//! [`sim_point!`] expands to nothing.
//!
//! [`sim_point!`]: crate::sim_point

#[cfg(feature = "sim")]
pub use hooks::{is_strict, point, set_point_hook, set_strict, set_thresholds, threshold};

/// Returns `default`. With the `sim` feature, a simulation can replace it with a lower value, so
/// that a small run reaches the threshold `name`.
#[cfg(not(feature = "sim"))]
#[inline]
pub const fn threshold<T>(_name: &'static str, default: T) -> T {
    default
}

/// Marks a named point, such as a durable write or a role change, at which a simulator may crash
/// the node. Expands to nothing without the `sim` feature.
#[macro_export]
#[cfg(feature = "sim")]
macro_rules! sim_point {
    ($name:expr) => {
        $crate::sim::point($name)
    };
}

/// Marks a named point, such as a durable write or a role change, at which a simulator may crash
/// the node. Expands to nothing without the `sim` feature.
#[macro_export]
#[cfg(not(feature = "sim"))]
macro_rules! sim_point {
    ($name:expr) => {};
}

#[cfg(feature = "sim")]
mod hooks {
    use std::cell::{Cell, RefCell};
    use std::rc::Rc;

    /// A callback that receives the name of each point reached.
    type PointHook = Rc<dyn Fn(&'static str)>;

    thread_local! {
        // The hooks are thread-local, because a simulation runs on one thread and must not affect
        // other tests in the process.
        static POINT_HOOK: RefCell<Option<PointHook>> = const { RefCell::new(None) };
        static THRESHOLDS: RefCell<Vec<(String, u64)>> = const { RefCell::new(Vec::new()) };
        static STRICT: Cell<bool> = const { Cell::new(false) };
    }

    /// Sets or clears the callback for the points that this thread reaches.
    pub fn set_point_hook(hook: Option<PointHook>) {
        POINT_HOOK.set(hook);
    }

    /// Reports to this thread's hook, if any, that the point `name` was reached. Use
    /// [`sim_point!`](crate::sim_point) instead of calling this directly.
    pub fn point(name: &'static str) {
        let hook = POINT_HOOK.with_borrow(Clone::clone);
        if let Some(hook) = hook {
            hook(name);
        }
    }

    /// Replaces the thresholds of this thread, given as name and value. Of two with the same name,
    /// the first applies.
    pub fn set_thresholds(thresholds: Vec<(String, u64)>) {
        THRESHOLDS.set(thresholds);
    }

    /// Returns the value that this thread's simulation has set for the threshold `name`, or else
    /// `default`.
    pub fn threshold<T: TryFrom<u64>>(name: &'static str, default: T) -> T {
        let value = THRESHOLDS.with_borrow(|thresholds| {
            thresholds.iter().find(|(set_name, _)| set_name == name).map(|(_, value)| *value)
        });
        value.and_then(|value| value.try_into().ok()).unwrap_or(default)
    }

    /// Enables or disables strict mode for this thread. In strict mode, an attempt to acquire a
    /// lock that is already held panics. A simulation is single-threaded, so waiting for the lock
    /// would deadlock.
    pub fn set_strict(strict: bool) {
        STRICT.set(strict);
    }

    /// Returns whether this thread is in strict mode.
    pub fn is_strict() -> bool {
        STRICT.get()
    }
}

#[cfg(all(test, feature = "sim"))]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    #[test]
    fn hook_is_thread_local() {
        let reached = Rc::new(RefCell::new(Vec::new()));
        let recorder = Rc::clone(&reached);
        super::set_point_hook(Some(Rc::new(move |name| recorder.borrow_mut().push(name))));
        crate::sim_point!("with hook");
        super::set_strict(true);
        assert!(super::is_strict());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                assert!(!super::is_strict());
                crate::sim_point!("other thread");
            });
        });
        super::set_strict(false);
        super::set_point_hook(None);
        crate::sim_point!("without hook");
        assert_eq!(*reached.borrow(), ["with hook"]);
    }
}
