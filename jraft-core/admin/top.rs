//! `top` and `page`: how the members are, again and again.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use jraft_core::admin::{MemberRow, Overview};
use jraft_core::{RaftError, Status};
use serde_json::json;

use super::commands::Tool;
use super::output::{Failure, Report};

/// Between two looks: the rates are those of this time.
const PAUSE: Duration = Duration::from_secs(1);
/// Back to the first place of the terminal, and clear what is behind it.
const CLEAR: &str = "\x1b[H\x1b[J";

impl Tool {
    /// Shows the group until the user interrupts it. With `once`, or if nobody watches a terminal, it is the report.
    pub(crate) async fn top(&self, once: bool) -> Result<Report, Failure> {
        let mut before = self.overview(None).await;
        if once || !io::stdout().is_terminal() {
            self.runtime.env().sleep(PAUSE).await;
            let now = self.overview(Some(&before)).await;
            let json = serde_json::to_value(&now).unwrap_or_else(|error| json!(error.to_string()));
            return Ok(Report::new(table(&now), json).with_trouble(now.unhealthy));
        }
        loop {
            // The terminal may be gone, and then this ends.
            let text = format!("{CLEAR}{}\n\nCtrl-C ends this.\n", table(&before));
            let mut out = io::stdout().lock();
            if out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_err() {
                return Ok(Report::new(String::new(), json!({})));
            }
            drop(out);
            self.runtime.env().sleep(PAUSE).await;
            before = self.overview(Some(&before)).await;
        }
    }

    /// Opens a page that shows the group to a browser, until the user interrupts it.
    pub(crate) async fn page(&self, at: &str) -> Result<Report, Failure> {
        let page = self.runtime.serve_status(at).await.map_err(|error| {
            Failure::question(Status::new(RaftError::EINVAL, error.to_string()))
        })?;
        let page = page.watch(self.group.clone(), self.peers.clone());
        // Whoever reads this from a pipe needs it at once. An error means that nobody does.
        let mut out = io::stdout();
        let _ = writeln!(out, "{}\nCtrl-C ends this.", page.url()).and_then(|()| out.flush());
        std::future::pending().await
    }
}

fn table(group: &Overview) -> String {
    let work = &group.load;
    let mut text = format!("{}: {}\n", group.group, group.summary);
    let commits = work.commits_per_s.map(|rate| format!("{rate:.0} commits a second"));
    let proposal = work.proposal_p99_us.map(|time| format!("p99 {}", millis(time)));
    let waiting = work.queued.map(|count| format!("{count} waiting"));
    let work: Vec<String> = [commits, proposal, waiting].into_iter().flatten().collect();
    text += &format!("{}\n\n", work.join(", "));
    let heads = ["MEMBER", "ROLE", "BEHIND", "HEARD", "ROUND TRIP", "SYNC p99", "APPLY p99"];
    let mut rows = vec![heads.map(str::to_owned)];
    rows.extend(group.members.iter().map(cells));
    let widths: Vec<usize> = (0..heads.len())
        .map(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0))
        .collect();
    let troubles = group.members.iter().map(|member| &member.warnings[..]);
    let troubles = std::iter::once(&[][..]).chain(troubles);
    for (row, troubles) in rows.iter().zip(troubles) {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = widths[column];
            // Words begin on the left, numbers end on the right.
            line +=
                &if column < 2 { format!("{cell:<width$}  ") } else { format!("{cell:>width$}  ") };
        }
        text += line.trim_end();
        text.push('\n');
        troubles.iter().for_each(|trouble| text += &format!("    {trouble}\n"));
    }
    text.trim_end().to_owned()
}

fn cells(member: &MemberRow) -> [String; 7] {
    let time = |micros: Option<u64>| micros.map_or_else(|| "-".to_owned(), millis);
    let heard = member.last_contact_ms.map(|silent| silent.saturating_mul(1000));
    [
        member.peer.clone(),
        member.label(),
        member.lag.map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
        time(heard),
        time(member.round_trip_us),
        time(member.fsync_p99_us),
        time(member.apply_p99_us),
    ]
}

/// Microseconds as milliseconds.
fn millis(micros: u64) -> String {
    if micros < 10_000 {
        format!("{:.2} ms", micros as f64 / 1000.0)
    } else {
        format!("{} ms", micros / 1000)
    }
}
