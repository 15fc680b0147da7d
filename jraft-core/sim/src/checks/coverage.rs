//! Which dangerous states were reached: a green run says something only if there were some.

use std::collections::BTreeMap;

use jraft_core::rpc::message::{AppendKind, RaftRequest, RaftResponse};
use jraft_core::status::Role;
use jraft_core::storage::{LogId, LogIndex, Term};

use super::Seen;
use super::changes::{is_first, written};
use super::facts::{Facts, NodeFacts};
use super::look::Look;

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// How often something happened.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Coverage {
            $($(#[doc = $doc])+ pub $name: u64,)+
        }

        impl Coverage {
            /// Adds what another run counted.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)+
            }

            /// Each counter with its name.
            pub fn rows(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)+]
            }
        }
    };
}

counters! {
    /// Nodes that became leader.
    elections,
    /// Nodes that stood for election.
    candidacies,
    /// Terms with two candidates or more and no leader, once a later term has one.
    split_votes,
    /// Leaders of a term below that of another leader before them.
    late_leaders,
    /// Leaders that begin with entries of older terms that are not known to be committed.
    leaders_with_open_entries,
    /// Pre-votes refused.
    pre_votes_refused,
    /// Those refused only because a leader was heard of.
    pre_votes_refused_for_a_leader,
    /// Votes refused.
    votes_refused,
    /// Votes granted.
    votes_granted,
    /// Entries refused, or a heartbeat, because the log before them differs or is shorter.
    mismatches,
    /// Times that a disk had to forget the end of a log.
    truncations,
    /// Those of more than one entry.
    long_truncations,
    /// Vote requests of a term that had passed.
    stale_votes,
    /// Pre-votes for a term that had passed.
    stale_pre_votes,
    /// AppendEntries with entries, of a term that had passed.
    stale_appends,
    /// Heartbeats and probes of a term that had passed.
    stale_heartbeats,
    /// Entries of the present leader that the node had already.
    duplicate_appends,
    /// Leaders that resigned because too few answered.
    check_quorum_step_downs,
    /// Leaders that resigned to a newer term.
    deposed_leaders,
    /// Starts after the first.
    restarts,
    /// Starts that found less than all that had been written.
    torn_starts,
    /// Times that promises began to wait for a disk.
    deferred_messages,
    /// Those that waited for term and vote.
    meta_waits,
    /// Nodes that failed.
    failed_nodes,
    /// TimeoutNow that made a node stand.
    handovers,
    /// Leaders that refused tasks to hand over.
    transfers,
    /// Those that led on, since nobody took over.
    failed_transfers,
    /// Times that a leader's commit index rose.
    commits,
    /// Entries that leaders committed.
    committed_entries,
    /// Questions of followers and learners that a leader answered for their readers.
    read_indexes,
    /// Entries that learners saw committed.
    learned_entries,
    /// Changes of voters that leaders began with a joint configuration.
    joint_changes,
    /// Those that the leader of a later term finished.
    joint_changes_inherited,
    /// Joint configurations that a node had in its log and removed from it.
    joint_changes_truncated,
    /// Learners that became voters.
    learners_promoted,
    /// Snapshots of their own state that nodes published.
    snapshots_saved,
    /// Snapshots of a leader that nodes published.
    snapshots_installed,
    /// Snapshots that a node was to install when it died, or a new term began.
    installs_interrupted,
    /// Starts from a snapshot.
    starts_from_snapshot,
    /// Times that a log began anew behind a snapshot.
    log_resets,
    /// Entries that a state machine had still to apply when a snapshot replaced them.
    overtaken_entries,
    /// Operations of clients that were committed.
    committed,
    /// Closures that said that their operation was refused.
    refused,
    /// Closures that said that nobody knows what became of their operation.
    unknown,
}

/// A term that has no leader yet.
#[derive(Default)]
struct Contest {
    candidates: Vec<usize>,
}

/// What is remembered of a node, beside the facts.
#[derive(Clone, Copy, Default)]
struct Trail {
    /// It was looked at in this life.
    seen: bool,
    /// How long the log is that was handed to its disk.
    written: LogIndex,
    held: usize,
    /// A leader has sent it a snapshot, which is not there yet.
    installs: bool,
    /// Its commit index before the last snapshot that it installed.
    committed: LogIndex,
    /// The joint configuration that it used.
    joint: Option<LogId>,
}

/// Counts, from the same events that the checks see.
#[derive(Default)]
pub struct Scout {
    /// What was counted so far. The run counts the outcomes, since it knows the clients.
    pub coverage: Coverage,
    contests: BTreeMap<Term, Contest>,
    newest_leader: Term,
    trails: Vec<Trail>,
}

impl Scout {
    /// Counts, with the facts of before.
    pub fn see(&mut self, seen: &Seen<'_>, facts: &Facts) {
        self.trails.resize(facts.nodes.len(), Trail::default());
        match seen {
            Seen::Started { node, epoch } => {
                self.trails[*node] = Trail::default();
                self.coverage.restarts += u64::from(*epoch > 1);
            }
            Seen::Looked { node, inside } => self.looked(*node, *inside, facts),
            Seen::Hears { node, request } => {
                if let RaftRequest::InstallSnapshot(install) = request {
                    let known = &facts.nodes[*node];
                    let is_new = install.last.id.index > known.committed;
                    self.trails[*node].installs |= is_new && install.term >= known.term;
                }
                self.hears(request, &facts.nodes[*node]);
            }
            Seen::Answers { node, request, answer, .. } => {
                self.answers(request, answer, &facts.nodes[*node]);
            }
            Seen::Appends { node, entries, .. } => {
                let last = entries.last().map(|entry| entry.id.index);
                self.trails[*node].written = last.unwrap_or(self.trails[*node].written);
            }
            Seen::Truncates { node, last_kept } => {
                let written = std::mem::replace(&mut self.trails[*node].written, *last_kept);
                self.coverage.truncations += 1;
                self.coverage.long_truncations += u64::from(written.0 > last_kept.0 + 1);
            }
            Seen::Died { node } => self.gives_up_install(*node),
            Seen::Resets { .. } => self.coverage.log_resets += 1,
            Seen::Publishes { node, installed: true, .. } => {
                let trail = &mut self.trails[*node];
                (trail.installs, trail.committed) = (false, facts.nodes[*node].committed);
                self.coverage.snapshots_installed += 1;
            }
            Seen::Publishes { .. } => self.coverage.snapshots_saved += 1,
            Seen::Loads { node, .. } => self.loads(*node, facts),
            Seen::Answered { .. } | Seen::Sends { .. } | Seen::Applies { .. } => {}
            Seen::Compacts { .. } | Seen::Emptied { .. } | Seen::GoesOn => {}
            Seen::Jumps { .. } | Seen::Core { .. } | Seen::Calm | Seen::Healed => {}
            Seen::Refused { .. } | Seen::Tells { .. } => {}
        }
    }

    fn looked(&mut self, node: usize, inside: &dyn Look, facts: &Facts) {
        let (before, trail) = (&facts.nodes[node], &mut self.trails[node]);
        if !trail.seen {
            (trail.seen, trail.written) = (true, inside.last_log().index);
            self.coverage.torn_starts += u64::from(before.record.lock().torn());
        }
        let held = std::mem::replace(&mut trail.held, inside.deferred_messages());
        if held == 0 && trail.held > 0 {
            self.coverage.deferred_messages += 1;
            let waits = before.record.lock().durable_meta_term() < inside.term();
            self.coverage.meta_waits += u64::from(waits);
        }
        if before.term < inside.term() && before.term > Term::ZERO {
            self.gives_up_install(node);
        }
        if (before.role, before.term) != (inside.role(), inside.term()) {
            self.changed(node, inside, facts);
        }
        let rise = inside.committed().0.saturating_sub(before.committed.0);
        if rise > 0 && inside.role().is_leader_like() {
            self.coverage.commits += 1;
            self.coverage.committed_entries += rise;
        }
        if rise > 0 && inside.conf().is_learner(&facts.peers[node]) {
            self.coverage.learned_entries += rise;
        }
        self.changes(node, inside, facts);
    }

    fn changes(&mut self, node: usize, inside: &dyn Look, facts: &Facts) {
        let (conf, counted) = (inside.conf(), &mut self.coverage);
        let joint = (!conf.is_stable()).then_some(conf.id);
        let before = std::mem::replace(&mut self.trails[node].joint, joint);
        let is_gone = |id: &LogId| inside.term_of(id.index).is_none_or(|term| term != id.term);
        let gone = before.filter(|id| id.index >= inside.first_log() && is_gone(id));
        counted.joint_changes_truncated += u64::from(gone.is_some());
        let Some((new, old)) = written(inside, facts).filter(|(new, _)| !is_first(new, inside))
        else {
            return;
        };
        counted.joint_changes += u64::from(!new.is_stable());
        // A leader that finds a joint configuration repeats it in its first entry.
        let is_inherited = !old.is_stable() && is_first(old, inside);
        counted.joint_changes_inherited += u64::from(is_inherited);
        let promoted = new.conf.peers().iter().filter(|peer| old.conf.is_learner(peer));
        counted.learners_promoted += promoted.count() as u64;
    }

    fn gives_up_install(&mut self, node: usize) {
        let installs = std::mem::take(&mut self.trails[node].installs);
        self.coverage.installs_interrupted += u64::from(installs);
    }

    fn loads(&mut self, node: usize, facts: &Facts) {
        let known = &facts.nodes[node];
        if known.role == Role::Uninitialized {
            self.coverage.starts_from_snapshot += 1;
            return;
        }
        let missed = known.applied.0 as usize..self.trails[node].committed.0 as usize;
        let missed = facts.committed.get(missed).unwrap_or_default().iter();
        let missed = missed.filter(|truth| truth.mark.is_some()).count();
        self.coverage.overtaken_entries += missed as u64;
    }

    /// Role or term did.
    fn changed(&mut self, node: usize, inside: &dyn Look, facts: &Facts) {
        let (before, role, term) = (&facts.nodes[node], inside.role(), inside.term());
        let led = before.role.is_leader_like();
        match role {
            Role::Candidate => {
                self.coverage.candidacies += 1;
                let candidates = &mut self.contests.entry(term).or_default().candidates;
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
            self.elected(inside, facts);
        }
    }

    fn elected(&mut self, inside: &dyn Look, facts: &Facts) {
        let term = inside.term();
        self.coverage.elections += 1;
        if term < self.newest_leader {
            self.coverage.late_leaders += 1;
        }
        // Its own first entry is there already.
        let open = facts.committed.len() as u64 + 1 < inside.last_log().index.0;
        self.coverage.leaders_with_open_entries += u64::from(open);
        self.newest_leader = self.newest_leader.max(term);
        self.contests.remove(&term);
        let later = self.contests.split_off(&term);
        let over = std::mem::replace(&mut self.contests, later);
        let split = over.values().filter(|contest| contest.candidates.len() > 1).count();
        self.coverage.split_votes += split as u64;
    }

    fn hears(&mut self, request: &RaftRequest, node: &NodeFacts) {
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

    fn answers(&mut self, request: &RaftRequest, answer: &RaftResponse, node: &NodeFacts) {
        let counted = &mut self.coverage;
        match (request, answer) {
            (RaftRequest::RequestVote(request), RaftResponse::RequestVote(answer)) => {
                match (request.pre_vote, answer.granted) {
                    (true, true) => {}
                    (true, false) => {
                        counted.pre_votes_refused += 1;
                        let else_fit = request.term >= node.term && request.last_log >= node.last;
                        let led = node.leader.is_some();
                        counted.pre_votes_refused_for_a_leader += u64::from(else_fit && led);
                    }
                    (false, true) => counted.votes_granted += 1,
                    (false, false) => counted.votes_refused += 1,
                }
            }
            (RaftRequest::AppendEntries(request), RaftResponse::AppendEntries(answer)) => {
                let differs = !answer.success && answer.term == request.term;
                counted.mismatches += u64::from(differs);
            }
            (RaftRequest::ReadIndex(_), RaftResponse::ReadIndex(_)) => counted.read_indexes += 1,
            (RaftRequest::TimeoutNow(_), RaftResponse::TimeoutNow(answer)) => {
                counted.handovers += u64::from(answer.success);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use jraft_core::members::ConfigurationEntry;

    use super::super::support::{
        Fake, World, accepted, append, entries, id, install, mark, vote, voted,
    };
    use super::super::{Check, Verdict};
    use super::*;

    impl Check for Scout {
        fn see(&mut self, seen: &Seen<'_>, facts: &Facts) -> Verdict {
            Self::see(self, seen, facts);
            Ok(())
        }
    }

    fn world() -> World<Scout> {
        World::new(Scout::default())
    }

    fn looks(world: &mut World<Scout>, node: usize, role: Role, term: u64, log: &[u64]) {
        world.look(node, &Fake::new(role, term, log)).unwrap();
    }

    #[test]
    fn elections_and_split_votes() {
        let mut world = world();
        for (term, nodes) in [(2, &[0, 1][..]), (3, &[1]), (4, &[0, 2])] {
            for &node in nodes {
                looks(&mut world, node, Role::Candidate, term, &[1]);
            }
        }
        looks(&mut world, 2, Role::Leader, 4, &[1, 4]);
        looks(&mut world, 0, Role::Follower, 4, &[1, 4]);
        looks(&mut world, 1, Role::Leader, 3, &[1, 3]);
        looks(&mut world, 1, Role::Follower, 4, &[1, 3]);
        looks(&mut world, 2, Role::Follower, 4, &[1, 4]);
        let counted = &world.check.coverage;
        assert_eq!((counted.elections, counted.candidacies, counted.split_votes), (2, 5, 1));
        assert_eq!((counted.late_leaders, counted.leaders_with_open_entries), (1, 2));
        assert_eq!((counted.deposed_leaders, counted.check_quorum_step_downs), (1, 1));
    }

    #[test]
    fn requests_that_are_stale_or_known() {
        let mut world = world();
        looks(&mut world, 0, Role::Follower, 3, &[1, 3]);
        for request in [
            vote(1, 2, (0, 0), false),
            vote(1, 2, (0, 0), true),
            append(1, 2, (0, 0), &[1]),
            append(1, 2, (0, 0), &[]),
            append(1, 3, (1, 1), &[3]),
            append(1, 3, (2, 3), &[3]),
        ] {
            world.hears(0, &request).unwrap();
        }
        let counted = &world.check.coverage;
        let stale = (counted.stale_votes, counted.stale_pre_votes, counted.stale_appends);
        assert_eq!(stale, (1, 1, 1));
        assert_eq!((counted.stale_heartbeats, counted.duplicate_appends), (1, 1));
    }

    #[test]
    fn answers() {
        let mut world = world();
        let leader = Some(super::super::support::peer(1));
        let follower = Fake { leader, ..Fake::new(Role::Follower, 3, &[1, 3]) };
        world.look(0, &follower).unwrap();
        world.answers(0, &vote(2, 4, (2, 3), true), &voted(3, false)).unwrap();
        world.answers(0, &vote(2, 4, (1, 1), true), &voted(3, false)).unwrap();
        world.answers(0, &vote(2, 4, (2, 3), false), &voted(4, true)).unwrap();
        world.answers(0, &append(1, 3, (2, 3), &[]), &accepted(3)).unwrap();
        let counted = &world.check.coverage;
        let refused = (counted.pre_votes_refused, counted.pre_votes_refused_for_a_leader);
        assert_eq!(refused, (2, 1));
        assert_eq!((counted.votes_granted, counted.mismatches), (1, 0));
    }

    #[test]
    fn disks_and_lives() {
        let mut world = world();
        world.start(0).unwrap();
        looks(&mut world, 0, Role::Follower, 1, &[1]);
        let more = entries(1, &[1, 1]);
        world.see(&Seen::Appends { node: 0, before: None, entries: &more }).unwrap();
        for last_kept in [2, 0] {
            world.see(&Seen::Truncates { node: 0, last_kept: LogIndex(last_kept) }).unwrap();
        }
        let waits = Fake { held: 2, ..Fake::new(Role::Follower, 1, &[]) };
        world.look(0, &waits).unwrap();
        world.start(0).unwrap();
        world.look(0, &waits).unwrap();
        let counted = &world.check.coverage;
        assert_eq!((counted.truncations, counted.long_truncations), (2, 1));
        assert_eq!((counted.deferred_messages, counted.meta_waits, counted.restarts), (2, 2, 1));
    }

    #[test]
    fn changes_of_members() {
        use super::super::support::conf;
        let mut world = world();
        let leads = |term, conf, log: &[u64]| Fake { conf, ..Fake::new(Role::Leader, term, log) };
        let mut learns = conf(1, 1, &[0, 1], &[]);
        learns.conf = jraft_core::members::Configuration::new(
            learns.conf.peers().to_vec(),
            vec![super::super::support::peer(2)],
        );
        world.look(0, &leads(1, learns, &[1])).unwrap();
        let joint = |index, term| conf(index, term, &[0, 1, 2], &[0, 1]);
        world.look(0, &leads(1, joint(2, 1), &[1, 1])).unwrap();
        world.look(1, &leads(2, joint(3, 2), &[1, 1, 2])).unwrap();
        world.look(1, &leads(2, conf(4, 2, &[0, 1, 2], &[]), &[1, 1, 2, 2])).unwrap();
        world.look(0, &Fake::new(Role::Follower, 3, &[1, 3])).unwrap();
        let counted = &world.check.coverage;
        assert_eq!((counted.joint_changes, counted.joint_changes_inherited), (1, 1));
        assert_eq!((counted.joint_changes_truncated, counted.learners_promoted), (1, 1));
    }

    #[test]
    fn snapshots() {
        let (mut world, last) = (world(), ConfigurationEntry::default());
        world.start(0).unwrap();
        let loads = |applied| Seen::Loads { node: 0, last: id(applied, 1), state: 0 };
        world.see(&loads(1)).unwrap();
        looks(&mut world, 1, Role::Leader, 1, &[1; 9]);
        world.look(0, &Fake::new(Role::Follower, 1, &[1, 1, 1]).committed(3)).unwrap();
        let (mark, state) = (mark(3, 1, "x"), 0);
        world.see(&Seen::Applies { node: 1, mark, state }).unwrap();
        for installed in [false, true] {
            world.hears(0, &install(1, 1, (9, 1))).unwrap();
            world.see(&Seen::Publishes { node: 0, last: &last, state, installed }).unwrap();
        }
        world.see(&Seen::Resets { node: 0, next: LogIndex(10) }).unwrap();
        world.see(&loads(9)).unwrap();
        for _ in 0..2 {
            world.hears(0, &install(1, 1, (9, 1))).unwrap();
            world.see(&Seen::Died { node: 0 }).unwrap();
        }
        let counted = &world.check.coverage;
        assert_eq!((counted.snapshots_saved, counted.snapshots_installed), (1, 1));
        assert_eq!((counted.installs_interrupted, counted.log_resets), (2, 1));
        assert_eq!((counted.starts_from_snapshot, counted.overtaken_entries), (1, 1));
    }

    #[test]
    fn sums_and_rows() {
        let mut sum = Coverage { commits: 2, ..Coverage::default() };
        sum.add(&Coverage { commits: 3, elections: 1, ..Coverage::default() });
        assert_eq!((sum.commits, sum.elections), (5, 1));
        assert!(sum.rows().contains(&("commits", 5)));
    }
}
