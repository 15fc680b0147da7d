//! Counts the rare and risky states that simulator runs reach. A passing run is meaningful only if
//! it reached some of them.

use std::collections::BTreeMap;

use jraft_core::sim::NodeView;
use jraft_core::status::Role;
use jraft_core::{LogId, LogIndex, Term};
use jraft_spi::message::{AppendKind, RaftRequest, RaftResponse};

use super::Observation;
use super::changes::{appended_conf, is_first_in_term};
use super::facts::{Facts, NodeFacts};

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// Event counters of one or more runs.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Coverage {
            $($(#[doc = $doc])+ pub $name: u64,)+
        }

        impl Coverage {
            /// Adds the counters of another run.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)+
            }

            /// Returns each counter with its name.
            pub fn rows(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)+]
            }
        }
    };
}

counters! {
    /// Nodes that became leader.
    elections,
    /// Campaigns started.
    candidacies,
    /// Terms with several candidates and no leader, counted once a later term has a leader.
    split_votes,
    /// Leaders that were elected after a higher term already had a leader.
    late_leaders,
    /// Leaders whose log, when they were elected, held entries not known to be committed.
    leaders_with_uncommitted_entries,
    /// Pre-votes rejected.
    pre_votes_rejected,
    /// Pre-votes rejected only because of recent contact with a leader.
    pre_votes_rejected_with_live_leader,
    /// Votes rejected.
    votes_rejected,
    /// Votes granted.
    votes_granted,
    /// AppendEntries requests rejected because the preceding entry is missing or differs.
    mismatches,
    /// Log truncations.
    truncations,
    /// Truncations of more than one entry.
    long_truncations,
    /// Vote requests with a stale term.
    stale_votes,
    /// Pre-vote requests with a stale term.
    stale_pre_votes,
    /// Non-empty AppendEntries requests with a stale term.
    stale_appends,
    /// Heartbeats and probes with a stale term.
    stale_heartbeats,
    /// Requests from the current leader whose entries the node already had.
    duplicate_appends,
    /// Leaders that stepped down after losing contact with a quorum.
    check_quorum_step_downs,
    /// Leaders that stepped down for a newer term.
    deposed_leaders,
    /// Node restarts.
    restarts,
    /// Node starts that recovered less data than the node had written before it stopped.
    torn_starts,
    /// Times that a node began deferring messages until an fsync.
    deferred_messages,
    /// Times that a node began deferring messages while its term and vote were not yet persisted.
    meta_waits,
    /// Nodes that entered the error state.
    failed_nodes,
    /// TimeoutNow requests that started a campaign.
    timeout_now_accepted,
    /// Leadership transfers started.
    transfers,
    /// Leadership transfers that were aborted, so that the old leader resumed.
    failed_transfers,
    /// Advances of a leader's commit index.
    commits,
    /// Entries that leaders committed.
    committed_entries,
    /// ReadIndex requests from followers and learners that a leader answered.
    read_indexes,
    /// Entries that learners marked as committed, summed over all learners.
    learner_commits,
    /// Voter changes that began with a joint configuration.
    joint_changes,
    /// Joint configurations that one leader appended and a later leader completed.
    joint_changes_inherited,
    /// Joint configurations truncated from a log.
    joint_changes_truncated,
    /// Learners that became voters.
    learners_promoted,
    /// Snapshots that nodes took of their own state.
    snapshots_saved,
    /// Snapshots installed from a leader.
    snapshots_installed,
    /// Snapshot installs interrupted because the node exited or entered a new term.
    installs_interrupted,
    /// Node starts that loaded a snapshot.
    starts_from_snapshot,
    /// Times that a node discarded its whole log because of a snapshot.
    log_resets,
    /// Committed entries that a node never applied, because it installed a snapshot that covers
    /// them.
    superseded_entries,
    /// Client operations that were committed.
    committed,
    /// Proposals whose callback reported a rejection.
    rejected,
    /// Proposals whose callback reported an unknown outcome.
    unknown,
    /// Consecutive calls on one member that were pending together and committed in different terms.
    calls_pipelined_across_terms,
    /// Commands that a remote client retried at another member.
    remote_retries_at_other_member,
    /// Commands that a remote client reported as rejected.
    remote_rejections,
    /// Retries of applied commands that the session table answered with the stored reply.
    session_duplicates,
    /// Commands of remote clients whose session the group had evicted.
    calls_of_evicted_sessions,
}

/// A term that has no leader yet.
#[derive(Default)]
struct Election {
    candidates: Vec<usize>,
}

/// Per-node state that the tracker needs in addition to the [`Facts`].
#[derive(Clone, Copy, Default)]
struct TrackedNode {
    /// Whether the node has been inspected since it last started.
    is_inspected: bool,
    /// The last index submitted to the node's log storage.
    last_written: LogIndex,
    /// The number of deferred messages at the last inspection.
    deferred: usize,
    /// Whether a snapshot install is in progress.
    is_installing: bool,
    /// The node's commit index before its most recent snapshot install.
    committed_before_install: LogIndex,
    /// The log ID of the node's configuration at the last inspection, if that was a joint one.
    joint: Option<LogId>,
}

/// Updates [`Coverage`] from the same observations that the checks receive.
#[derive(Default)]
pub struct CoverageTracker {
    /// The counters so far. The simulation runner fills in the counters of client outcomes.
    pub coverage: Coverage,
    open_elections: BTreeMap<Term, Election>,
    newest_leader_term: Term,
    nodes: Vec<TrackedNode>,
}

impl CoverageTracker {
    /// Updates the counters for `observation`. `facts` is what the checks know about the group from
    /// earlier observations, and must not include this one yet.
    pub fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) {
        self.nodes.resize(facts.nodes.len(), TrackedNode::default());
        match observation {
            Observation::Started { node } => {
                self.nodes[*node] = TrackedNode::default();
                self.coverage.restarts += u64::from(facts.nodes[*node].exited_at > 0);
            }
            Observation::Inspected { node, view } => self.inspect(*node, *view, facts),
            Observation::Receives { node, request } => {
                if let RaftRequest::InstallSnapshot(install) = request {
                    let node_facts = &facts.nodes[*node];
                    let is_new =
                        !install.is_reservation && install.last.id.index > node_facts.committed;
                    self.nodes[*node].is_installing |= is_new && install.term >= node_facts.term;
                }
                self.count_request(request, &facts.nodes[*node]);
            }
            Observation::Responds { node, request, response, .. } => {
                self.count_response(request, response, &facts.nodes[*node]);
            }
            Observation::Appends { node, entries, .. } => {
                let last = entries.last().map(|entry| entry.id.index);
                self.nodes[*node].last_written = last.unwrap_or(self.nodes[*node].last_written);
            }
            Observation::Truncates { node, last_kept } => {
                let last_written =
                    std::mem::replace(&mut self.nodes[*node].last_written, *last_kept);
                self.coverage.truncations += 1;
                self.coverage.long_truncations += u64::from(last_written.0 > last_kept.0 + 1);
            }
            Observation::Exited { node } => self.count_interrupted_install(*node),
            Observation::Resets { .. } => self.coverage.log_resets += 1,
            // A node publishes a snapshot when it makes that snapshot its current one.
            // `is_from_leader` means that the snapshot came from a leader.
            Observation::Publishes { node, is_from_leader: true, .. } => {
                let node_state = &mut self.nodes[*node];
                node_state.is_installing = false;
                node_state.committed_before_install = facts.nodes[*node].committed;
                self.coverage.snapshots_installed += 1;
            }
            Observation::Publishes { .. } => self.coverage.snapshots_saved += 1,
            Observation::LoadsSnapshot { node, .. } => self.count_snapshot_load(*node, facts),
            _ => {}
        }
    }

    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) {
        let previous = &facts.nodes[node];
        let node_state = &mut self.nodes[node];
        if !node_state.is_inspected {
            node_state.is_inspected = true;
            node_state.last_written = view.last_log().index;
            self.coverage.torn_starts +=
                u64::from(previous.durability.lock().lost_writes_on_restart());
        }
        let deferred = std::mem::replace(&mut node_state.deferred, view.deferred_message_count());
        if deferred == 0 && node_state.deferred > 0 {
            self.coverage.deferred_messages += 1;
            let waits_for_meta = previous.durability.lock().durable_meta_term() < view.term();
            self.coverage.meta_waits += u64::from(waits_for_meta);
        }

        if previous.term < view.term() && previous.term > Term::ZERO {
            self.count_interrupted_install(node);
        }
        if (previous.role, previous.term) != (view.role(), view.term()) {
            self.count_role_change(node, view, facts);
        }

        let newly_committed = view.committed().0.saturating_sub(previous.committed.0);
        // "Leader-like" means `Leader` or `Transferring`.
        if newly_committed > 0 && view.role().is_leader_like() {
            self.coverage.commits += 1;
            self.coverage.committed_entries += newly_committed;
        }
        if newly_committed > 0 && view.conf().is_learner(&facts.peers[node]) {
            self.coverage.learner_commits += newly_committed;
        }
        self.count_membership_changes(node, view, facts);
    }

    fn count_membership_changes(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) {
        let conf = view.conf();
        let coverage = &mut self.coverage;
        let joint = (!conf.is_stable()).then_some(conf.id);
        let previous_joint = std::mem::replace(&mut self.nodes[node].joint, joint);
        let is_truncated = previous_joint.is_some_and(|id| {
            id.index >= view.first_log_index() && view.term_at(id.index) != Some(id.term)
        });
        coverage.joint_changes_truncated += u64::from(is_truncated);

        // If the node has just appended a configuration as leader, `new` is that configuration and
        // `old` is the preceding one in its log.
        let Some((new, old)) = appended_conf(view, facts) else { return };
        if is_first_in_term(new, view) {
            return;
        }
        coverage.joint_changes += u64::from(!new.is_stable());
        // A new leader repeats the current configuration in the first entry of its term. A joint
        // configuration in that position was therefore inherited from an earlier leader.
        let is_inherited = !old.is_stable() && is_first_in_term(old, view);
        coverage.joint_changes_inherited += u64::from(is_inherited);
        let promoted = new.conf.peers().iter().filter(|peer| old.conf.is_learner(peer));
        coverage.learners_promoted += promoted.count() as u64;
    }

    fn count_interrupted_install(&mut self, node: usize) {
        let is_installing = std::mem::take(&mut self.nodes[node].is_installing);
        self.coverage.installs_interrupted += u64::from(is_installing);
    }

    fn count_snapshot_load(&mut self, node: usize, facts: &Facts) {
        let node_facts = &facts.nodes[node];
        if node_facts.role == Role::Uninitialized {
            self.coverage.starts_from_snapshot += 1;
            return;
        }
        // Count the entries that the node had committed but not yet applied when it installed the
        // snapshot. `facts.committed` lists the group's committed entries, with index 1 at
        // position 0.
        let applied = node_facts.applied.0 as usize;
        let committed = self.nodes[node].committed_before_install.0 as usize;
        let skipped = facts.committed.get(applied..committed).unwrap_or_default();
        // An entry has a fingerprint only if some state machine has applied it.
        let count = skipped.iter().filter(|entry| entry.fingerprint.is_some()).count();
        self.coverage.superseded_entries += count as u64;
    }

    /// Counts a change of role or term.
    fn count_role_change(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) {
        let previous = &facts.nodes[node];
        let role = view.role();
        let term = view.term();
        let was_leader = previous.role.is_leader_like();
        match role {
            Role::Candidate => {
                self.coverage.candidacies += 1;
                let candidates = &mut self.open_elections.entry(term).or_default().candidates;
                if !candidates.contains(&node) {
                    candidates.push(node);
                }
            }
            Role::Follower if was_leader && term == previous.term => {
                self.coverage.check_quorum_step_downs += 1;
            }
            Role::Follower if was_leader => self.coverage.deposed_leaders += 1,
            Role::Transferring => self.coverage.transfers += 1,
            Role::Leader if previous.role == Role::Transferring && term == previous.term => {
                self.coverage.failed_transfers += 1;
            }
            Role::Error if previous.role != Role::Error => self.coverage.failed_nodes += 1,
            _ => {}
        }
        if role.is_leader_like() && !(was_leader && term == previous.term) {
            self.count_election(view, facts);
        }
    }

    fn count_election(&mut self, view: &dyn NodeView, facts: &Facts) {
        let term = view.term();
        self.coverage.elections += 1;
        if term < self.newest_leader_term {
            self.coverage.late_leaders += 1;
        }
        // Add 1 for the entry that the new leader has already appended in its own term.
        let has_uncommitted = facts.committed.len() as u64 + 1 < view.last_log().index.0;
        self.coverage.leaders_with_uncommitted_entries += u64::from(has_uncommitted);
        self.newest_leader_term = self.newest_leader_term.max(term);

        self.open_elections.remove(&term);
        let later_elections = self.open_elections.split_off(&term);
        let past_elections = std::mem::replace(&mut self.open_elections, later_elections);
        let split_count =
            past_elections.values().filter(|election| election.candidates.len() > 1).count();
        self.coverage.split_votes += split_count as u64;
    }

    fn count_request(&mut self, request: &RaftRequest, node: &NodeFacts) {
        let coverage = &mut self.coverage;
        match request {
            RaftRequest::RequestVote(request) if request.term < node.term => {
                if request.pre_vote {
                    coverage.stale_pre_votes += 1;
                } else {
                    coverage.stale_votes += 1;
                }
            }
            RaftRequest::AppendEntries(request) if request.term < node.term => {
                if request.kind == AppendKind::Entries {
                    coverage.stale_appends += 1;
                } else {
                    coverage.stale_heartbeats += 1;
                }
            }
            RaftRequest::AppendEntries(request) if request.term == node.term => {
                let last = request.entries.entries().last();
                let is_duplicate = last.is_some_and(|last| last.id.index <= node.last.index);
                coverage.duplicate_appends += u64::from(is_duplicate);
            }
            _ => {}
        }
    }

    fn count_response(&mut self, request: &RaftRequest, response: &RaftResponse, node: &NodeFacts) {
        let coverage = &mut self.coverage;
        match (request, response) {
            (RaftRequest::RequestVote(request), RaftResponse::RequestVote(response)) => {
                match (request.pre_vote, response.granted) {
                    (true, true) => {}
                    (true, false) => {
                        coverage.pre_votes_rejected += 1;
                        let otherwise_grantable =
                            request.term >= node.term && request.last_log >= node.last;
                        let has_leader = node.leader.is_some();
                        coverage.pre_votes_rejected_with_live_leader +=
                            u64::from(otherwise_grantable && has_leader);
                    }
                    (false, true) => coverage.votes_granted += 1,
                    (false, false) => coverage.votes_rejected += 1,
                }
            }
            (RaftRequest::AppendEntries(request), RaftResponse::AppendEntries(response)) => {
                let is_mismatch = !response.success && response.term == request.term;
                coverage.mismatches += u64::from(is_mismatch);
            }
            (RaftRequest::ReadIndex(_), RaftResponse::ReadIndex(_)) => coverage.read_indexes += 1,
            (RaftRequest::TimeoutNow(_), RaftResponse::TimeoutNow(response)) => {
                coverage.timeout_now_accepted += u64::from(response.success);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::members::ConfigurationEntry;

    use super::super::support::{
        FakeNode, World, append, append_response, entries, fingerprint, id, install, vote,
        vote_response,
    };
    use super::super::{Check, Verdict};
    use super::*;

    impl Check for CoverageTracker {
        fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) -> Verdict {
            Self::observe(self, observation, facts);
            Ok(())
        }
    }

    fn world() -> World<CoverageTracker> {
        World::new(CoverageTracker::default())
    }

    /// Shows the tracker a node in the given state. `log` holds the term of each of its entries.
    fn inspect(
        world: &mut World<CoverageTracker>,
        node: usize,
        role: Role,
        term: u64,
        log: &[u64],
    ) {
        world.inspect(node, &FakeNode::new(role, term, log)).unwrap();
    }

    #[test]
    fn counts_elections_and_split_votes() {
        let mut world = world();
        for (term, nodes) in [(2, &[0, 1][..]), (3, &[1]), (4, &[0, 2])] {
            for &node in nodes {
                inspect(&mut world, node, Role::Candidate, term, &[1]);
            }
        }
        inspect(&mut world, 2, Role::Leader, 4, &[1, 4]);
        inspect(&mut world, 0, Role::Follower, 4, &[1, 4]);
        inspect(&mut world, 1, Role::Leader, 3, &[1, 3]);
        inspect(&mut world, 1, Role::Follower, 4, &[1, 3]);
        inspect(&mut world, 2, Role::Follower, 4, &[1, 4]);
        let coverage = &world.check.coverage;
        assert_eq!((coverage.elections, coverage.candidacies, coverage.split_votes), (2, 5, 1));
        assert_eq!((coverage.late_leaders, coverage.leaders_with_uncommitted_entries), (1, 2));
        assert_eq!((coverage.deposed_leaders, coverage.check_quorum_step_downs), (1, 1));
    }

    #[test]
    fn counts_stale_and_duplicate_requests() {
        let mut world = world();
        inspect(&mut world, 0, Role::Follower, 3, &[1, 3]);
        // The arguments are `vote(sender, term, last_entry, is_pre_vote)` and
        // `append(sender, term, preceding_entry, terms_of_new_entries)`. An entry is identified by
        // `(index, term)`.
        for request in [
            vote(1, 2, (0, 0), false),
            vote(1, 2, (0, 0), true),
            append(1, 2, (0, 0), &[1]),
            append(1, 2, (0, 0), &[]),
            append(1, 3, (1, 1), &[3]),
            append(1, 3, (2, 3), &[3]),
        ] {
            world.receives(0, &request).unwrap();
        }
        let coverage = &world.check.coverage;
        let stale = (coverage.stale_votes, coverage.stale_pre_votes, coverage.stale_appends);
        assert_eq!(stale, (1, 1, 1));
        assert_eq!((coverage.stale_heartbeats, coverage.duplicate_appends), (1, 1));
    }

    #[test]
    fn counts_responses() {
        let mut world = world();
        let leader = Some(super::super::support::peer(1));
        let follower = FakeNode { leader, ..FakeNode::new(Role::Follower, 3, &[1, 3]) };
        world.inspect(0, &follower).unwrap();
        // The first argument of `responds` is the responding node. The responses are
        // `vote_response(term, granted)` and `append_response(term)`, which reports success.
        world.responds(0, &vote(2, 4, (2, 3), true), &vote_response(3, false)).unwrap();
        world.responds(0, &vote(2, 4, (1, 1), true), &vote_response(3, false)).unwrap();
        world.responds(0, &vote(2, 4, (2, 3), false), &vote_response(4, true)).unwrap();
        world.responds(0, &append(1, 3, (2, 3), &[]), &append_response(3)).unwrap();
        let coverage = &world.check.coverage;
        let rejected = (coverage.pre_votes_rejected, coverage.pre_votes_rejected_with_live_leader);
        assert_eq!(rejected, (2, 1));
        assert_eq!((coverage.votes_granted, coverage.mismatches), (1, 0));
    }

    #[test]
    fn counts_truncations_and_restarts() {
        let mut world = world();
        world.start(0).unwrap();
        inspect(&mut world, 0, Role::Follower, 1, &[1]);
        let appended = entries(/* prev_index */ 1, /* terms */ &[1, 1]);
        world
            .observe(&Observation::Appends { node: 0, prev_term: None, entries: &appended })
            .unwrap();
        for last_kept in [2, 0] {
            world
                .observe(&Observation::Truncates { node: 0, last_kept: LogIndex(last_kept) })
                .unwrap();
        }
        let waiting_follower = FakeNode { deferred: 2, ..FakeNode::new(Role::Follower, 1, &[]) };
        world.inspect(0, &waiting_follower).unwrap();
        world.facts.nodes[0].exited_at = 1;
        world.start(0).unwrap();
        world.inspect(0, &waiting_follower).unwrap();
        let coverage = &world.check.coverage;
        assert_eq!((coverage.truncations, coverage.long_truncations), (2, 1));
        assert_eq!((coverage.deferred_messages, coverage.meta_waits, coverage.restarts), (2, 2, 1));
    }

    #[test]
    fn counts_membership_changes() {
        use super::super::support::conf;
        let mut world = world();
        let leader =
            |term, conf, log: &[u64]| FakeNode { conf, ..FakeNode::new(Role::Leader, term, log) };
        // The arguments of `conf` are the entry's index and term, the voters and the old voters.
        let mut with_learner = conf(1, 1, &[0, 1], &[]);
        with_learner.conf = jraft_core::Configuration::new(
            with_learner.conf.peers().to_vec(),
            vec![super::super::support::peer(2)],
        );
        world.inspect(0, &leader(1, with_learner, &[1])).unwrap();
        let joint = |index, term| conf(index, term, &[0, 1, 2], &[0, 1]);
        world.inspect(0, &leader(1, joint(2, 1), &[1, 1])).unwrap();
        world.inspect(1, &leader(2, joint(3, 2), &[1, 1, 2])).unwrap();
        world.inspect(1, &leader(2, conf(4, 2, &[0, 1, 2], &[]), &[1, 1, 2, 2])).unwrap();
        world.inspect(0, &FakeNode::new(Role::Follower, 3, &[1, 3])).unwrap();
        let coverage = &world.check.coverage;
        assert_eq!((coverage.joint_changes, coverage.joint_changes_inherited), (1, 1));
        assert_eq!((coverage.joint_changes_truncated, coverage.learners_promoted), (1, 1));
    }

    #[test]
    fn counts_snapshots() {
        // `last` is a snapshot's last entry, and `state` is a hash of its contents. The
        // arguments of `install` are the leader, its term, and the `(index, term)` of that last
        // entry.
        let (mut world, last) = (world(), ConfigurationEntry::default());
        world.start(0).unwrap();
        let loads =
            |applied| Observation::LoadsSnapshot { node: 0, last: id(applied, 1), state_hash: 0 };
        world.observe(&loads(1)).unwrap();
        inspect(&mut world, 1, Role::Leader, 1, &[1; 9]);
        world.inspect(0, &FakeNode::new(Role::Follower, 1, &[1, 1, 1]).committed(3)).unwrap();
        let (fingerprint, state_hash) = (fingerprint(3, 1, "x"), 0);
        world.observe(&Observation::Applies { node: 1, fingerprint, state_hash }).unwrap();
        for is_from_leader in [false, true] {
            world.receives(0, &install(1, 1, (9, 1))).unwrap();
            world
                .observe(&Observation::Publishes {
                    node: 0,
                    last: &last,
                    state_hash,
                    is_from_leader,
                })
                .unwrap();
        }
        world.observe(&Observation::Resets { node: 0, next: LogIndex(10) }).unwrap();
        world.observe(&loads(9)).unwrap();
        for _ in 0..2 {
            world.receives(0, &install(1, 1, (9, 1))).unwrap();
            world.observe(&Observation::Exited { node: 0 }).unwrap();
        }
        let coverage = &world.check.coverage;
        assert_eq!((coverage.snapshots_saved, coverage.snapshots_installed), (1, 1));
        assert_eq!((coverage.installs_interrupted, coverage.log_resets), (2, 1));
        assert_eq!((coverage.starts_from_snapshot, coverage.superseded_entries), (1, 1));
    }

    #[test]
    fn sums_and_lists_counters() {
        let mut sum = Coverage { commits: 2, ..Coverage::default() };
        sum.add(&Coverage { commits: 3, elections: 1, ..Coverage::default() });
        assert_eq!((sum.commits, sum.elections), (5, 1));
        assert!(sum.rows().contains(&("commits", 5)));
    }
}
