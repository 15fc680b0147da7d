//! A local cluster of server processes that can be killed, restarted and replaced.
//!
//! `counter-cluster` is built on it. It also serves as a template for testing your own service.

mod change;
mod harness;
mod members;
mod ports;
mod process;
mod program;
mod screen;
mod text;
mod verify;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jraft_core::admin::CliService;
use jraft_core::members::{Configuration, Endpoint, GroupId};
use jraft_core::status::{Role, StatusPort};
use jraft_core::{PeerId, Runtime, StartError};
use tempfile::TempDir;

use crate::client::{CounterClient, Transport};
use crate::counter::Stats;
use crate::settings::Settings;
use screen::NodeView;

pub use harness::{Harness, Restart};
pub use ports::free_ports;
pub use process::Server;
pub use program::{ClusterArgs, run};
pub use text::{grouped, short};
pub use verify::{Verdict, verify};

/// A set of server processes, initially three.
pub struct Cluster {
    group: GroupId,
    servers: Vec<Server>,
    /// Per server: its last reported state, and the fsync count of its previous processes.
    seen: Vec<(Option<Stats>, u64)>,
    runtime: Runtime,
    transport: Arc<dyn Transport>,
    cli: CliService,
    folder: PathBuf,
    /// Owns `folder` if it is temporary.
    temporary: Option<TempDir>,
    executable: PathBuf,
    /// Command-line arguments that set the node options.
    options: Vec<String>,
}

/// Number of members in a new cluster.
pub const SERVERS: usize = 3;

impl Cluster {
    /// Creates a cluster without starting its servers.
    ///
    /// Clients use `runtime`. Data is stored in `data`, or in a temporary directory if that is
    /// `None`. When its first argument is `server`, `executable` must behave like `counter-server`.
    ///
    /// # Errors
    /// Returns an error if the directory cannot be set up or the ports are unavailable.
    pub fn new(
        executable: PathBuf,
        data: Option<&Path>,
        settings: &Settings,
        runtime: &Runtime,
    ) -> io::Result<Self> {
        let (folder, temporary) = match data {
            Some(folder) => (folder.to_owned(), None),
            None => {
                let made = tempfile::Builder::new().prefix("counter-cluster-").tempdir()?;
                (made.path().to_owned(), Some(made))
            }
        };
        fs_err::create_dir_all(&folder)?;
        let group: GroupId = "counter".parse().map_err(io::Error::other)?;
        let peers = members::load_or_create(&folder, SERVERS)?;
        let mut cluster = Self {
            group,
            servers: Vec::new(),
            seen: vec![(None, 0); peers.len()],
            runtime: runtime.clone(),
            transport: Arc::new(runtime.user_client()),
            cli: CliService::new(runtime),
            folder,
            temporary,
            executable,
            options: settings.to_arguments(),
        };
        for peer in peers {
            let server = cluster.server_of(peer)?;
            cluster.servers.push(server);
        }
        Ok(cluster)
    }

    /// Creates the server for a node whose directory already exists.
    fn server_of(&self, peer: PeerId) -> io::Result<Server> {
        let initial_conf = members::initial_conf(&self.folder, &peer)?;
        let mut arguments = vec![self.group.to_string(), peer.to_string(), initial_conf];
        arguments.extend(self.options.iter().cloned());
        let folder = members::folder_of(&self.folder, &peer);
        Ok(Server::new(peer, folder, self.executable.clone(), arguments))
    }

    /// Serves a dashboard for the group from this process, so that it outlives any server.
    ///
    /// # Errors
    /// Returns an error if the port cannot be opened.
    pub async fn page(&self) -> Result<StatusPort, StartError> {
        let members = self.servers.iter().map(|server| server.peer().clone()).collect();
        let members = Configuration::new(members, Vec::new());
        let page = self.runtime.serve_status("127.0.0.1:0").await?;
        Ok(page.watch(self.group.clone(), members))
    }

    /// Returns the data directory.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Keeps a temporary data directory, so that a failure can be examined.
    fn keep_folder(&mut self) {
        self.temporary.take().map(TempDir::keep);
    }

    /// Returns the addresses of the servers.
    pub fn members(&self) -> Vec<Endpoint> {
        self.servers.iter().map(|server| server.peer().endpoint().clone()).collect()
    }

    /// Returns the server at the zero-based index `at`.
    pub fn server(&mut self, at: usize) -> &mut Server {
        &mut self.servers[at]
    }

    /// Checks that no server has exited unexpectedly.
    ///
    /// # Errors
    /// Returns an error with the last log lines of a server that has exited.
    pub fn check(&mut self) -> io::Result<()> {
        self.servers.iter_mut().try_for_each(Server::check)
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
        // Sequentially, so that the logs show which shutdown caused which message.
        for server in &mut self.servers {
            server.stop().await?;
        }
        Ok(())
    }

    /// Kills server `at` with SIGKILL.
    ///
    /// # Errors
    /// Returns an error if the process cannot be killed.
    pub async fn kill(&mut self, at: usize) -> io::Result<()> {
        self.servers[at].kill().await?;
        self.forget(at);
        Ok(())
    }

    /// Shuts server `at` down gracefully.
    async fn stop_one(&mut self, at: usize) -> io::Result<()> {
        self.servers[at].stop().await?;
        self.forget(at);
        Ok(())
    }

    /// Clears the state of an exited server, keeping its fsync count.
    fn forget(&mut self, at: usize) {
        let (stats, earlier) = &mut self.seen[at];
        *earlier += stats.take().map_or(0, |stats| stats.fsyncs);
    }

    /// Returns all servers as a configuration.
    fn conf(&self) -> Configuration {
        let peers = self.servers.iter().map(|server| server.peer().clone()).collect();
        Configuration::new(peers, Vec::new())
    }

    /// Transfers leadership to the most up-to-date follower.
    async fn transfer_leader(&self) -> io::Result<()> {
        let moved = self.cli.transfer_leader(&self.group, &self.conf(), None).await;
        moved.map_err(io::Error::other)
    }

    /// Kills all servers simultaneously with SIGKILL, as in a crash of the whole cluster.
    ///
    /// # Errors
    /// Returns an error if a process cannot be killed.
    pub async fn kill_all(&mut self) -> io::Result<()> {
        for server in &mut self.servers {
            server.send_kill()?;
        }
        for at in 0..self.servers.len() {
            self.kill(at).await?;
        }
        Ok(())
    }

    /// Returns a client that retries each request for up to `timeout`.
    pub fn client(&self, timeout: Duration) -> CounterClient {
        CounterClient::new(Arc::clone(&self.transport), self.group.clone(), &self.conf(), timeout)
    }

    /// Polls the state of each server. Stopped servers yield `None`; unresponsive ones yield their
    /// last known state.
    pub async fn poll_stats(&mut self) -> Vec<Option<Stats>> {
        let client = self.client(STATS_TIMEOUT);
        for (server, (seen, _)) in self.servers.iter().zip(&mut self.seen) {
            *seen = match server.is_running() {
                true => client.stats(server.peer().endpoint()).await.ok().or_else(|| seen.take()),
                false => None,
            };
        }
        self.seen.iter().map(|(stats, _)| stats.clone()).collect()
    }

    /// Returns the total fsync count, including the last reported counts of exited processes.
    pub fn fsyncs(&self) -> u64 {
        self.seen
            .iter()
            .map(|(stats, earlier)| earlier + stats.as_ref().map_or(0, |stats| stats.fsyncs))
            .sum()
    }

    /// Returns the display state of each server.
    fn views(&self) -> Vec<NodeView> {
        (self.servers.iter().zip(&self.seen))
            .map(|(server, (stats, _))| NodeView {
                peer: server.peer().to_string(),
                running: server.is_running(),
                stats: stats.clone(),
            })
            .collect()
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Cluster({} of {})", self.conf(), self.group)
    }
}

/// Returns the index of the node that is leader in the highest reported term, if any.
pub fn leader_of(states: &[Option<Stats>]) -> Option<usize> {
    let newest = states.iter().flatten().map(|stats| stats.term).max()?;
    let leading = Role::Leader.to_string();
    states.iter().position(|stats| {
        stats.as_ref().is_some_and(|stats| stats.term == newest && stats.role == leading)
    })
}

const STATS_TIMEOUT: Duration = Duration::from_millis(500);
