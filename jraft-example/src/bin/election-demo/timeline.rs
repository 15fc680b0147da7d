//! Prints the log lines of all nodes and the actions of the demo, with the time of each.

use std::fmt;
use std::io::{self, Write};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use jraft_core::PeerId;
use jraft_example::real_time::{self, Instant};
use parking_lot::Mutex;
use slog::{Drain, KV, Key, Level, Logger, Never, OwnedKVList, Record, Serializer, o};

/// The port in the address of every node. No socket is opened, so the output omits it.
pub(crate) const PORT: u16 = 8081;
/// The module that logs the events of the Raft protocol, as opposed to those of files and sockets.
const RAFT_MODULE: &str = "jraft_core::node::driver";

pub(crate) struct Timeline {
    state: Mutex<State>,
}

struct State {
    out: Box<dyn Write + Send>,
    /// When the current part began. `None` between parts, while log lines are discarded.
    started: Option<Instant>,
    first_error: Option<io::Error>,
}

impl Timeline {
    pub(crate) fn new(out: impl Write + Send + 'static) -> Arc<Self> {
        let state = State { out: Box::new(out), started: None, first_error: None };
        Arc::new(Self { state: Mutex::new(state) })
    }

    /// Begins to print log lines, with times that start at zero.
    pub(crate) fn start(&self) {
        self.state.lock().started = Some(real_time::now());
    }

    /// Discards log lines from now on, such as those of a shutdown.
    pub(crate) fn stop(&self) {
        self.state.lock().started = None;
    }

    /// Prints a line without a time.
    pub(crate) fn print(&self, line: &str) {
        self.state.lock().write_line(line);
    }

    /// Prints what the demo does to the nodes, or what it observes.
    pub(crate) fn announce(&self, text: &str) {
        self.print_event("==>", text);
    }

    /// Returns the logger for the node `name`.
    pub(crate) fn logger(self: &Arc<Self>, name: &'static str) -> Logger {
        Logger::root(NodeDrain { timeline: AssertUnwindSafe(Arc::clone(self)), name }, o!())
    }

    /// Returns an error if a line could not be written. A reader such as `head` may stop early.
    pub(crate) fn check_written(&self) -> io::Result<()> {
        let first_error = self.state.lock().first_error.take();
        match first_error {
            Some(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                Err(io::Error::new(error.kind(), format!("failed to write output: {error}")))
            }
            _ => Ok(()),
        }
    }

    fn print_event(&self, source: &str, text: &str) {
        let mut state = self.state.lock();
        if let Some(started) = state.started {
            let millis = started.elapsed().as_millis();
            state.write_line(&format!("{millis:>5} ms {source:>3} {text}"));
        }
    }
}

impl State {
    fn write_line(&mut self, line: &str) {
        if let Err(error) = writeln!(self.out, "{line}") {
            self.first_error.get_or_insert(error);
        }
    }
}

/// Returns the short name of a node, such as `a`.
pub(crate) fn name(id: &PeerId) -> &str {
    id.endpoint().host()
}

struct NodeDrain {
    timeline: AssertUnwindSafe<Arc<Timeline>>,
    name: &'static str,
}

impl Drain for NodeDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, _node_id: &OwnedKVList) -> Result<(), Never> {
        // Warnings are about unreachable peers, which the demo has announced already.
        let is_election_step = record.level() == Level::Info && record.module() == RAFT_MODULE;
        if is_election_step || record.level().is_at_least(Level::Error) {
            let line = format_line(record).replace(&format!(":{PORT}"), "");
            self.timeline.print_event(&format!("{}:", self.name), &line);
        }
        Ok(())
    }
}

/// Returns the message of a record, followed by the fields that add something to it.
fn format_line(record: &Record<'_>) -> String {
    let mut line = record.msg().to_string();
    let mut fields = Fields::default();
    record.kv().serialize(record, &mut fields).expect("collecting fields cannot fail");
    // slog serializes the last field first.
    for (key, value) in fields.pairs.into_iter().rev() {
        if key == "reason" {
            line += &format!(": {value}");
        } else if !line.contains(&format!(" {value}")) {
            line += &format!(" {key}={value}");
        }
    }
    line
}

#[derive(Default)]
struct Fields {
    pairs: Vec<(Key, String)>,
}

impl Serializer for Fields {
    fn emit_arguments(&mut self, key: Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.pairs.push((key, value.to_string()));
        Ok(())
    }
}
