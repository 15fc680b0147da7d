//! The steps of a run, each of which is shown on the screen: wait, kill, restart, compare.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jraft_core::PeerId;
use tokio::task::JoinHandle;

use super::screen::{Screen, View};
use super::text::{grouped, short};
use super::verify::{Verdict, verify};
use super::{Cluster, SERVERS, leader_of};
use crate::client::CounterClient;
use crate::counter::Stats;
use crate::load::{InDoubt, Workload, WorkloadOptions, WorkloadStats};
use crate::real_time::{self, Instant};

/// A cluster under a workload, in front of a screen.
pub struct Harness {
    /// The servers.
    pub cluster: Cluster,
    /// What clients have seen so far.
    pub tally: Arc<WorkloadStats>,
    screen: Box<dyn Screen>,
    rate: Rate,
}

impl Harness {
    pub(super) fn new(cluster: Cluster, screen: Box<dyn Screen>) -> Self {
        let tally = Arc::new(WorkloadStats::default());
        Self { cluster, screen, tally, rate: Rate::default() }
    }

    /// Shows a text, which stays on the screen.
    pub fn report(&mut self, text: &str) {
        self.screen.report(text);
    }

    /// Shows the cluster no longer. Texts can still be shown.
    pub fn close(&mut self) {
        self.screen.close();
    }

    /// Clients that add from now on, each without a pause unless `pace` has one.
    pub fn load(&self, clients: u16, options: WorkloadOptions) -> Workload {
        let client = |at: u16| self.client().starting_at(at.into());
        let clients = (0..clients).map(client).collect();
        Workload::start(clients, options, &self.tally)
    }

    /// A client that is patient enough for every fail-over, so that hardly any request ends as unknown.
    pub fn client(&self) -> CounterClient {
        self.cluster.client(REQUEST_TIMEOUT)
    }

    /// What became of all promises, when the workload has ended. All nodes must agree about it. `before` is the counter from before the
    /// workload.
    pub async fn verify(&mut self, before: i64, unresolved: &[InDoubt]) -> io::Result<Verdict> {
        let acked = self.tally.acked_sum.load(Ordering::Relaxed);
        let verdict = verify(&mut self.client(), before, acked, unresolved).await;
        let verdict = verdict.map_err(io::Error::other)?;
        let read = before + verdict.growth;
        let on_all = self.wait_for_convergence().await?;
        match read == on_all {
            true => Ok(verdict),
            false => {
                Err(io::Error::other(format!("a client read {read}, the nodes have {on_all}")))
            }
        }
    }

    /// Starts the servers that do not run, and waits for a leader. An earlier run may have ended in the middle of a change of members:
    /// it is made now.
    pub async fn start(&mut self) -> io::Result<usize> {
        let started = real_time::now();
        self.cluster.start().await?;
        let leader = self.leader().await?;
        let name = self.name(leader);
        self.report(&format!("{name} leads, {} after the start", short(started.elapsed())));
        let change = self.cluster.change_members(0..SERVERS);
        self.wait_for_change(change).await?;
        self.cluster.shrink().await?;
        self.leader().await
    }

    /// Waits for a leader.
    pub async fn leader(&mut self) -> io::Result<usize> {
        let deadline = real_time::now() + LEADER_TIMEOUT;
        loop {
            if let Some(leader) = leader_of(&self.refresh().await) {
                return Ok(leader);
            }
            self.step(deadline, "no leader").await?;
        }
    }

    /// Shows the cluster for a while.
    pub async fn run_for(&mut self, duration: Duration) -> io::Result<()> {
        self.run_until(real_time::now() + duration).await
    }

    /// Shows the cluster until `end`.
    pub async fn run_until(&mut self, end: Instant) -> io::Result<()> {
        while real_time::now() < end {
            self.refresh().await;
            real_time::sleep(POLL_INTERVAL.min(end.saturating_duration_since(real_time::now())))
                .await;
        }
        Ok(())
    }

    /// Kills server `at`. Answers how long it took until an addition was acknowledged that began afterwards.
    pub async fn kill(&mut self, at: usize) -> io::Result<Duration> {
        self.refresh().await;
        let killed = real_time::now();
        self.cluster.kill(at).await?;
        let tally = Arc::clone(&self.tally);
        // A task of its own: a look at the servers takes longer than some fail-overs.
        let over = real_time::spawn(async move {
            while !tally.has_acked_since(killed) {
                real_time::sleep(Duration::from_millis(1)).await;
            }
            killed.elapsed()
        });
        let deadline = real_time::now() + FAILOVER_TIMEOUT;
        while !over.is_finished() {
            self.refresh().await;
            if let Err(error) = self.step(deadline, "nothing is acknowledged any more").await {
                over.abort();
                return Err(error);
            }
        }
        over.await.map_err(io::Error::other)
    }

    /// Lets the leader hand over. Answers for how long nothing was acknowledged.
    pub async fn transfer(&mut self) -> io::Result<Duration> {
        let deadline = real_time::now() + LEADER_TIMEOUT;
        self.tally.take_longest_gap();
        // On a busy machine the successor may be too late. Then the old leader leads on.
        while let Err(reason) = self.cluster.transfer_leader().await {
            self.report(&format!("not handed over: {reason}"));
            self.step(deadline, "nobody takes over").await?;
        }
        self.run_for(SETTLE_TIME).await?;
        Ok(self.tally.take_longest_gap())
    }

    /// Ends server `at` in good order. Answers for how long nothing was acknowledged.
    pub async fn stop(&mut self, at: usize) -> io::Result<Duration> {
        self.tally.take_longest_gap();
        self.cluster.stop_one(at).await?;
        self.run_for(SETTLE_TIME).await?;
        Ok(self.tally.take_longest_gap())
    }

    /// Waits until one more addition is acknowledged.
    pub async fn wait_for_ack(&mut self) -> io::Result<()> {
        let deadline = real_time::now() + FAILOVER_TIMEOUT;
        let before = self.tally.acked.load(Ordering::Relaxed);
        while self.tally.acked.load(Ordering::Relaxed) == before {
            self.step(deadline, "nothing is acknowledged any more").await?;
        }
        Ok(())
    }

    /// Starts a killed server again, and waits until it has applied all that was committed when it was ready. Answers
    /// how long both took.
    pub async fn restart(&mut self, at: usize) -> io::Result<Restart> {
        let started = real_time::now();
        self.cluster.server(at).start().await?;
        let back = self.catch_up(at, started).await?;
        Ok(Restart { has_log: true, ..back })
    }

    /// Puts a new server in the place of a dead one, also in the group, and waits until it has applied all that was committed when it
    /// was ready. Answers how long both took.
    pub async fn replace(&mut self, at: usize) -> io::Result<Restart> {
        let lost = self.cluster.server(at).peer().clone();
        let started = real_time::now();
        self.cluster.substitute(at).await?;
        let change = self.cluster.change_members(0..SERVERS);
        let result = self.catch_up(at, started).await?;
        self.wait_for_change(change).await?;
        self.cluster.remove_data(&lost)?;
        Ok(result)
    }

    async fn catch_up(&mut self, at: usize, started: Instant) -> io::Result<Restart> {
        let ready = started.elapsed();
        let mut states = self.refresh().await;
        let target = states.iter().flatten().map(|stats| stats.committed).max().unwrap_or(0);
        let missed = target - applied(&states, at).unwrap_or(0).min(target);
        let deadline = real_time::now() + CATCH_UP_TIMEOUT;
        while applied(&states, at).is_none_or(|applied| applied < target) {
            self.step(deadline, "the restarted node does not catch up").await?;
            states = self.refresh().await;
        }
        let caught_up = started.elapsed();
        Ok(Restart { ready, caught_up, has_log: false, missed, installed: installed(&states, at) })
    }

    /// Shows the cluster until a change of its members has ended.
    pub async fn wait_for_change(&mut self, change: JoinHandle<io::Result<()>>) -> io::Result<()> {
        while !change.is_finished() {
            self.refresh().await;
            real_time::sleep(POLL_INTERVAL).await;
        }
        change.await?
    }

    /// Waits until all nodes have applied the same. The workload must have ended.
    async fn wait_for_convergence(&mut self) -> io::Result<i64> {
        let deadline = real_time::now() + CATCH_UP_TIMEOUT;
        loop {
            let states = self.refresh().await;
            let mut seen = states.iter().map(|stats| {
                stats.as_ref().map(|stats| (stats.applied, stats.committed, stats.value))
            });
            let first = seen.next().flatten();
            if let Some((applied, committed, value)) = first
                && applied == committed
                && seen.all(|other| other == first)
            {
                return Ok(value);
            }
            self.step(deadline, "the nodes do not agree").await?;
        }
    }

    /// Waits until all servers are members and answer the leader. Answers their names.
    pub async fn all_alive(&mut self) -> io::Result<String> {
        let deadline = real_time::now() + LEADER_TIMEOUT;
        loop {
            // Without a leader there is no answer for a moment.
            let alive: Vec<String> = self
                .cluster
                .alive()
                .await
                .unwrap_or_default()
                .iter()
                .map(PeerId::to_string)
                .collect();
            if alive.len() == self.cluster.size() {
                return Ok(alive.join(", "));
            }
            self.step(deadline, "not all servers are living members").await?;
        }
    }

    /// The address of server `at`.
    pub fn name(&self, at: usize) -> String {
        self.cluster.members()[at].to_string()
    }

    async fn refresh(&mut self) -> Vec<Option<Stats>> {
        let states = self.cluster.poll_stats().await;
        let acked = self.tally.acked.load(Ordering::Relaxed);
        let ops_per_s = self.rate.update(acked);
        self.screen.show(&View { nodes: self.cluster.views(), acked, ops_per_s });
        states
    }

    async fn step(&mut self, deadline: Instant, description: &str) -> io::Result<()> {
        if real_time::now() >= deadline {
            return Err(io::Error::other(format!("{description}, after the longest wait")));
        }
        real_time::sleep(POLL_INTERVAL).await;
        Ok(())
    }
}

/// How a server came back.
#[derive(Clone, Copy, Debug)]
pub struct Restart {
    /// Until it answered.
    ready: Duration,
    /// Until it had applied what it lacked.
    pub caught_up: Duration,
    /// Whether it had most of the entries on its disk, and had to read them.
    has_log: bool,
    /// How many entries it had not applied when it was ready.
    missed: u64,
    /// The end of the snapshot with which the leader replaced entries that it no longer had.
    installed: Option<u64>,
}

impl std::fmt::Display for Restart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let behind = match self.has_log {
            true => "reading its log".to_owned(),
            false => format!("{} entries behind", grouped(self.missed)),
        };
        let ready = short(self.ready);
        let caught_up = short(self.caught_up);
        write!(f, "ready after {ready}, then {behind}, ")?;
        if let Some(end) = self.installed {
            write!(f, "installed a snapshot up to entry {}, ", grouped(end))?;
        }
        write!(f, "caught up after {caught_up}")
    }
}

/// How fast a number grows, over about the last second.
#[derive(Debug, Default)]
struct Rate {
    samples: std::collections::VecDeque<(Instant, u64)>,
}

impl Rate {
    fn update(&mut self, count: u64) -> u64 {
        let now = real_time::now();
        self.samples.push_back((now, count));
        while self.samples.len() > 2 && now - self.samples[1].0 > RATE_WINDOW {
            self.samples.pop_front();
        }
        let (then, before) = self.samples[0];
        let seconds = (now - then).as_secs_f64();
        if seconds < 0.01 { 0 } else { ((count - before) as f64 / seconds) as u64 }
    }
}

fn applied(states: &[Option<Stats>], at: usize) -> Option<u64> {
    states[at].as_ref().map(|stats| stats.applied)
}

/// The end of the newest snapshot of node `at`, if it is one of another node. Under load, no two nodes save at the same entry.
fn installed(states: &[Option<Stats>], at: usize) -> Option<u64> {
    let snapshot = |stats: &Option<Stats>| stats.as_ref().map(|stats| stats.snapshot);
    let own = snapshot(&states[at]).filter(|end| *end > 0)?;
    let same = states.iter().filter(|stats| snapshot(stats) == Some(own)).count();
    (same > 1).then_some(own)
}

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Until then, all clients have found the new leader.
const SETTLE_TIME: Duration = Duration::from_millis(300);
const RATE_WINDOW: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
