//! Three servers as processes of this machine, which can be killed, lost and replaced: what `counter-cluster` shows, and how to test a
//! group of your own.

mod change;
mod members;
mod ports;
mod process;
mod program;
mod screen;
mod stage;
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

pub use ports::free_ports;
pub use process::Server;
pub use program::{ClusterArgs, run};
pub use stage::{Harness, Restart};
pub use text::{grouped, short};
pub use verify::{Verdict, verify};

/// Some servers, three at first.
pub struct Cluster {
    group: GroupId,
    servers: Vec<Server>,
    /// The last state that each server reported, and how many syncs its earlier processes made.
    seen: Vec<(Option<Stats>, u64)>,
    runtime: Runtime,
    transport: Arc<dyn Transport>,
    cli: CliService,
    folder: PathBuf,
    /// The same folder, if it is removed at the end.
    temporary: Option<TempDir>,
    executable: PathBuf,
    /// The arguments with the options of the nodes.
    options: Vec<String>,
}

/// How many members a cluster has.
pub const SERVERS: usize = 3;

impl Cluster {
    /// A cluster of which nothing runs yet. Its clients use `runtime`, and its data go into the folder `data`; without one, into a folder
    /// that is removed at the end. With the first argument `server`, `executable` must do what `counter-server` does.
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

    /// The server of a node that has its folder already.
    fn server_of(&self, peer: PeerId) -> io::Result<Server> {
        let initial_conf = members::initial_conf(&self.folder, &peer)?;
        let mut arguments = vec![self.group.to_string(), peer.to_string(), initial_conf];
        arguments.extend(self.options.iter().cloned());
        let folder = members::folder_of(&self.folder, &peer);
        Ok(Server::new(peer, folder, self.executable.clone(), arguments))
    }

    /// Opens a page that shows the group to a browser, whichever of its servers live.
    pub async fn page(&self) -> Result<StatusPort, StartError> {
        let members = self.servers.iter().map(|server| server.peer().clone()).collect();
        let members = Configuration::new(members, Vec::new());
        let page = self.runtime.serve_status("127.0.0.1:0").await?;
        Ok(page.watch(self.group.clone(), members))
    }

    /// The folder of its data.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Keeps the folder, so that a failure can be examined.
    fn keep_folder(&mut self) {
        self.temporary.take().map(TempDir::keep);
    }

    /// Where its servers are.
    pub fn members(&self) -> Vec<Endpoint> {
        self.servers.iter().map(|server| server.peer().endpoint().clone()).collect()
    }

    /// Server `at`, counted from 0.
    pub fn server(&mut self, at: usize) -> &mut Server {
        &mut self.servers[at]
    }

    /// Fails if a server has ended by itself.
    pub fn check(&mut self) -> io::Result<()> {
        self.servers.iter_mut().try_for_each(Server::check)
    }

    /// Starts all servers that do not run.
    pub async fn start(&mut self) -> io::Result<()> {
        for server in &mut self.servers {
            if !server.is_running() {
                server.start().await?;
            }
        }
        Ok(())
    }

    /// Ends all servers in good order.
    pub async fn stop(&mut self) -> io::Result<()> {
        // One after the other, so that the logs show whose end caused which message.
        for server in &mut self.servers {
            server.stop().await?;
        }
        Ok(())
    }

    /// SIGKILL for server `at`.
    pub async fn kill(&mut self, at: usize) -> io::Result<()> {
        self.servers[at].kill().await?;
        self.forget(at);
        Ok(())
    }

    /// Ends server `at` in good order.
    async fn stop_one(&mut self, at: usize) -> io::Result<()> {
        self.servers[at].stop().await?;
        self.forget(at);
        Ok(())
    }

    /// The process is gone. Its syncs count nevertheless.
    fn forget(&mut self, at: usize) {
        let (stats, earlier) = &mut self.seen[at];
        *earlier += stats.take().map_or(0, |stats| stats.fsyncs);
    }

    /// All servers, in the form in which clients take them.
    fn conf(&self) -> Configuration {
        let peers = self.servers.iter().map(|server| server.peer().clone()).collect();
        Configuration::new(peers, Vec::new())
    }

    /// Asks the leader to hand over to the follower that has most of the log.
    async fn transfer_leader(&self) -> io::Result<()> {
        let moved = self.cli.transfer_leader(&self.group, &self.conf(), None).await;
        moved.map_err(io::Error::other)
    }

    /// SIGKILL for all servers at the same moment: none of them can help another one.
    pub async fn kill_all(&mut self) -> io::Result<()> {
        for server in &mut self.servers {
            server.send_kill()?;
        }
        for at in 0..self.servers.len() {
            self.kill(at).await?;
        }
        Ok(())
    }

    /// A client that repeats each request for at most `limit`.
    pub fn client(&self, timeout: Duration) -> CounterClient {
        CounterClient::new(Arc::clone(&self.transport), self.group.clone(), &self.conf(), timeout)
    }

    /// Asks all servers that run how they are.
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

    /// How many syncs all servers have made, killed ones included as far as they were seen.
    pub fn fsyncs(&self) -> u64 {
        self.seen
            .iter()
            .map(|(stats, earlier)| earlier + stats.as_ref().map_or(0, |stats| stats.fsyncs))
            .sum()
    }

    /// The members as a screen shows them.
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

/// The place of the leader in a list of states: the one that says it leads, in the newest term of all states.
pub fn leader_of(states: &[Option<Stats>]) -> Option<usize> {
    let newest = states.iter().flatten().map(|stats| stats.term).max()?;
    let leading = Role::Leader.to_string();
    states.iter().position(|stats| {
        stats.as_ref().is_some_and(|stats| stats.term == newest && stats.role == leading)
    })
}

const STATS_TIMEOUT: Duration = Duration::from_millis(500);
