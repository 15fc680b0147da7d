//! Tests with loggers that panic or block. `LogThread` writes diagnostic log lines in the
//! background.

use std::sync::mpsc::{Receiver, Sender, channel};

use slog::info;

use super::*;
use crate::service::block_on;
use crate::sync::Mutex;

struct CallbackDrain<F>(AssertUnwindSafe<F>);

impl<F: Fn(String)> Drain for CallbackDrain<F> {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        self.0(record.msg().to_string());
        Ok(())
    }

    fn is_enabled(&self, _: slog::Level) -> bool {
        panic!("`is_enabled` must not be called: it may block on the logger's lock")
    }
}

/// Returns a logger that passes each message to `callback`.
pub(in crate::service) fn callback_logger(
    callback: impl Fn(String) + Send + Sync + 'static,
) -> Logger {
    Logger::root(CallbackDrain(AssertUnwindSafe(callback)), o!())
}

/// Returns a logger that blocks on each line, a sender that unblocks it, and a receiver for the
/// lines that it writes.
fn blocking_logger() -> (Logger, Sender<()>, Receiver<String>) {
    let ((unblock, unblock_signal), (sender, lines)) = (channel(), channel());
    let (unblock_signal, sender) = (Mutex::new(unblock_signal), Mutex::new(sender));
    let logger = callback_logger(move |line| {
        // Once `unblock` is dropped, this call no longer blocks.
        let _ = unblock_signal.lock().recv();
        let _ = sender.lock().send(line);
    });
    (logger, unblock, lines)
}

#[test]
fn panicking_logger_loses_only_that_line() {
    let (sender, lines) = channel();
    let sender = Mutex::new(sender);
    let logger = callback_logger(move |line| {
        assert_ne!(line, "bad", "injected panic");
        sender.lock().send(line).unwrap();
    });
    let thread = LogThread::start().unwrap();
    for log in [catch_logger_panics(logger.clone()), thread.wrap_logger(logger)] {
        info!(log, "bad"; "with" => "a value");
        info!(log, "good");
        assert_eq!(lines.recv().unwrap(), "good");
    }
}

#[test]
fn blocked_logger_drops_and_counts_lines() {
    let (logger, unblock, lines) = blocking_logger();
    let thread = LogThread::start().unwrap();
    let log = thread.wrap_logger(logger);
    info!(log, "0");
    // Wait until the log thread has dequeued line 0 and is blocked on it. Of the lines logged next,
    // `MAX_QUEUED_LINES` fit in the queue and the rest are dropped.
    while thread.inbox.queued_lines.load(Ordering::Relaxed) > 0 {
        std::thread::yield_now();
    }
    (1..3 * MAX_QUEUED_LINES).for_each(|number| info!(log, "{}", number));
    drop(unblock);
    block_on(thread.flush()).unwrap();
    info!(log, "the last one");
    drop((log, thread));
    let lines: Vec<String> = lines.iter().collect();
    let (written_lines, rest) = lines.split_at(MAX_QUEUED_LINES + 1);
    assert!(
        written_lines.iter().enumerate().all(|(i, line)| *line == i.to_string()),
        "{written_lines:?}"
    );
    let drop_warning = format!("{} log lines were dropped", 2 * MAX_QUEUED_LINES - 1);
    assert!(rest[0].starts_with(&drop_warning), "{}", rest[0]);
    assert_eq!(rest[1..], ["the last one"]);
}

#[test]
fn flush_waits_for_queued_lines() {
    let (logger, unblock, lines) = blocking_logger();
    let thread = LogThread::start().unwrap();
    let log = thread.wrap_logger(logger);
    info!(log, "one");
    let mut flushed = thread.flush();
    assert!(flushed.try_recv().is_err(), "the flush must wait for the blocked line");
    unblock.send(()).unwrap();
    block_on(flushed).unwrap();
    assert_eq!(lines.try_recv().unwrap(), "one");
}
