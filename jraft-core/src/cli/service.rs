//! `CliService`: asks the nodes of any group to administer it (`CliServiceImpl`).

use std::time::Duration;

use jraft_spi::env::Env;
use jraft_spi::message::{CliCommand, CliRequest, CliResponse};
use jraft_spi::message::{GetLeaderRequest, RaftRequest, RaftResponse};
use jraft_spi::rpc::{RaftClientService, RpcError};
use jraft_spi::{Configuration, GroupId, PeerId, RaftError, Status};
use serde::de::DeserializeOwned;

use crate::closure::Rejection;
use crate::memory::Network;
use crate::node::AdminError;
use crate::node_status::NodeStatus;
use crate::report::NodeReport;
use crate::service::admin::codec::{decode, encode};
use crate::service::admin::processors::{REPORT, Target};
use crate::service::{Runtime, UserClient};

/// How long a node may take to answer a question.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader may take to change the members. A new voter may have to fetch a large snapshot first. A leader gives up
/// by itself when a new voter is silent, and the connection notices a leader that is gone.
const CHANGE: Duration = Duration::from_secs(24 * 3600);

/// Asks the nodes of any group to administer it, SOFAJRaft nodes, too. Nodes with `disable_cli` refuse that.
///
/// Each method takes some members of the group and finds the leader through them.
///
/// Methods that change the group fail with an [`AdminError`]. It is [`AdminError::Unknown`] if the
/// request was sent and then timed out, or the node stepped down or shut down; check
/// [`get_peers`](Self::get_peers) before retrying. A SOFAJRaft leader that steps down during a
/// membership change responds with `EPERM`, which cannot be distinguished from a rejection.
///
/// Queries fail with a [`Status`] and are always safe to retry. `EHOSTDOWN` means that there is no
/// connection, `EAGAIN` that there is no leader, and `ETIMEDOUT` that there was no response.
///
/// Dropping a future gives up the answer, not the request.
#[derive(Clone, Debug)]
pub struct CliService {
    pub(super) env: Env,
    client: UserClient,
    change_timeout: Duration,
}

impl CliService {
    /// Its connections live on `runtime`.
    pub fn new(runtime: &Runtime) -> Self {
        Self::with_client(runtime, runtime.user_client())
    }

    /// Reaches the nodes of a network of this process.
    pub fn in_memory(runtime: &Runtime, network: &Network) -> Self {
        Self::with_client(runtime, runtime.client_in(network))
    }

    fn with_client(runtime: &Runtime, client: UserClient) -> Self {
        Self { env: runtime.env(), client, change_timeout: CHANGE }
    }

    /// How long to wait for a change of members and for a snapshot; a day by default, since a new voter may have to fetch a
    /// large snapshot first. The change goes on when the time is over.
    #[must_use = "the service is returned"]
    pub const fn change_timeout(mut self, timeout: Duration) -> Self {
        self.change_timeout = timeout;
        self
    }

    /// The leader that one member knows.
    ///
    /// # Errors
    /// It knows none (EAGAIN), or does not answer.
    pub async fn leader_known_to(&self, group: &GroupId, peer: &PeerId) -> Result<PeerId, Status> {
        self.request_leader(group, peer, REQUEST_TIMEOUT).await
    }

    pub(super) async fn request_leader(
        &self,
        group: &GroupId,
        peer: &PeerId,
        timeout: Duration,
    ) -> Result<PeerId, Status> {
        let request = GetLeaderRequest { group: group.clone(), peer: Some(peer.clone()) };
        match self.call(peer, RaftRequest::GetLeader(request), timeout).await {
            Ok(RaftResponse::GetLeader(leader)) => Ok(leader),
            Ok(_) => Err(strange(peer)),
            Err(why) if why.is(RaftError::EAGAIN) => Err(no_leader_known(peer)),
            Err(why) if why.is(RaftError::ENOENT) => {
                let text = format!("{peer} has no node of group {group}: {}", why.message());
                Err(Status::new(RaftError::ENOENT, text))
            }
            Err(why) => Err(why),
        }
    }

    /// What a node says of itself: its role, the last entry of its log, and more. It need not have a leader.
    ///
    /// # Errors
    /// ENOENT: there is no such node, or it is one of SOFAJRaft, which cannot tell. Otherwise see [`CliService`].
    pub async fn node_status(&self, group: &GroupId, peer: &PeerId) -> Result<NodeStatus, Status> {
        let report: NodeReport = self.query(REPORT, group, peer, REQUEST_TIMEOUT).await?;
        Ok(report.status)
    }

    /// Its way to the nodes.
    pub(super) fn transport(&self) -> &dyn RaftClientService {
        self.client.transport()
    }

    /// Calls the admin RPC `name` on one node and decodes the response.
    pub(super) async fn query<T: DeserializeOwned>(
        &self,
        name: &str,
        group: &GroupId,
        peer: &PeerId,
        timeout: Duration,
    ) -> Result<T, Status> {
        let request = encode(name, &Target { group: group.clone(), peer: peer.clone() })?;
        let response = self.client.invoke(peer.endpoint(), request, timeout).await;
        decode(&response.map_err(rpc_status)?.body)
    }

    /// The voters and learners.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn get_members(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Configuration, Status> {
        self.members(group, conf, false).await
    }

    /// The voters and learners that have answered the leader lately, and the leader.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn get_alive_members(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Configuration, Status> {
        self.members(group, conf, true).await
    }

    /// The voters.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn get_peers(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Vec<PeerId>, Status> {
        Ok(self.members(group, conf, false).await?.peers().to_vec())
    }

    /// The voters that have answered the leader lately, and the leader.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn get_alive_peers(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Vec<PeerId>, Status> {
        Ok(self.members(group, conf, true).await?.peers().to_vec())
    }

    /// The learners.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn get_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Vec<PeerId>, Status> {
        Ok(self.members(group, conf, false).await?.learners().to_vec())
    }

    /// The learners that have answered the leader lately.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn get_alive_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Vec<PeerId>, Status> {
        Ok(self.members(group, conf, true).await?.learners().to_vec())
    }

    /// Adds a voter, which gets the log before it counts. Returns the voters.
    ///
    /// # Errors
    /// See [`CliService`]. ECATCHUP: the new voter does not answer.
    pub async fn add_peer(
        &self,
        group: &GroupId,
        conf: &Configuration,
        peer: &PeerId,
    ) -> Result<Vec<PeerId>, AdminError> {
        self.change(group, conf, CliCommand::AddPeer(peer.clone())).await
    }

    /// Removes a voter. Returns the voters.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn remove_peer(
        &self,
        group: &GroupId,
        conf: &Configuration,
        peer: &PeerId,
    ) -> Result<Vec<PeerId>, AdminError> {
        self.change(group, conf, CliCommand::RemovePeer(peer.clone())).await
    }

    /// Makes these the voters, in one change. Returns them. A SOFAJRaft leader also drops all learners.
    ///
    /// # Errors
    /// See [`CliService`]. ECATCHUP: a new voter does not answer.
    pub async fn change_peers(
        &self,
        group: &GroupId,
        conf: &Configuration,
        peers: &[PeerId],
    ) -> Result<Vec<PeerId>, AdminError> {
        self.change(group, conf, CliCommand::ChangePeers(peers.to_vec())).await
    }

    /// Adds learners, which get the log and never vote. Returns all learners.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn add_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
        learners: &[PeerId],
    ) -> Result<Vec<PeerId>, AdminError> {
        self.change(group, conf, CliCommand::AddLearners(learners.to_vec())).await
    }

    /// Removes learners. Returns those that stay.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn remove_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
        learners: &[PeerId],
    ) -> Result<Vec<PeerId>, AdminError> {
        self.change(group, conf, CliCommand::RemoveLearners(learners.to_vec())).await
    }

    /// Makes these the learners. Returns them.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn reset_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
        learners: &[PeerId],
    ) -> Result<Vec<PeerId>, AdminError> {
        self.change(group, conf, CliCommand::ResetLearners(learners.to_vec())).await
    }

    /// Makes a learner a voter, in two changes: it is removed, then added. If that breaks in between, repeat it. Returns the voters.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn learner_to_follower(
        &self,
        group: &GroupId,
        conf: &Configuration,
        learner: &PeerId,
    ) -> Result<Vec<PeerId>, AdminError> {
        self.remove_learners(group, conf, std::slice::from_ref(learner)).await?;
        self.add_peer(group, conf, learner).await
    }

    /// Moves the leadership of a group to `to`, or to the follower that has most of the log.
    ///
    /// # Errors
    /// See [`CliService`]. The leader says why it leads on.
    pub async fn transfer_leader(
        &self,
        group: &GroupId,
        conf: &Configuration,
        to: Option<&PeerId>,
    ) -> Result<(), AdminError> {
        let leader = self.get_leader(group, conf).await.map_err(Rejection::remote)?;
        let command = CliCommand::TransferLeader(to.cloned());
        let response = self.command(group, &leader, command, REQUEST_TIMEOUT).await;
        response.map(drop).map_err(AdminError::from_transfer_response)
    }

    /// Makes one node save a snapshot, and waits until it is saved.
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn snapshot(&self, group: &GroupId, peer: &PeerId) -> Result<(), AdminError> {
        let response = self.command(group, peer, CliCommand::Snapshot, self.change_timeout).await;
        response.map(drop).map_err(AdminError::from_response)
    }

    /// Makes one node believe that these are the members. **Only if most of the members are lost for ever.** See
    /// [`Node::reset_peers`](crate::Node::reset_peers).
    ///
    /// # Errors
    /// See [`CliService`].
    pub async fn reset_peer(
        &self,
        group: &GroupId,
        peer: &PeerId,
        new_peers: &[PeerId],
    ) -> Result<(), AdminError> {
        let command = CliCommand::ResetPeer(new_peers.to_vec());
        let response = self.command(group, peer, command, REQUEST_TIMEOUT).await;
        response.map(drop).map_err(AdminError::from_response)
    }

    async fn members(
        &self,
        group: &GroupId,
        conf: &Configuration,
        only_alive: bool,
    ) -> Result<Configuration, Status> {
        let leader = self.get_leader(group, conf).await?;
        self.request_members(group, &leader, only_alive, REQUEST_TIMEOUT).await
    }

    pub(super) async fn request_members(
        &self,
        group: &GroupId,
        leader: &PeerId,
        only_alive: bool,
        timeout: Duration,
    ) -> Result<Configuration, Status> {
        let command = CliCommand::GetPeers { only_alive };
        match self.command(group, leader, command, timeout).await? {
            CliResponse::Members(conf) => Ok(conf),
            _ => Err(strange(leader)),
        }
    }

    /// Asks the leader for a change: the voters or the learners after it.
    async fn change(
        &self,
        group: &GroupId,
        conf: &Configuration,
        command: CliCommand,
    ) -> Result<Vec<PeerId>, AdminError> {
        let leader = self.get_leader(group, conf).await.map_err(Rejection::remote)?;
        let response = self.command(group, &leader, command, self.change_timeout).await;
        match response.map_err(AdminError::from_response)? {
            CliResponse::AddPeer(changed)
            | CliResponse::RemovePeer(changed)
            | CliResponse::ChangePeers(changed)
            | CliResponse::Learners(changed) => Ok(changed.new),
            CliResponse::Done | CliResponse::Members(_) => {
                Err(AdminError::Unknown { status: strange(&leader) })
            }
        }
    }

    async fn command(
        &self,
        group: &GroupId,
        to: &PeerId,
        command: CliCommand,
        timeout: Duration,
    ) -> Result<CliResponse, Status> {
        let peer = Some(to.clone());
        let request = CliRequest { group: group.clone(), peer, command, caller: String::new() };
        match self.call(to, RaftRequest::Cli(request), timeout).await? {
            RaftResponse::Cli(response) => Ok(response),
            _ => Err(strange(to)),
        }
    }

    async fn call(
        &self,
        to: &PeerId,
        request: RaftRequest,
        timeout: Duration,
    ) -> Result<RaftResponse, Status> {
        let answer = self.client.call(to.endpoint(), request, timeout).await;
        answer.map_err(rpc_status)
    }
}

pub(super) fn rpc_status(error: RpcError) -> Status {
    match error {
        RpcError::Remote(status) => status,
        _ if error.is_not_sent() => Status::new(RaftError::EHOSTDOWN, error.to_string()),
        _ => Status::new(RaftError::ETIMEDOUT, error.to_string()),
    }
}

pub(super) fn no_leader_known(peer: &PeerId) -> Status {
    Status::new(RaftError::EAGAIN, format!("{peer} knows no leader"))
}

/// The answer belongs to another request: nobody knows what was done.
fn strange(peer: &PeerId) -> Status {
    Status::new(RaftError::ETIMEDOUT, format!("{peer} answers something else"))
}
