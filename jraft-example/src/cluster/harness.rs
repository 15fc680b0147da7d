//! The steps of a cluster scenario: wait, kill, restart, replace and verify.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use indicatif::HumanCount;
use jraft_core::PeerId;
use jraft_core::client::GroupClient;
use tokio::task::JoinHandle;

use super::format_duration;
use super::screen::{Screen, View};
use super::{Cluster, INITIAL_CLUSTER_SIZE, find_leader};
use crate::counter::{Counter, Stats};
use crate::load::{Sums, Verdict, Workload, WorkloadOptions, WorkloadStats};
use crate::real_time::{self, Instant};

/// Drives a cluster through a scenario and keeps the display up to date.
pub struct Harness {
    /// The servers.
    pub cluster: Cluster,
    /// The results that clients have observed so far.
    pub workload_stats: Arc<WorkloadStats>,
    screen: Box<dyn Screen>,
    rate: Rate,
}

impl Harness {
    pub(super) fn new(cluster: Cluster, screen: Box<dyn Screen>) -> Self {
        let workload_stats = Arc::new(WorkloadStats::new(cluster.groups.len()));
        Self { cluster, screen, workload_stats, rate: Rate::default() }
    }

    /// Makes each server run `count` groups instead of one. Workloads, membership changes and the
    /// verification then cover all groups. "The leader" and catch-up times refer to the first.
    ///
    /// # Errors
    /// Returns an error if the cluster's directory cannot be read.
    ///
    /// # Panics
    /// Panics if a server is running.
    pub fn set_group_count(&mut self, count: u16) -> io::Result<()> {
        self.workload_stats = Arc::new(WorkloadStats::new(count.into()));
        self.cluster.set_group_count(count)
    }

    /// Prints a message that stays on screen when the live display is redrawn.
    pub fn report(&mut self, text: &str) {
        self.screen.print_event(text);
    }

    /// Removes the live display. Messages can still be printed.
    pub fn close_display(&mut self) {
        self.screen.close();
    }

    /// Starts a workload with `workers` concurrent requests.
    pub fn start_workload(&self, workers: u16, options: WorkloadOptions) -> Workload {
        Workload::start(
            &self.cluster.clients(REQUEST_TIMEOUT),
            workers,
            options,
            &self.workload_stats,
        )
    }

    /// Returns a client of the first group. Its timeout is longer than a failover, so that outcomes
    /// are rarely unknown.
    pub fn client(&self) -> GroupClient<Counter> {
        self.cluster.clients(REQUEST_TIMEOUT).swap_remove(0)
    }

    /// Reads the counter of each group.
    ///
    /// # Errors
    /// Returns an error if a read fails.
    pub async fn read_counters(&self) -> io::Result<Vec<i64>> {
        let clients = self.cluster.clients(REQUEST_TIMEOUT);
        let values = try_join_all(clients.iter().map(|client| client.query(()))).await;
        values.map_err(io::Error::other)
    }

    /// Compares each group's counter with its acknowledged writes, and returns the
    /// [combined](Verdict::combine) verdict. Call it after the workload has stopped.
    /// `initial_values` are the values before the workload, and no other client may have written.
    ///
    /// # Errors
    /// Returns an error if the read fails, or the nodes do not converge on the value that was read.
    pub async fn verify(&mut self, initial_values: &[i64]) -> io::Result<Verdict> {
        let mut verdicts = Vec::new();
        for (group, read_value) in self.read_counters().await?.into_iter().enumerate() {
            let converged_value = self.wait_for_convergence(group).await?;
            if read_value != converged_value {
                let name = &self.cluster.groups[group];
                return Err(io::Error::other(format!(
                    "a client of {name} read {read_value}, but the nodes have {converged_value}"
                )));
            }
            let Sums { acked, unknown } = self.workload_stats.sums(group);
            verdicts.push(Verdict { acked, unknown, growth: read_value - initial_values[group] });
        }
        self.poll_and_redraw().await;
        Ok(Verdict::combine(&verdicts))
    }

    /// Starts all stopped servers and returns the index of the leader.
    ///
    /// Also resets the membership to the first three servers, because a previous run may have
    /// exited during a membership change.
    ///
    /// # Errors
    /// Returns an error if a server fails to start, or the election or the change times out.
    pub async fn start(&mut self) -> io::Result<usize> {
        let started = real_time::now();
        self.cluster.start().await?;
        let leader = self.wait_for_leader().await?;
        let name = self.address(leader);
        self.report(&format!(
            "{name} elected leader {} after startup",
            format_duration(started.elapsed())
        ));
        let change = self.cluster.change_members(0..INITIAL_CLUSTER_SIZE);
        self.wait_for_change(change).await?;
        self.cluster.remove_extra_servers().await?;
        self.wait_for_leader().await
    }

    /// Waits for a leader and returns its index.
    ///
    /// # Errors
    /// Returns an error if there is no leader within 30 seconds.
    pub async fn wait_for_leader(&mut self) -> io::Result<usize> {
        let deadline = real_time::now() + LEADER_TIMEOUT;
        loop {
            if let Some(leader) = find_leader(&self.poll_and_redraw().await) {
                return Ok(leader);
            }
            self.sleep_or_time_out(deadline, "a leader").await?;
        }
    }

    /// Updates the display for `duration`.
    ///
    /// # Errors
    /// Currently never fails.
    pub async fn run_for(&mut self, duration: Duration) -> io::Result<()> {
        self.run_until(real_time::now() + duration).await
    }

    /// Updates the display until `end`.
    ///
    /// # Errors
    /// Currently never fails.
    pub async fn run_until(&mut self, end: Instant) -> io::Result<()> {
        while real_time::now() < end {
            self.poll_and_redraw().await;
            real_time::sleep(POLL_INTERVAL.min(end.saturating_duration_since(real_time::now())))
                .await;
        }
        Ok(())
    }

    /// Kills server `index`. Returns the failover time: from the kill until every group has
    /// acknowledged a write that was sent after the kill.
    ///
    /// # Errors
    /// Returns an error if the kill fails or no write is acknowledged within 30 seconds.
    pub async fn kill(&mut self, index: usize) -> io::Result<Duration> {
        self.poll_and_redraw().await;
        let killed_at = real_time::now();
        self.cluster.kill(index).await?;
        let stats = Arc::clone(&self.workload_stats);
        // Measure in a separate task, because one poll of the servers can take longer than the
        // failover.
        let failover = real_time::spawn(async move {
            while !stats.has_acked_write_started_after(killed_at) {
                real_time::sleep(Duration::from_millis(1)).await;
            }
            killed_at.elapsed()
        });
        let deadline = real_time::now() + FAILOVER_TIMEOUT;
        while !failover.is_finished() {
            self.poll_and_redraw().await;
            if let Err(error) = self.sleep_or_time_out(deadline, "an acknowledged write").await {
                failover.abort();
                return Err(error);
            }
        }
        failover.await.map_err(io::Error::other)
    }

    /// Transfers leadership. Returns the longest interval without an acknowledged write.
    ///
    /// # Errors
    /// Returns an error if no transfer succeeds within 30 seconds.
    pub async fn transfer_leadership(&mut self) -> io::Result<Duration> {
        let deadline = real_time::now() + LEADER_TIMEOUT;
        // Discard the longest gap between acknowledgements so far, to measure only from now on.
        self.workload_stats.take_longest_gap();
        // On a busy machine the transfer can time out, and the old leader keeps its role.
        while let Err(error) = self.cluster.transfer_leader().await {
            self.report(&format!("leadership transfer failed, retrying: {error}"));
            self.sleep_or_time_out(deadline, "a leadership transfer").await?;
        }
        self.run_for(SETTLE_TIME).await?;
        Ok(self.workload_stats.take_longest_gap())
    }

    /// Shuts server `index` down gracefully. Returns the longest interval without an acknowledged
    /// write.
    ///
    /// # Errors
    /// Returns an error if the server cannot be stopped.
    pub async fn stop(&mut self, index: usize) -> io::Result<Duration> {
        // Discard the longest gap between acknowledgements so far, to measure only from now on.
        self.workload_stats.take_longest_gap();
        self.cluster.stop_server(index).await?;
        self.run_for(SETTLE_TIME).await?;
        Ok(self.workload_stats.take_longest_gap())
    }

    /// Waits for the next acknowledged write.
    ///
    /// # Errors
    /// Returns an error if there is none within 30 seconds.
    pub async fn wait_for_ack(&mut self) -> io::Result<()> {
        let deadline = real_time::now() + FAILOVER_TIMEOUT;
        let acked_before = self.workload_stats.acked.load(Ordering::Relaxed);
        while self.workload_stats.acked.load(Ordering::Relaxed) == acked_before {
            self.sleep_or_time_out(deadline, "an acknowledged write").await?;
        }
        Ok(())
    }

    /// Restarts a stopped server and waits until it has caught up to the commit index that the
    /// group had when the server became ready.
    ///
    /// # Errors
    /// Returns an error if the server fails to start or to catch up within 60 seconds.
    pub async fn restart(&mut self, index: usize) -> io::Result<Restart> {
        let started = real_time::now();
        self.cluster.server(index).start().await?;
        let restart = self.wait_for_catch_up(index, started).await?;
        Ok(Restart { has_log: true, ..restart })
    }

    /// Replaces a stopped member with an empty server, and waits until the new server has caught up
    /// to the commit index that the group had when that server became ready.
    ///
    /// # Errors
    /// Returns an error if the server fails to start or to catch up, or the membership change
    /// fails.
    pub async fn replace(&mut self, index: usize) -> io::Result<Restart> {
        let old_peer = self.cluster.server(index).peer().clone();
        let started = real_time::now();
        self.cluster.replace_server(index).await?;
        let change = self.cluster.change_members(0..INITIAL_CLUSTER_SIZE);
        let result = self.wait_for_catch_up(index, started).await?;
        self.wait_for_change(change).await?;
        self.cluster.remove_data(&old_peer)?;
        Ok(result)
    }

    async fn wait_for_catch_up(&mut self, index: usize, started: Instant) -> io::Result<Restart> {
        let ready_time = started.elapsed();
        let mut states = self.poll_and_redraw().await;
        let target = states.iter().flatten().map(|stats| stats.committed).max().unwrap_or(0);
        let missed_entries = target - applied_index(&states, index).unwrap_or(0).min(target);
        let deadline = real_time::now() + CATCH_UP_TIMEOUT;
        while applied_index(&states, index).is_none_or(|applied| applied < target) {
            self.sleep_or_time_out(deadline, "the node to catch up").await?;
            states = self.poll_and_redraw().await;
        }
        let catch_up_time = started.elapsed();
        Ok(Restart {
            ready_time,
            catch_up_time,
            has_log: false,
            missed_entries,
            installed_snapshot: installed_snapshot(&states, index),
        })
    }

    /// Updates the display until a membership change completes.
    ///
    /// # Errors
    /// Returns an error if the membership change fails.
    pub async fn wait_for_change(&mut self, change: JoinHandle<io::Result<()>>) -> io::Result<()> {
        while !change.is_finished() {
            self.poll_and_redraw().await;
            real_time::sleep(POLL_INTERVAL).await;
        }
        change.await?
    }

    /// Waits until all nodes of the group at index `group` have the same state, and returns the
    /// counter's value. The workload must have stopped.
    async fn wait_for_convergence(&mut self, group: usize) -> io::Result<i64> {
        let deadline = real_time::now() + CATCH_UP_TIMEOUT;
        let description = format!("the nodes of {} to converge", self.cluster.groups[group]);
        loop {
            if let Some(value) = self.cluster.converged_value(group).await {
                return Ok(value);
            }
            self.poll_and_redraw().await;
            self.sleep_or_time_out(deadline, &description).await?;
        }
    }

    /// Waits until every group is ready on every server. A member that has lost its data is ready
    /// once it has been repaired and readmitted.
    ///
    /// # Errors
    /// Returns an error if that takes more than 60 seconds.
    pub async fn wait_until_ready(&mut self) -> io::Result<()> {
        let deadline = real_time::now() + CATCH_UP_TIMEOUT;
        while !self.cluster.is_ready().await {
            self.poll_and_redraw().await;
            self.sleep_or_time_out(deadline, "all groups to be ready").await?;
        }
        Ok(())
    }

    /// Waits until all servers are members and respond to the leader. Returns their addresses.
    ///
    /// # Errors
    /// Returns an error if that takes more than 30 seconds.
    pub async fn wait_for_all_members(&mut self) -> io::Result<String> {
        let deadline = real_time::now() + LEADER_TIMEOUT;
        loop {
            // The request fails while there is no leader.
            let alive = self.cluster.alive_members().await.unwrap_or_default();
            let alive: Vec<String> = alive.iter().map(PeerId::to_string).collect();
            if alive.len() == self.cluster.size() {
                return Ok(alive.join(", "));
            }
            self.sleep_or_time_out(deadline, "all servers to be live members").await?;
        }
    }

    /// Returns the address of server `index`.
    pub fn address(&self, index: usize) -> String {
        self.cluster.endpoints()[index].to_string()
    }

    /// Polls the servers and redraws the display. Returns the statistics of each server, or `None`
    /// for a server that did not respond.
    async fn poll_and_redraw(&mut self) -> Vec<Option<Stats>> {
        let states = self.cluster.poll_stats().await;
        let acked = self.workload_stats.acked.load(Ordering::Relaxed);
        let ops_per_s = self.rate.update(acked);
        self.screen.show(&View { nodes: self.cluster.views(), acked, ops_per_s });
        states
    }

    /// Sleeps for one poll interval, or fails if `deadline` has passed. `description` names what
    /// the caller is waiting for.
    async fn sleep_or_time_out(&mut self, deadline: Instant, description: &str) -> io::Result<()> {
        if real_time::now() >= deadline {
            return Err(io::Error::other(format!("timed out waiting for {description}")));
        }
        real_time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

/// Measurements of a server's restart or replacement.
#[derive(Clone, Copy, Debug)]
pub struct Restart {
    /// Time until the server was ready.
    ready_time: Duration,
    /// Time until the server had caught up.
    pub catch_up_time: Duration,
    /// Whether the server started with an existing log to replay.
    has_log: bool,
    /// Number of committed entries that the server had not applied when it became ready.
    missed_entries: u64,
    /// Last index of the snapshot that the server installed from the leader, if any.
    installed_snapshot: Option<u64>,
}

impl std::fmt::Display for Restart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let backlog = if self.has_log {
            "replaying its log".to_owned()
        } else {
            format!("{} entries behind", HumanCount(self.missed_entries))
        };
        let ready_time = format_duration(self.ready_time);
        let catch_up_time = format_duration(self.catch_up_time);
        write!(f, "ready after {ready_time}, then {backlog}, ")?;
        if let Some(index) = self.installed_snapshot {
            write!(f, "installed a snapshot at index {}, ", HumanCount(index))?;
        }
        write!(f, "caught up after {catch_up_time}")
    }
}

/// The rate of a counter over roughly the last second.
#[derive(Debug, Default)]
struct Rate {
    samples: VecDeque<Sample>,
}

#[derive(Debug)]
struct Sample {
    time: Instant,
    count: u64,
}

impl Rate {
    fn update(&mut self, count: u64) -> u64 {
        let now = real_time::now();
        self.samples.push_back(Sample { time: now, count });
        while self.samples.len() > 2 && now - self.samples[1].time > RATE_WINDOW {
            self.samples.pop_front();
        }
        let oldest = &self.samples[0];
        let seconds = (now - oldest.time).as_secs_f64();
        if seconds < 0.01 { 0 } else { ((count - oldest.count) as f64 / seconds) as u64 }
    }
}

fn applied_index(states: &[Option<Stats>], index: usize) -> Option<u64> {
    states[index].as_ref().map(|stats| stats.applied)
}

/// Returns the last index of the snapshot that node `index` installed from another node, if any.
/// Under load, nodes take their own snapshots at different indexes, so a snapshot is assumed to be
/// installed if another node has one with the same last index.
fn installed_snapshot(states: &[Option<Stats>], index: usize) -> Option<u64> {
    let snapshot = |stats: &Option<Stats>| stats.as_ref().map(|stats| stats.snapshot);
    let own_snapshot = snapshot(&states[index]).filter(|last_index| *last_index > 0)?;
    let matches = states.iter().filter(|stats| snapshot(stats) == Some(own_snapshot)).count();
    (matches > 1).then_some(own_snapshot)
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time for all clients to find the new leader.
const SETTLE_TIME: Duration = Duration::from_millis(300);
const RATE_WINDOW: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
