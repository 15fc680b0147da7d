//! Lists the transfers of some groups, in the same words for `jraft-admin` and the status pages.

use std::cmp::Reverse;

use jraft_consensus::TransferReport;

use super::format::{format_bytes, format_seconds};
use super::group::GroupHealth;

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
    /// Its group.
    pub group: &'a GroupHealth,
    /// The report of its sender.
    pub report: &'a TransferReport,
}

impl<'a> TransferTable<'a> {
    /// The headers of the [cells](TransferRow::cells).
    pub const COLUMNS: [&'static str; 8] =
        ["Transfer", "Group", "From", "To", "Sent", "Age", "Restarts", "Holds on sender"];

    /// Lists the transfers of `groups`.
    pub fn new(groups: &'a [GroupHealth]) -> Self {
        let mut rows = Vec::new();
        for group in groups {
            rows.extend(group.transfers.iter().map(|report| TransferRow { group, report }));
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
            self.group.label.clone(),
            report.from.to_string(),
            report.to.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
            sent,
            format_seconds(std::time::Duration::from_millis(report.age_ms)),
            report.restarts.to_string(),
            holds,
        ]
    }
}
