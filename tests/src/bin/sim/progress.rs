//! Progress output: one updating line on a terminal, periodic lines otherwise.

use std::io::{IsTerminal, stderr};
use std::time::Duration;

use crate::summary::{Summary, thousands};

/// The state of the progress output.
pub(crate) struct Progress {
    terminal: bool,
    /// When the next line is due.
    due: Duration,
    /// Whether a progress line is on the terminal.
    is_visible: bool,
}

impl Progress {
    /// Creates the progress output, which starts after two seconds.
    pub(crate) fn new() -> Self {
        Self { terminal: stderr().is_terminal(), due: Duration::from_secs(2), is_visible: false }
    }

    /// Prints a line if one is due. `share` is the completed fraction.
    pub(crate) fn tick(&mut self, summary: &Summary, passed: Duration, share: f64) {
        if passed < self.due {
            return;
        }
        let pause = if self.terminal { Duration::from_millis(500) } else { Duration::from_secs(5) };
        self.due = passed + pause;
        let speed = summary.time as f64 / 1e9 / passed.as_secs_f64();
        let line = format!(
            "{:5.1} %  {:.2} simulated hours, {} seeds, {} x real time, {} violations",
            share.min(1.0) * 100.0,
            summary.hours(),
            thousands(summary.seeds),
            thousands(speed as u64),
            summary.violations.len()
        );
        if self.terminal {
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
