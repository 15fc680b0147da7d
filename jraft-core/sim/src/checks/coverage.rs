//! Counts the rare and risky states that runs reach. A passing run is meaningful only if it reached
//! some.

use std::collections::BTreeMap;

use jraft_core::rpc::message::{AppendKind, RaftRequest, RaftResponse};
use jraft_core::status::Role;
use jraft_core::storage::{LogId, LogIndex, Term};

use super::Observation;
use super::changes::{is_first, written};
use super::facts::{Facts, NodeFacts};
use super::node_view::NodeView;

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
    /// Leaders elected after a leader of a higher term.
    late_leaders,
    /// Leaders elected with older entries that are not known to be committed.
    leaders_with_open_entries,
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
    /// Starts that recovered less than had been written.
    torn_starts,
    /// Times that messages began waiting for an fsync.
    deferred_messages,
    /// Times that they waited for the term and vote.
    meta_waits,
    /// Nodes that entered the error state.
    failed_nodes,
    /// TimeoutNow requests that started a campaign.
    timeout_now_accepted,
    /// Leadership transfers started.
    transfers,
    /// Transfers after which the same leader resumed.
    failed_transfers,
    /// Advances of a leader's commit index.
    commits,
    /// Entries that leaders committed.
    committed_entries,
    /// ReadIndex requests that a leader served for followers and learners.
    read_indexes,
    /// Entries that learners saw committed.
    learned_entries,
    /// Voter changes that began with a joint configuration.
    joint_changes,
    /// Joint changes completed by a later leader.
    joint_changes_inherited,
    /// Joint configurations truncated from a log.
    joint_changes_truncated,
    /// Learners that became voters.
    learners_promoted,
    /// Snapshots that nodes took of their own state.
    snapshots_saved,
    /// Snapshots installed from a leader.
    snapshots_installed,
    /// Snapshot installs interrupted by an exit or a new term.
    installs_interrupted,
    /// Starts from a snapshot.
    starts_from_snapshot,
    /// Log resets after a snapshot.
    log_resets,
    /// Unapplied entries that an installed snapshot superseded.
    overtaken_entries,
    /// Client operations that were committed.
    committed,
    /// Closures that reported a rejection.
    rejected,
    /// Closures that reported an unknown outcome.
    unknown,
}

/// A term that has no leader yet.
#[derive(Default)]
struct Election {
    candidates: Vec<usize>,
}

/// Per-node state that the counters need in addition to the facts.
#[derive(Clone, Copy, Default)]
struct NodeCounters {
    /// Whether the current process has been inspected.
    inspected: bool,
    /// The last index submitted to its log storage.
    written: LogIndex,
    deferred: usize,
    /// Whether a snapshot install is in progress.
    installs: bool,
    /// Its commit index before the last snapshot that it installed.
    committed: LogIndex,
    /// The joint configuration that it used.
    joint: Option<LogId>,
}

/// Updates [`Coverage`] from the same observations that the checks receive.
#[derive(Default)]
pub struct CoverageTracker {
    /// The counters so far. The runner adds the client outcomes.
    pub coverage: Coverage,
    open_elections: BTreeMap<Term, Election>,
    newest_leader: Term,
    nodes: Vec<NodeCounters>,
}

impl CoverageTracker {
    /// Counts an observation, given the facts as they were before it.
    pub fn observe(&mut self, observation: &Observation<'_>, facts: &Facts) {
        self.nodes.resize(facts.nodes.len(), NodeCounters::default());
        match observation {
            Observation::Started { node, epoch } => {
                self.nodes[*node] = NodeCounters::default();
                self.coverage.restarts += u64::from(*epoch > 1);
            }
            Observation::Inspected { node, view } => self.inspect(*node, *view, facts),
            Observation::Receives { node, request } => {
                if let RaftRequest::InstallSnapshot(install) = request {
                    let known = &facts.nodes[*node];
                    let is_new = install.last.id.index > known.committed;
                    self.nodes[*node].installs |= is_new && install.term >= known.term;
                }
                self.receives(request, &facts.nodes[*node]);
            }
            Observation::Responds { node, request, response, .. } => {
                self.responds(request, response, &facts.nodes[*node]);
            }
            Observation::Appends { node, entries, .. } => {
                let last = entries.last().map(|entry| entry.id.index);
                self.nodes[*node].written = last.unwrap_or(self.nodes[*node].written);
            }
            Observation::Truncates { node, last_kept } => {
                let written = std::mem::replace(&mut self.nodes[*node].written, *last_kept);
                self.coverage.truncations += 1;
                self.coverage.long_truncations += u64::from(written.0 > last_kept.0 + 1);
            }
            Observation::Exited { node } => self.interrupt_install(*node),
            Observation::Resets { .. } => self.coverage.log_resets += 1,
            Observation::Publishes { node, installed: true, .. } => {
                let node_state = &mut self.nodes[*node];
                (node_state.installs, node_state.committed) = (false, facts.nodes[*node].committed);
                self.coverage.snapshots_installed += 1;
            }
            Observation::Publishes { .. } => self.coverage.snapshots_saved += 1,
            Observation::Loads { node, .. } => self.loads(*node, facts),
            Observation::ResponseReceived { .. }
            | Observation::Sends { .. }
            | Observation::Applies { .. } => {}
            Observation::Compacts { .. }
            | Observation::Wiped { .. }
            | Observation::ForcedConfiguration => {}
            Observation::ClockJumps { .. }
            | Observation::HealthyQuorum { .. }
            | Observation::StableLeader
            | Observation::Healed => {}
            Observation::ConnectionRefused { .. } | Observation::TimeDelivered { .. } => {}
        }
    }

    fn inspect(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) {
        let (before, node_state) = (&facts.nodes[node], &mut self.nodes[node]);
        if !node_state.inspected {
            (node_state.inspected, node_state.written) = (true, view.last_log().index);
            self.coverage.torn_starts += u64::from(before.record.lock().torn());
        }
        let deferred = std::mem::replace(&mut node_state.deferred, view.deferred_messages());
        if deferred == 0 && node_state.deferred > 0 {
            self.coverage.deferred_messages += 1;
            let waits = before.record.lock().durable_meta_term() < view.term();
            self.coverage.meta_waits += u64::from(waits);
        }
        if before.term < view.term() && before.term > Term::ZERO {
            self.interrupt_install(node);
        }
        if (before.role, before.term) != (view.role(), view.term()) {
            self.changed(node, view, facts);
        }
        let rise = view.committed().0.saturating_sub(before.committed.0);
        if rise > 0 && view.role().is_leader_like() {
            self.coverage.commits += 1;
            self.coverage.committed_entries += rise;
        }
        if rise > 0 && view.conf().is_learner(&facts.peers[node]) {
            self.coverage.learned_entries += rise;
        }
        self.changes(node, view, facts);
    }

    fn changes(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) {
        let (conf, counted) = (view.conf(), &mut self.coverage);
        let joint = (!conf.is_stable()).then_some(conf.id);
        let before = std::mem::replace(&mut self.nodes[node].joint, joint);
        let is_removed = |id: &LogId| view.term_of(id.index).is_none_or(|term| term != id.term);
        let removed = before.filter(|id| id.index >= view.first_log() && is_removed(id));
        counted.joint_changes_truncated += u64::from(removed.is_some());
        let Some((new, old)) = written(view, facts).filter(|(new, _)| !is_first(new, view)) else {
            return;
        };
        counted.joint_changes += u64::from(!new.is_stable());
        // A leader that inherits a joint configuration repeats it in its first entry.
        let is_inherited = !old.is_stable() && is_first(old, view);
        counted.joint_changes_inherited += u64::from(is_inherited);
        let promoted = new.conf.peers().iter().filter(|peer| old.conf.is_learner(peer));
        counted.learners_promoted += promoted.count() as u64;
    }

    fn interrupt_install(&mut self, node: usize) {
        let installs = std::mem::take(&mut self.nodes[node].installs);
        self.coverage.installs_interrupted += u64::from(installs);
    }

    fn loads(&mut self, node: usize, facts: &Facts) {
        let known = &facts.nodes[node];
        if known.role == Role::Uninitialized {
            self.coverage.starts_from_snapshot += 1;
            return;
        }
        let missed = known.applied.0 as usize..self.nodes[node].committed.0 as usize;
        let missed = facts.committed.get(missed).unwrap_or_default().iter();
        let missed = missed.filter(|entry| entry.fingerprint.is_some()).count();
        self.coverage.overtaken_entries += missed as u64;
    }

    /// Counts a change of role or term.
    fn changed(&mut self, node: usize, view: &dyn NodeView, facts: &Facts) {
        let (before, role, term) = (&facts.nodes[node], view.role(), view.term());
        let led = before.role.is_leader_like();
        match role {
            Role::Candidate => {
                self.coverage.candidacies += 1;
                let candidates = &mut self.open_elections.entry(term).or_default().candidates;
                if !candidates.contains(&node) {
                    candidates.push(node);
                }
            }
            Role::Follower if led && term == before.term => {
                self.coverage.check_quorum_step_downs += 1;
            }
            Role::Follower if led => self.coverage.deposed_leaders += 1,
            Role::Transferring => self.coverage.transfers += 1,
            Role::Leader if before.role == Role::Transferring && term == before.term => {
                self.coverage.failed_transfers += 1;
            }
            Role::Error if before.role != Role::Error => self.coverage.failed_nodes += 1,
            _ => {}
        }
        if role.is_leader_like() && !(led && term == before.term) {
            self.elected(view, facts);
        }
    }

    fn elected(&mut self, view: &dyn NodeView, facts: &Facts) {
        let term = view.term();
        self.coverage.elections += 1;
        if term < self.newest_leader {
            self.coverage.late_leaders += 1;
        }
        // The leader has already appended its first entry.
        let open = facts.committed.len() as u64 + 1 < view.last_log().index.0;
        self.coverage.leaders_with_open_entries += u64::from(open);
        self.newest_leader = self.newest_leader.max(term);
        self.open_elections.remove(&term);
        let later = self.open_elections.split_off(&term);
        let over = std::mem::replace(&mut self.open_elections, later);
        let split = over.values().filter(|contest| contest.candidates.len() > 1).count();
        self.coverage.split_votes += split as u64;
    }

    fn receives(&mut self, request: &RaftRequest, node: &NodeFacts) {
        let counted = &mut self.coverage;
        match request {
            RaftRequest::RequestVote(request) if request.term < node.term => {
                let pre_vote = request.pre_vote;
                *(if pre_vote {
                    &mut counted.stale_pre_votes
                } else {
                    &mut counted.stale_votes
                }) += 1;
            }
            RaftRequest::AppendEntries(request) if request.term < node.term => {
                let entries = request.kind == AppendKind::Entries;
                *(if entries {
                    &mut counted.stale_appends
                } else {
                    &mut counted.stale_heartbeats
                }) += 1;
            }
            RaftRequest::AppendEntries(request) if request.term == node.term => {
                let last = request.entries.entries().last();
                let known = last.is_some_and(|last| last.id.index <= node.last.index);
                counted.duplicate_appends += u64::from(known);
            }
            _ => {}
        }
    }

    fn responds(&mut self, request: &RaftRequest, response: &RaftResponse, node: &NodeFacts) {
        let counted = &mut self.coverage;
        match (request, response) {
            (RaftRequest::RequestVote(request), RaftResponse::RequestVote(response)) => {
                match (request.pre_vote, response.granted) {
                    (true, true) => {}
                    (true, false) => {
                        counted.pre_votes_rejected += 1;
                        let otherwise_grantable =
                            request.term >= node.term && request.last_log >= node.last;
                        let led = node.leader.is_some();
                        counted.pre_votes_rejected_with_live_leader +=
                            u64::from(otherwise_grantable && led);
                    }
                    (false, true) => counted.votes_granted += 1,
                    (false, false) => counted.votes_rejected += 1,
                }
            }
            (RaftRequest::AppendEntries(request), RaftResponse::AppendEntries(response)) => {
                let differs = !response.success && response.term == request.term;
                counted.mismatches += u64::from(differs);
            }
            (RaftRequest::ReadIndex(_), RaftResponse::ReadIndex(_)) => counted.read_indexes += 1,
            (RaftRequest::TimeoutNow(_), RaftResponse::TimeoutNow(response)) => {
                counted.timeout_now_accepted += u64::from(response.success);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::members::ConfigurationEntry;

    use super::super::support::{
        Fake, World, accepted, append, entries, fingerprint, id, install, vote, voted,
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

    fn inspect(
        world: &mut World<CoverageTracker>,
        node: usize,
        role: Role,
        term: u64,
        log: &[u64],
    ) {
        world.inspect(node, &Fake::new(role, term, log)).unwrap();
    }

    #[test]
    fn counts_counts_elections_and_split_votes() {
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
        let counted = &world.check.coverage;
        assert_eq!((counted.elections, counted.candidacies, counted.split_votes), (2, 5, 1));
        assert_eq!((counted.late_leaders, counted.leaders_with_open_entries), (1, 2));
        assert_eq!((counted.deposed_leaders, counted.check_quorum_step_downs), (1, 1));
    }

    #[test]
    fn counts_stale_and_duplicate_requests() {
        let mut world = world();
        inspect(&mut world, 0, Role::Follower, 3, &[1, 3]);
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
        let counted = &world.check.coverage;
        let stale = (counted.stale_votes, counted.stale_pre_votes, counted.stale_appends);
        assert_eq!(stale, (1, 1, 1));
        assert_eq!((counted.stale_heartbeats, counted.duplicate_appends), (1, 1));
    }

    #[test]
    fn counts_responses() {
        let mut world = world();
        let leader = Some(super::super::support::peer(1));
        let follower = Fake { leader, ..Fake::new(Role::Follower, 3, &[1, 3]) };
        world.inspect(0, &follower).unwrap();
        world.responds(0, &vote(2, 4, (2, 3), true), &voted(3, false)).unwrap();
        world.responds(0, &vote(2, 4, (1, 1), true), &voted(3, false)).unwrap();
        world.responds(0, &vote(2, 4, (2, 3), false), &voted(4, true)).unwrap();
        world.responds(0, &append(1, 3, (2, 3), &[]), &accepted(3)).unwrap();
        let counted = &world.check.coverage;
        let rejected = (counted.pre_votes_rejected, counted.pre_votes_rejected_with_live_leader);
        assert_eq!(rejected, (2, 1));
        assert_eq!((counted.votes_granted, counted.mismatches), (1, 0));
    }

    #[test]
    fn counts_truncations_and_restarts() {
        let mut world = world();
        world.start(0).unwrap();
        inspect(&mut world, 0, Role::Follower, 1, &[1]);
        let more = entries(1, &[1, 1]);
        world.observe(&Observation::Appends { node: 0, before: None, entries: &more }).unwrap();
        for last_kept in [2, 0] {
            world
                .observe(&Observation::Truncates { node: 0, last_kept: LogIndex(last_kept) })
                .unwrap();
        }
        let waits = Fake { deferred: 2, ..Fake::new(Role::Follower, 1, &[]) };
        world.inspect(0, &waits).unwrap();
        world.start(0).unwrap();
        world.inspect(0, &waits).unwrap();
        let counted = &world.check.coverage;
        assert_eq!((counted.truncations, counted.long_truncations), (2, 1));
        assert_eq!((counted.deferred_messages, counted.meta_waits, counted.restarts), (2, 2, 1));
    }

    #[test]
    fn counts_membership_changes() {
        use super::super::support::conf;
        let mut world = world();
        let leads = |term, conf, log: &[u64]| Fake { conf, ..Fake::new(Role::Leader, term, log) };
        let mut learns = conf(1, 1, &[0, 1], &[]);
        learns.conf = jraft_core::members::Configuration::new(
            learns.conf.peers().to_vec(),
            vec![super::super::support::peer(2)],
        );
        world.inspect(0, &leads(1, learns, &[1])).unwrap();
        let joint = |index, term| conf(index, term, &[0, 1, 2], &[0, 1]);
        world.inspect(0, &leads(1, joint(2, 1), &[1, 1])).unwrap();
        world.inspect(1, &leads(2, joint(3, 2), &[1, 1, 2])).unwrap();
        world.inspect(1, &leads(2, conf(4, 2, &[0, 1, 2], &[]), &[1, 1, 2, 2])).unwrap();
        world.inspect(0, &Fake::new(Role::Follower, 3, &[1, 3])).unwrap();
        let counted = &world.check.coverage;
        assert_eq!((counted.joint_changes, counted.joint_changes_inherited), (1, 1));
        assert_eq!((counted.joint_changes_truncated, counted.learners_promoted), (1, 1));
    }

    #[test]
    fn counts_snapshots() {
        let (mut world, last) = (world(), ConfigurationEntry::default());
        world.start(0).unwrap();
        let loads = |applied| Observation::Loads { node: 0, last: id(applied, 1), state: 0 };
        world.observe(&loads(1)).unwrap();
        inspect(&mut world, 1, Role::Leader, 1, &[1; 9]);
        world.inspect(0, &Fake::new(Role::Follower, 1, &[1, 1, 1]).committed(3)).unwrap();
        let (fingerprint, state) = (fingerprint(3, 1, "x"), 0);
        world.observe(&Observation::Applies { node: 1, fingerprint, state }).unwrap();
        for installed in [false, true] {
            world.receives(0, &install(1, 1, (9, 1))).unwrap();
            world
                .observe(&Observation::Publishes { node: 0, last: &last, state, installed })
                .unwrap();
        }
        world.observe(&Observation::Resets { node: 0, next: LogIndex(10) }).unwrap();
        world.observe(&loads(9)).unwrap();
        for _ in 0..2 {
            world.receives(0, &install(1, 1, (9, 1))).unwrap();
            world.observe(&Observation::Exited { node: 0 }).unwrap();
        }
        let counted = &world.check.coverage;
        assert_eq!((counted.snapshots_saved, counted.snapshots_installed), (1, 1));
        assert_eq!((counted.installs_interrupted, counted.log_resets), (2, 1));
        assert_eq!((counted.starts_from_snapshot, counted.overtaken_entries), (1, 1));
    }

    #[test]
    fn sums_and_lists_counters() {
        let mut sum = Coverage { commits: 2, ..Coverage::default() };
        sum.add(&Coverage { commits: 3, elections: 1, ..Coverage::default() });
        assert_eq!((sum.commits, sum.elections), (5, 1));
        assert!(sum.rows().contains(&("commits", 5)));
    }
}
