//! Adding, removing and replacing servers, and the corresponding membership changes.

use std::io;
use std::time::Duration;

use fs_err as fs;
use futures_util::future::try_join_all;
use jraft_core::admin::CliService;
use jraft_core::{Configuration, GroupId, PeerId};
use tokio::task::JoinHandle;

use super::{Cluster, INITIAL_CLUSTER_SIZE, Report, members};
use crate::real_time::{self, Instant};

impl Cluster {
    /// Returns the number of servers, including those that are not members.
    pub const fn size(&self) -> usize {
        self.servers.len()
    }

    /// Replaces the stopped server `index` with an empty one on a new port. Does not change the
    /// membership.
    pub(super) async fn replace_server(&mut self, index: usize) -> io::Result<()> {
        assert!(!self.servers[index].is_running(), "cannot replace a running server");
        let peer = members::create_joining_node(&self.dir)?;
        self.servers[index] = self.new_server(peer)?;
        self.save_members()?;
        self.servers[index].start().await
    }

    /// Starts an additional server, which waits to be added to the group.
    ///
    /// # Errors
    /// Returns an error if no port is free, or the server cannot be set up or started.
    pub async fn add_server(&mut self) -> io::Result<()> {
        let peer = members::create_joining_node(&self.dir)?;
        let server = self.new_server(peer)?;
        self.servers.push(server);
        self.reports.push(Report::default());
        self.save_members()?;
        let last = self.servers.len() - 1;
        self.servers[last].start().await
    }

    /// Kills and deletes all servers except the first three. The deleted servers must already have
    /// been removed from the group.
    pub(super) async fn remove_extra_servers(&mut self) -> io::Result<()> {
        for server in &mut self.servers[INITIAL_CLUSTER_SIZE..] {
            server.kill().await?;
        }
        let removed = self.servers.split_off(INITIAL_CLUSTER_SIZE);
        self.reports.truncate(INITIAL_CLUSTER_SIZE);
        self.save_members()?;
        for server in &removed {
            self.remove_data(server.peer())?;
        }
        Ok(())
    }

    /// Kills server `index`, deletes its data and restarts it at the same address, where it waits
    /// to be added to the group. It must no longer be a member.
    ///
    /// # Errors
    /// Returns an error if the data cannot be deleted or the server cannot be restarted.
    pub async fn wipe_and_restart(&mut self, index: usize) -> io::Result<()> {
        self.kill(index).await?;
        self.wipe(index)?;
        let peer = self.servers[index].peer().clone();
        members::clear_initial_conf(&self.dir, &peer)?;
        self.servers[index] = self.new_server(peer)?;
        self.servers[index].start().await
    }

    /// Deletes the data of the stopped server `index`, as in a disk failure.
    ///
    /// # Errors
    /// Returns an error if the data cannot be deleted.
    pub fn wipe(&self, index: usize) -> io::Result<()> {
        let server = &self.servers[index];
        members::wipe(&self.dir, server.peer(), &server.log_file())
    }

    /// Deletes the data directory of a permanently removed node.
    pub(super) fn remove_data(&self, peer: &PeerId) -> io::Result<()> {
        fs::remove_dir_all(members::node_dir(&self.dir, peer))
    }

    /// Saves the list of servers in the data directory, for the next run.
    fn save_members(&self) -> io::Result<()> {
        let peers: Vec<PeerId> = self.servers.iter().map(|server| server.peer().clone()).collect();
        members::save(&self.dir, &peers)
    }

    /// Spawns a task that changes the membership of all groups to the servers at `indexes`,
    /// retrying across leader changes.
    pub fn change_members(
        &self,
        indexes: impl IntoIterator<Item = usize>,
    ) -> JoinHandle<io::Result<()>> {
        let cli = self.cli.clone();
        let groups = self.groups.clone();
        let conf = self.conf();
        let new_peers: Vec<PeerId> =
            indexes.into_iter().map(|index| self.servers[index].peer().clone()).collect();
        let deadline = real_time::now() + CHANGE_TIMEOUT;
        real_time::spawn(async move {
            let mut changes = Vec::new();
            for group in &groups {
                changes.push(change_peers(&cli, group, &conf, &new_peers, deadline));
            }
            try_join_all(changes).await.map(drop)
        })
    }

    /// Returns the members that have recently responded to the leader.
    pub(super) async fn alive_members(&self) -> io::Result<Vec<PeerId>> {
        let alive = self.cli.get_alive_peers(&self.groups[0], &self.conf()).await;
        alive.map_err(io::Error::other)
    }
}

/// Changes the membership of one group, and retries until `deadline`.
async fn change_peers(
    cli: &CliService,
    group: &GroupId,
    conf: &Configuration,
    new_peers: &[PeerId],
    deadline: Instant,
) -> io::Result<()> {
    // Retry after any error, because only a successful response proves that the change committed.
    // Repeating the change is harmless.
    while let Err(error) = cli.change_peers(group, conf, new_peers).await {
        if real_time::now() > deadline {
            return Err(io::Error::other(format!("membership change of {group} failed: {error}")));
        }
        real_time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
