//! A local cluster of server processes that can be killed, restarted and replaced.
//!
//! The `counter-cluster` program is built on this module, which can also serve as a template for
//! testing your own service.

mod change;
mod harness;
mod members;
mod ports;
mod process;
mod program;
mod screen;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jraft_core::admin::CliService;
use jraft_core::client::{Client, GroupClient};
use jraft_core::members::Endpoint;
use jraft_core::status::{Role, StatusPort};
use jraft_core::{Configuration, GroupId, PeerId, Runtime, StartError};
use tempfile::TempDir;

use crate::counter::{Counter, Stats, group_names};
use crate::settings::Settings;
use screen::NodeView;

pub use harness::{Harness, Restart};
pub use ports::reserve_ports;
pub use process::Server;
pub use program::{ClusterArgs, run};

pub use crate::load::Verdict;

/// A set of server processes, initially three.
pub struct Cluster {
    /// The groups that each server runs. The display, and "the leader", refer to the first.
    groups: Vec<GroupId>,
    servers: Vec<Server>,
    /// What each of `servers` has reported.
    reports: Vec<Report>,
    runtime: Runtime,
    cli: CliService,
    dir: PathBuf,
    /// Owns `dir` if it is temporary.
    temp_dir: Option<TempDir>,
    executable: PathBuf,
    /// The command-line arguments that all servers share, such as the node options.
    options: Vec<String>,
}

/// What one server has reported, across its restarts.
#[derive(Clone, Default)]
struct Report {
    /// The latest statistics of the running process.
    stats: Option<Stats>,
    /// The number of fsyncs of the processes that have exited.
    earlier_fsyncs: u64,
}

impl Report {
    fn fsyncs(&self) -> u64 {
        self.earlier_fsyncs + self.stats.as_ref().map_or(0, |stats| stats.fsyncs)
    }

    /// Clears the statistics of an exited process, keeping its fsync count.
    fn record_exit(&mut self) {
        self.earlier_fsyncs = self.fsyncs();
        self.stats = None;
    }
}

/// Number of members in a new cluster.
pub const INITIAL_CLUSTER_SIZE: usize = 3;

impl Cluster {
    /// Creates a cluster without starting its servers.
    ///
    /// Clients use `runtime`. Data is stored in the directory `data`, or in a temporary directory
    /// if `data` is `None`. Each server is started as `executable server ...`, which must behave
    /// like `counter-server`.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be set up or the ports are unavailable.
    pub fn new(
        executable: PathBuf,
        data: Option<&Path>,
        settings: &Settings,
        runtime: &Runtime,
    ) -> io::Result<Self> {
        let (dir, temp_dir) = match data {
            Some(dir) => (dir.to_owned(), None),
            None => {
                let temp_dir = tempfile::Builder::new().prefix("counter-cluster-").tempdir()?;
                (temp_dir.path().to_owned(), Some(temp_dir))
            }
        };
        fs_err::create_dir_all(&dir)?;
        let group: GroupId = "counter".parse().map_err(io::Error::other)?;
        let peers = members::load_or_create(&dir, INITIAL_CLUSTER_SIZE)?;
        let mut cluster = Self {
            groups: vec![group],
            servers: Vec::new(),
            reports: vec![Report::default(); peers.len()],
            runtime: runtime.clone(),
            cli: CliService::new(runtime),
            dir,
            temp_dir,
            executable,
            options: settings.to_arguments(),
        };
        for peer in peers {
            let server = cluster.new_server(peer)?;
            cluster.servers.push(server);
        }
        Ok(cluster)
    }

    /// Makes each server run `count` groups. No server may be running.
    fn set_group_count(&mut self, count: u16) -> io::Result<()> {
        self.groups = group_names(&self.groups[0], count).map_err(io::Error::other)?;
        self.recreate_servers()
    }

    /// Adds `argument` to the command line of each server. No server may be running.
    fn add_server_argument(&mut self, argument: &str) -> io::Result<()> {
        self.options.push(argument.to_owned());
        self.recreate_servers()
    }

    fn recreate_servers(&mut self) -> io::Result<()> {
        assert!(!self.servers.iter().any(Server::is_running), "the servers must be stopped");
        let servers = self.servers.iter().map(|server| self.new_server(server.peer().clone()));
        self.servers = servers.collect::<io::Result<_>>()?;
        Ok(())
    }

    /// Creates the server for a node whose directory already exists.
    fn new_server(&self, peer: PeerId) -> io::Result<Server> {
        let initial_conf = members::initial_conf(&self.dir, &peer)?;
        let mut arguments = vec![self.groups[0].to_string(), peer.to_string(), initial_conf];
        arguments.push(format!("--groups={}", self.groups.len()));
        arguments.extend(self.options.iter().cloned());
        let dir = members::node_dir(&self.dir, &peer);
        Ok(Server::new(peer, dir, self.executable.clone(), arguments))
    }

    /// Serves a dashboard for the group. It runs in this process, so it stays available when
    /// servers are killed.
    ///
    /// # Errors
    /// Returns an error if the port cannot be opened.
    pub async fn serve_dashboard(&self) -> Result<StatusPort, StartError> {
        let members = self.servers.iter().map(|server| server.peer().clone()).collect();
        let members = Configuration::new(members, Vec::new());
        let status_port = self.runtime.serve_status("127.0.0.1:0").await?;
        // `watch` adds the group to the dashboard.
        Ok(status_port.watch(self.groups[0].clone(), members))
    }

    /// Returns the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Prevents the deletion of a temporary data directory, so that a failure can be examined.
    fn keep_dir(&mut self) {
        if let Some(temp_dir) = self.temp_dir.take() {
            self.dir = temp_dir.keep();
        }
    }

    /// Returns the addresses of the servers.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        self.servers.iter().map(|server| server.peer().endpoint().clone()).collect()
    }

    /// Returns the server at the zero-based index `index`.
    pub fn server(&mut self, index: usize) -> &mut Server {
        &mut self.servers[index]
    }

    /// Checks that no server has exited unexpectedly.
    ///
    /// # Errors
    /// Returns an error with the last log lines of a server that has exited.
    pub fn check_no_unexpected_exit(&mut self) -> io::Result<()> {
        for server in &mut self.servers {
            server.check_no_unexpected_exit()?;
        }
        Ok(())
    }

    /// Starts all servers that are not running.
    ///
    /// # Errors
    /// Returns an error if a server fails to start.
    pub async fn start(&mut self) -> io::Result<()> {
        for server in &mut self.servers {
            if !server.is_running() {
                server.start().await?;
            }
        }
        Ok(())
    }

    /// Shuts all servers down gracefully.
    ///
    /// # Errors
    /// Returns an error if a process cannot be awaited or killed.
    pub async fn stop(&mut self) -> io::Result<()> {
        // Stop one server at a time, so that the logs show which shutdown caused which message.
        for server in &mut self.servers {
            server.stop().await?;
        }
        Ok(())
    }

    /// Kills server `index` with SIGKILL.
    ///
    /// # Errors
    /// Returns an error if the process cannot be killed.
    pub async fn kill(&mut self, index: usize) -> io::Result<()> {
        self.servers[index].kill().await?;
        self.reports[index].record_exit();
        Ok(())
    }

    /// Shuts server `index` down gracefully.
    async fn stop_server(&mut self, index: usize) -> io::Result<()> {
        self.servers[index].stop().await?;
        self.reports[index].record_exit();
        Ok(())
    }

    /// Returns all servers as a configuration.
    fn conf(&self) -> Configuration {
        let peers = self.servers.iter().map(|server| server.peer().clone()).collect();
        Configuration::new(peers, Vec::new())
    }

    /// Transfers leadership to the most up-to-date follower.
    async fn transfer_leader(&self) -> io::Result<()> {
        let conf = self.conf();
        let result = self.cli.transfer_leader(&self.groups[0], &conf, /* target */ None).await;
        result.map_err(io::Error::other)
    }

    /// Kills all servers simultaneously with SIGKILL, as in a crash of the whole cluster.
    ///
    /// # Errors
    /// Returns an error if a process cannot be killed.
    pub async fn kill_all(&mut self) -> io::Result<()> {
        for server in &mut self.servers {
            server.send_kill()?;
        }
        for index in 0..self.servers.len() {
            self.kill(index).await?;
        }
        Ok(())
    }

    /// Returns a client of each group. It retries each request for up to `timeout`.
    ///
    /// # Panics
    /// Never in practice: the group name and the addresses have been parsed before.
    pub fn clients(&self, timeout: Duration) -> Vec<GroupClient<Counter>> {
        Client::new(&self.runtime, &self.conf().to_string())
            .and_then(|client| {
                let client = client.timeout(timeout);
                self.groups.iter().map(|group| client.group(group.as_str())).collect()
            })
            .expect("the group names and the addresses are valid")
    }

    /// Returns the counter of the group at index `group`, if all servers have applied the same
    /// entries and have the same value.
    async fn converged_value(&self, group: usize) -> Option<i64> {
        let client = self.runtime.user_client();
        let mut states = Vec::new();
        for to in self.endpoints() {
            let stats =
                Stats::fetch(&client, &self.groups[group], &to, STATS_TIMEOUT).await.ok()?;
            states.push((stats.applied, stats.committed, stats.value));
        }
        states.dedup();
        match states[..] {
            [(applied, committed, value)] if applied == committed => Some(value),
            _ => None,
        }
    }

    /// Returns whether every group is ready on every server.
    async fn is_ready(&self) -> bool {
        for to in self.endpoints() {
            let nodes = self.cli.list_groups(&to).await.unwrap_or_default();
            let ready = nodes.iter().filter(|node| node.is_ready());
            if ready.count() < self.groups.len() {
                return false;
            }
        }
        true
    }

    /// Polls the statistics of each server. Stopped servers yield `None`; unresponsive ones yield
    /// the statistics that they last reported.
    pub async fn poll_stats(&mut self) -> Vec<Option<Stats>> {
        let client = self.runtime.user_client();
        for (server, report) in self.servers.iter().zip(&mut self.reports) {
            if !server.is_running() {
                report.stats = None;
                continue;
            }
            let to = server.peer().endpoint();
            if let Ok(stats) = Stats::fetch(&client, &self.groups[0], to, STATS_TIMEOUT).await {
                report.stats = Some(stats);
            }
        }
        self.reports.iter().map(|report| report.stats.clone()).collect()
    }

    /// Returns the total fsync count, including the last reported counts of exited processes.
    pub fn fsyncs(&self) -> u64 {
        self.reports.iter().map(Report::fsyncs).sum()
    }

    /// Returns the display state of each server.
    fn views(&self) -> Vec<NodeView> {
        self.servers
            .iter()
            .zip(&self.reports)
            .map(|(server, report)| NodeView {
                peer: server.peer().to_string(),
                is_running: server.is_running(),
                stats: report.stats.clone(),
            })
            .collect()
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cluster({} of {})", self.conf(), self.groups[0])
    }
}

/// Returns the index of the node that is leader in the highest reported term, if any.
pub fn find_leader(all_stats: &[Option<Stats>]) -> Option<usize> {
    let highest_term = all_stats.iter().flatten().map(|stats| stats.term).max()?;
    let leader_role = Role::Leader.to_string();
    all_stats.iter().position(|stats| {
        stats.as_ref().is_some_and(|stats| stats.term == highest_term && stats.role == leader_role)
    })
}

const STATS_TIMEOUT: Duration = Duration::from_millis(500);

/// Formats a duration with one decimal, as in `40.2ms`.
pub fn format_duration(duration: Duration) -> String {
    format!("{duration:.1?}")
}
