//! Hooks for a simulator: named points, and locks that must never be waited for.
//!
//! Only with the feature `sim`, which no package that users depend on turns on. Without it [`sim_point!`] is nothing.
//!
//! [`sim_point!`]: crate::sim_point

#[cfg(feature = "sim")]
pub use hooks::{is_strict, point, set_point_hook, set_strict};

/// A durable or role step, by name: a simulator may let the node die here. Without the feature `sim` it is nothing.
#[macro_export]
#[cfg(feature = "sim")]
macro_rules! sim_point {
    ($name:expr) => {
        $crate::sim::point($name)
    };
}

/// A durable or role step, by name: a simulator may let the node die here. Without the feature `sim` it is nothing.
#[macro_export]
#[cfg(not(feature = "sim"))]
macro_rules! sim_point {
    ($name:expr) => {};
}

#[cfg(feature = "sim")]
mod hooks {
    use std::cell::{Cell, RefCell};
    use std::rc::Rc;

    /// Called at every point, with its name.
    type PointHook = Rc<dyn Fn(&'static str)>;

    thread_local! {
        // A simulator runs its nodes on one thread: its hook must not affect another test of the process.
        static POINT_HOOK: RefCell<Option<PointHook>> = const { RefCell::new(None) };
        static STRICT: Cell<bool> = const { Cell::new(false) };
    }

    /// Calls `points` at every point that this thread passes.
    pub fn set_point_hook(hook: Option<PointHook>) {
        POINT_HOOK.set(hook);
    }

    /// See [`sim_point!`](crate::sim_point).
    pub fn point(name: &'static str) {
        let hook = POINT_HOOK.with_borrow(Clone::clone);
        if let Some(hook) = hook {
            hook(name);
        }
    }

    /// Says that this thread is in a simulation, and so must never have to wait for a lock.
    pub fn set_strict(strict: bool) {
        STRICT.set(strict);
    }

    /// Whether this thread is in a simulation.
    pub fn is_strict() -> bool {
        STRICT.get()
    }
}

#[cfg(all(test, feature = "sim"))]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    #[test]
    fn points_are_heard_on_this_thread_only() {
        let heard = Rc::new(RefCell::new(Vec::new()));
        let mine = Rc::clone(&heard);
        super::set_point_hook(Some(Rc::new(move |name| mine.borrow_mut().push(name))));
        crate::sim_point!("here");
        super::set_strict(true);
        assert!(super::is_strict());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                assert!(!super::is_strict());
                crate::sim_point!("elsewhere");
            });
        });
        super::set_strict(false);
        super::set_point_hook(None);
        crate::sim_point!("there");
        assert_eq!(*heard.borrow(), ["here"]);
    }
}
