//! The commands `top` and `dashboard`, which show the health continuously.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use jraft_core::internal::health::{GroupHealth, InventoryHealth, MemberHealth, format_duration};
use serde_json::json;

use crate::admin::{Admin, endpoints};
use crate::cluster_status;
use crate::output::{Failure, Output, align, or_dash};
use crate::status::{format_processes, format_transfers};

/// The number of groups that `top` shows.
const TOP_GROUPS: usize = 15;
/// The interval between redraws, and the period over which rates are computed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const CLUSTER_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Moves the cursor to the top left and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";
const HEADERS: [&str; 7] =
    ["MEMBER", "ROLE", "LAG", "LAST CONTACT", "ROUND TRIP", "FSYNC p99", "APPLY p99"];

impl Admin {
    /// Redraws the table until interrupted. If `once` is set or stdout is not a terminal, returns a
    /// single table instead. Rates are computed from two inventories taken one interval apart.
    pub(crate) async fn top(&self, once: bool) -> Result<Output, Failure> {
        let is_interactive = !once && io::stdout().is_terminal();
        let (mut output, mut health) = self.sample(/* previous */ None).await?;
        loop {
            if is_interactive && !redraw(&output.text) {
                return Ok(Output::new(String::new(), json!({})));
            }
            self.runtime.env().sleep(REFRESH_INTERVAL).await;
            let (next_output, next_health) = self.sample(Some(&health)).await?;
            if !is_interactive {
                return Ok(next_output);
            }
            output = next_output;
            health = next_health;
        }
    }

    /// Returns one screen of `top`, and the assessment from which the next one computes its rates.
    async fn sample(
        &self,
        previous: Option<&InventoryHealth>,
    ) -> Result<(Output, InventoryHealth), Failure> {
        let inventory = self.try_inventory(&[]).await;
        let health = self.assess(&inventory, previous);
        if let Some(status) = self.cluster_status().await? {
            let mut output = cluster_status::output(&status);
            output.text += &format!("\n\n{}", format_busiest(&health));
            output.json["commits_per_s"] = json!(health.commits_per_s);
            return Ok((output, health));
        }
        let text = match &health.groups[..] {
            [group] => format_group(group),
            _ => format!("{}\n\n{}", format_processes(&health), format_busiest(&health)),
        };
        let output = Output::new(text, json!(health)).fail_if(!health.is_healthy());
        Ok((self.add_coverage(output, &inventory, &[]), health))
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

fn format_busiest(health: &InventoryHealth) -> String {
    let rate = |rate: Option<f64>| or_dash(rate.map(|rate| format!("{rate:.0}")));
    let mut rows = vec![["GROUP", "LEADER", "COMMITS/S", "PROBLEMS"].map(str::to_owned)];
    for group in health.groups.iter().take(TOP_GROUPS) {
        rows.push([
            group.group.to_string(),
            or_dash(group.leader.as_ref()),
            rate(group.load.commits_per_s),
            group.causes(),
        ]);
    }
    rows.push(["all".to_owned(), String::new(), rate(health.commits_per_s), String::new()]);
    align(&rows, |column| column == 2).join("\n")
}

fn format_group(group: &GroupHealth) -> String {
    let load = &group.load;
    let mut text = format!("{}. {}: {}\n", group.verdict, group.group, group.summary);
    let commits = load.commits_per_s.map(|rate| format!("{rate:.0} commits/s"));
    let latency = load.proposal_p99_us.map(|micros| format!("p99 {}", format_micros(micros)));
    let queued = load.queued.map(|count| format!("{count} queued"));
    let load: Vec<String> = [commits, latency, queued].into_iter().flatten().collect();
    text += &format!("{}\n\n", load.join(", "));

    let mut rows = vec![HEADERS.map(str::to_owned)];
    rows.extend(group.members.iter().map(row_cells));
    let lines = align(&rows, |column| column >= 2);
    let (header, member_lines) = lines.split_first().expect("the table has a header");
    text += &format!("{header}\n");
    for (line, member) in member_lines.iter().zip(&group.members) {
        text += &format!("{line}\n");
        for warning in &member.warnings {
            text += &format!("    {warning}\n");
        }
    }
    text += &format_transfers(std::slice::from_ref(group));
    text.trim_end().to_owned()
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

fn format_micros(micros: u64) -> String {
    format_duration(Duration::from_micros(micros))
}
