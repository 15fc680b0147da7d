//! Displays the state of a cluster: redrawn in place on a terminal, and as plain lines otherwise.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use indicatif::{HumanCount, MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use textwrap::{Options, WordSplitter};

use crate::counter::Stats;
use crate::real_time::{self, Instant};

/// The display state of one node.
#[derive(Clone, Debug)]
pub(super) struct NodeView {
    /// The node's address.
    pub(super) peer: String,
    /// Whether its process is running.
    pub(super) is_running: bool,
    /// Its last reported state.
    pub(super) stats: Option<Stats>,
}

/// The display state of the cluster.
#[derive(Clone, Debug)]
pub(super) struct View {
    /// The nodes.
    pub(super) nodes: Vec<NodeView>,
    /// Total acknowledged writes.
    pub(super) acked: u64,
    /// Current writes per second.
    pub(super) ops_per_s: u64,
}

/// An output for events and cluster state.
pub(super) trait Screen: Send {
    /// Prints an event, which stays on screen.
    fn print_event(&mut self, text: &str);
    /// Shows the current state.
    fn show(&mut self, view: &View);
    /// Removes the live display.
    fn close(&mut self) {}
}

/// Returns a live display if stdout is a terminal and `plain` is false, otherwise a plain one.
pub(super) fn create_screen(plain: bool) -> Box<dyn Screen> {
    if !io::stdout().is_terminal() {
        Box::new(PlainScreen::new(io::stdout(), None))
    } else if plain {
        Box::new(PlainScreen::new(io::stdout(), Some(textwrap::termwidth())))
    } else {
        Box::new(LiveScreen::new())
    }
}

/// Prints events immediately, and the cluster state once per second.
struct PlainScreen<W> {
    out: W,
    columns: Option<usize>,
    started: Instant,
    last_shown: Option<Instant>,
}

impl<W: Write + Send> PlainScreen<W> {
    /// Creates a screen that writes to `out` and wraps at `columns`, if given.
    fn new(out: W, columns: Option<usize>) -> Self {
        Self { out, columns, started: real_time::now(), last_shown: None }
    }
}

impl<W: Write + Send> Screen for PlainScreen<W> {
    fn print_event(&mut self, text: &str) {
        for line in timestamped_lines(text, self.started.elapsed(), self.columns) {
            // Keep running if the reader has closed the pipe.
            let _ = writeln!(self.out, "{line}").and_then(|()| self.out.flush());
        }
    }

    fn show(&mut self, view: &View) {
        if self.last_shown.is_some_and(|last_shown| last_shown.elapsed() < STATUS_INTERVAL) {
            return;
        }
        self.last_shown = Some(real_time::now());
        let nodes: Vec<String> = view.nodes.iter().map(describe_briefly).collect();
        let total = describe_throughput(view);
        self.print_event(&format!("{total} | {}", nodes.join(" | ")));
    }
}

/// A display that is redrawn in place below the events.
struct LiveScreen {
    progress: MultiProgress,
    nodes: Vec<ProgressBar>,
    total: ProgressBar,
    started: Instant,
}

impl LiveScreen {
    fn new() -> Self {
        let progress = MultiProgress::with_draw_target(ProgressDrawTarget::stdout());
        let total = progress.add(bar("  {spinner} {wide_msg}"));
        Self { progress, nodes: Vec::new(), total, started: real_time::now() }
    }
}

fn bar(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::new(1).with_style(style.progress_chars("━╸ "))
}

impl Screen for LiveScreen {
    fn print_event(&mut self, text: &str) {
        for line in timestamped_lines(text, self.started.elapsed(), Some(textwrap::termwidth())) {
            // Keep running if the terminal has closed.
            let _ = self.progress.println(line);
        }
    }

    fn show(&mut self, view: &View) {
        let all_stats = view.nodes.iter().filter_map(|node| node.stats.as_ref());
        let max_committed = all_stats.map(|stats| stats.committed).max();
        while self.nodes.len() < view.nodes.len() {
            let new = bar("  {prefix:<15} {bar:20.cyan} {wide_msg}");
            self.nodes.push(self.progress.insert_before(&self.total, new));
        }
        for removed in self.nodes.drain(view.nodes.len()..) {
            removed.finish_and_clear();
        }
        for (bar, node) in self.nodes.iter().zip(&view.nodes) {
            bar.set_prefix(node.peer.clone());
            bar.set_length(max_committed.unwrap_or(1).max(1));
            bar.set_position(node.stats.as_ref().map_or(0, |stats| stats.applied));
            bar.set_message(describe(node));
        }
        self.total.set_message(describe_throughput(view));
        self.total.tick();
    }

    fn close(&mut self) {
        for bar in self.nodes.iter().chain([&self.total]) {
            bar.finish_and_clear();
        }
    }
}

/// Prefixes each line of `text` with the elapsed time, and wraps it at `columns`, if given.
fn timestamped_lines(text: &str, elapsed: Duration, columns: Option<usize>) -> Vec<String> {
    let width = columns.unwrap_or(usize::MAX);
    let options = Options::new(width).word_splitter(WordSplitter::NoHyphenation);
    let options = options.break_words(false).subsequent_indent("           ");
    let timestamped = text.lines().map(|line| format!("{:6.1}s  {line}", elapsed.as_secs_f64()));
    timestamped
        .flat_map(|line| {
            textwrap::wrap(&line, &options).into_iter().map(String::from).collect::<Vec<_>>()
        })
        .collect()
}

fn describe(node: &NodeView) -> String {
    match (&node.stats, node.is_running) {
        (Some(stats), true) => {
            format!("{} of term {}, counter {}", stats.role, stats.term, format_signed(stats.value))
        }
        (None, true) => "starting".to_owned(),
        (_, false) => "killed".to_owned(),
    }
}

fn describe_briefly(node: &NodeView) -> String {
    let port = node.peer.rsplit(':').next().unwrap_or(&node.peer);
    match (&node.stats, node.is_running) {
        (Some(stats), true) => {
            format!("{port} {} t{} counter {}", stats.role, stats.term, format_signed(stats.value))
        }
        (None, true) => format!("{port} starting"),
        (_, false) => format!("{port} killed"),
    }
}

fn describe_throughput(view: &View) -> String {
    format!("{} acknowledged, {}/s", HumanCount(view.acked), HumanCount(view.ops_per_s))
}

fn format_signed(value: i64) -> String {
    let sign = if value < 0 { "-" } else { "" };
    format!("{sign}{}", HumanCount(value.unsigned_abs()))
}

const STATUS_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wraps_lines_only_on_terminal() {
        let text = "throughput  1,000 per second over 15 s, the fail-over included";
        let wrapped = timestamped_lines(text, Duration::ZERO, Some(40));
        let second = "           over 15 s, the fail-over";
        assert_eq!(
            wrapped,
            ["   0.0s  throughput  1,000 per second", second, "           included"]
        );
        assert_eq!(timestamped_lines(text, Duration::ZERO, None), [format!("   0.0s  {text}")]);
    }

    #[test]
    fn plain_output_prints_events_and_throttles_status() {
        let stats = Stats {
            role: "leader".to_owned(),
            term: 3,
            committed: 12,
            applied: 11,
            snapshot: 10,
            value: -1234,
            fsyncs: 0,
        };
        let node = |port: u16, is_running, stats| {
            let peer = format!("127.0.0.1:{port}");
            NodeView { peer, is_running, stats }
        };
        let nodes = vec![node(1, true, Some(stats)), node(2, true, None), node(3, false, None)];
        let view = View { nodes, acked: 1000, ops_per_s: 7 };
        let mut out = Vec::new();
        let mut screen = PlainScreen::new(&mut out, None);
        screen.print_event("first\nsecond");
        screen.show(&view);
        screen.show(&view);
        let expected = "   0.0s  first\n   0.0s  second\n   0.0s  1,000 acknowledged, 7/s \
                        | 1 leader t3 counter -1,234 | 2 starting | 3 killed\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
