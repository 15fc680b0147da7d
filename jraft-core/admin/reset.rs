//! The `reset-peers` command, which forces a configuration after permanent quorum loss.

use jraft_core::admin::{MemberState, MemberStatus, check_same_group, leader_with_quorum};
use jraft_core::{Configuration, LogIndex, RaftError, Status};

use super::commands::{Admin, confirm, reject_learners};
use super::output::{Failure, Output};

impl Admin {
    /// Forces `voters` on each of them that has data, and waits until they have elected a leader.
    pub(crate) async fn reset_peers(
        &self,
        voters: &Configuration,
        is_confirmed: bool,
    ) -> Result<Output, Failure> {
        reject_learners(voters)?;
        let mut survivors = self.cli.get_member_statuses(&self.group, voters).await;
        survivors.retain(|member| voters.contains(&member.peer));
        if let Some(leader) = self.find_working_leader(&survivors).await {
            // A leader's `members` is the group's current configuration.
            if leader.members.is_some_and(|members| same_voters(&members, voters)) {
                let message = format!("the voters are already {voters}: nothing changed");
                return Ok(Output::message(message));
            }
            let message = format!("the group has a leader, {}: use `change`", leader.peer);
            return Err(Failure::invalid(message));
        }
        survivors.iter().try_for_each(check_running)?;
        check_same_group(&survivors).map_err(Failure::rejected)?;
        // Forcing a configuration on a member that lost its data would make its empty log the log
        // of the group. SOFAJRaft members report no status.
        survivors.retain(|member| {
            member.status().is_none_or(|status| status.last_log.index > LogIndex::ZERO)
        });
        if survivors.is_empty() {
            return Err(Failure::invalid(format!(
                "{voters} has no data: choose another member; `status` shows each last index"
            )));
        }
        let prompt = format!(
            "This makes {voters} the only members without consensus. Writes that only the other \
             members stored will be lost. If those members are still running, there will be two \
             groups.\n\
             Type yes if they are permanently lost:"
        );
        confirm(is_confirmed, &prompt)?;
        self.force(voters, &survivors).await
    }

    /// Returns the leader that a quorum follows, among PEERS and the members that `survivors` know.
    async fn find_working_leader(&self, survivors: &[MemberStatus]) -> Option<MemberStatus> {
        let statuses = || survivors.iter().filter_map(MemberStatus::status);
        let mut peers = self.peers.peers().to_vec();
        peers.extend(survivors.iter().map(|member| member.peer.clone()));
        peers.extend(statuses().flat_map(|status| status.conf.peers()).cloned());
        let known = Configuration::new(peers, Vec::new());
        let members = self.cli.get_member_statuses(&self.group, &known).await;
        leader_with_quorum(&members, statuses().max_by_key(|status| status.last_log)).cloned()
    }

    async fn force(
        &self,
        voters: &Configuration,
        nodes: &[MemberStatus],
    ) -> Result<Output, Failure> {
        for (position, node) in nodes.iter().enumerate() {
            match self.cli.reset_peer(&self.group, &node.peer, voters.peers()).await {
                Ok(()) => {}
                Err(error) if position == 0 => return Err(Failure::from_admin_error(error)),
                Err(error) => {
                    let hint = format!("It failed on {}. Run the command again.", node.peer);
                    return Err(Failure::unknown(error.into()).hint(hint));
                }
            }
        }
        let done = format!("set the voters to {voters} without consensus");
        match self.cli.wait_for_leader(&self.group, voters, self.election_wait).await {
            Ok(leader) => Ok(Output::message(format!("{done}; the leader is {leader}"))),
            Err(_) => {
                let message = format!("{done}, but there is no leader yet");
                let failure = Failure::unknown(Status::new(RaftError::EAGAIN, message));
                Err(failure.hint("`status` shows the reason."))
            }
        }
    }
}

/// Fails unless the member runs and its status, if it has one, is known. The first election needs
/// the votes of all voters.
fn check_running(member: &MemberStatus) -> Result<(), Failure> {
    let error = match member.state() {
        MemberState::NotFound(error) | MemberState::Unreachable(error) => Some(error),
        _ => member.report_error.as_ref(),
    };
    let Some(error) = error else { return Ok(()) };
    Err(Failure::rejected(error.clone()).hint("All VOTERS must be running."))
}

fn same_voters(a: &Configuration, b: &Configuration) -> bool {
    a.diff(b) == (Vec::new(), Vec::new())
}
