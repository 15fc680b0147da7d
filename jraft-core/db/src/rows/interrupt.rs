//! Stops the reads of a view: when their caller leaves, or when they exceed a limit.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fmt, io};

use parking_lot::{Mutex, RwLock};

use super::file_view::FileView;
use crate::deadline::Deadline;

/// The clock is read once per this many rows, so most commands never read it.
const READS_PER_CLOCK_CHECK: u64 = 64;
/// How long a read may hold too much space. One flush can exceed the limit during a short read.
const SPACE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Why the reads of a view fail.
#[derive(Debug)]
pub(super) enum Interruption {
    CallerLeft,
    TooMuchSpace,
    Timeout(Deadline),
    /// The writes of the call exceed this many bytes.
    TooManyWrites(usize),
    /// A read of the file has failed with this error.
    Fault(io::ErrorKind, String),
}

impl Interruption {
    pub(super) fn to_error(&self) -> io::Error {
        match self {
            Self::Fault(kind, message) => io::Error::new(*kind, message.clone()),
            _ => io::Error::other(self.to_string()),
        }
    }
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CallerLeft => f.write_str("the read was interrupted, because its caller left"),
            Self::TooMuchSpace => {
                f.write_str("the read was interrupted, because it held too much disk space")
            }
            Self::Timeout(deadline) => {
                let timeout = deadline.timeout();
                write!(f, "it has run for more than {timeout:?} (`evaluation_timeout_ms`)")
            }
            Self::TooManyWrites(max_bytes) => write!(
                f,
                "its writes exceed the {max_bytes} bytes that a log entry has room for (half of \
                 `max_frame_bytes`)"
            ),
            Self::Fault(_, message) => f.write_str(message),
        }
    }
}

/// What a view shares with its clones, forks and scans.
pub(super) struct ViewControl {
    /// Their only reference to the file, so that another thread can release its pages.
    file: RwLock<Option<Arc<FileView>>>,
    /// Never held during I/O.
    state: Mutex<State>,
    /// Whether the view was added to [`Reads`].
    pub(super) has_reads: AtomicBool,
}

#[derive(Default)]
struct State {
    interruption: Option<Interruption>,
    timer: Option<Timer>,
}

struct Timer {
    timeout: Duration,
    reads: u64,
    /// Starts at the first check.
    deadline: Option<Deadline>,
}

impl Timer {
    /// Counts a read, and returns the deadline if it has passed.
    fn count_read(&mut self) -> Option<Deadline> {
        self.reads += 1;
        if !self.reads.is_multiple_of(READS_PER_CLOCK_CHECK) {
            return None;
        }
        let deadline = self.deadline.get_or_insert_with(|| Deadline::after(self.timeout));
        deadline.is_past().then_some(*deadline)
    }
}

impl ViewControl {
    pub(super) fn new(file: Arc<FileView>) -> Arc<Self> {
        let file = RwLock::new(Some(file));
        Arc::new(Self { file, state: Mutex::default(), has_reads: AtomicBool::new(false) })
    }

    /// Fails if the view is interrupted. Called before each row is read.
    pub(super) fn check(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let State { interruption, timer } = &mut *state;
        if let Some(deadline) = timer.as_mut().and_then(Timer::count_read) {
            interruption.get_or_insert(Interruption::Timeout(deadline));
        }
        match interruption {
            Some(interruption) => Err(interruption.to_error()),
            None => Ok(()),
        }
    }

    /// Fails if a read of the file has failed.
    pub(super) fn check_fault(&self) -> io::Result<()> {
        match &self.state.lock().interruption {
            Some(fault @ Interruption::Fault(..)) => Err(fault.to_error()),
            _ => Ok(()),
        }
    }

    /// Reads the file. An error interrupts the view, so that the application cannot hide it.
    pub(super) fn read_file<T>(
        &self,
        read: impl FnOnce(&FileView) -> io::Result<T>,
    ) -> io::Result<T> {
        let guard = self.file.read();
        let Some(file) = guard.as_deref() else {
            return Err(Interruption::TooMuchSpace.to_error());
        };
        let result = read(file);
        if let Err(error) = &result {
            self.state.lock().interruption =
                Some(Interruption::Fault(error.kind(), error.to_string()));
        }
        result
    }

    /// Makes all further reads fail. The first reason is kept.
    pub(super) fn interrupt(&self, reason: Interruption) {
        self.state.lock().interruption.get_or_insert(reason);
    }

    /// Starts a call of the application in a transaction.
    pub(super) fn start_call(&self, timeout: Option<Duration>) {
        self.state.lock().timer =
            timeout.map(|timeout| Timer { timeout, reads: 0, deadline: None });
    }

    /// Returns why the call was interrupted, and allows reads again.
    pub(super) fn end_call(&self) -> Option<Interruption> {
        std::mem::take(&mut *self.state.lock()).interruption
    }

    /// Interrupts the view, and releases its pages. Waits for a running read of the file.
    pub(super) fn release_file(&self) {
        self.interrupt(Interruption::TooMuchSpace);
        // The view is dropped after the lock is released, because that can take long.
        let _view = self.file.write().take();
    }
}

/// The application's reads of one database. Transactions and exports are not among them.
#[derive(Default)]
pub(super) struct Reads(Vec<Read>);

struct Read {
    control: Weak<ViewControl>,
    /// The value of `FileAccess::written_bytes` at the start of the read.
    start_bytes: u64,
    over_limit_since: Option<Instant>,
}

impl Reads {
    pub(super) fn add(&mut self, control: &Arc<ViewControl>, written_bytes: u64) {
        // The list must stay short even while the writer is busy.
        if self.0.len() == self.0.capacity() {
            self.0.retain(|read| read.control.strong_count() > 0);
            self.0.reserve(self.0.len());
        }
        let control = Arc::downgrade(control);
        self.0.push(Read { control, start_bytes: written_bytes, over_limit_since: None });
    }

    /// Removes and returns the reads that have held more than `max_bytes` for the grace period.
    pub(super) fn take_oversized(
        &mut self,
        written_bytes: u64,
        max_bytes: u64,
    ) -> Vec<Arc<ViewControl>> {
        let now = Instant::now();
        let mut oversized = Vec::new();
        self.0.retain_mut(|read| {
            if written_bytes.saturating_sub(read.start_bytes) <= max_bytes {
                return read.control.strong_count() > 0;
            }
            let is_in_grace = now < *read.over_limit_since.get_or_insert(now) + SPACE_GRACE_PERIOD;
            if !is_in_grace {
                oversized.extend(read.control.upgrade());
            }
            is_in_grace
        });
        oversized
    }
}
