//! Formats events as a text table with one column per node and one row per event.

use std::fmt::Write as _;

use jraft_core::status::Role;
use jraft_core::{LogIndex, Term};

use crate::plan::{Action, CrashMode};

/// One event of the timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Simulated time in nanoseconds.
    pub at: u64,
    /// The node's column, or `None` for a global event that spans the row.
    pub node: Option<usize>,
    /// The type of the event, which determines how the HTML timeline displays it.
    pub kind: LineKind,
    /// The description.
    pub text: String,
}

/// The type of a timeline event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineKind {
    /// A network message, log output or a new configuration.
    Detail,
    /// An action of the simulation plan, such as a fault, is executed.
    Action(Action),
    /// All injected faults end.
    Healed,
    /// A process starts. It is a restart unless this is the node's first process.
    Started {
        /// The sequence number of the process on its node, starting at 1.
        epoch: u64,
    },
    /// A node fails to start.
    StartFailed,
    /// A node shuts down gracefully.
    Shutdown,
    /// A process crashes.
    Crashed(CrashMode),
    /// The role or the term of a node changes.
    RoleChanged(Role, Term),
    /// The application under test applies the command at this index.
    Applied(LogIndex),
    /// The application under test loads a snapshot that ends at this index.
    SnapshotLoaded(LogIndex),
    /// An invariant is violated.
    Violation,
    /// Any other event.
    Other,
}

/// The target width of a table, in characters.
const MAX_WIDTH: usize = 160;

/// Columns are not shrunk below this width, even if the table exceeds [`MAX_WIDTH`].
const MIN_COLUMN_WIDTH: usize = 16;

/// The width of the first column, which shows the time.
const TIME_WIDTH: usize = 12;

/// The width of the separator before each node's column.
const SEPARATOR_WIDTH: usize = " | ".len();

/// Renders `lines`. Cells are truncated to their column; global events are not truncated.
pub fn render_table<'a>(
    headers: &[String],
    lines: impl Iterator<Item = &'a Line> + Clone,
) -> String {
    let widths = column_widths(headers, lines.clone());
    let total = widths.iter().map(|width| width + SEPARATOR_WIDTH).sum::<usize>();
    let mut text = format!("{:>TIME_WIDTH$}", "ms");
    for (header, width) in headers.iter().zip(&widths) {
        let _ = write!(text, " | {header:<width$}");
    }
    end_line(&mut text);
    for line in lines {
        let _ = write!(text, "{:>TIME_WIDTH$.3}", line.at as f64 / 1e6);
        match line.node {
            Some(node) => append_row(&mut text, node, &line.text, &widths),
            None => {
                let _ = write!(text, " {:-<total$}", format!("---- {} ", line.text));
            }
        }
        end_line(&mut text);
    }
    text
}

fn append_row(text: &mut String, node: usize, cell: &str, widths: &[usize]) {
    for (column, &width) in widths.iter().enumerate() {
        let cell = if column == node { truncate_cell(cell, width) } else { String::new() };
        let _ = write!(text, " | {cell:<width$}");
    }
}

fn end_line(text: &mut String) {
    text.truncate(text.trim_end().len());
    text.push('\n');
}

fn truncate_cell(cell: &str, width: usize) -> String {
    if cell.chars().count() <= width {
        return cell.to_owned();
    }
    let mut prefix: String = cell.chars().take(width - 1).collect();
    prefix.push('…');
    prefix
}

/// Returns the column widths. Each column fits its longest cell, but the widest columns are
/// narrowed until the table fits [`MAX_WIDTH`].
fn column_widths<'a>(headers: &[String], lines: impl Iterator<Item = &'a Line>) -> Vec<usize> {
    let mut widths: Vec<usize> = headers.iter().map(|header| header.chars().count()).collect();
    for line in lines {
        if let Some(width) = line.node.and_then(|node| widths.get_mut(node)) {
            *width = line.text.chars().count().max(*width);
        }
    }
    let mut total: usize =
        TIME_WIDTH + widths.iter().map(|width| width + SEPARATOR_WIDTH).sum::<usize>();
    while total > MAX_WIDTH {
        let Some(widest) = widths.iter_mut().max() else { break };
        if *widest <= MIN_COLUMN_WIDTH {
            break;
        }
        *widest -= 1;
        total -= 1;
    }
    widths
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(node: impl Into<Option<usize>>, text: &str) -> Line {
        Line { at: 1_500_000, node: node.into(), kind: LineKind::Other, text: text.to_owned() }
    }

    fn render(headers: &[&str], lines: &[Line]) -> String {
        let headers: Vec<String> = headers.iter().map(ToString::to_string).collect();
        render_table(&headers, lines.iter())
    }

    #[test]
    fn column_fits_longest_cell() {
        let text = render(&["a", "b"], &[line(0, "votes"), line(1, "no"), line(None, "heal")]);
        let expected = "          ms | a     | b\n       1.500 | votes |\n       1.500 |       | no\n       \
                      1.500 ---- heal ---\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn truncates_widest_column_first() {
        let (long, short) = ("x".repeat(300), "y".repeat(20));
        let text = render(&["a", "b"], &[line(0, &long), line(1, &short), line(None, &long)]);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].ends_with("x… |") && lines[2].ends_with(&short), "{text}");
        assert!(lines[..3].iter().all(|line| line.chars().count() <= MAX_WIDTH), "{text}");
        assert!(lines[3].contains(&long), "{text}");
    }

    #[test]
    fn keeps_minimum_column_width() {
        let text = render(&["a"; 12], &[line(11, "0123456789abcdefghi")]);
        assert!(text.contains("0123456789abcdefghi"), "{text}");
        let wide: Vec<Line> = (0..12).map(|node| line(node, &"z".repeat(99))).collect();
        assert!(
            render(&["a"; 12], &wide).contains(&format!("{}…", "z".repeat(MIN_COLUMN_WIDTH - 1)))
        );
    }
}
