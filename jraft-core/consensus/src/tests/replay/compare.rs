//! Compares a real node with its member in the model.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jraft_model::{
    Action, Address, Conf, HistoryId, Incarnation, Incarnations, Index, Kind, Payload, State, Term,
};
use jraft_spi::{ConfigurationEntry, LogEntry, PeerId};

use super::Replay;
use crate::node_status::Role;
use crate::tests::support::{NAMES, peer};

/// The steps that show in the state of a node alone. One input can cause several, in this order.
const OWN_STEPS: [Kind; 10] = [
    Kind::Campaign,
    Kind::Win,
    Kind::Commit,
    Kind::Propose,
    Kind::AppendNoOp,
    Kind::LeaveJoint,
    Kind::Readmit,
    Kind::ChangeVoters,
    Kind::RecordIncarnations,
    Kind::StepDown,
];

/// What is compared. The term, the vote and the log of a node are those on its disk.
#[derive(Debug, PartialEq)]
struct View {
    role: Role,
    term: Term,
    voted_for: Option<Address>,
    committed: Index,
    incarnation: Incarnation,
    lost_data: bool,
    lacks_database: bool,
    has_diverged: bool,
    history: HistoryId,
    conf: Conf,
    log: Vec<(Term, Payload)>,
}

impl View {
    fn of_model(model: &State, address: Address) -> Self {
        let member = &model.members[address];
        Self {
            role: match member.role {
                jraft_model::Role::Follower => Role::Follower,
                jraft_model::Role::Candidate(_) => Role::Candidate,
                jraft_model::Role::Leader(_) => Role::Leader,
            },
            term: member.disk.term,
            voted_for: member.disk.voted_for,
            committed: member.committed,
            incarnation: member.disk.incarnation,
            lost_data: member.disk.lost_data,
            lacks_database: member.disk.lacks_database,
            has_diverged: member.disk.has_diverged,
            history: member.history(),
            conf: model.conf(address),
            log: member.disk.log.0.iter().map(|entry| (entry.term, entry.payload)).collect(),
        }
    }

    /// Returns whether further [`OWN_STEPS`] of the same term could lead to `target`.
    fn precedes(&self, target: &Self) -> bool {
        self.term == target.term
            && self.voted_for == target.voted_for
            && self.committed <= target.committed
            && target.log.starts_with(&self.log)
            && (self.role != Role::Follower || target.role == Role::Follower)
    }
}

/// The model's number for each incarnation and history ID of the nodes.
#[derive(Default)]
pub(super) struct Ids {
    /// An incarnation has a number at each address where it has been.
    incarnations: BTreeMap<(Address, u64), Incarnation>,
    histories: BTreeMap<u64, u8>,
}

impl Ids {
    fn incarnation(&self, member: Address, id: u64) -> Incarnation {
        if id == 0 { 0 } else { self.incarnations[&(member, id)] }
    }

    fn history(&self, id: jraft_spi::HistoryId) -> HistoryId {
        let fork = (id.fork.term.0 as Term, id.fork.index.0 as u8);
        let number = |id| if id == 0 { 0 } else { self.histories[&id] };
        HistoryId { current: number(id.current), parent: number(id.parent), fork }
    }

    fn conf(&self, conf: &ConfigurationEntry) -> Conf {
        let mut incarnations = Incarnations::default();
        for (voter, incarnation) in conf.incarnations.iter() {
            let voter = address_of(voter);
            incarnations[voter] = self.incarnation(voter, *incarnation);
        }
        Conf {
            voters: conf.conf.peers().iter().map(address_of).collect(),
            old_voters: conf.old_conf.peers().iter().map(address_of).collect(),
            incarnations,
            history: self.history(conf.history_id),
        }
    }

    fn entry(&self, entry: &LogEntry) -> (Term, Payload) {
        let payload = match ConfigurationEntry::from_entry(entry) {
            Some(conf) => Payload::Conf(self.conf(&conf)),
            None => entry.data.first().map_or(Payload::NoOp, |number| Payload::Write(*number)),
        };
        (entry.id.term.0 as Term, payload)
    }
}

impl Replay<'_> {
    /// Takes the allowed steps that bring the model to the state of a node, and fails if there are
    /// none.
    pub(super) fn compare(&mut self, member: Address) {
        self.number_new_ids(member);
        let real = self.view_of_node(member);
        loop {
            let expected = View::of_model(&self.model, member);
            if expected == real {
                break;
            }
            let Some(action) = self.step_between(member, &expected, &real) else {
                let problem = format!("no allowed step leads to the state of node {member}");
                self.fail(&format!("{problem}\nmodel: {expected:?}\n node: {real:?}"));
            };
            self.take(action);
        }
        self.collect_requests(member);
    }

    /// Returns a unique ID for the incarnation that a member has in the model, or 0 if it has none.
    pub(super) fn real_incarnation(&self, member: Address) -> u64 {
        u64::from(self.model.members[member].disk.incarnation) << (8 * member)
    }

    fn step_between(&self, member: Address, current: &View, target: &View) -> Option<Action> {
        let attempts = |kind| self.model.attempts(member, kind).into_iter().rev();
        OWN_STEPS.into_iter().flat_map(attempts).find(|action| {
            let next = self.model.after(*action).map(|next| View::of_model(&next, member));
            next.is_some_and(|next| next != *current && next.precedes(target))
        })
    }

    /// Numbers the IDs that a node has just generated, as the model does.
    fn number_new_ids(&mut self, member: Address) {
        let state = &self.nodes[member].state;
        let incarnation = self.model.members[member].disk.incarnation;
        self.ids.incarnations.entry((member, state.data.incarnation)).or_insert(incarnation);
        let next_history = self.model.leaderships.len() as u8 + 1;
        self.ids.histories.entry(state.conf().history_id.current).or_insert(next_history);
    }

    fn view_of_node(&self, member: Address) -> View {
        let state = &self.nodes[member].state;
        let disk = &self.nodes[member].disk;
        assert_eq!(state.term(), disk.meta.term, "the term must be persisted");
        assert_eq!(state.last_log().index.0 as Index, disk.log.len(), "the log must be persisted");
        View {
            role: if state.role().is_leader_like() { Role::Leader } else { state.role() },
            term: disk.meta.term.0 as Term,
            voted_for: disk.meta.voted_for.as_ref().map(address_of),
            committed: state.committed().0 as Index,
            incarnation: self.ids.incarnation(member, state.data.incarnation),
            lost_data: disk.meta.lost_data,
            lacks_database: disk.lacks_database,
            has_diverged: disk.meta.hash_differed_at.0 > 0,
            history: self.ids.history(state.history_id()),
            conf: self.ids.conf(state.conf()),
            log: disk.log.iter().map(|entry| self.ids.entry(entry)).collect(),
        }
    }
}

pub(super) fn address_of(member: &PeerId) -> Address {
    static PEERS: LazyLock<[PeerId; NAMES.len()]> = LazyLock::new(|| std::array::from_fn(peer));
    PEERS.iter().position(|known| known == member).expect("a peer must be a member")
}
