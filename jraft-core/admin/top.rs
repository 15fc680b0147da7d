//! The `top` and `dashboard` commands, which show the group's health continuously.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use jraft_core::Runtime;
use jraft_core::admin::{MemberRow, Overview};
use jraft_core::status::StatusPort;
use serde_json::json;

use super::commands::Admin;
use super::output::{Failure, Output, align};

/// The interval between redraws, and the period over which rates are computed.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Moves the cursor to the top left and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";
const HEADERS: [&str; 7] =
    ["MEMBER", "ROLE", "LAG", "LAST CONTACT", "ROUND TRIP", "FSYNC p99", "APPLY p99"];

impl Admin {
    /// Redraws the table until interrupted. If `once` is set or stdout is not a terminal, returns a
    /// single table instead. Rates are computed from two overviews taken one interval apart.
    pub(crate) async fn top(&self, once: bool) -> Result<Output, Failure> {
        let mut overview = self.overview(/* previous */ None).await;
        if once || !io::stdout().is_terminal() {
            self.runtime.env().sleep(REFRESH_INTERVAL).await;
            let overview = self.overview(Some(&overview)).await;
            return Ok(
                Output::new(format_table(&overview), json!(overview)).fail_if(overview.unhealthy)
            );
        }
        while redraw(&format_table(&overview)) {
            self.runtime.env().sleep(REFRESH_INTERVAL).await;
            overview = self.overview(Some(&overview)).await;
        }
        Ok(Output::new(String::new(), json!({})))
    }

    /// Serves the status page until interrupted.
    pub(crate) async fn dashboard(&self, address: &str) -> Result<Output, Failure> {
        let select = |port: StatusPort| port.watch(self.group.clone(), self.peers.clone());
        serve_dashboard(&self.runtime, address, select).await
    }
}

/// Replaces the content of the terminal. Returns `false` if the terminal was closed.
pub(crate) fn redraw(text: &str) -> bool {
    let text = format!("{CLEAR_SCREEN}{text}\n\nPress Ctrl-C to exit.\n");
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_ok()
}

/// Serves the status page until interrupted. `select` sets what the page shows.
pub(crate) async fn serve_dashboard(
    runtime: &Runtime,
    address: &str,
    select: impl FnOnce(StatusPort) -> StatusPort,
) -> Result<Output, Failure> {
    let server = runtime.serve_status(address).await;
    let server = select(server.map_err(|error| Failure::invalid(error.to_string()))?);
    // Flush, so that a script reading from a pipe gets the URL now. Ignore write errors, because
    // the page can be served even if that pipe is closed.
    let mut out = io::stdout();
    let _ = writeln!(out, "{}\nPress Ctrl-C to exit.", server.url()).and_then(|()| out.flush());
    std::future::pending().await
}

fn format_table(overview: &Overview) -> String {
    let load = &overview.load;
    let mut text = format!("{}: {}\n", overview.group, overview.summary);
    let commits = load.commits_per_s.map(|rate| format!("{rate:.0} commits/s"));
    let latency = load.proposal_p99_us.map(|micros| format!("p99 {}", format_micros(micros)));
    let queued = load.queued.map(|count| format!("{count} queued"));
    let load: Vec<String> = [commits, latency, queued].into_iter().flatten().collect();
    text += &format!("{}\n\n", load.join(", "));
    let mut rows = vec![HEADERS.map(str::to_owned)];
    rows.extend(overview.members.iter().map(row_cells));
    let warnings = overview.members.iter().map(|member| &member.warnings[..]);
    let header_warnings: &[String] = &[];
    let warnings = std::iter::once(header_warnings).chain(warnings);
    for (line, warnings) in align(&rows, |column| column >= 2).iter().zip(warnings) {
        text += line;
        text.push('\n');
        for warning in warnings {
            text += &format!("    {warning}\n");
        }
    }
    text.trim_end().to_owned()
}

fn row_cells(member: &MemberRow) -> [String; 7] {
    let duration = |micros: Option<u64>| micros.map_or_else(|| "-".to_owned(), format_micros);
    [
        member.peer.clone(),
        member.label(), // the ROLE column
        member.describe_lag(|lag| lag.to_string()).unwrap_or_else(|| "-".to_owned()),
        duration(member.last_contact_ms.map(|millis| millis.saturating_mul(1000))),
        duration(member.round_trip_us),
        duration(member.fsync_p99_us),
        duration(member.apply_p99_us),
    ]
}

/// Formats microseconds as milliseconds, with two decimals below 10 ms.
fn format_micros(micros: u64) -> String {
    if micros < 10_000 {
        format!("{:.2} ms", micros as f64 / 1000.0)
    } else {
        format!("{} ms", micros / 1000)
    }
}
