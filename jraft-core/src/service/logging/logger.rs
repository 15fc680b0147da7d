//! Isolates nodes from the application's logger.
//!
//! A logger that panics loses only the current line. A logger that blocks, for example on a full
//! pipe or a stalled disk, blocks only a dedicated logging thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use slog::{Drain, Logger, Never, OwnedKVList, Record, o};
use slog_async::AsyncRecord;
use tokio::sync::oneshot;

use crate::service::runtime::os_env::start_thread;
use crate::sync::WorkQueue;
use crate::sync::atomic::{AtomicUsize, Ordering};

/// The maximum number of queued lines. Further lines are dropped and counted.
const MAX_QUEUED_LINES: usize = 4096;

struct PanicCatcher(Logger);

/// Wraps `logger` to catch its panics. Some loggers panic on a full disk or a closed pipe, which
/// would otherwise stop a node's event loop.
pub(in crate::service) fn catch_logger_panics(logger: Logger) -> Logger {
    Logger::root(PanicCatcher(logger), o!())
}

impl Drain for PanicCatcher {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // There is nowhere to report the panic.
        drop(catch_unwind(AssertUnwindSafe(|| Drain::log(&self.0, record, values))));
        Ok(())
    }
}

enum LogTask {
    Line(Logger, AsyncRecord),
    /// The number of lines dropped at this position because the queue was full.
    Dropped(Logger, usize),
    /// Signals that all earlier lines are written.
    Flush(oneshot::Sender<()>),
}

impl LogTask {
    fn execute(self) {
        match self {
            Self::Line(logger, record) => drop(record.log_to(&logger)),
            Self::Dropped(logger, lines) => {
                slog::warn!(logger, "{} log lines were dropped: the logger is too slow", lines);
            }
            // The send fails if the caller has stopped waiting for the flush.
            Self::Flush(sender) => drop(sender.send(())),
        }
    }
}

/// The logging thread's queue.
#[derive(Default)]
struct Inbox {
    queue: WorkQueue<LogTask>,
    queued_lines: AtomicUsize,
}

impl Inbox {
    /// Queues a line, or counts it as dropped if the queue is full.
    fn add(&self, logger: &Logger, record: &Record<'_>, values: &OwnedKVList) {
        if self.queued_lines.fetch_add(1, Ordering::Relaxed) < MAX_QUEUED_LINES {
            let line = LogTask::Line(logger.clone(), AsyncRecord::from(record, values));
            self.push(line);
            return;
        }
        self.queued_lines.fetch_sub(1, Ordering::Relaxed);
        // Consecutive dropped lines are reported together, to the logger of the first one.
        let dropped = LogTask::Dropped(logger.clone(), 1);
        let result = self.queue.push_or_merge(dropped, |last, dropped| match last {
            LogTask::Dropped(_, lines) => {
                *lines += 1;
                None
            }
            _ => Some(dropped),
        });
        // This fails only after the thread has stopped.
        drop(result);
    }

    fn push(&self, task: LogTask) {
        drop(self.queue.push(task));
    }

    /// The main loop of the logging thread: executes queued tasks until the queue is closed.
    async fn run(self: Arc<Self>) {
        let mut work = Vec::new();
        while self.queue.take(&mut work).await {
            let lines = work.iter().filter(|task| matches!(task, LogTask::Line(..))).count();
            self.queued_lines.fetch_sub(lines, Ordering::Relaxed);
            for task in work.drain(..) {
                task.execute();
            }
        }
    }
}

/// The thread that calls all loggers of a runtime. It stops once the last logger is dropped and the
/// queue is drained.
pub(in crate::service) struct LogThread {
    inbox: Arc<Inbox>,
}

impl LogThread {
    pub(in crate::service) fn start() -> std::io::Result<Arc<Self>> {
        let inbox = Arc::<Inbox>::default();
        start_thread("jraft-log", Arc::clone(&inbox).run())?;
        Ok(Arc::new(Self { inbox }))
    }

    /// Wraps `logger` so that it is called on the logging thread, where it can block or panic
    /// without affecting the caller.
    pub(in crate::service) fn wrap_logger(self: &Arc<Self>, logger: Logger) -> Logger {
        let thread = AssertUnwindSafe(Arc::clone(self));
        Logger::root(Relay { logger: catch_logger_panics(logger), thread }, o!())
    }

    /// Returns a receiver that completes when all lines logged so far are written.
    pub(in crate::service) fn flush(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.inbox.push(LogTask::Flush(sender));
        receiver
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        self.inbox.queue.close();
    }
}

/// A drain that queues each line for the logging thread, which passes it to `logger`.
struct Relay {
    logger: Logger,
    thread: AssertUnwindSafe<Arc<LogThread>>,
}

impl Drain for Relay {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // Queue every line without calling the logger's `is_enabled`, because that call may wait
        // for a lock that the blocked logger holds.
        self.thread.inbox.add(&self.logger, record, values);
        Ok(())
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
pub(in crate::service) mod tests;
