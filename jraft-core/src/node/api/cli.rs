//! Serves the administrative RPCs (SOFAJRaft's `BaseCliRequestProcessor` and its subclasses).

use jraft_consensus::log_event::LogEvent;
use jraft_spi::message::{CliCommand, CliResponse, PeerListChange};
use jraft_spi::{Cause, Configuration, ConfigurationChange, PeerId, RaftError, Status};

use super::handle::Node;
use crate::error::Error;
use crate::node::driver::LogFields;

impl Node {
    /// Executes an administrative command, unless `disable_cli` is set.
    pub(super) async fn serve_cli(
        self,
        command: CliCommand,
        caller: String,
    ) -> Result<CliResponse, Status> {
        self.check_cli_enabled()?;
        if let Some(action) = describe(&command) {
            self.record_command(caller, action, self.step_down_cause(&command));
        }
        type Change = ConfigurationChange;
        match command {
            CliCommand::GetPeers { only_alive } => {
                self.list_members(only_alive).map(CliResponse::Members).map_err(Status::from)
            }
            CliCommand::AddPeer(peer) => {
                self.change_voters(Change::add_peers([peer])).await.map(CliResponse::AddPeer)
            }
            CliCommand::RemovePeer(peer) => {
                self.change_voters(Change::remove_peers([peer])).await.map(CliResponse::RemovePeer)
            }
            CliCommand::ChangePeers(peers) => {
                self.change_voters(Change::set_peers(peers)).await.map(CliResponse::ChangePeers)
            }
            CliCommand::ChangePeersIf { peers, expected } => {
                let change = Change::set_peers(peers).only_if(expected);
                self.change_voters(change).await.map(CliResponse::ChangePeers)
            }
            CliCommand::AddLearners(learners) => {
                self.change_learners(learners, Change::add_learners).await
            }
            CliCommand::RemoveLearners(learners) => {
                self.change_learners(learners, Change::remove_learners).await
            }
            CliCommand::ResetLearners(learners) => {
                self.change_learners(learners, Change::set_learners).await
            }
            CliCommand::TransferLeader(target) => self.transfer_for_cli(target).await,
            CliCommand::ResetPeer(peers) => {
                self.reset_peers(Configuration::new(peers, Vec::new())).await?;
                Ok(CliResponse::Done)
            }
            CliCommand::Snapshot => {
                self.snapshot().await?;
                Ok(CliResponse::Done)
            }
        }
    }

    /// Logs which caller requested `action`. Also adds the event to the flight recorder, for
    /// diagnosing a later leader change.
    pub(super) fn record_command(&self, caller: String, action: String, step_down: Option<Cause>) {
        let node = self.inner();
        let caller = if caller.is_empty() { "an admin client".to_owned() } else { caller };
        let event =
            LogEvent::AdminRequest { by: caller, request: action, step_down_cause: step_down };
        slog::info!(node.env.log, "{}", event; LogFields(&event));
        node.recorder.add(node.env.clock.now(), event);
    }

    /// Returns why this node would step down if `command` succeeded, or `None` if it would not.
    fn step_down_cause(&self, command: &CliCommand) -> Option<Cause> {
        let local_id = &self.inner().id.peer;
        match command {
            CliCommand::TransferLeader(_) => Some(Cause::Transfer),
            CliCommand::ResetPeer(_) => Some(Cause::ResetPeers),
            CliCommand::RemovePeer(peer) if peer == local_id => Some(Cause::Removed),
            CliCommand::ChangePeers(peers) | CliCommand::ChangePeersIf { peers, .. }
                if !peers.contains(local_id) =>
            {
                Some(Cause::Removed)
            }
            _ => None,
        }
    }

    /// Fails with `EACCES` if the option `disable_cli` is set.
    pub(crate) fn check_cli_enabled(&self) -> Result<(), Status> {
        if !self.inner().options.disable_cli {
            return Ok(());
        }
        let text = format!("Cli service is not allowed to access node {}", self.inner().id);
        Err(Status::new(RaftError::EACCES, text))
    }

    /// The response cannot name the new leader, so it is an error if that is not `target`.
    async fn transfer_for_cli(&self, target: Option<PeerId>) -> Result<CliResponse, Status> {
        let node = self.inner();
        let timeout = node.election_timeout();
        let leader = node.transfer_leadership(target.clone(), timeout, Cause::Transfer).await?;
        match target {
            Some(target) if target != leader => {
                let message = format!("{leader} became the leader instead of {target}");
                Err(Status::new(RaftError::ECANCELED, message))
            }
            _ => Ok(CliResponse::Done),
        }
    }

    async fn change_voters(&self, change: ConfigurationChange) -> Result<PeerListChange, Status> {
        let (old, new) = self.change_members_for_cli(change).await?;
        Ok(PeerListChange { old: old.peers().to_vec(), new: new.peers().to_vec() })
    }

    async fn change_learners(
        &self,
        learners: Vec<PeerId>,
        change: fn(Vec<PeerId>) -> ConfigurationChange,
    ) -> Result<CliResponse, Status> {
        if learners.is_empty() {
            return Err(Status::new(RaftError::EINVAL, "the list of learners is empty"));
        }
        let (old, new) = self.change_members_for_cli(change(learners)).await?;
        let old = old.learners().to_vec();
        let new = new.learners().to_vec();
        Ok(CliResponse::Learners(PeerListChange { old, new }))
    }

    /// Runs a membership change, and returns the old and the new configuration.
    async fn change_members_for_cli(
        &self,
        change: ConfigurationChange,
    ) -> Result<(Configuration, Configuration), Status> {
        let old = self.status().conf;
        match self.change_members(change).await {
            Ok(new) => Ok((old, new)),
            // The outcome is unknown, because the change may still commit. Report that as
            // `ETIMEDOUT`. SOFAJRaft returns `EPERM`, which a client cannot distinguish from a
            // rejection.
            Err(Error::Unknown(status)) => {
                let text = format!("the membership change may still commit: {}", status.message());
                Err(Status::new(RaftError::ETIMEDOUT, text))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Describes `command` for the log. Returns `None` if it is read-only.
fn describe(command: &CliCommand) -> Option<String> {
    Some(match command {
        CliCommand::GetPeers { .. } => return None,
        CliCommand::AddPeer(peer) => format!("add {peer}"),
        CliCommand::RemovePeer(peer) => format!("remove {peer}"),
        CliCommand::ChangePeers(peers) | CliCommand::ChangePeersIf { peers, .. } => {
            format!("set the voters to {}", join_peers(peers))
        }
        CliCommand::AddLearners(peers) => format!("add learners {}", join_peers(peers)),
        CliCommand::RemoveLearners(peers) => format!("remove learners {}", join_peers(peers)),
        CliCommand::ResetLearners(peers) => format!("set the learners to {}", join_peers(peers)),
        CliCommand::TransferLeader(Some(peer)) => format!("transfer leadership to {peer}"),
        CliCommand::TransferLeader(None) => "transfer leadership to the best follower".to_owned(),
        CliCommand::ResetPeer(peers) => format!("force the configuration {}", join_peers(peers)),
        CliCommand::Snapshot => "save a snapshot".to_owned(),
    })
}

fn join_peers(peers: &[PeerId]) -> String {
    let names: Vec<String> = peers.iter().map(PeerId::to_string).collect();
    names.join(",")
}
