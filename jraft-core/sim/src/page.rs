//! The HTML timeline of a failure: one file with a column per member and a row per event.

use jraft_core::PeerId;
use maud::{DOCTYPE, Markup, PreEscaped, html};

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
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { (self.test) }
                style { (PreEscaped(include_str!("page.css"))) }
                h1 { (self.test) }
                p class="bad" { (self.violation) }
                (self.summary())
                details {
                    summary { "Plan for seed " (self.plan.seed) }
                    pre { (self.plan) }
                }
                (legend())
                (self.table())
            }
        };
        page.into_string()
    }

    /// Returns the links to the latest leader changes and faults, and to the violation.
    fn summary(&self) -> Markup {
        html! {
            h2 { "Summary" }
            ul class="short" {
                @for (row_index, row) in headlines(self.rows) {
                    li {
                        a href={ "#" (row_index) } { (format_millis(row.at)) " ms" }
                        " " (row.headline())
                    }
                }
            }
            @if self.rows.iter().all(|row| row.kind != RowKind::Fault) {
                p { "No faults were injected." }
            }
        }
    }

    fn table(&self) -> Markup {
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

        html! {
            @if other_count > MAX_ROWS {
                p { "The first " (other_count - MAX_ROWS) " rows are omitted." }
            }
            table {
                thead {
                    tr {
                        th { "ms" }
                        @for (node, peer_id) in self.peer_ids.iter().enumerate() {
                            th { "node " (node) " (" (peer_id.endpoint()) ")" }
                        }
                    }
                }
                @for (row_index, row) in visible_rows {
                    (table_row(row_index, row))
                }
            }
        }
    }
}

/// Returns the legend above the table.
fn legend() -> Markup {
    html! {
        h2 { "All events" }
        p {
            "Each column is a node. A log entry is shown, with its command and reply, on the node "
            "that applied it first. " b { "+2.0 ms" }
            ": this node applied the same entry that much later."
        }
        p class="key" {
            @for class in ["leader", "candidate", "down", "fault", "violation"] {
                span class=(class) { (class) }
            }
        }
        p {
            label {
                input type="checkbox" id="details";
                " Show messages between nodes, and their logs"
            }
        }
        p class="help" {
            code { "-> Append b:1 t4 7@2 +3 c5" } ": sends three entries to b:1, in term 4. "
            "The entry before them has index 7 and term 2, and the commit index is 5. "
            code { "ack" } " and " code { "nack" } " are responses. "
            "Quoted text is the node's log output."
        }
    }
}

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

fn table_row(row_index: usize, row: &Row) -> Markup {
    let class = row_class(row.kind);
    html! {
        tr class=(class) id=(row_index) {
            td { (format_millis(row.at)) }
            // An event that concerns the whole group spans all columns.
            @if let Some(text) = &row.global_text {
                td class=(class) colspan=(row.cells.len()) { (text) }
            } @else {
                @for (node, (state, text)) in row.states.iter().zip(&row.cells).enumerate() {
                    (table_cell(row, node, *state, text.as_deref()))
                }
            }
        }
    }
}

fn table_cell(row: &Row, node: usize, state: MemberState, text: Option<&str>) -> Markup {
    let role = state_class(state);
    let Some(text) = text else { return html! { td class=(role) {} } };
    // A command's text appears only in the column of the node that applied it first. The other
    // columns show how much later their node applied it.
    let shows_delay = row.kind == RowKind::Command && row.first_node != Some(node);
    let delay_class = if shows_delay { " late" } else { "" };
    html! {
        td class={ (role) " " (row_class(row.kind)) (delay_class) } data-node=(node) { (text) }
    }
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
