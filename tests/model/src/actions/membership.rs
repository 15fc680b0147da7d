//! Changes of the voters and of their incarnations.
//!
//! The parameter `reported` holds incarnations that the leader has seen in responses. A response
//! can be late, so these are any that their addresses have ever had.

use super::require;
use crate::log::{Address, Addresses, Conf, Incarnations, MAX_INCARNATION, Payload};
use crate::member::{ForcedConf, Role};
use crate::state::{LeadershipId, State};

impl State {
    /// A leader starts to change the voters, with a joint configuration. Models `on_change_members`
    /// and `advance_conf_change`.
    pub(super) fn change_voters(
        &self,
        member: Address,
        voters: Addresses,
        reported: Incarnations,
    ) -> Option<Self> {
        let (id, conf) = self.committed_conf_of_leader(member)?;
        let added = voters.minus(conf.voters);
        require(!conf.is_joint() && conf.voters.contains(member) && voters != conf.voters)?;
        require(added.minus(self.group.java).iter().all(|voter| reported[voter] != 0))?;

        let mut next = self.clone();
        next.append_conf(id, Conf::joint(voters, conf.voters), reported);
        require(added.iter().all(|voter| next.may_record_directory(member, voter)))?;
        Some(next)
    }

    /// A leader replaces the incarnation of `voter`, with a joint configuration whose old voters
    /// are all the others. Models `readmit_voter`.
    pub(super) fn readmit(
        &self,
        member: Address,
        voter: Address,
        reported: Incarnations,
    ) -> Option<Self> {
        let (id, conf) = self.committed_conf_of_leader(member)?;
        require(!conf.is_joint() && conf.voters.contains(member) && !self.is_java(member))?;
        require(conf.voters.contains(voter) && voter != member)?;
        require(self.last_incarnations[voter] > 1 && reported[voter] != 0)?;

        let mut joint = Conf::joint(conf.voters, conf.voters.filter(|other| other != voter));
        joint.incarnations[voter] = reported[voter];
        let mut next = self.clone();
        next.append_conf(id, joint, reported);
        require(next.may_record_directory(member, voter))?;
        Some(next)
    }

    /// A leader completes a change or a readmission. Models `on_conf_committed`.
    pub(super) fn leave_joint(&self, member: Address, reported: Incarnations) -> Option<Self> {
        let (id, conf) = self.committed_conf_of_leader(member)?;
        require(conf.is_joint())?;

        let mut next = self.clone();
        next.append_conf(id, Conf::stable(conf.voters), reported);
        Some(next)
    }

    /// A leader records incarnations that a SOFAJRaft leader has not. Models
    /// `append_conf_if_incarnations_changed`.
    pub(super) fn record_incarnations(
        &self,
        member: Address,
        reported: Incarnations,
    ) -> Option<Self> {
        let (id, conf) = self.committed_conf_of_leader(member)?;
        let is_new = |voter: Address| conf.incarnations[voter] == 0 && reported[voter] != 0;
        require(!conf.is_joint() && !self.is_java(member))?;
        require(conf.voters.iter().any(is_new))?;

        let mut next = self.clone();
        next.append_conf(id, conf, reported);
        Some(next)
    }

    /// A follower concludes that it has lost data. Models `renew_incarnation`.
    pub(super) fn renew_incarnation(&self, member: Address) -> Option<Self> {
        require(self.members[member].role == Role::Follower && !self.is_java(member))?;
        require(self.last_incarnations[member] < MAX_INCARNATION)?;

        let mut next = self.clone();
        next.last_incarnations[member] += 1;
        next.members[member].disk.incarnation = next.last_incarnations[member];
        next.members[member].disk.lost_data = true;
        Some(next)
    }

    /// An operator forces `voters` on one member, which forks its history. Models `on_reset_peers`.
    pub(super) fn reset_peers(&self, member: Address, voters: Addresses) -> Option<Self> {
        let own = &self.members[member];
        require(voters.contains(member) && !own.disk.lacks_database)?;

        let mut next = self.clone();
        next.become_follower(member, own.disk.term + 1);
        let forced = &mut next.members[member];
        forced.disk.forced_conf = Some(ForcedConf { voters, up_to_term: own.disk.term });
        forced.disk.history = forced.history().child(own.disk.log.last_id());
        forced.disk.has_diverged = false;
        forced.leader_history = None;
        Some(next)
    }

    /// Returns `false` if the latest configuration of `leader` gives `voter` the directory of
    /// another new voter. Models `check_distinct_directories` and `can_readmit`.
    fn may_record_directory(&self, leader: Address, voter: Address) -> bool {
        let conf = self.conf(leader);
        self.group.records_any_directory || !self.shares_directory(conf, voter, conf.voters)
    }

    /// Returns the leadership and the latest configuration of a leader that has committed it.
    fn committed_conf_of_leader(&self, member: Address) -> Option<(LeadershipId, Conf)> {
        let id = self.leadership_of(member)?;
        let leadership = self.leadership(id);
        require(leadership.committed >= leadership.log.last_conf_index())?;
        Some((id, self.conf(member)))
    }

    /// Appends `conf` with all incarnations that the leader knows. Models `append_conf_entry`.
    pub(super) fn append_conf(&mut self, id: LeadershipId, mut conf: Conf, reported: Incarnations) {
        conf.record(self.conf(self.leadership(id).leader).incarnations);
        conf.record(reported);
        conf.history = self.leadership(id).history;
        self.append_as_leader(id, Payload::Conf(conf));
    }
}
