//! The commands `top` and `dashboard`, which show the health continuously.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use jraft_core::internal::health::{format_duration, format_micros};
use jraft_core::status::{GroupHealth, MemberHealth, Overview};
use serde_json::json;

use crate::admin::{Admin, endpoints};
use crate::output::{Failure, Output, align, list, or_dash};
use crate::overview::Deployment;

/// The number of groups that `top` shows.
const TOP_GROUPS: usize = 15;
/// The interval between redraws, and the period over which latencies are computed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const CLUSTER_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Moves the cursor to the top left and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";
const HEADERS: [&str; 7] =
    ["MEMBER", "ROLE", "LAG", "LAST CONTACT", "ROUND TRIP", "FSYNC p99", "APPLY p99"];

impl Admin {
    /// Redraws the table until interrupted. If `once` is set or stdout is not a terminal, returns a
    /// single table instead.
    pub(crate) async fn top(&self, once: bool) -> Result<Output, Failure> {
        let is_interactive = !once && io::stdout().is_terminal();
        let mut deployment = self.deployment(/* previous */ None).await?;
        loop {
            if is_interactive && !redraw(&screen(&deployment).text) {
                return Ok(Output::new(String::new(), json!({})));
            }
            self.runtime.env().sleep(REFRESH_INTERVAL).await;
            deployment = self.deployment(Some(deployment.overview())).await?;
            if !is_interactive {
                return Ok(screen(&deployment));
            }
        }
    }

    /// Serves the status page until interrupted.
    pub(crate) async fn dashboard(&self, address: &str) -> Result<Output, Failure> {
        let server = self.runtime.serve_status(address).await;
        let server = server.map_err(|error| Failure::invalid(error.to_string()))?;
        let server = match &self.group {
            Some(group) => server.watch(group.clone(), self.peers.clone()),
            None => server.watch_cluster(endpoints(&self.peers)),
        };
        let mut monitor = self.cluster_monitor().await?;
        // Flush, so that a script reading from a pipe gets the URL now. Ignore write errors,
        // because the page can be served even if that pipe is closed.
        let mut out = io::stdout();
        let _ = writeln!(out, "{}\nPress Ctrl-C to exit.", server.url()).and_then(|()| out.flush());
        // The machines of a cluster may be down at first.
        while monitor.is_none() {
            self.runtime.env().sleep(CLUSTER_CHECK_INTERVAL).await;
            monitor = self.cluster_monitor().await?;
        }
        std::future::pending().await
    }

    /// Makes the page show a sharded cluster until the result is dropped, if PEERS belong to one.
    async fn cluster_monitor(&self) -> Result<Option<impl Sized>, Failure> {
        if self.group.is_some() || !self.is_cluster().await {
            return Ok(None);
        }
        Ok(Some(self.cluster()?.monitor()))
    }
}

/// Replaces the content of the terminal. Returns `false` if the terminal was closed.
fn redraw(text: &str) -> bool {
    let text = format!("{CLEAR_SCREEN}{text}\n\nPress Ctrl-C to exit.\n");
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).is_ok()
}

fn screen(deployment: &Deployment) -> Output {
    let mut output = deployment.output(replication_table);
    let overview = deployment.overview();
    if overview.groups.len() > 1 {
        output.text += &format!("\n\n{}", busiest_table(overview).join("\n"));
    }
    output
}

fn busiest_table(overview: &Overview) -> Vec<String> {
    let rate = |rate: Option<f64>| or_dash(rate.map(|rate| format!("{rate:.0}")));
    let mut rows = vec![["GROUP", "LEADER", "COMMITS/S", "READS/S", "PROBLEMS"].map(str::to_owned)];
    for group in overview.groups.iter().take(TOP_GROUPS) {
        rows.push([
            group.label.clone(),
            or_dash(group.leader.as_ref()),
            rate(group.load.commits_per_s),
            rate(group.load.reads_per_s),
            group.causes(),
        ]);
    }
    let [commits, reads] = [overview.load.commits_per_s, overview.load.reads_per_s].map(rate);
    rows.push(["all".to_owned(), String::new(), commits, reads, String::new()]);
    align(&rows, |column| (2..4).contains(&column))
}

/// Returns a line with the load of one group, and a table of its members.
fn replication_table(group: &GroupHealth) -> Vec<String> {
    let load = &group.load;
    let figures = [
        load.commits_per_s.map(|rate| format!("{rate:.0} commits/s")),
        load.reads_per_s.map(|rate| format!("{rate:.0} reads/s")),
        load.proposal_p99_us.map(|micros| format!("p99 {}", format_micros(micros))),
        load.queued.map(|count| format!("{count} queued")),
    ];
    let mut rows = vec![HEADERS.map(str::to_owned)];
    rows.extend(group.members.iter().map(row_cells));
    let figures = vec![list(figures.into_iter().flatten()), String::new()];
    [figures, align(&rows, |column| column >= 2)].concat()
}

fn row_cells(member: &MemberHealth) -> [String; 7] {
    let replication = member.replication.as_ref();
    let last_contact =
        replication.map(|replication| Duration::from_millis(replication.last_contact_ms));
    let round_trip_us = replication.and_then(|replication| replication.round_trip_us);
    [
        member.peer.to_string(),
        member.label(),
        or_dash(member.describe_lag(|lag| lag.to_string())),
        or_dash(last_contact.map(format_duration)),
        or_dash(round_trip_us.map(format_micros)),
        or_dash(member.fsync_p99_us.map(format_micros)),
        or_dash(member.apply_p99_us.map(format_micros)),
    ]
}
