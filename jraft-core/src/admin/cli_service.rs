//! The admin client. Corresponds to SOFAJRaft's `CliServiceImpl`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use jraft_consensus::Rejection;
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::message::{CliCommand, CliRequest, CliResponse};
use jraft_spi::message::{GetLeaderRequest, RaftRequest, RaftResponse};
use jraft_spi::rpc::RaftClientService;
use jraft_spi::{Configuration, Endpoint, GroupId, PeerId, RaftError, Status};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::route::endpoints;
use crate::error::Error;
use crate::rejection::{self, UNKNOWN_LEADER};
use crate::service::admin::{REQUEST_TIMEOUT, query, rpc_status};
use crate::service::seeds::init::init;
use crate::service::{Runtime, UserClient};

/// The default timeout for a membership change or a snapshot. It is long, because a new voter may
/// have to download a large snapshot. Failures are detected much earlier: the leader aborts the
/// change if a new voter is unresponsive, and the request fails if the connection to the leader is
/// lost.
const DEFAULT_CHANGE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The result of an operation on many groups, for each group that the operation had to change.
pub type GroupResults = BTreeMap<GroupId, Result<(), Error>>;

/// Which members a leader lists.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Members {
    All,
    Alive,
}

/// A client that administers groups of jraft or SOFAJRaft nodes over the network.
///
/// Most methods take `conf`, a list of some or all of the group's members, and use it to find the
/// leader. A node on which the option `disable_cli` is set responds with `EACCES` to everything
/// except leader lookups.
///
/// # Errors
/// Methods that change the group fail with an [`Error`]. It is [`Error::Unknown`] if the
/// request was sent and then timed out, or the node stepped down or shut down; check
/// [`get_peers`](Self::get_peers) before retrying. A SOFAJRaft leader that steps down during a
/// membership change responds with `EPERM`, which cannot be distinguished from a rejection.
///
/// Queries fail with a [`Rejection`] and are always safe to retry. Its code is `EHOSTDOWN` if there
/// is no connection, `EAGAIN` if there is no leader, and `ETIMEDOUT` if there was no response.
///
/// # Cancel safety
/// All queries are cancel safe. Dropping the future of a change discards the response but does not
/// cancel a request that has been sent.
///
/// # Examples
/// ```no_run
/// use jraft_core::{Runtime, admin::CliService};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let cli = CliService::new(&Runtime::new()?);
/// let group = "counter".parse()?;
/// let conf = "a:8081,b:8081,c:8081".parse()?;
/// println!("leader: {}", cli.get_leader(&group, &conf).await?);
/// println!("members: {}", cli.members(&group, &conf).await?);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[doc(alias = "CliServiceImpl")]
pub struct CliService {
    pub(super) env: Env,
    pub(super) client: UserClient,
    change_timeout: Duration,
    progress: Option<Progress>,
}

/// The callback of [`CliService::on_progress`].
#[derive(Clone)]
struct Progress(Arc<dyn Fn(usize, usize) + Send + Sync>);

impl std::fmt::Debug for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Progress")
    }
}

impl CliService {
    /// Creates a client that uses the transport and TLS settings of `runtime`.
    pub fn new(runtime: &Runtime) -> Self {
        let client = runtime.user_client();
        Self { env: runtime.env(), client, change_timeout: DEFAULT_CHANGE_TIMEOUT, progress: None }
    }

    /// Sets how long to wait for a membership change or a snapshot. A timeout does not cancel the
    /// operation.
    ///
    /// Default: 24 hours, because a new voter may have to download a large snapshot.
    #[must_use = "this returns the modified service"]
    pub const fn change_timeout(mut self, timeout: Duration) -> Self {
        self.change_timeout = timeout;
        self
    }

    /// Sets a callback for the progress of operations on many groups, such as
    /// [`replace_everywhere`](Self::replace_everywhere).
    ///
    /// It receives the number of finished groups and the total: once at the start, and then after
    /// each group. It must not block.
    #[must_use = "this returns the modified service"]
    pub fn on_progress(mut self, callback: impl Fn(usize, usize) + Send + Sync + 'static) -> Self {
        self.progress = Some(Progress(Arc::new(callback)));
        self
    }

    pub(super) fn report_progress(&self, finished: usize, total: usize) {
        if let Some(Progress(callback)) = &self.progress {
            callback(finished, total);
        }
    }

    /// Runs `operations`, at most `limit` at a time, and reports the progress.
    pub(crate) async fn run_for_groups<F>(&self, operations: Vec<F>, limit: usize) -> GroupResults
    where
        F: Future<Output = (GroupId, Result<(), Error>)>,
    {
        let total = operations.len();
        let mut running = stream::iter(operations).buffer_unordered(limit);
        let mut results = GroupResults::new();
        loop {
            self.report_progress(results.len(), total);
            let Some((group, result)) = running.next().await else { return results };
            results.insert(group, result);
        }
    }

    /// Asks `peer` which node is the leader. Does not check that the returned node is still the
    /// leader.
    ///
    /// # Errors
    /// Returns `EAGAIN` if `peer` knows no leader, `EPERM` if `peer` is not a member, `ENOENT` if
    /// there is no such node, and `EHOSTDOWN` or `ETIMEDOUT` if `peer` is unreachable.
    pub async fn leader_known_to(
        &self,
        group: &GroupId,
        peer: &PeerId,
    ) -> Result<PeerId, Rejection> {
        let leader = self.request_leader(group, peer, REQUEST_TIMEOUT).await;
        leader.map_err(rejection::from_remote_status)
    }

    /// Asks `peer` which node is the leader, with the given timeout.
    pub(super) fn request_leader<'a>(
        &'a self,
        group: &'a GroupId,
        peer: &'a PeerId,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<PeerId, Status>> {
        self.request_leader_at(group, peer, Some(peer), timeout)
    }

    /// Asks `node` in the process of `peer`, or else any node of the group there.
    #[inline(never)]
    pub(super) fn request_leader_at<'a>(
        &'a self,
        group: &'a GroupId,
        peer: &'a PeerId,
        node: Option<&'a PeerId>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<PeerId, Status>> {
        Box::pin(async move {
            let request = GetLeaderRequest { group: group.clone(), peer: node.cloned() };
            match self.call(peer, RaftRequest::GetLeader(request), timeout).await {
                Ok(RaftResponse::GetLeader(leader)) => Ok(leader),
                Ok(_) => Err(unexpected_response(peer)),
                Err(error) if error.is(RaftError::EAGAIN) => Err(no_leader_known(peer, &error)),
                Err(error) if error.is(RaftError::ENOENT) => {
                    let message =
                        format!("{peer} has no node of group {group}: {}", error.message());
                    Err(Status::new(RaftError::ENOENT, message))
                }
                Err(error) => Err(error),
            }
        })
    }

    pub(super) fn transport(&self) -> &dyn RaftClientService {
        &**self.client.transport()
    }

    /// Calls the admin RPC `name` and decodes the response.
    pub(super) async fn query<T: DeserializeOwned>(
        &self,
        name: &str,
        to: &Endpoint,
        request: &impl Serialize,
        timeout: Duration,
    ) -> Result<T, Status> {
        query(&self.client, name, to, request, timeout).await
    }

    /// Creates a group whose members were started with [seeds](crate::RaftGroupBuilder::seeds), and
    /// returns its members once it has a leader. Call this once in the life of a group.
    ///
    /// The first members are the nodes in `conf`, their seeds, and the seeds of those. Any other
    /// node then joins by itself. The call waits up to 20 s for all of them to be up. It
    /// also waits until each has run for an election timeout, `max_election_delay_ms` and 1.5 s
    /// (2.7 s by default), in which the members of an existing group would have contacted it.
    ///
    /// # Errors
    /// - [`Error::Rejected`] with `EEXISTS` if one of these nodes has the group or knows that it
    ///   exists, with `EHOSTDOWN` if one does not respond, and with `EINVAL` if one has no seeds.
    ///   Also with `EINVAL` if a seed is not the own address of the node that responds there: use
    ///   [`init_members`](Self::init_members).
    /// - [`Error::Unknown`] if there is no leader after another 20 s, or 20 election timeouts if
    ///   that is longer. The call can be repeated.
    ///
    /// # Cancel safety
    /// If the future is dropped, the group may still be created.
    pub async fn init(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Configuration, Error> {
        init(&self.client, &self.env, group, endpoints(conf), /* count */ None).await
    }

    /// Like [`init`](Self::init), but waits up to 60 s for exactly `count` voters and learners.
    ///
    /// Use it if a seed is a DNS name of several members, such as a headless service. DNS may list
    /// only some of them at first, and each part would otherwise become a group.
    ///
    /// # Errors
    /// Fails as `init` does. Returns [`Error::Rejected`] with `EINVAL` if it finds more nodes, and
    /// with `EHOSTDOWN` if it finds fewer, as it does behind a load balancer.
    ///
    /// # Cancel safety
    /// If the future is dropped, the group may still be created.
    pub async fn init_members(
        &self,
        group: &GroupId,
        conf: &Configuration,
        count: usize,
    ) -> Result<Configuration, Error> {
        init(&self.client, &self.env, group, endpoints(conf), Some(count)).await
    }

    /// Returns the voters and learners in the leader's configuration.
    ///
    /// # Errors
    /// Returns `EAGAIN` if there is no leader, and `EHOSTDOWN` or `ETIMEDOUT` if the leader is
    /// unreachable.
    pub async fn members(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Configuration, Rejection> {
        self.members_from_leader(group, conf, Members::All).await
    }

    /// Returns the members that are alive: the voters and learners that responded to the leader
    /// recently, and the leader itself.
    ///
    /// # Errors
    /// Returns `EAGAIN` if there is no leader, and `EHOSTDOWN` or `ETIMEDOUT` if the leader is
    /// unreachable.
    pub async fn alive_members(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Configuration, Rejection> {
        self.members_from_leader(group, conf, Members::Alive).await
    }

    /// Returns the voters in the leader's configuration.
    ///
    /// # Errors
    /// Returns `EAGAIN` if there is no leader, and `EHOSTDOWN` or `ETIMEDOUT` if the leader is
    /// unreachable.
    pub async fn get_peers(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Vec<PeerId>, Rejection> {
        Ok(self.members_from_leader(group, conf, Members::All).await?.peers().to_vec())
    }

    /// Returns the voters that are alive: those that responded to the leader recently, and the
    /// leader itself.
    ///
    /// # Errors
    /// Returns `EAGAIN` if there is no leader, and `EHOSTDOWN` or `ETIMEDOUT` if the leader is
    /// unreachable.
    pub async fn get_alive_peers(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Vec<PeerId>, Rejection> {
        Ok(self.members_from_leader(group, conf, Members::Alive).await?.peers().to_vec())
    }

    /// Returns the learners in the leader's configuration.
    ///
    /// # Errors
    /// Returns `EAGAIN` if there is no leader, and `EHOSTDOWN` or `ETIMEDOUT` if the leader is
    /// unreachable.
    pub async fn get_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Vec<PeerId>, Rejection> {
        Ok(self.members_from_leader(group, conf, Members::All).await?.learners().to_vec())
    }

    /// Returns the learners that responded to the leader recently.
    ///
    /// # Errors
    /// Returns `EAGAIN` if there is no leader, and `EHOSTDOWN` or `ETIMEDOUT` if the leader is
    /// unreachable.
    pub async fn get_alive_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Vec<PeerId>, Rejection> {
        Ok(self.members_from_leader(group, conf, Members::Alive).await?.learners().to_vec())
    }

    /// Adds a voter and returns all voters. The new voter catches up before it counts toward the
    /// quorum.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no leader or the leader rejects the change, for
    /// example with `ECATCHUP` if a new voter does not catch up. Returns [`Error::Unknown`] if
    /// the request times out or the leader steps down; the change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has been sent.
    ///
    /// # Examples
    /// ```no_run
    /// # use jraft_core::admin::CliService;
    /// # use jraft_core::{Configuration, GroupId};
    /// # async fn example(cli: CliService, group: GroupId, conf: Configuration)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let voters = cli.add_peer(&group, &conf, &"d:8081".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add_peer(
        &self,
        group: &GroupId,
        conf: &Configuration,
        peer: &PeerId,
    ) -> Result<Vec<PeerId>, Error> {
        self.change_membership(group, conf, CliCommand::AddPeer(peer.clone())).await
    }

    /// Removes a voter and returns the remaining voters.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no leader or the leader rejects the change.
    /// Returns [`Error::Unknown`] if the request times out or the leader steps down; the
    /// change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has been sent.
    ///
    /// # Examples
    /// ```no_run
    /// # use jraft_core::admin::CliService;
    /// # use jraft_core::{Configuration, GroupId};
    /// # async fn example(cli: CliService, group: GroupId, conf: Configuration)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let voters = cli.remove_peer(&group, &conf, &"c:8081".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn remove_peer(
        &self,
        group: &GroupId,
        conf: &Configuration,
        peer: &PeerId,
    ) -> Result<Vec<PeerId>, Error> {
        self.change_membership(group, conf, CliCommand::RemovePeer(peer.clone())).await
    }

    /// Replaces the voters with `peers` in one membership change, and returns the new voters. A
    /// SOFAJRaft leader also removes all learners.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no leader or the leader rejects the change, for
    /// example with `ECATCHUP` if a new voter does not catch up. Returns [`Error::Unknown`] if
    /// the request times out or the leader steps down; the change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has been sent.
    ///
    /// # Examples
    /// ```no_run
    /// # use jraft_core::admin::CliService;
    /// # use jraft_core::{Configuration, GroupId};
    /// # async fn example(cli: CliService, group: GroupId, conf: Configuration)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let voters: Configuration = "a:8081,b:8081,d:8081".parse()?;
    /// cli.change_peers(&group, &conf, voters.peers()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn change_peers(
        &self,
        group: &GroupId,
        conf: &Configuration,
        peers: &[PeerId],
    ) -> Result<Vec<PeerId>, Error> {
        self.change_membership(group, conf, CliCommand::ChangePeers(peers.to_vec())).await
    }

    /// Adds learners, which replicate the log but do not vote. Returns all learners.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no leader or the leader rejects the change.
    /// Returns [`Error::Unknown`] if the request times out or the leader steps down; the
    /// change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has been sent.
    pub async fn add_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
        learners: &[PeerId],
    ) -> Result<Vec<PeerId>, Error> {
        self.change_membership(group, conf, CliCommand::AddLearners(learners.to_vec())).await
    }

    /// Removes learners and returns the remaining ones.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no leader or the leader rejects the change.
    /// Returns [`Error::Unknown`] if the request times out or the leader steps down; the
    /// change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has been sent.
    pub async fn remove_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
        learners: &[PeerId],
    ) -> Result<Vec<PeerId>, Error> {
        self.change_membership(group, conf, CliCommand::RemoveLearners(learners.to_vec())).await
    }

    /// Replaces the learners with `learners`, and returns the new learners.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no leader or the leader rejects the change.
    /// Returns [`Error::Unknown`] if the request times out or the leader steps down; the
    /// change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has been sent.
    pub async fn reset_learners(
        &self,
        group: &GroupId,
        conf: &Configuration,
        learners: &[PeerId],
    ) -> Result<Vec<PeerId>, Error> {
        self.change_membership(group, conf, CliCommand::ResetLearners(learners.to_vec())).await
    }

    /// Promotes a learner to voter and returns all voters.
    ///
    /// This takes two membership changes: the learner is removed, then added as a voter. If the
    /// second change fails, the node is left outside the group, even if the error is a rejection.
    /// In that case, call this method again.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no leader or the leader rejects the change, for
    /// example with `ECATCHUP` if a new voter does not catch up. Returns [`Error::Unknown`] if
    /// the request times out or the leader steps down; the change may still commit.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a change that has been sent.
    #[doc(alias = "learner2Follower")]
    pub async fn learner_to_follower(
        &self,
        group: &GroupId,
        conf: &Configuration,
        learner: &PeerId,
    ) -> Result<Vec<PeerId>, Error> {
        self.remove_learners(group, conf, std::slice::from_ref(learner)).await?;
        self.add_peer(group, conf, learner).await
    }

    /// Transfers leadership to `target`, or to the most up-to-date follower if `target` is `None`.
    ///
    /// Resolves once the target leads. A SOFAJRaft leader responds when the transfer starts.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if there is no leader or the transfer did not take place.
    /// Returns [`Error::Unknown`] if leadership may have moved.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a transfer that has been requested.
    ///
    /// # Examples
    /// ```no_run
    /// # use jraft_core::admin::CliService;
    /// # use jraft_core::{Configuration, GroupId};
    /// # async fn example(cli: CliService, group: GroupId, conf: Configuration)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// cli.transfer_leader(&group, &conf, None).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transfer_leader(
        &self,
        group: &GroupId,
        conf: &Configuration,
        target: Option<&PeerId>,
    ) -> Result<(), Error> {
        let leader = self.get_leader(group, conf).await?;
        let command = CliCommand::TransferLeader(target.cloned());
        let response = self.send_command(group, &leader, command, REQUEST_TIMEOUT).await;
        response.map(drop).map_err(Error::from_transfer_response)
    }

    /// Saves a snapshot on `peer` and waits for it to finish.
    ///
    /// A `StoredApp` saves only a checkpoint, which holds no data. For a copy of its state, take a
    /// backup.
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the node is unreachable or cannot save a snapshot.
    /// Returns [`Error::Unknown`] if the request times out or the node shuts down.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a snapshot that has been requested.
    ///
    /// # Examples
    /// ```no_run
    /// # use jraft_core::admin::CliService;
    /// # use jraft_core::{Configuration, GroupId};
    /// # async fn example(cli: CliService, group: GroupId, conf: Configuration)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// cli.snapshot(&group, &"a:8081".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn snapshot(&self, group: &GroupId, peer: &PeerId) -> Result<(), Error> {
        let response =
            self.send_command(group, peer, CliCommand::Snapshot, self.change_timeout).await;
        response.map(drop).map_err(Error::from_response)
    }

    /// Forces `peer` to use `new_peers` as the group's voters, without consensus.
    ///
    /// **Use this only after permanent quorum loss: committed writes may be lost.** See
    /// [`Node::reset_peers`](crate::Node::reset_peers).
    ///
    /// # Errors
    /// Returns [`Error::Rejected`] if the node is unreachable or rejects the configuration.
    /// Returns [`Error::Unknown`] if the request times out or the node shuts down.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a request that has been sent.
    pub async fn reset_peer(
        &self,
        group: &GroupId,
        peer: &PeerId,
        new_peers: &[PeerId],
    ) -> Result<(), Error> {
        let command = CliCommand::ResetPeer(new_peers.to_vec());
        let response = self.send_command(group, peer, command, REQUEST_TIMEOUT).await;
        response.map(drop).map_err(Error::from_response)
    }

    #[inline(never)]
    fn members_from_leader<'a>(
        &'a self,
        group: &'a GroupId,
        conf: &'a Configuration,
        members: Members,
    ) -> BoxFuture<'a, Result<Configuration, Rejection>> {
        Box::pin(async move {
            let leader = self.get_leader(group, conf).await?;
            let members = self.request_members(group, &leader, members, REQUEST_TIMEOUT).await;
            members.map_err(rejection::from_remote_status)
        })
    }

    /// Asks `leader` for the voters and learners, or only for those that are alive.
    pub(super) async fn request_members(
        &self,
        group: &GroupId,
        leader: &PeerId,
        members: Members,
        timeout: Duration,
    ) -> Result<Configuration, Status> {
        let command = CliCommand::GetPeers { only_alive: members == Members::Alive };
        match self.send_command(group, leader, command, timeout).await? {
            CliResponse::Members(conf) => Ok(conf),
            _ => Err(unexpected_response(leader)),
        }
    }

    /// Sends a membership change to the leader, and returns the resulting voters or learners.
    #[inline(never)]
    pub(super) fn change_membership<'a>(
        &'a self,
        group: &'a GroupId,
        conf: &'a Configuration,
        command: CliCommand,
    ) -> BoxFuture<'a, Result<Vec<PeerId>, Error>> {
        Box::pin(async move {
            let leader = self.get_leader(group, conf).await?;
            let response = self.send_command(group, &leader, command, self.change_timeout).await;
            match response.map_err(Error::from_response)? {
                CliResponse::AddPeer(change)
                | CliResponse::RemovePeer(change)
                | CliResponse::ChangePeers(change)
                | CliResponse::Learners(change) => Ok(change.new),
                CliResponse::Done | CliResponse::Members(_) => {
                    Err(Error::Unknown(unexpected_response(&leader)))
                }
            }
        })
    }

    #[inline(never)]
    fn send_command<'a>(
        &'a self,
        group: &'a GroupId,
        target: &'a PeerId,
        command: CliCommand,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<CliResponse, Status>> {
        Box::pin(async move {
            let peer = Some(target.clone());
            // `caller` is left empty, because the receiving transport sets it to this client's
            // address.
            let request = CliRequest { group: group.clone(), peer, command, caller: String::new() };
            match self.call(target, RaftRequest::Cli(request), timeout).await? {
                RaftResponse::Cli(response) => Ok(response),
                _ => Err(unexpected_response(target)),
            }
        })
    }

    async fn call(
        &self,
        target: &PeerId,
        request: RaftRequest,
        timeout: Duration,
    ) -> Result<RaftResponse, Status> {
        let response = self.client.call(target.endpoint(), request, timeout).await;
        response.map_err(rpc_status)
    }
}

fn no_leader_known(peer: &PeerId, response: &Status) -> Status {
    let message = match response.message() {
        UNKNOWN_LEADER => format!("{peer} knows no leader"),
        reason => format!("{peer} knows no leader: {reason}"),
    };
    Status::new(RaftError::EAGAIN, message)
}

/// Returns the error for a response of the wrong type. It is `ETIMEDOUT`, because the outcome is
/// unknown.
fn unexpected_response(peer: &PeerId) -> Status {
    Status::new(RaftError::ETIMEDOUT, format!("unexpected response from {peer}"))
}
