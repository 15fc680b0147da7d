//! Loggers are code of the application. One that panics loses its line. One that blocks, since nothing reads its pipe or its disk
//! hangs, holds up a thread that does nothing but log.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use slog::{Drain, Logger, Never, OwnedKVList, Record, o};
use slog_async::AsyncRecord;
use tokio::sync::oneshot;

use crate::service::runtime::os_env::start_thread;
use crate::sync::WorkQueue;
use crate::sync::atomic::{AtomicUsize, Ordering};

/// So many lines wait for the logger; later ones are dropped until it has taken these.
const MAX_QUEUED_LINES: usize = 4096;

struct Guarded(Logger);

/// The same logger, which never panics. A full disk or a closed pipe behind it would otherwise end the loop of a node.
pub(in crate::service) fn guarded(logger: Logger) -> Logger {
    Logger::root(Guarded(logger), o!())
}

impl Drain for Guarded {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // There is no other place to tell of it.
        drop(catch_unwind(AssertUnwindSafe(|| Drain::log(&self.0, record, values))));
        Ok(())
    }
}

enum LogTask {
    Line(Logger, AsyncRecord),
    /// So many lines found no room here.
    Dropped(Logger, usize),
    /// Tells that all lines before this are written.
    Flush(oneshot::Sender<()>),
}

impl LogTask {
    fn execute(self) {
        match self {
            Self::Line(logger, record) => drop(record.log_to(&logger)),
            Self::Dropped(logger, lines) => {
                slog::warn!(
                    logger,
                    "{} log lines were dropped here: the logger was too slow",
                    lines
                );
            }
            // The caller may wait no longer.
            Self::Flush(sender) => drop(sender.send(())),
        }
    }
}

/// What waits for the thread.
#[derive(Default)]
struct Inbox {
    queue: WorkQueue<LogTask>,
    lines: AtomicUsize,
}

impl Inbox {
    fn add(&self, logger: &Logger, record: &Record<'_>, values: &OwnedKVList) {
        if self.lines.fetch_add(1, Ordering::Relaxed) < MAX_QUEUED_LINES {
            let line = LogTask::Line(logger.clone(), AsyncRecord::from(record, values));
            return self.push(line);
        }
        self.lines.fetch_sub(1, Ordering::Relaxed);
        // The first of several loggers hears of the lines of all.
        let dropped = LogTask::Dropped(logger.clone(), 1);
        let joined = self.queue.push_or_join(dropped, |last, dropped| match last {
            LogTask::Dropped(_, lines) => {
                *lines += 1;
                None
            }
            _ => Some(dropped),
        });
        // The thread has ended, and with it everything that is worth a line.
        drop(joined);
    }

    fn push(&self, work: LogTask) {
        drop(self.queue.push(work));
    }

    async fn write_all(self: Arc<Self>) {
        let mut work = Vec::new();
        while self.queue.take(&mut work).await {
            let lines = work.iter().filter(|work| matches!(work, LogTask::Line(..))).count();
            self.lines.fetch_sub(lines, Ordering::Relaxed);
            work.drain(..).for_each(LogTask::execute);
        }
    }
}

/// The thread that writes the lines of all loggers of a runtime. It ends when the last of them is gone and everything is written.
pub(in crate::service) struct LogThread {
    inbox: Arc<Inbox>,
}

impl LogThread {
    pub(in crate::service) fn start() -> std::io::Result<Arc<Self>> {
        let inbox = Arc::<Inbox>::default();
        start_thread("jraft-log", Arc::clone(&inbox).write_all())?;
        Ok(Arc::new(Self { inbox }))
    }

    /// The same logger, which neither blocks nor panics.
    pub(in crate::service) fn relay(self: &Arc<Self>, logger: Logger) -> Logger {
        let thread = AssertUnwindSafe(Arc::clone(self));
        Logger::root(Relay { logger: guarded(logger), thread }, o!())
    }

    /// Resolves when everything that was logged before is written.
    pub(in crate::service) fn flush(&self) -> oneshot::Receiver<()> {
        let (sender, written) = oneshot::channel();
        self.inbox.push(LogTask::Flush(sender));
        written
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        self.inbox.queue.close();
    }
}

struct Relay {
    logger: Logger,
    thread: AssertUnwindSafe<Arc<LogThread>>,
}

impl Drain for Relay {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // Without a look at `is_enabled`, which waits for the lock of a logger that hangs.
        self.thread.inbox.add(&self.logger, record, values);
        Ok(())
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
pub(in crate::service) mod tests;
