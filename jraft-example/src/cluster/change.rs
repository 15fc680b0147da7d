//! Adding, removing and replacing servers, and the corresponding membership changes.

use std::io;
use std::time::Duration;

use fs_err as fs;
use jraft_core::PeerId;
use tokio::task::JoinHandle;

use super::{Cluster, SERVERS, members};
use crate::real_time;

impl Cluster {
    /// Returns the number of servers, including those that are not members.
    pub const fn size(&self) -> usize {
        self.servers.len()
    }

    /// Replaces the stopped server `at` with an empty one on a new port. Does not change the
    /// membership.
    pub(super) async fn substitute(&mut self, at: usize) -> io::Result<()> {
        assert!(!self.servers[at].is_running(), "cannot replace a running server");
        let new_member = members::new_member(&self.folder)?;
        self.servers[at] = self.server_of(new_member)?;
        self.save()?;
        self.servers[at].start().await
    }

    /// Starts an additional server, which waits to be added to the group.
    ///
    /// # Errors
    /// Returns an error if no port is free, or the server cannot be set up or started.
    pub async fn grow(&mut self) -> io::Result<()> {
        let new_member = members::new_member(&self.folder)?;
        let server = self.server_of(new_member)?;
        self.servers.push(server);
        self.seen.push((None, 0));
        self.save()?;
        let last = self.servers.len() - 1;
        self.servers[last].start().await
    }

    /// Kills and deletes all servers after the first three. They must no longer be members.
    pub(super) async fn shrink(&mut self) -> io::Result<()> {
        for server in &mut self.servers[SERVERS..] {
            server.kill().await?;
        }
        let removed = self.servers.split_off(SERVERS);
        self.seen.truncate(SERVERS);
        self.save()?;
        removed.iter().try_for_each(|server| self.remove_data(server.peer()))
    }

    /// Kills server `at`, deletes its data and restarts it at the same address, where it waits to
    /// be added to the group. It must no longer be a member.
    ///
    /// # Errors
    /// Returns an error if the data cannot be deleted or the server cannot be restarted.
    pub async fn wipe_and_restart(&mut self, at: usize) -> io::Result<()> {
        self.kill(at).await?;
        let peer = self.servers[at].peer().clone();
        members::wipe(&self.folder, &peer, &self.servers[at].log_file())?;
        self.servers[at] = self.server_of(peer)?;
        self.servers[at].start().await
    }

    /// Deletes the data directory of a permanently removed node.
    pub(super) fn remove_data(&self, peer: &PeerId) -> io::Result<()> {
        fs::remove_dir_all(members::folder_of(&self.folder, peer))
    }

    fn save(&self) -> io::Result<()> {
        let peers: Vec<PeerId> = self.servers.iter().map(|server| server.peer().clone()).collect();
        members::save(&self.folder, &peers)
    }

    /// Spawns a task that changes the membership to the servers at `indexes`, retrying across
    /// leader changes.
    pub fn change_members(
        &self,
        indexes: impl IntoIterator<Item = usize>,
    ) -> JoinHandle<io::Result<()>> {
        let cli = self.cli.clone();
        let group = self.group.clone();
        let all = self.conf();
        let wanted: Vec<PeerId> =
            indexes.into_iter().map(|at| self.servers[at].peer().clone()).collect();
        let deadline = real_time::now() + CHANGE_TIMEOUT;
        real_time::spawn(async move {
            // Only an acknowledged change is known to be committed. Retries are idempotent.
            while let Err(reason) = cli.change_peers(&group, &all, &wanted).await {
                if real_time::now() > deadline {
                    return Err(io::Error::other(format!("membership change failed: {reason}")));
                }
                real_time::sleep(RETRY_INTERVAL).await;
            }
            Ok(())
        })
    }

    /// Returns the members that have recently responded to the leader.
    pub(super) async fn alive(&self) -> io::Result<Vec<PeerId>> {
        let alive = self.cli.get_alive_peers(&self.group, &self.conf()).await;
        alive.map_err(io::Error::other)
    }
}

const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
