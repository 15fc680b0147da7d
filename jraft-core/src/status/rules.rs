//! Finds the problems of one group. This is the only definition of a group's health.
//!
//! It combines the checks of each member with the leader's view of that member, as the leader does
//! for its failure tolerance (`jraft_consensus::health::readiness`).

use jraft_consensus::{Check, NodeReport};
use jraft_spi::{PeerId, RaftError};

use super::inventory::{Group, Inventory, Listing, NodeReportExt, SPLIT_BRAIN_ADVICE};
use super::problem::{Problem, ProblemKind, Verdict};

/// A group, with what all parts of its assessment need.
pub(super) struct Subject<'a> {
    pub(super) inventory: &'a Inventory,
    pub(super) group: &'a Group,
    pub(super) view: &'a NodeReport,
    pub(super) leader: Option<&'a PeerId>,
}

impl<'a> Subject<'a> {
    pub(super) fn new(inventory: &'a Inventory, group: &'a Group) -> Self {
        let view = group.view();
        let leader = view.status.leader.as_ref().filter(|leader| may_lead(group, view, leader));
        Self { inventory, group, view, leader }
    }

    /// Returns the reasons why the group may return wrong results.
    pub(super) fn consistency_problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut add = |kind, cause, detail: &str| {
            problems.push(Problem::of_group(kind, Verdict::Inconsistent, cause, detail));
        };
        if let Err(error) = self.group.check_same_group() {
            add(ProblemKind::SplitBrain, "split brain", error.message());
        } else if let Some(other) = self.other_sofajraft_leader() {
            let detail = format!("{other} considers itself the leader too; {SPLIT_BRAIN_ADVICE}");
            add(ProblemKind::SplitBrain, "two leaders", &detail);
        }
        if let Some(divergence) = &self.view.state_divergence {
            add(ProblemKind::Diverged, "the states have diverged", divergence);
        }
        problems
    }

    /// Returns a second leader, if no term shows which of the two is outdated.
    fn other_sofajraft_leader(&self) -> Option<&PeerId> {
        let leader = self.group.nodes.get(self.leader?)?;
        let other = self.group.nodes.values().find(|node| {
            let is_term_unknown = node.is_sofajraft() || leader.is_sofajraft();
            node.status.id != leader.status.id && node.status.is_leader() && is_term_unknown
        })?;
        Some(&other.status.id)
    }

    /// Returns why the group does not complete writes, if it does not.
    pub(super) fn outage(&self) -> Option<Problem> {
        let problem = |kind, cause, detail: &str| {
            Some(Problem::of_group(kind, Verdict::Unavailable, cause, detail))
        };
        let view = self.view;
        if let Some(halted) = &view.status.halted
            && (view.status.is_leader() || self.members().all(|node| node.status.halted.is_some()))
        {
            return problem(ProblemKind::Halted, "halted", halted.reason.message());
        }
        if self.leader.is_none() {
            let reason = view.warnings.first().or_else(|| view.failed_checks.get(&Check::Member));
            return problem(ProblemKind::NoLeader, "no leader", reason.map_or("", String::as_str));
        }

        let reason = if !view.status.is_leader() {
            view.failed_checks.get(&Check::Leader)?.clone()
        } else if let Some(failure) = view.failed_checks.get(&Check::Leader) {
            format!("{}: {failure}", view.status.id)
        } else if let Some(shortage) = &view.space_shortage {
            shortage.clone()
        } else if view.status.is_quorum(|voter| self.accepts_entries(voter)) {
            let failure =
                [Check::Disk, Check::Log].iter().find_map(|check| view.failed_checks.get(check))?;
            format!("the leader {} does not store or apply its entries: {failure}", view.status.id)
        } else {
            "too few voters can store new entries".to_owned()
        };
        problem(ProblemKind::NoProgress, "writes do not complete", &reason)
    }

    /// Returns whether `voter` would store the leader's next entry. It may be unreachable from
    /// here.
    fn accepts_entries(&self, voter: &PeerId) -> bool {
        use ProblemKind::{DiskStalled, DiskUnwritable, LowOnSpace, NoData};
        self.view.peers.get(voter).is_none_or(|progress| progress.reachable)
            && !matches!(
                self.kind_of_problem(voter),
                Some(DiskStalled | DiskUnwritable | LowOnSpace | NoData)
            )
    }

    /// Returns the problem that [`NodeReport::app_failures`] describes.
    pub(super) fn app_problem(&self) -> Option<Problem> {
        let view = self.view;
        if view.app_failures.is_empty() {
            return None;
        }
        let blocks_commands = view.status.is_leader() && view.are_commands_blocked;
        let severity = if blocks_commands { Verdict::Unavailable } else { Verdict::AtRisk };
        let cause = "the application has failed or is too slow";
        Some(Problem::of_group(
            ProblemKind::AppFailure,
            severity,
            cause,
            &view.app_failures.join("; "),
        ))
    }

    /// Returns the first of the members' [`NodeReport::database_problems`].
    pub(super) fn database_problem(&self) -> Option<Problem> {
        let problem = self.members().find_map(|node| node.database_problems.first())?;
        let cause = "a database needs attention";
        Some(Problem::of_group(ProblemKind::Database, Verdict::AtRisk, cause, problem))
    }

    /// Names the member that differs, if it alone has applied an entry at which several have
    /// halted. Their own messages would suggest that they are at fault.
    pub(super) fn odd_one_out(&self) -> Option<Problem> {
        let halted_at = |node: &NodeReport| node.status.halted.as_ref().map(|halted| halted.index);
        let index = self.members().filter_map(halted_at).min()?;
        let halted_count = self.members().filter(|node| halted_at(node) == Some(index)).count();
        let applied: Vec<_> = self.members().filter(|node| node.status.applied >= index).collect();
        let (2.., [odd]) = (halted_count, &applied[..]) else { return None };
        let detail = format!(
            "{} is the odd one out: no other member has applied entry {index}, and {halted_count} \
             have halted there. See docs/tasks/state-divergence.md",
            odd.status.id
        );
        let cause = "the members disagree on an entry";
        Some(Problem::of_group(ProblemKind::Diverged, Verdict::AtRisk, cause, &detail))
    }

    /// Returns the reports of the members that have responded.
    fn members(&self) -> impl Iterator<Item = &NodeReport> {
        self.view.status.members().filter_map(|member| self.group.nodes.get(member))
    }

    /// Returns the voters that must not be stopped now, because the group would lose its quorum or
    /// its last working state machine. A group that has no quorum has none.
    pub(super) fn critical_voters(&self) -> Vec<PeerId> {
        let status = &self.view.status;
        let voters_where = |condition: &dyn Fn(&PeerId) -> bool| -> Vec<&PeerId> {
            status.members().filter(|member| condition(member)).collect()
        };
        let mut counted = voters_where(&|voter| self.is_reliable(voter));
        // While members catch up, all that run may be needed.
        let is_degraded = !status.is_quorum(|voter| counted.contains(&voter));
        if is_degraded {
            counted = voters_where(&|voter| self.may_vote(voter));
        }
        if !status.is_quorum(|voter| counted.contains(&voter)) {
            return Vec::new();
        }

        let is_catching_up = is_degraded && self.leader.is_some() && self.outage().is_none();
        let mut applying = counted.clone();
        applying.retain(|voter| self.kind_of_problem(voter) != Some(ProblemKind::Halted));
        let is_critical = |stopped: &&PeerId| {
            (is_catching_up && self.is_reliable(stopped))
                || applying == [*stopped]
                || !status.is_quorum(|voter| voter != *stopped && counted.contains(&voter))
        };
        counted.iter().copied().filter(is_critical).cloned().collect()
    }

    /// Returns whether `voter` has the current entries, and would vote in an election.
    fn is_reliable(&self, voter: &PeerId) -> bool {
        match self.kind_of_problem(voter) {
            None | Some(ProblemKind::CertificateExpires) => true,
            Some(ProblemKind::Halted) => self.observed_problem(voter).is_none(),
            Some(_) => false,
        }
    }

    fn may_vote(&self, voter: &PeerId) -> bool {
        match self.group.nodes.get(voter) {
            Some(node) => node.counts_for(self.view),
            None => {
                self.leader == Some(voter)
                    || self.view.peers.get(voter).is_some_and(|progress| progress.reachable)
            }
        }
    }

    fn kind_of_problem(&self, member: &PeerId) -> Option<ProblemKind> {
        self.member_problem(member).map(|problem| problem.kind)
    }

    /// Returns why the leader considers `member` unhealthy.
    fn observed_problem(&self, member: &PeerId) -> Option<&str> {
        self.view.peers.get(member)?.problem.as_deref()
    }

    /// Returns the problem of a member that best explains its other ones.
    pub(super) fn member_problem(&self, member: &PeerId) -> Option<Problem> {
        let address = member.endpoint();
        let Some(node) = self.group.nodes.get(member) else {
            return self.problem_of_unlisted(member);
        };
        let process = self.inventory.process_reports.get(address).cloned().unwrap_or_default();
        // A write that waits for space is incomplete too.
        let stall = process.disk_problem(address).filter(|_| node.status.disk_full.is_none());
        stall
            .or_else(|| self.problem_of_node(node))
            .or_else(|| process.certificate_problem(address))
    }

    /// Returns the leader's assessment of `member`, with the error of its requests as the detail.
    fn problem_seen_by_leader(&self, member: &PeerId) -> Option<Problem> {
        let predicate = self.observed_problem(member)?;
        let error = self.view.peers[member].error.as_deref().unwrap_or_default();
        Some(Problem::of_process(ProblemKind::NotReady, member.endpoint(), predicate, error))
    }

    fn problem_of_unlisted(&self, member: &PeerId) -> Option<Problem> {
        let address = member.endpoint();
        let (kind, predicate) = match self.inventory.processes.get(address) {
            // Only the leader can assess a process that cannot list its groups.
            Some(Listing::Unsupported(_)) => {
                return self.problem_seen_by_leader(member);
            }
            Some(listing) if !listing.is_reachable() => (ProblemKind::Down, "is unreachable"),
            Some(Listing::Failed(error)) if !error.is(RaftError::ENOENT) => {
                (ProblemKind::Down, "does not report its status")
            }
            _ => (ProblemKind::NotRunning, "does not run the group"),
        };
        Some(Problem::of_process(kind, address, predicate, ""))
    }

    fn problem_of_node(&self, node: &NodeReport) -> Option<Problem> {
        let member = &node.status.id;
        let problem = |kind, predicate: &str, detail: &str| {
            Some(Problem::of_process(kind, member.endpoint(), predicate, detail))
        };
        if !node.may_have_log() && self.view.status.last_log.index.0 > 0 {
            let error = self.view.peers.get(member).and_then(|progress| progress.error.as_ref());
            let detail =
                error.map(|error| format!("it has no data, and its repair fails: {error}"));
            return problem(ProblemKind::NoData, "has no data", &detail.unwrap_or_default());
        }
        if node.is_sofajraft()
            && let Some((own, leader)) = node.status.leader.as_ref().zip(self.leader)
            && own != leader
        {
            let detail = format!("it follows {own}, not {leader}");
            return problem(ProblemKind::NotReady, "follows another leader", &detail);
        }

        let observed = self.observed_problem(member);
        let is_own_problem = |(check, _): &(&Check, &String)| match check {
            Check::Member | Check::Disk | Check::Space => true,
            // This check includes the leader's result, but only the leader knows the reason.
            Check::Log if observed.is_some() => false,
            // In a group without a leader, the other checks fail on all members.
            _ => self.leader.is_some(),
        };
        // A lack of space explains why a member is behind.
        let is_consequence = |(check, _): &(&Check, &String)| {
            !matches!(check, Check::Member | Check::Disk | Check::Space)
        };
        match node.failed_checks.iter().filter(is_own_problem).min_by_key(is_consequence) {
            Some((check, reason)) => problem(
                kind_of_failure(*check, node),
                &format!("fails the check `{check}`"),
                reason,
            ),
            None => self.problem_seen_by_leader(member),
        }
    }
}

const fn kind_of_failure(check: Check, node: &NodeReport) -> ProblemKind {
    match check {
        Check::Member if node.lost_data || node.lost_database => ProblemKind::NoData,
        Check::Member if node.status.halted.is_some() => ProblemKind::Halted,
        Check::Disk => ProblemKind::DiskUnwritable,
        Check::Space => ProblemKind::LowOnSpace,
        _ => ProblemKind::NotReady,
    }
}

/// Returns whether `leader`, which the node `view` follows, may still lead the group.
fn may_lead(group: &Group, view: &NodeReport, leader: &PeerId) -> bool {
    match group.nodes.get(leader) {
        // A follower may not have noticed yet that its leader has stepped down.
        Some(node) => node.status.is_leader(),
        // A SOFAJRaft follower knows no members, so none would be reported as unreachable.
        None => !view.is_sofajraft(),
    }
}
