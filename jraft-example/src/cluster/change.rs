//! Servers that come and go, and the changes of the group's members that belong to it.

use std::io;
use std::time::Duration;

use fs_err as fs;
use jraft_core::PeerId;
use tokio::task::JoinHandle;

use super::{Cluster, SERVERS, members};
use crate::real_time;

impl Cluster {
    /// How many servers there are, members or not.
    pub const fn size(&self) -> usize {
        self.servers.len()
    }

    /// Starts a new server on another port, in place of server `at`, which is dead for ever. It waits until it is added to the group.
    pub(super) async fn substitute(&mut self, at: usize) -> io::Result<()> {
        assert!(!self.servers[at].is_running(), "only a dead server is replaced");
        let new_member = members::new_member(&self.folder)?;
        self.servers[at] = self.server_of(new_member)?;
        self.save()?;
        self.servers[at].start().await
    }

    /// Starts one more server, which waits until it is added to the group.
    pub async fn grow(&mut self) -> io::Result<()> {
        let new_member = members::new_member(&self.folder)?;
        let server = self.server_of(new_member)?;
        self.servers.push(server);
        self.seen.push((None, 0));
        self.save()?;
        self.servers.last_mut().expect("it was just added").start().await
    }

    /// Ends the servers beyond the first three, which must not be members any more.
    pub(super) async fn shrink(&mut self) -> io::Result<()> {
        for server in &mut self.servers[SERVERS..] {
            server.kill().await?;
        }
        let removed = self.servers.split_off(SERVERS);
        self.seen.truncate(SERVERS);
        self.save()?;
        removed.iter().try_for_each(|server| self.remove_data(server.peer()))
    }

    /// SIGKILL for server `at`, which must not be a member any more. It comes back under its old name, with an empty folder, and waits
    /// until it is added to the group again.
    pub async fn wipe_and_restart(&mut self, at: usize) -> io::Result<()> {
        self.kill(at).await?;
        let peer = self.servers[at].peer().clone();
        members::wipe(&self.folder, &peer, &self.servers[at].log_file())?;
        self.servers[at] = self.server_of(peer)?;
        self.servers[at].start().await
    }

    /// Removes the folder of a node that will never start again.
    pub(super) fn remove_data(&self, peer: &PeerId) -> io::Result<()> {
        fs::remove_dir_all(members::folder_of(&self.folder, peer))
    }

    fn save(&self) -> io::Result<()> {
        let peers: Vec<PeerId> = self.servers.iter().map(|server| server.peer().clone()).collect();
        members::save(&self.folder, &peers)
    }

    /// Makes these servers the members of the group, through one leader after the other if need be.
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
            // Only an acknowledged change is committed. To repeat one that was made is harmless.
            while let Err(reason) = cli.change_peers(&group, &all, &wanted).await {
                if real_time::now() > deadline {
                    return Err(io::Error::other(format!("the members do not change: {reason}")));
                }
                real_time::sleep(RETRY_INTERVAL).await;
            }
            Ok(())
        })
    }

    /// The members that have answered the leader lately.
    pub(super) async fn alive(&self) -> io::Result<Vec<PeerId>> {
        let alive = self.cli.get_alive_peers(&self.group, &self.conf()).await;
        alive.map_err(io::Error::other)
    }
}

const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
