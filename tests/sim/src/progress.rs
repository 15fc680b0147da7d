//! Progress output. On a terminal, one line is updated in place. Otherwise, a new line is printed
//! periodically.

use std::io::{IsTerminal, stderr};
use std::time::Duration;

use crate::summary::{Summary, thousands};

/// The state of the progress output.
pub(crate) struct Progress {
    is_terminal: bool,
    /// The elapsed time at which the next line is due.
    next_due: Duration,
    /// Whether a progress line is on the terminal.
    is_visible: bool,
}

impl Progress {
    /// Creates the progress output. The first line is due after two seconds.
    pub(crate) fn new() -> Self {
        Self {
            is_terminal: stderr().is_terminal(),
            next_due: Duration::from_secs(2),
            is_visible: false,
        }
    }

    /// Prints a line if one is due. `fraction` is the completed share of the run, from 0 to 1.
    pub(crate) fn tick(&mut self, summary: &Summary, elapsed: Duration, fraction: f64) {
        if elapsed < self.next_due {
            return;
        }
        let interval =
            if self.is_terminal { Duration::from_millis(500) } else { Duration::from_secs(5) };
        self.next_due = elapsed + interval;
        let speed = summary.simulated_ns as f64 / 1e9 / elapsed.as_secs_f64();
        let line = format!(
            "{:5.1} %  {:.2} simulated hours, {} seeds, {} x real time, {} violations",
            fraction.min(1.0) * 100.0,
            summary.hours(),
            thousands(summary.runs),
            thousands(speed as u64),
            summary.violations.len()
        );
        if self.is_terminal {
            eprint!("\r\x1b[K{line}");
            self.is_visible = true;
        } else {
            eprintln!("{line}");
        }
    }

    /// Erases the progress line before other output.
    pub(crate) fn clear(&mut self) {
        if std::mem::take(&mut self.is_visible) {
            eprint!("\r\x1b[K");
        }
    }
}
