//! The HTML timeline of a failure: one file with a column per member and a row per event.

use std::fmt::{Display, Write as _};

use jraft_core::PeerId;

use crate::plan::Plan;
use crate::rows::{MemberState, Row, RowKind, headlines};

/// Maximum number of rows in the table; the most recent ones are kept. Detail rows (messages and
/// log output) are counted separately, against a limit of the same size.
const MAX_ROWS: usize = 4_000;

/// The contents of the timeline page.
pub(crate) struct Page<'a> {
    /// The name of the failed test.
    pub(crate) test: &'a str,
    pub(crate) violation: &'a str,
    pub(crate) plan: &'a Plan,
    /// The peer ID of each node, for the column headers.
    pub(crate) peer_ids: &'a [PeerId],
    pub(crate) rows: &'a [Row],
}

impl Page<'_> {
    pub(crate) fn render(&self) -> String {
        let test = escape_html(self.test);
        let violation = escape_html(self.violation);
        let seed = self.plan.seed;
        let plan = escape_html(&self.plan.to_string());
        let mut page = format!(
            "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
             <meta name=\"viewport\" content=\"width=device-width\">\n<title>{test}</title>\n\
             <style>\n{style}</style>\n<h1>{test}</h1>\n<p class=\"bad\">{violation}</p>\n",
            style = include_str!("page.css"),
        );
        self.append_headlines(&mut page);
        append(
            &mut page,
            format_args!(
                "<details><summary>Plan for seed {seed}</summary><pre>{plan}</pre></details>\n{LEGEND}"
            ),
        );
        self.append_table(&mut page);
        page.push_str("</html>\n");
        page
    }

    /// Appends the summary: links to the latest leader changes and faults, and to the violation.
    fn append_headlines(&self, page: &mut String) {
        page.push_str("<h2>Summary</h2>\n<ul class=\"short\">\n");
        for (row_index, row) in headlines(self.rows) {
            let time = format_millis(row.at);
            let text = escape_html(&row.headline());
            append(page, format_args!("<li><a href=\"#{row_index}\">{time} ms</a> {text}</li>\n"));
        }
        page.push_str("</ul>\n");
        if self.rows.iter().all(|row| row.kind != RowKind::Fault) {
            page.push_str("<p>No faults were injected.</p>\n");
        }
    }

    fn append_table(&self, page: &mut String) {
        let mut detail_count = 0;
        let mut other_count = 0;
        let mut visible_rows = Vec::new();
        for (row_index, row) in self.rows.iter().enumerate().rev() {
            let count =
                if row.kind == RowKind::Detail { &mut detail_count } else { &mut other_count };
            *count += 1;
            if *count <= MAX_ROWS {
                visible_rows.push((row_index, row));
            }
        }
        visible_rows.reverse();

        if other_count > MAX_ROWS {
            append(
                page,
                format_args!("<p>The first {} rows are omitted.</p>\n", other_count - MAX_ROWS),
            );
        }
        page.push_str("<table>\n<thead><tr><th>ms</th>");
        for (node, peer_id) in self.peer_ids.iter().enumerate() {
            let name = escape_html(&peer_id.endpoint().to_string());
            append(page, format_args!("<th>node {node} ({name})</th>"));
        }
        page.push_str("</tr></thead>\n");
        for (row_index, row) in visible_rows {
            append_row(page, row_index, row);
        }
        page.push_str("</table>\n");
    }
}

/// The legend above the table.
const LEGEND: &str = "<h2>All events</h2>\n\
    <p>Each column is a node. A log entry is shown, with its command and reply, on the node that applied it first. \
    <b>+2.0 ms</b>: this node applied the same entry that much later.</p>\n\
    <p class=\"key\"><span class=\"leader\">leader</span><span class=\"candidate\">candidate</span>\
    <span class=\"down\">down</span><span class=\"fault\">fault</span><span class=\"violation\">violation</span></p>\n\
    <p><label><input type=\"checkbox\" id=\"details\"> Show messages between nodes, and their logs</label></p>\n\
    <p class=\"help\"><code>-&gt; Append b:1 t4 7@2 +3 c5</code>: sends three entries to b:1, in term 4. The entry before them has \
    index 7 and term 2, and the commit index is 5. <code>ack</code> and <code>nack</code> are responses. Quoted text is the node's log output.</p>\n";

/// Formats nanoseconds as milliseconds.
pub(crate) fn format_millis(nanos: u64) -> String {
    format!("{:.1}", nanos as f64 / 1e6)
}

const fn row_class(kind: RowKind) -> &'static str {
    match kind {
        RowKind::Detail => "detail",
        RowKind::Event => "event",
        RowKind::Command => "command",
        RowKind::Milestone => "milestone",
        RowKind::Fault => "fault",
        RowKind::Violation => "violation",
    }
}

const fn state_class(state: MemberState) -> &'static str {
    match state {
        MemberState::Leader => "leader",
        MemberState::Candidate => "candidate",
        MemberState::Follower => "",
        MemberState::Down => "down",
    }
}

fn append_row(page: &mut String, row_index: usize, row: &Row) {
    let class = row_class(row.kind);
    append(
        page,
        format_args!("<tr class=\"{class}\" id=\"{row_index}\"><td>{}</td>", format_millis(row.at)),
    );
    // An event that concerns the whole group spans all columns.
    if let Some(text) = &row.global_text {
        let columns = row.cells.len();
        let text = escape_html(text);
        append(
            page,
            format_args!("<td class=\"{class}\" colspan=\"{columns}\">{text}</td></tr>\n"),
        );
        return;
    }
    for (node, (state, cell)) in row.states.iter().zip(&row.cells).enumerate() {
        let role = state_class(*state);
        let Some(text) = cell else {
            append(page, format_args!("<td class=\"{role}\"></td>"));
            continue;
        };
        // A command's text appears only in the column of the node that applied it first. The other
        // columns show how much later their node applied it.
        let shows_delay = row.kind == RowKind::Command && row.first_node != Some(node);
        let delay_class = if shows_delay { " late" } else { "" };
        append(
            page,
            format_args!(
                "<td class=\"{role} {class}{delay_class}\" data-node=\"{node}\">{}</td>",
                escape_html(text)
            ),
        );
    }
    page.push_str("</tr>\n");
}

fn append(page: &mut String, text: impl Display) {
    // Writing to a `String` cannot fail.
    let _ = write!(page, "{text}");
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use jraft_core::status::Role;
    use jraft_core::{LogIndex, Term};

    use super::*;
    use crate::plan::{Action, CrashMode};
    use crate::rows::build_rows;
    use crate::timeline::columns::{Line, LineKind};

    fn render(lines: &[(Option<usize>, LineKind, &str)]) -> String {
        let peer_ids = ["a:1", "b:1"].map(|name| name.parse().unwrap());
        let line = |(node, kind, text): &(Option<usize>, LineKind, &str)| Line {
            at: 1_500_000,
            node: *node,
            kind: kind.clone(),
            text: (*text).to_owned(),
        };
        let rows = build_rows(&lines.iter().map(line).collect::<Vec<_>>(), /* nodes */ 2);
        let plan = Plan::default();
        Page { test: "t", violation: "a < b", plan: &plan, peer_ids: &peer_ids, rows: &rows }
            .render()
    }

    #[test]
    fn renders_events_in_node_columns() {
        let text = render(&[
            (Some(0), LineKind::RoleChanged(Role::Leader, Term(1)), "= LEADER t1"),
            (Some(1), LineKind::Detail, "-> Vote"),
            (Some(1), LineKind::Applied(LogIndex(3)), "entry 3: Buy \"<tea>\" → 1"),
            (None, LineKind::Action(Action::Isolate(1)), "isolate 1"),
            (Some(1), LineKind::Violation, "violation after entry 4"),
        ]);
        for part in [
            "<p class=\"bad\">a &lt; b</p>",
            "<a href=\"#0\">1.5 ms</a> node 0: becomes leader of term 1</li>",
            "id=\"0\"><td>1.5</td><td class=\"leader milestone\" data-node=\"0\">becomes leader of term 1</td><td class=\"down\"></td></tr>",
            "<tr class=\"detail\"",
            "data-node=\"1\">entry 3: Buy &quot;&lt;tea&gt;&quot; → 1</td></tr>",
            "colspan=\"2\">node 1 is isolated</td></tr>",
            "<a href=\"#4\">1.5 ms</a> node 1: violation after entry 4</li>",
        ] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
        assert!(!text.contains("http"), "the page must be self-contained");
    }

    #[test]
    fn details_do_not_displace_other_rows() {
        let mut lines = vec![
            (Some(0), LineKind::Started { epoch: 1 }, "starts, process 1"),
            (Some(0), LineKind::Crashed(CrashMode::Kill), "crashes: kill"),
        ];
        lines.resize(MAX_ROWS + 100, (Some(1), LineKind::Detail, "-> Vote"));
        let text = render(&lines);
        assert!(text.contains(">killed</td>") && !text.contains("omitted"));
        assert_eq!(text.matches("<tr class=\"detail\"").count(), MAX_ROWS);
    }
}
