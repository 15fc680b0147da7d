//! Tests with loggers that panic or block.

use std::sync::mpsc::{Receiver, Sender, channel};

use slog::info;

use super::*;
use crate::service::block_on;
use crate::sync::Mutex;

struct Calls<F>(AssertUnwindSafe<F>);

impl<F: Fn(String)> Drain for Calls<F> {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _: &OwnedKVList) -> Result<(), Never> {
        self.0(record.msg().to_string());
        Ok(())
    }

    fn is_enabled(&self, _: slog::Level) -> bool {
        panic!("must not be called: it may block on the logger's lock")
    }
}

/// Returns a logger that passes each message to `call`.
pub(in crate::service) fn calling(call: impl Fn(String) + Send + Sync + 'static) -> Logger {
    Logger::root(Calls(AssertUnwindSafe(call)), o!())
}

/// Returns a logger that blocks on each line, a sender that unblocks it, and the lines that it
/// wrote.
fn waiting() -> (Logger, Sender<()>, Receiver<String>) {
    let ((go, gate), (sender, lines)) = (channel(), channel());
    let (gate, sender) = (Mutex::new(gate), Mutex::new(sender));
    let logger = calling(move |line| {
        // Dropping the sender unblocks the logger permanently.
        let _ = gate.lock().recv();
        let _ = sender.lock().send(line);
    });
    (logger, go, lines)
}

#[test]
fn panicking_logger_loses_only_that_line() {
    let (sender, lines) = channel();
    let sender = Mutex::new(sender);
    let logger = calling(move |line| {
        assert_ne!(line, "bad", "the disk is full");
        sender.lock().send(line).unwrap();
    });
    let thread = LogThread::start().unwrap();
    for log in [guarded(logger.clone()), thread.relay(logger)] {
        info!(log, "bad"; "with" => "a value");
        info!(log, "good");
        assert_eq!(lines.recv().unwrap(), "good");
    }
}

#[test]
fn blocked_logger_drops_and_counts_lines() {
    let (logger, go, lines) = waiting();
    let thread = LogThread::start().unwrap();
    let log = thread.relay(logger);
    info!(log, "0");
    while thread.inbox.lines.load(Ordering::Relaxed) > 0 {
        std::thread::yield_now();
    }
    (1..3 * MAX_QUEUED_LINES).for_each(|number| info!(log, "{}", number));
    drop(go);
    block_on(thread.flush()).unwrap();
    info!(log, "the last one");
    drop((log, thread));
    let lines: Vec<String> = lines.iter().collect();
    let (kept, rest) = lines.split_at(MAX_QUEUED_LINES + 1);
    assert!(kept.iter().enumerate().all(|(at, line)| *line == at.to_string()), "{kept:?}");
    let dropped = format!("{} log lines were dropped", 2 * MAX_QUEUED_LINES - 1);
    assert!(rest[0].starts_with(&dropped), "{}", rest[0]);
    assert_eq!(rest[1..], ["the last one"]);
}

#[test]
fn flush_waits_for_queued_lines() {
    let (logger, go, lines) = waiting();
    let thread = LogThread::start().unwrap();
    let log = thread.relay(logger);
    info!(log, "one");
    let mut written = thread.flush();
    assert!(written.try_recv().is_err(), "the line is not written yet");
    go.send(()).unwrap();
    block_on(written).unwrap();
    assert_eq!(lines.try_recv().unwrap(), "one");
}
