//! Starts, upgrades, kills and checks the three member processes.

use std::env;
use std::path::{Path, PathBuf};

use jraft_core::admin::CliService;
use jraft_core::client::{Client, GroupClient};
use jraft_core::{Configuration, GroupId, Runtime};
use jraft_example::cluster::{Server, reserve_ports};

use crate::app::WITH_BUG;
use crate::server::{DepositApi, GROUP, MemberState};
use crate::{Result, retry};

pub(crate) const SIZE: usize = 3;

pub(crate) struct Group {
    dir: PathBuf,
    store: String,
    addresses: Vec<String>,
    servers: Vec<Server>,
    /// For each member, a client that contacts no other.
    clients: Vec<GroupClient<DepositApi>>,
    runtime: Runtime,
}

impl Group {
    /// Starts the first release. The data of member 1 is in `dir/data1/node`, and so on.
    pub(crate) async fn start(dir: &Path, store: &str) -> Result<Self> {
        let ports = reserve_ports(SIZE)?;
        let mut group = Self {
            dir: dir.to_owned(),
            store: store.to_owned(),
            addresses: ports.iter().map(|port| format!("127.0.0.1:{port}")).collect(),
            servers: Vec::new(),
            clients: Vec::new(),
            runtime: Runtime::new()?,
        };
        for index in 0..SIZE {
            let client = Client::new(&group.runtime, &group.addresses[index])?;
            group.clients.push(client.discovery(false).group(GROUP)?);
            let server = group.new_server(index, WITH_BUG)?;
            group.servers.push(server);
        }
        group.restart_killed().await?;
        Ok(group)
    }

    pub(crate) fn client(&self) -> Result<GroupClient<DepositApi>> {
        Ok(Client::new(&self.runtime, &self.addresses.join(","))?.group(GROUP)?)
    }

    /// Shuts a member down, and starts it with `release`.
    pub(crate) async fn replace(&mut self, index: usize, release: u8) -> Result {
        self.servers[index].check_no_unexpected_exit()?;
        self.servers[index].stop().await?;
        self.servers[index] = self.new_server(index, release)?;
        self.restart_killed().await
    }

    /// Sends SIGKILL to the members at the same time, and waits until they have exited.
    pub(crate) async fn kill(&mut self, indexes: &[usize]) -> Result {
        for &index in indexes {
            self.servers[index].check_no_unexpected_exit()?;
            self.servers[index].send_kill()?;
        }
        for &index in indexes {
            self.servers[index].kill().await?;
        }
        Ok(())
    }

    /// Starts the members that are not running, and waits until all have caught up.
    pub(crate) async fn restart_killed(&mut self) -> Result {
        for server in self.servers.iter_mut().filter(|server| !server.is_running()) {
            server.start().await?;
        }
        self.states().await?;
        Ok(())
    }

    /// Returns the state of each member, once it serves linearizable reads.
    pub(crate) async fn states(&self) -> Result<Vec<MemberState>> {
        let mut states = Vec::new();
        for (address, client) in self.addresses.iter().zip(&self.clients) {
            let goal = format!("a read from {address}");
            states.push(retry(&goal, async || Ok(client.query(()).await?)).await?);
        }
        Ok(states)
    }

    /// Fails unless the databases of all members have the same hash.
    pub(crate) async fn check_hash(&self) -> Result {
        let group: GroupId = GROUP.parse()?;
        let conf: Configuration = self.addresses.join(",").parse()?;
        let cli = CliService::new(&self.runtime);
        let check = retry("the hashes of all members", async || {
            let check = cli.check_hash(&group, &conf).await?;
            if check.is_consistent() || check.has_diverged() {
                return Ok(check);
            }
            Err(format!("{check:?}").into())
        });
        let check = check.await?;
        if !check.is_consistent() || check.members.len() != SIZE {
            return Err(format!("the databases differ: {check:?}").into());
        }
        Ok(())
    }

    pub(crate) async fn stop(mut self) -> Result {
        for server in &mut self.servers {
            server.check_no_unexpected_exit()?;
            server.stop().await?;
        }
        Ok(())
    }

    fn new_server(&self, index: usize, release: u8) -> Result<Server> {
        let me = &self.addresses[index];
        let dir = self.dir.join(format!("data{}/node", index + 1));
        let peers = self.addresses.join(",");
        let arguments = vec![me.clone(), peers, self.store.clone(), release.to_string()];
        Ok(Server::new(me.parse()?, dir, env::current_exe()?, arguments))
    }
}
