//! Dispatches commands, and implements those that change membership or leadership.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use jraft_core::admin::{CliService, check_same_group};
use jraft_core::{Configuration, GroupId, PeerId, RaftError, Runtime, Status};
use serde_json::json;

use super::args::{Command, QUERY_LEADER_TIMEOUT, TransferTarget};
use super::output::{Failure, Output};

/// Runs commands against one group.
pub(crate) struct Admin {
    pub(crate) cli: CliService,
    pub(crate) runtime: Runtime,
    pub(crate) group: GroupId,
    /// The PEERS argument from the command line, which may differ from the group's configuration.
    pub(crate) peers: Configuration,
    /// How long `reset-peers` waits for a leader.
    pub(crate) election_wait: Duration,
}

impl Admin {
    pub(crate) async fn run(&self, command: Command) -> Result<Output, Failure> {
        self.check_preconditions(&command).await?;
        let Self { cli, group, peers, .. } = self;
        let voters_output = |voters: Vec<PeerId>| Output::peers("peers", &voters);
        let new_voters_output = |voters: Vec<PeerId>| Output::voters_after_change(&voters);
        let learners_output = |learners: Vec<PeerId>| Output::peers("learners", &learners);
        match command {
            Command::Status => Ok(self.status().await),
            Command::Top { once } => self.top(once).await,
            Command::Dashboard { listen } => self.dashboard(&listen).await,
            Command::Leader => self.leader().await,
            Command::Peers { alive: false } => {
                cli.get_peers(group, peers).await.map(voters_output).map_err(Failure::rejected)
            }
            Command::Peers { alive: true } => cli
                .get_alive_peers(group, peers)
                .await
                .map(voters_output)
                .map_err(Failure::rejected),
            Command::Learners { alive: false } => {
                cli.get_learners(group, peers).await.map(learners_output).map_err(Failure::rejected)
            }
            Command::Learners { alive: true } => cli
                .get_alive_learners(group, peers)
                .await
                .map(learners_output)
                .map_err(Failure::rejected),
            Command::Add { peer } => cli
                .add_peer(group, peers, &peer)
                .await
                .map(new_voters_output)
                .map_err(Failure::from_admin_error),
            Command::Remove { peer } => cli
                .remove_peer(group, peers, &peer)
                .await
                .map(new_voters_output)
                .map_err(Failure::from_admin_error),
            Command::Change { voters, yes } => {
                self.change(&voters, yes).await.map(new_voters_output)
            }
            Command::Replace { old, new } => self.replace(&old, &new).await.map(new_voters_output),
            Command::AddLearner { peer } => cli
                .add_learners(group, peers, &[peer])
                .await
                .map(learners_output)
                .map_err(Failure::from_admin_error),
            Command::RemoveLearner { peer } => self.remove_learner(peer).await.map(learners_output),
            Command::Promote { peer } => self.promote(&peer).await.map(new_voters_output),
            Command::Transfer { to: TransferTarget(to) } => {
                let result = cli.transfer_leader(group, peers, to.as_ref()).await;
                result.map_err(Failure::from_admin_error)?;
                self.leader().await
            }
            Command::Snapshot { peer } => self.snapshot(&peer).await,
            Command::CheckHash => self.check_hash().await,
            Command::Why(args) => self.why(&args).await,
            Command::Rebalance { groups } => self.rebalance(groups).await,
            Command::ResetPeers { voters, yes } => self.reset_peers(&voters, yes).await,
        }
    }

    /// Waits for a leader if `command` needs one. Unless `command` is only a query, also checks
    /// that the nodes do not belong to different groups with the same name.
    async fn check_preconditions(&self, command: &Command) -> Result<(), Failure> {
        if let Some(timeout) = command.leader_wait_timeout() {
            self.wait_for_leader(timeout).await?;
        }
        if !command.acts_on_leader() {
            return Ok(());
        }
        let mut statuses = self.cli.get_member_statuses(&self.group, &self.peers).await;
        // For a change, check only the nodes in PEERS. The operator can then remove a member that
        // belongs to another group, by omitting it from PEERS. A hash check involves every member,
        // so for that command all members are checked.
        if !matches!(command, Command::CheckHash) {
            statuses.retain(|member| {
                self.peers.contains(&member.peer) || self.peers.is_learner(&member.peer)
            });
        }
        check_same_group(&statuses).map_err(|error| Failure::invalid(error.message()))
    }

    async fn check_hash(&self) -> Result<Output, Failure> {
        let check =
            self.cli.check_hash(&self.group, &self.peers).await.map_err(Failure::rejected)?;
        let message = check.to_string();
        let json = json!({
            "index": check.index,
            // One list of members for each distinct state hash.
            "states": check.states(),
            // The log index of the latest earlier check at which all hashes matched.
            "last_match": check.last_match,
            "message": message,
        });
        Ok(Output::new(message, json).fail_if(!check.is_consistent()))
    }

    async fn leader(&self) -> Result<Output, Failure> {
        let leader = self.wait_for_leader(QUERY_LEADER_TIMEOUT).await?;
        Ok(Output::new(leader.to_string(), json!({ "leader": leader })))
    }

    async fn wait_for_leader(&self, timeout: Duration) -> Result<PeerId, Failure> {
        let leader = self.cli.wait_for_leader(&self.group, &self.peers, timeout).await;
        leader.map_err(Failure::rejected)
    }

    async fn members(&self) -> Result<Configuration, Failure> {
        self.cli.members(&self.group, &self.peers).await.map_err(Failure::rejected)
    }

    /// Replaces the voters with those of `new`. Asks for confirmation if the group would then
    /// tolerate fewer failures.
    async fn change(
        &self,
        new: &Configuration,
        is_confirmed: bool,
    ) -> Result<Vec<PeerId>, Failure> {
        reject_learners(new)?;
        let old = self.members().await?;
        let tolerance = |conf: &Configuration| conf.peers().len() - conf.quorum();
        if tolerance(new) < tolerance(&old) {
            let prompt = format!(
                "Changing {} from {} to {} voters lowers its failure tolerance from {} to {}.\n\
                 To swap one voter for another, use `replace`. Type yes to continue:",
                self.group,
                old.peers().len(),
                new.peers().len(),
                tolerance(&old),
                tolerance(new),
            );
            confirm(is_confirmed, &prompt)?;
        }
        let voters = self.cli.change_peers(&self.group, &self.peers, new.peers()).await;
        voters.map_err(Failure::from_admin_error)
    }

    /// Replaces the voter `old` with `new`. Does nothing if `new` has already replaced `old`.
    async fn replace(&self, old: &PeerId, new: &PeerId) -> Result<Vec<PeerId>, Failure> {
        let Self { cli, group, peers, .. } = self;
        let members = self.members().await?;
        // `contains` matches only voters, not learners.
        if !members.contains(old) {
            return if members.contains(new) {
                self.check_change_committed().await.map(|()| members.peers().to_vec())
            } else {
                Err(Failure::invalid(format!("{old} is not a voter of {group}")))
            };
        }
        if old != new && members.contains(new) {
            let message = format!("{new} is already a voter, so the group would lose a member");
            return Err(Failure::invalid(message).hint("If that is intended, use `remove`."));
        }
        if members.is_learner(new) {
            self.check_learner_responds(new).await?;
            let learner = std::slice::from_ref(new);
            cli.remove_learners(group, peers, learner).await.map_err(Failure::from_admin_error)?;
        }
        let mut voters = members.peers().to_vec();
        // If `old` equals `new`, the voter list is submitted unchanged. The leader excludes a voter
        // from the quorum when that voter loses its data, and treats an unchanged list as a request
        // to readmit it. The leader responds once the voter has caught up.
        if old != new {
            voters.retain(|voter| voter != old);
            voters.push(new.clone());
        }
        let voters = cli.change_peers(group, peers, &voters).await;
        let hint = format!("Retry `replace {old} {new}`.");
        voters.map_err(|error| Failure::from_admin_error(error).hint(hint))
    }

    /// Fails during a joint configuration, in which the leader already lists the new voters
    /// although the change may still be reverted.
    async fn check_change_committed(&self) -> Result<(), Failure> {
        let leader = self.wait_for_leader(QUERY_LEADER_TIMEOUT).await?;
        match self.cli.node_status(&self.group, &leader).await {
            Ok(status) if status.old_conf.is_empty() => Ok(()),
            Ok(_) => {
                let message = "the membership change has not committed yet";
                Err(Failure::unknown(Status::new(RaftError::EBUSY, message)))
            }
            // SOFAJRaft does not implement the status request.
            Err(error) if error.is(RaftError::ENOENT) => Ok(()),
            Err(error) => Err(Failure::rejected(error)),
        }
    }

    async fn remove_learner(&self, peer: PeerId) -> Result<Vec<PeerId>, Failure> {
        let Self { cli, group, peers, .. } = self;
        let members = self.members().await?;
        if members.contains(&peer) {
            return Err(Failure::invalid(format!("{peer} is a voter: use `remove`")));
        }
        if !members.is_learner(&peer) {
            return Err(Failure::invalid(format!("{peer} is not a learner of {group}")));
        }
        cli.remove_learners(group, peers, &[peer]).await.map_err(Failure::from_admin_error)
    }

    /// Fails unless `learner` responds and knows a leader. This is checked before a promotion,
    /// which takes two membership changes: the learner is removed, and then added as a voter. If
    /// the learner were unreachable, only the removal would succeed.
    async fn check_learner_responds(&self, learner: &PeerId) -> Result<(), Failure> {
        self.cli.leader_known_to(&self.group, learner).await.map(drop).map_err(|error| {
            Failure::rejected(error).hint("The learner must be running and following the leader.")
        })
    }

    /// Promotes a learner to voter. Does nothing if `peer` is already a voter.
    async fn promote(&self, peer: &PeerId) -> Result<Vec<PeerId>, Failure> {
        let Self { cli, group, peers, .. } = self;
        let members = self.members().await?;
        if members.contains(peer) {
            return self.check_change_committed().await.map(|()| members.peers().to_vec());
        }
        if !members.is_learner(peer) {
            return Err(Failure::invalid(format!("{peer} is not a learner of {group}: use `add`")));
        }
        self.check_learner_responds(peer).await?;
        cli.learner_to_follower(group, peers, peer).await.map_err(|error| {
            Failure::from_admin_error(error)
                .hint(format!("If it is no longer a learner, run `add {peer}`."))
        })
    }

    async fn rebalance(&self, mut groups: Vec<GroupId>) -> Result<Output, Failure> {
        groups.insert(0, self.group.clone());
        let mut leaders = BTreeMap::new();
        // `rebalance` fills `leaders` with each group's leader. The map is also shown on failure.
        let result = self.cli.rebalance(&groups, &self.peers, &mut leaders).await;
        let lines: Vec<String> =
            leaders.iter().map(|(group, leader)| format!("{group}  {leader}")).collect();
        let text = lines.join("\n");
        result.map_err(|error| Failure::from_admin_error(error).hint(text.clone()))?;
        Ok(Output::new(text, json!({ "leaders": leaders })))
    }
}

pub(crate) fn reject_learners(voters: &Configuration) -> Result<(), Failure> {
    if voters.learners().is_empty() {
        return Ok(());
    }
    Err(Failure::invalid("VOTERS must not contain learners"))
}

/// Prompts for confirmation unless `is_confirmed` is set. Fails on EOF or any input other than
/// `yes`.
pub(crate) fn confirm(is_confirmed: bool, prompt: &str) -> Result<(), Failure> {
    let mut input = String::new();
    if is_confirmed
        || writeln!(io::stderr(), "{prompt}").is_ok()
            && io::stdin().read_line(&mut input).is_ok()
            && input.trim() == "yes"
    {
        return Ok(());
    }
    let status = Status::new(RaftError::ECANCELED, "not confirmed: nothing changed");
    Err(Failure::rejected(status).hint("Run it again and type yes, or add --yes in a script."))
}
