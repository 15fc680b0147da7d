//! Finds the problems of one group. This is the only definition of a group's health.
//!
//! It combines the checks of each member with the leader's view of that member, as the leader does
//! for its failure tolerance (`jraft_consensus::health::readiness`).

use jraft_consensus::{Check, NodeReport};
use jraft_spi::{PeerId, ProblemKind};

use super::inventory::{Group, Inventory, Listing, NodeReportExt};
use super::problem::{Finding, Verdict};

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
    pub(super) fn consistency_problems(&self) -> Vec<Finding> {
        let inconsistent = |kind| Finding::new(kind, Verdict::Inconsistent);
        let split_brain = match self.group.check_same_group() {
            Err(error) => Some(error.message().to_owned()),
            Ok(()) => {
                let other = self.other_sofajraft_leader();
                other.map(|other| format!("{other} considers itself the leader too"))
            }
        };
        let split_brain =
            split_brain.map(|detail| inconsistent(ProblemKind::SplitBrain).detail(detail));
        let divergences = self.view.faults_of(ProblemKind::Diverged);
        let divergences = divergences.map(|fault| inconsistent(fault.kind).detail(fault));
        split_brain.into_iter().chain(divergences).collect()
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
    pub(super) fn outage(&self) -> Option<Finding> {
        let unavailable = |kind| Finding::new(kind, Verdict::Unavailable);
        let view = self.view;
        if let Some(halted) = &view.status.halted
            && (view.status.is_leader() || self.members().all(|node| node.status.halted.is_some()))
        {
            return Some(unavailable(ProblemKind::Halted).detail(halted.reason.message()));
        }
        if self.is_hidden() {
            let detail = "most members deny access, so the state of the group is unknown";
            return Some(unavailable(ProblemKind::AccessDenied).detail(detail));
        }
        if self.leader.is_none() {
            return Some(unavailable(ProblemKind::NoLeader).details(self.reasons_for_no_leader()));
        }

        // A failure of the application is a problem of its own.
        let obstacle = view.faults.iter().find(|fault| {
            fault.blocks_commands
                && !matches!(fault.kind, ProblemKind::MigrationFailed | ProblemKind::AppFailure)
        });
        let reason = if !view.status.is_leader() {
            view.failed_checks.get(&Check::Leader)?.clone()
        } else if let Some(failure) = view.failed_checks.get(&Check::Leader) {
            format!("{}: {failure}", view.status.id)
        } else if let Some(obstacle) = obstacle {
            obstacle.detail.clone()
        } else if view.status.is_quorum(|voter| self.accepts_entries(voter)) {
            let failure =
                [Check::Disk, Check::Log].iter().find_map(|check| view.failed_checks.get(check))?;
            format!("as seen by the leader {}: {failure}", view.status.id)
        } else {
            "too few voters can store new entries".to_owned()
        };
        Some(unavailable(ProblemKind::NoProgress).detail(reason))
    }

    /// Returns whether the group may serve unseen, because a quorum runs but denies access.
    fn is_hidden(&self) -> bool {
        self.leader.is_none() && self.view.status.is_quorum(|voter| self.denies_access(voter))
    }

    fn denies_access(&self, member: &PeerId) -> bool {
        self.kind_of_problem(member) == Some(ProblemKind::AccessDenied)
    }

    /// Returns the diagnosis of each node. One outside the group has none, but says why it is.
    fn reasons_for_no_leader(&self) -> impl Iterator<Item = String> {
        self.group.nodes.iter().filter_map(|(peer, node)| {
            let diagnosis = node.faults_of(ProblemKind::NoLeader).next().map(|fault| &fault.detail);
            let is_member = self.view.status.members().any(|member| member == peer);
            let reason = node.failed_checks.get(&Check::Member).filter(|_| !is_member);
            Some(format!("{peer}: {}", diagnosis.or(reason)?))
        })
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

    /// Returns the faults that no check reveals.
    pub(super) fn reported_faults(&self) -> Vec<Finding> {
        let mut findings = Vec::<Finding>::new();
        for node in self.members() {
            let is_view = node.status.id == self.view.status.id;
            for fault in &node.faults {
                let is_blocking = node.status.is_leader() && fault.blocks_commands;
                let severity = if is_blocking { Verdict::Unavailable } else { Verdict::AtRisk };
                let finding = match fault.kind {
                    // Every member reports a failed migration.
                    ProblemKind::MigrationFailed
                    | ProblemKind::AppFailure
                    | ProblemKind::RepliesDiffer
                        if is_view =>
                    {
                        Finding::new(fault.kind, severity)
                    }
                    ProblemKind::Overloaded
                        if findings.iter().all(|stated| stated.kind != fault.kind) =>
                    {
                        Finding::new(fault.kind, severity)
                    }
                    ProblemKind::SaveStalled | ProblemKind::Database | ProblemKind::Unknown => {
                        let finding = Finding::of_process(fault.kind, node.status.id.endpoint());
                        Finding { severity, ..finding }
                    }
                    _ => continue,
                };
                findings.push(finding.detail(fault));
            }
        }
        findings
    }

    /// Names the member that differs, if it alone has applied an entry at which several have
    /// halted. Their own messages would suggest that they are at fault.
    pub(super) fn odd_one_out(&self) -> Option<Finding> {
        let halted_at = |node: &NodeReport| {
            let halted = node.status.halted.as_ref()?;
            // A repair has a reference, so the operator has nothing to choose.
            (!node.has_fault(ProblemKind::AwaitsRepair)).then_some(halted.index)
        };
        let index = self.members().filter_map(halted_at).min()?;
        let halted_count = self.members().filter(|node| halted_at(node) == Some(index)).count();
        let applied: Vec<_> = self.members().filter(|node| node.status.applied >= index).collect();
        let (2.., [odd]) = (halted_count, &applied[..]) else { return None };
        let detail = format!(
            "{} is the odd one out: no other member has applied entry {index}, and {halted_count} \
             have halted there",
            odd.status.id
        );
        Some(Finding::new(ProblemKind::Diverged, Verdict::AtRisk).detail(detail))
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
        if self.is_hidden() {
            return status.members().filter(|voter| self.denies_access(voter)).cloned().collect();
        }
        let reliable = voters_where(&|voter| self.is_reliable(voter));
        let is_quorum = |voters: &Vec<&PeerId>| status.is_quorum(|voter| voters.contains(&voter));
        let is_degraded = !is_quorum(&reliable);
        // While members catch up, all that can store entries may be needed, or even all that run.
        let storing = voters_where(&|voter| self.may_vote(voter) && !self.has_failed_disk(voter));
        let running = voters_where(&|voter| self.may_vote(voter));
        let Some(counted) = [reliable, storing, running].into_iter().find(is_quorum) else {
            return Vec::new();
        };

        let is_catching_up = is_degraded && self.leader.is_some() && self.outage().is_none();
        let mut applying = counted.clone();
        applying.retain(|voter| {
            !matches!(
                self.kind_of_problem(voter),
                Some(ProblemKind::Halted | ProblemKind::AwaitsRepair)
            )
        });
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
            Some(ProblemKind::Halted | ProblemKind::AwaitsRepair) => {
                self.observed_problem(voter).is_none()
            }
            Some(_) => false,
        }
    }

    fn has_failed_disk(&self, voter: &PeerId) -> bool {
        use ProblemKind::{DiskStalled, DiskUnwritable};
        matches!(self.kind_of_problem(voter), Some(DiskStalled | DiskUnwritable))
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
    pub(super) fn member_problem(&self, member: &PeerId) -> Option<Finding> {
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

    /// Returns the leader's assessment of `member`, and the error of its requests.
    fn problem_seen_by_leader(&self, member: &PeerId) -> Option<Finding> {
        let finding = Finding::of_process(ProblemKind::NotReady, member.endpoint());
        let finding = finding.detail(self.observed_problem(member)?);
        Some(finding.details(&self.view.peers[member].error))
    }

    fn problem_of_unlisted(&self, member: &PeerId) -> Option<Finding> {
        let address = member.endpoint();
        let listing = self.inventory.processes.get(address);
        // Only the leader can assess a process that cannot list its groups.
        let absence = listing.unwrap_or(&Listing::Listed { hidden: 0 }).explain_absence(address);
        // The advice for a process that is down assumes a voter.
        let is_learner = self.view.status.conf.is_learner(member);
        let advice = is_learner.then_some("it is a learner: if it is gone, run `remove-learner`");
        let absence = absence.map(|finding| finding.details(advice));
        absence.or_else(|| self.problem_seen_by_leader(member))
    }

    fn problem_of_node(&self, node: &NodeReport) -> Option<Finding> {
        let member = &node.status.id;
        let finding = |kind| Finding::of_process(kind, member.endpoint());
        if let Some(error) = &node.status.error {
            return Some(finding(ProblemKind::Failed).detail(error.message()));
        }
        if let Some(fault) = node.faults_of(ProblemKind::AwaitsRepair).next() {
            let seen_by_leader = self.view.peers.get(member).and_then(|peer| peer.error.as_ref());
            return Some(finding(fault.kind).detail(fault).details(seen_by_leader));
        }
        if !node.may_have_log() && self.view.status.last_log.index.0 > 0 {
            let error = self.view.peers.get(member).and_then(|progress| progress.error.as_ref());
            let detail = error.map(|error| format!("its repair fails: {error}"));
            return Some(finding(ProblemKind::NoData).details(detail));
        }
        if node.is_sofajraft()
            && let Some((own, leader)) = node.status.leader.as_ref().zip(self.leader)
            && own != leader
        {
            let detail = format!("it follows {own}, not {leader}");
            return Some(finding(ProblemKind::NotReady).detail(detail));
        }

        let mut problem =
            self.failed_check(node).or_else(|| self.problem_seen_by_leader(member))?;
        for fault in &node.faults {
            match fault.kind {
                // The store waits, which is why the member is behind.
                ProblemKind::DiskUnwritable | ProblemKind::Blocked
                    if problem.kind == ProblemKind::NotReady =>
                {
                    problem.kind = fault.kind;
                    problem.details = vec![fault.detail.clone()];
                }
                ProblemKind::NoData => problem.details.push(fault.detail.clone()),
                // Without a leader, this explains the outage instead.
                ProblemKind::NoLeader if self.leader.is_some() => {
                    problem.details.push(fault.detail.clone());
                }
                _ => {}
            }
        }
        Some(problem)
    }

    fn failed_check(&self, node: &NodeReport) -> Option<Finding> {
        let member = &node.status.id;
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
        let own_problems = node.failed_checks.iter().filter(is_own_problem);
        let (check, reason) = own_problems.min_by_key(is_consequence)?;
        Some(Finding::of_process(kind_of_failure(*check, node), member.endpoint()).detail(reason))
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
