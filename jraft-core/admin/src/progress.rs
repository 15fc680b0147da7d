//! Shows the progress of a long operation: as a bar on a terminal, and otherwise as lines.

use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use jraft_cluster::admin::Progress;
use jraft_core::backup::OnBytes;
use jraft_core::internal::health::format_bytes;

const COUNT: &str = "{bar:30} {eta} left, {pos}/{len} {wide_msg}";
const BYTES: &str = "{bar:30} {eta} left, {bytes}/{total_bytes} {wide_msg}";
const BYTES_WITHOUT_TOTAL: &str = "{spinner} {elapsed}, {bytes_per_sec}, {bytes} {wide_msg}";
/// The time between two lines that count bytes.
const LINE_INTERVAL: Duration = Duration::from_secs(2);
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a bar that is drawn only once it has received a position.
pub(crate) fn new_bar() -> ProgressBar {
    ProgressBar::no_length().with_style(style(COUNT))
}

/// Redraws `bar` with `template` even while its position does not change.
pub(crate) fn animate(bar: &ProgressBar, template: &str) {
    bar.set_style(style(template));
    bar.enable_steady_tick(REDRAW_INTERVAL);
}

/// Returns the callback for the operations on a cluster.
pub(crate) fn of_cluster(bar: &ProgressBar) -> impl Fn(Progress<'_>) + use<> {
    let display = Display::new(bar);
    move |Progress { unit, done, total, is_bytes, problem, .. }| {
        if is_bytes {
            display.show_bytes(unit, done as u64, total as u64);
            return;
        }
        let message =
            if problem.is_empty() { unit.to_owned() } else { format!("{unit} ({problem})") };
        display.print(format!("{done}/{total} {message}"), Duration::ZERO);
        display.draw(COUNT, message, done as u64, total as u64);
    }
}

/// Returns a callback that adds up bytes. `total` is 0 if it is unknown.
pub(crate) fn of_bytes(bar: &ProgressBar, action: &'static str, total: u64) -> OnBytes {
    let display = Display::new(bar);
    let sum = AtomicU64::new(0);
    Arc::new(move |bytes| {
        display.show_bytes(action, sum.fetch_add(bytes, Ordering::Relaxed) + bytes, total)
    })
}

/// Returns a callback that takes the bytes so far, and their total.
#[cfg(feature = "object-store")]
pub(crate) fn of_copy(bar: &ProgressBar, action: &'static str) -> impl Fn(u64, u64) + use<> {
    let display = Display::new(bar);
    move |done, total| display.show_bytes(action, done, total)
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is valid")
}

struct Display {
    bar: ProgressBar,
    /// The last line, and the elapsed time at which it was printed.
    last_line: Mutex<(String, Duration)>,
}

impl Display {
    fn new(bar: &ProgressBar) -> Self {
        Self { bar: bar.clone(), last_line: Mutex::default() }
    }

    fn show_bytes(&self, action: &str, done: u64, total: u64) {
        let (template, of_total) = match total {
            0 => (BYTES_WITHOUT_TOTAL, String::new()),
            _ => (BYTES, format!(" of {}", format_bytes(total))),
        };
        self.print(format!("{}{of_total} {action}", format_bytes(done)), LINE_INTERVAL);
        self.draw(template, action.to_owned(), done, total);
    }

    fn draw(&self, template: &str, message: String, done: u64, total: u64) {
        if self.bar.message() != message || self.bar.length() != Some(total) {
            self.bar.set_style(style(template));
            self.bar.set_length(total);
            self.bar.set_message(message);
        }
        self.bar.set_position(done);
    }

    /// Prints `line` if there is no terminal, and another line was printed `min_interval` ago.
    fn print(&self, line: String, min_interval: Duration) {
        let Ok(mut last) = self.last_line.lock() else { return };
        let (last_line, printed_at) = &*last;
        let now = self.bar.elapsed();
        if *last_line != line && now >= *printed_at + min_interval && !io::stderr().is_terminal() {
            eprintln!("{line}");
            *last = (line, now);
        }
    }
}
