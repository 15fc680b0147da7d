//! Lists the transfers of some groups, in the same words for `jraft-admin` and the status pages.

use std::cmp::Reverse;

use jraft_consensus::TransferReport;
use jraft_spi::GroupId;

use super::format::{format_bytes, format_seconds};

/// A backup has a transfer for each shard.
const MAX_ROWS: usize = 12;

/// The transfers that deserve the most attention.
#[derive(Debug)]
pub struct TransferTable<'a> {
    /// Those that have started to send come first, and among them those to peers.
    pub rows: Vec<TransferRow<'a>>,
    /// The number of further transfers.
    pub omitted: usize,
}

/// One transfer of a [`TransferTable`].
#[derive(Debug)]
pub struct TransferRow<'a> {
    /// The name of its group.
    pub group: &'a GroupId,
    /// What an operator calls that group, such as `shard 3`.
    pub label: String,
    /// The report of its sender.
    pub report: &'a TransferReport,
}

impl<'a> TransferTable<'a> {
    /// The headers of the [cells](TransferRow::cells).
    pub const COLUMNS: [&'static str; 8] =
        ["Transfer", "Group", "From", "To", "Sent", "Age", "Restarts", "Holds on sender"];

    /// Takes the name, the label and the transfers of each group.
    pub fn new(groups: impl Iterator<Item = (&'a GroupId, String, &'a [TransferReport])>) -> Self {
        let mut rows = Vec::new();
        for (group, label, reports) in groups {
            let row = |report| TransferRow { group, label: label.clone(), report };
            rows.extend(reports.iter().map(row));
        }
        rows.sort_by_key(|row| (Reverse(row.report.sent_bytes > 0), row.report.kind));
        let omitted = rows.len().saturating_sub(MAX_ROWS);
        rows.truncate(MAX_ROWS);
        Self { rows, omitted }
    }
}

impl TransferRow<'_> {
    /// Returns the text of each column.
    pub fn cells(&self) -> [String; 8] {
        let report = self.report;
        let sent = match report.total_bytes {
            0 => format_bytes(report.sent_bytes),
            total => format!("{} of {}", format_bytes(report.sent_bytes), format_bytes(total)),
        };
        let holds = match (report.spilled_bytes, report.holds_view) {
            (0, false) => "-".to_owned(),
            (0, true) => "changed rows".to_owned(),
            (bytes, false) => format_bytes(bytes),
            (bytes, true) => format!("{} and changed rows", format_bytes(bytes)),
        };
        [
            report.kind.name().to_owned(),
            self.label.clone(),
            report.from.to_string(),
            report.to.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
            sent,
            format_seconds(std::time::Duration::from_millis(report.age_ms)),
            report.restarts.to_string(),
            holds,
        ]
    }
}

/// Renders nothing if there are no transfers.
#[cfg(feature = "html")]
impl maud::Render for TransferTable<'_> {
    fn render(&self) -> maud::Markup {
        let [kind, group, from, to, sent, age, restarts, holds] = Self::COLUMNS;
        maud::html! {
            @if !self.rows.is_empty() {
                h2 { "Transfers " small { (self.rows.len() + self.omitted) } }
                table aria-label="Transfers" {
                    thead { tr {
                        @for name in [kind, group] { th scope="col" { (name) } }
                        @for name in [from, to] { th.wide scope="col" { (name) } }
                        @for name in [sent, age] { th.number scope="col" { (name) } }
                        @for name in [restarts, holds] { th.number.wide scope="col" { (name) } }
                    } }
                    tbody { @for row in &self.rows { (row) } }
                }
            }
        }
    }
}

#[cfg(feature = "html")]
impl maud::Render for TransferRow<'_> {
    fn render(&self) -> maud::Markup {
        let [kind, group, from, to, sent, age, restarts, holds] = self.cells();
        let report = self.report;
        maud::html! {
            tr {
                td { (kind) }
                td.address { a href={ "?group=" (self.group) } { (group) } }
                @for address in [from, to] { td.address.wide { (address) } }
                td.number {
                    (sent)
                    @if report.total_bytes > 0 {
                        progress.wide value=(report.sent_bytes) max=(report.total_bytes) {}
                    }
                }
                td.number { (age) }
                td.number.wide.bad[report.restarts > 0] { (restarts) }
                td.number.wide { (holds) }
            }
        }
    }
}
