//! The commands that query or change the members or the leader of one group.

use std::slice;
use std::time::Duration;

use jraft_core::internal::CliServiceExt;
use jraft_core::status::NodeReport;
use jraft_core::{Configuration, GroupId, PeerId, RaftError, Status};
use serde_json::json;

use crate::admin::Admin;
use crate::args::{GroupCommand, TransferTarget};
use crate::output::{Failure, Output, confirm};

/// How long a query waits for a leader.
const QUERY_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the target of a transfer may take to become the leader. It campaigns at once.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs commands against one group.
pub(crate) struct Members<'a> {
    pub(crate) admin: &'a Admin,
    pub(crate) group: &'a GroupId,
}

impl Members<'_> {
    pub(crate) async fn run(&self, command: &GroupCommand) -> Result<Output, Failure> {
        use GroupCommand::{Leader, Learners, Peers};
        let Admin { cli, peers, .. } = self.admin;
        let group = self.group;
        if !matches!(command, Leader | Peers { .. } | Learners { .. }) {
            self.prepare_change().await?;
        } else if self.admin.has_host_name() {
            self.admin.check_one_group(group).await?;
        }

        let voters = |voters: Vec<PeerId>| Output::voters_after_change(&voters);
        let learners = |learners: Vec<PeerId>| Output::peers("learners", &learners);
        Ok(match command {
            Leader => leader_output(&self.wait_for_leader().await?),
            Peers { alive } => Output::peers("peers", self.list(*alive).await?.peers()),
            Learners { alive } => Output::peers("learners", self.list(*alive).await?.learners()),
            GroupCommand::Add { peer } => voters(cli.add_peer(group, peers, peer).await?),
            GroupCommand::Remove { peer } => voters(cli.remove_peer(group, peers, peer).await?),
            GroupCommand::Change { voters: new, yes } => voters(self.change(new, *yes).await?),
            GroupCommand::AddLearner { peer } => {
                learners(cli.add_learners(group, peers, slice::from_ref(peer)).await?)
            }
            GroupCommand::RemoveLearner { peer } => learners(self.remove_learner(peer).await?),
            GroupCommand::Promote { peer } => voters(self.promote(peer).await?),
            GroupCommand::Transfer { to: TransferTarget(to) } => self.transfer(to.as_ref()).await?,
        })
    }

    /// Waits for a leader, and fails if the members are split into two groups that both have a node
    /// in PEERS. The operator can remove a member of the other group, by omitting it from PEERS.
    async fn prepare_change(&self) -> Result<(), Failure> {
        // The previous command may have triggered an election.
        self.admin.cli.wait_for_election(self.group, &self.admin.peers).await?;
        self.admin.check_one_group(self.group).await
    }

    async fn list(&self, only_alive: bool) -> Result<Configuration, Failure> {
        self.wait_for_leader().await?;
        if only_alive {
            return Ok(self.admin.cli.alive_members(self.group, &self.admin.peers).await?);
        }
        self.members().await
    }

    /// Transfers leadership and waits for the new leader, because SOFAJRaft responds as soon as the
    /// transfer starts.
    async fn transfer(&self, to: Option<&PeerId>) -> Result<Output, Failure> {
        let Admin { cli, peers, runtime, .. } = self.admin;
        let group = self.group;
        let old = cli.wait_for_election(group, peers).await?;
        cli.transfer_leader(group, peers, to).await?;

        let env = runtime.env();
        let deadline = env.clock.now() + TRANSFER_TIMEOUT;
        while env.clock.now() < deadline {
            if let Ok(leader) = cli.get_leader(group, peers).await
                && to.map_or(leader != old, |to| leader == *to)
            {
                return Ok(leader_output(&leader));
            }
            env.sleep(LEADER_POLL_INTERVAL).await;
        }
        let message = "the transfer started, but its target has not become the leader";
        Err(Failure::unknown(Status::new(RaftError::ETIMEDOUT, message)))
    }

    async fn wait_for_leader(&self) -> Result<PeerId, Failure> {
        let Admin { cli, peers, .. } = self.admin;
        Ok(cli.wait_for_leader(self.group, peers, QUERY_LEADER_TIMEOUT).await?)
    }

    async fn members(&self) -> Result<Configuration, Failure> {
        Ok(self.admin.cli.members(self.group, &self.admin.peers).await?)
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

        if failure_tolerance(new) < failure_tolerance(&old) {
            let prompt = format!(
                "Changing {} from {} to {} voters lowers its failure tolerance from {} to {}.\n\
                 To swap one voter for another, use `replace`. Type yes to continue:",
                self.group,
                old.peers().len(),
                new.peers().len(),
                failure_tolerance(&old),
                failure_tolerance(new),
            );
            confirm(is_confirmed, &prompt)?;
        }
        Ok(self.admin.cli.change_peers(self.group, &self.admin.peers, new.peers()).await?)
    }

    /// Replaces the voter `old` with `new`. Does nothing if `new` has already replaced `old`.
    pub(crate) async fn replace(&self, old: &PeerId, new: &PeerId) -> Result<Output, Failure> {
        self.prepare_change().await?;
        let Admin { cli, peers, .. } = self.admin;
        let group = self.group;
        let members = self.members().await?;
        // `contains` matches only voters, not learners.
        if !members.contains(old) {
            if !members.contains(new) {
                return Err(Failure::invalid(format!("{old} is not a voter of {group}")));
            }
            // This is a retry, or `old` is misspelled, or the arguments are swapped.
            self.check_change_committed().await?;
            let note = format!(
                "Nothing was changed: {old} is not a voter, and {new} already is. To remove {new}, \
                 name it first. "
            );
            if let Some(reason) = self.why_not_replaced(old, new).await {
                return Err(Failure::invalid(reason).hint(note.trim_end()));
            }
            let mut output = Output::voters_after_change(members.peers());
            output.hint.get_or_insert_default().insert_str(0, &note);
            return Ok(output);
        }
        if old != new && members.contains(new) {
            let message = format!("{new} is already a voter, so the group would lose a member");
            return Err(Failure::invalid(message).hint("If that is intended, use `remove`."));
        }

        if members.is_learner(new) {
            self.check_learner_responds(new).await?;
            let learner = slice::from_ref(new);
            cli.remove_learners(group, peers, learner).await?;
        }
        let mut voters = members.peers().to_vec();
        // If `old` equals `new`, the voter list is submitted unchanged. The leader excludes a voter
        // from the quorum when that voter loses its data, and treats an unchanged list as a request
        // to readmit it. The leader responds once the voter has caught up.
        if old != new {
            voters.retain(|voter| voter != old);
            let new_node = cli.node_report(group, new).await.ok();
            voters.push(inherit_priority(new, new_node.as_ref()));
        }
        match cli.change_peers(group, peers, &voters).await {
            Ok(voters) => Ok(Output::voters_after_change(&voters)),
            Err(error) => Err(Failure::from(error).hint(format!("Retry `replace {old} {new}`."))),
        }
    }

    /// Returns what shows that the voter `new` has not taken the place of `old`, if anything does.
    async fn why_not_replaced(&self, old: &PeerId, new: &PeerId) -> Option<String> {
        let cli = &self.admin.cli;
        let old_node = cli.node_report(self.group, old).await;
        if old_node.is_ok_and(|node| node.status.conf.is_empty()) {
            return Some(format!("{old} waits to be added, so it has not been replaced"));
        }
        let error = cli.leader_known_to(self.group, new).await.err()?;
        Some(format!("{new} does not follow a leader, so it replaces no voter: {error}"))
    }

    /// Fails during a joint configuration, in which the leader already lists the new voters
    /// although the change may still be reverted.
    async fn check_change_committed(&self) -> Result<(), Failure> {
        let leader = self.wait_for_leader().await?;
        match self.admin.cli.node_report(self.group, &leader).await {
            Ok(report) if report.status.old_conf.is_empty() => Ok(()),
            Ok(_) => {
                let message = "the membership change has not committed yet";
                Err(Failure::unknown(Status::new(RaftError::EBUSY, message)))
            }
            // SOFAJRaft does not implement the status request.
            Err(error) if error.status().is(RaftError::ENOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn remove_learner(&self, peer: &PeerId) -> Result<Vec<PeerId>, Failure> {
        let Admin { cli, peers, .. } = self.admin;
        let group = self.group;
        let members = self.members().await?;
        if members.contains(peer) {
            return Err(Failure::invalid(format!("{peer} is a voter: use `remove`")));
        }
        if !members.is_learner(peer) {
            return Err(Failure::invalid(format!("{peer} is not a learner of {group}")));
        }
        cli.remove_learners(group, peers, slice::from_ref(peer)).await.map_err(Failure::from)
    }

    /// Fails unless `learner` responds, knows a leader and has not halted. A promotion takes two
    /// membership changes: the learner is removed, and then added as a voter. Otherwise only the
    /// removal would succeed.
    async fn check_learner_responds(&self, learner: &PeerId) -> Result<(), Failure> {
        let cli = &self.admin.cli;
        cli.leader_known_to(self.group, learner).await.map_err(|error| {
            Failure::from(error).hint("The learner must be running and following the leader.")
        })?;
        // A SOFAJRaft node has no report.
        let report = cli.node_report(self.group, learner).await.ok();
        let Some(halted) = report.and_then(|report| report.status.halted) else { return Ok(()) };
        Err(Failure::invalid(format!("{learner} cannot vote yet: {}", halted.reason.message())))
    }

    /// Promotes a learner to voter. Does nothing if `peer` is already a voter.
    async fn promote(&self, peer: &PeerId) -> Result<Vec<PeerId>, Failure> {
        let Admin { cli, peers, .. } = self.admin;
        let group = self.group;
        let members = self.members().await?;
        if members.contains(peer) {
            self.check_change_committed().await?;
            return Ok(members.peers().to_vec());
        }
        if !members.is_learner(peer) {
            return Err(Failure::invalid(format!("{peer} is not a learner of {group}: use `add`")));
        }
        self.check_learner_responds(peer).await?;
        cli.learner_to_follower(group, peers, peer).await.map_err(|error| {
            Failure::from(error).hint(format!("If it is no longer a learner, run `add {peer}`."))
        })
    }
}

/// Returns the number of voters that can fail without the loss of the quorum.
fn failure_tolerance(conf: &Configuration) -> usize {
    conf.peers().len() - conf.quorum()
}

fn leader_output(leader: &PeerId) -> Output {
    Output::new(leader.to_string(), json!({ "leader": leader }))
}

/// Returns `peer`, with the priority that its `node` was started with unless it specifies one.
pub(crate) fn inherit_priority(peer: &PeerId, node: Option<&NodeReport>) -> PeerId {
    match node {
        Some(node) if peer.priority() < 0 && node.status.id == *peer => node.status.id.clone(),
        _ => peer.clone(),
    }
}

pub(crate) fn reject_learners(voters: &Configuration) -> Result<(), Failure> {
    if voters.learners().is_empty() {
        return Ok(());
    }
    Err(Failure::invalid("the list of voters must not contain learners"))
}
