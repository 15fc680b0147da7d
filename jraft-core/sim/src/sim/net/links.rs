//! The links: who reaches whom, how fast, and what gets lost on the way. Chance is keyed by the message.

use std::collections::{BTreeMap, BTreeSet};

use jraft_core::message::{AppendKind, RaftRequest};

use crate::sim::executor::{Executor, ProcessId};
use crate::sim::rng::KeyedRng;

/// How messages travel. Times in microseconds, chances in a thousand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetProfile {
    /// From, to.
    pub delay: (u64, u64),
    /// So many take longer, up to so much.
    pub tail: (u64, u64),
    /// So many are lost.
    pub loss: u64,
    /// So many arrive twice, if they are requests of Raft. A connection delivers what an application sends once.
    pub duplicate: u64,
    /// What is sent first arrives first, as on one connection.
    pub in_order: bool,
    /// A node that sends to a dead one, or whose message is lost, is told so after a while.
    pub reports_loss: bool,
    /// What a node can send in a second, to all others together, in bytes; 0 is without limit.
    pub uplink: u64,
    /// Heartbeats and votes wait behind entries, as on the only connection of a Java peer. Otherwise they have one of their
    /// own.
    pub one_queue: bool,
}

impl Default for NetProfile {
    fn default() -> Self {
        let (delay, tail) = ((100, 1000), (0, 0));
        Self {
            delay,
            tail,
            loss: 0,
            duplicate: 0,
            in_order: true,
            reports_loss: true,
            uplink: 0,
            one_queue: false,
        }
    }
}

/// A message, as its fate sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageHeader {
    /// Who sends.
    pub from: usize,
    /// Who shall get it.
    pub to: usize,
    /// What it is.
    pub kind: Kind,
    /// The term it names.
    pub term: u64,
    /// The index it names.
    pub index: u64,
}

/// What travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A pre-vote.
    PreVote,
    /// A vote request.
    Vote,
    /// A heartbeat.
    Heartbeat,
    /// An empty request.
    Probe,
    /// Entries.
    Append,
    /// The leader hands over.
    TimeoutNow,
    /// Anything else.
    Other,
    /// The answer to a pre-vote.
    PreVoteResponse,
    /// The answer to a vote request.
    VoteResponse,
    /// The answer to a heartbeat.
    HeartbeatResponse,
    /// The answer to an empty request.
    ProbeResponse,
    /// The answer to entries.
    AppendResponse,
    /// Any other answer.
    OtherResponse,
    /// A command that a member of a routed group brings to the leader.
    Command,
    /// The answer to a command.
    CommandResponse,
}

impl Kind {
    /// All kinds, with their names in scripts.
    pub const NAMES: [(Self, &'static str); 15] = [
        (Self::PreVote, "prevote"),
        (Self::Vote, "vote"),
        (Self::Heartbeat, "heartbeat"),
        (Self::Probe, "probe"),
        (Self::Append, "append"),
        (Self::TimeoutNow, "timeoutnow"),
        (Self::Other, "other"),
        (Self::PreVoteResponse, "prevote-response"),
        (Self::VoteResponse, "vote-response"),
        (Self::HeartbeatResponse, "heartbeat-response"),
        (Self::ProbeResponse, "probe-response"),
        (Self::AppendResponse, "append-response"),
        (Self::OtherResponse, "other-response"),
        (Self::Command, "command"),
        (Self::CommandResponse, "command-response"),
    ];

    /// The kind of a request.
    pub const fn of(request: &RaftRequest) -> Self {
        match request {
            RaftRequest::RequestVote(vote) if vote.pre_vote => Self::PreVote,
            RaftRequest::RequestVote(_) => Self::Vote,
            RaftRequest::AppendEntries(append) => match append.kind {
                AppendKind::Heartbeat => Self::Heartbeat,
                AppendKind::Probe => Self::Probe,
                AppendKind::Entries => Self::Append,
            },
            RaftRequest::TimeoutNow(_) => Self::TimeoutNow,
            _ => Self::Other,
        }
    }

    /// The kind of its answer.
    pub const fn response(self) -> Self {
        match self {
            Self::PreVote => Self::PreVoteResponse,
            Self::Vote => Self::VoteResponse,
            Self::Heartbeat => Self::HeartbeatResponse,
            Self::Probe => Self::ProbeResponse,
            Self::Append => Self::AppendResponse,
            Self::Command => Self::CommandResponse,
            _ => Self::OtherResponse,
        }
    }

    /// Whether it is short, and must not wait behind entries.
    pub const fn is_urgent(self) -> bool {
        matches!(
            self,
            Self::PreVote
                | Self::Vote
                | Self::Heartbeat
                | Self::PreVoteResponse
                | Self::VoteResponse
                | Self::HeartbeatResponse
        )
    }

    /// The kind of this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, known)| *known == name).map(|&(kind, _)| kind)
    }
}

impl MessageHeader {
    /// The way of a request.
    pub fn of(from: usize, to: usize, request: &RaftRequest) -> Self {
        let (term, index) = match request {
            RaftRequest::RequestVote(vote) => (vote.term.0, vote.last_log.index.0),
            RaftRequest::AppendEntries(append) => (append.term.0, append.prev.index.0),
            RaftRequest::TimeoutNow(now) => (now.term.0, 0),
            _ => (0, 0),
        };
        Self { from, to, kind: Kind::of(request), term, index }
    }

    /// The way back.
    pub const fn back(self) -> Self {
        Self { from: self.to, to: self.from, kind: self.kind.response(), ..self }
    }
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Nothing arrives.
    Lost,
    /// It arrives after so many nanoseconds, and perhaps a second time.
    Arrives(u64, Option<u64>),
    /// A script keeps it.
    Held,
}

/// Some messages. What is empty or absent says nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageFilter {
    /// From one of these nodes.
    pub from: Vec<usize>,
    /// To one of these.
    pub to: Vec<usize>,
    /// Of one of these kinds.
    pub kinds: Vec<Kind>,
    /// Of this term.
    pub term: Option<u64>,
    /// With this index: of the entry before those that are sent, or the last one of a candidate.
    pub index: Option<u64>,
}

impl MessageFilter {
    /// Whether this message is one of them.
    pub fn matches(&self, header: &MessageHeader) -> bool {
        let among = |nodes: &[usize], node| nodes.is_empty() || nodes.contains(&node);
        among(&self.from, header.from)
            && among(&self.to, header.to)
            && (self.kinds.is_empty() || self.kinds.contains(&header.kind))
            && self.term.is_none_or(|term| term == header.term)
            && self.index.is_none_or(|index| index == header.index)
    }
}

/// What a script does to messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleAction {
    /// Keeps them, until it lets them go.
    Hold,
    /// Loses them.
    Drop,
    /// Nothing.
    Pass,
}

/// What was counted.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetStats {
    /// Messages sent.
    pub sent: u64,
    /// Lost by chance.
    pub lost: u64,
    /// Lost since the link was cut.
    pub cut: u64,
    /// Delivered twice.
    pub duplicate: u64,
    /// Delivered late: the tail.
    pub late: u64,
    /// Requests among those sent, by kind.
    pub requests: [u64; 7],
    /// Bytes of entries in them.
    pub entry_bytes: u64,
}

/// See the [module](self).
pub struct Links {
    seed: u64,
    nodes: usize,
    cut: Vec<bool>,
    /// How messages travel.
    pub profile: NetProfile,
    /// What a script does to which messages: the newest one counts.
    pub rules: Vec<(MessageFilter, RuleAction)>,
    /// What was counted.
    pub stats: NetStats,
    /// Processes whose machine lost power.
    pub powered_off: BTreeSet<ProcessId>,
    seen: BTreeMap<MessageHeader, u32>,
    latest: Vec<u64>,
    /// When the last of all messages arrives that were sent until now.
    pub last_arrival: u64,
}

impl Links {
    /// Whether the machine of a process is down: it lost power, and no other process has started since.
    pub fn is_powered_off(&self, pid: ProcessId, executor: &Executor) -> bool {
        self.powered_off.contains(&pid) && executor.pid(pid.node).is_none()
    }

    /// Links between so many nodes.
    pub fn new(seed: u64, nodes: usize, profile: NetProfile) -> Self {
        Self {
            seed,
            nodes,
            cut: vec![false; nodes * nodes],
            profile,
            rules: Vec::new(),
            stats: NetStats::default(),
            powered_off: BTreeSet::new(),
            seen: BTreeMap::new(),
            latest: vec![0; nodes * nodes],
            last_arrival: 0,
        }
    }

    /// Cuts a directed link, or joins it.
    pub fn set_cut(&mut self, from: usize, to: usize, cut: bool) {
        self.cut[from * self.nodes + to] = cut;
    }

    /// Whether a directed link is cut.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut[from * self.nodes + to]
    }

    /// Joins everything.
    pub fn heal(&mut self) {
        self.cut.fill(false);
        self.rules.clear();
    }

    /// What becomes of a message that is sent at `now`.
    pub fn delivery(&mut self, header: MessageHeader, now: u64) -> Delivery {
        self.stats.sent += 1;
        if let Some(count) = self.stats.requests.get_mut(header.kind as usize) {
            *count += 1;
        }
        if self.is_cut(header.from, header.to) {
            self.stats.cut += 1;
            return Delivery::Lost;
        }
        match self.rules.iter().rev().find(|(filter, _)| filter.matches(&header)) {
            Some((_, RuleAction::Hold)) => return Delivery::Held,
            Some((_, RuleAction::Drop)) => return Delivery::Lost,
            _ => {}
        }
        let count = self.seen.entry(header).or_default();
        *count += 1;
        let key = KeyedRng::new(self.seed, 0x4e7)
            .with((header.from * self.nodes + header.to) as u64)
            .with(header.kind as u64)
            .with(header.term)
            .with(header.index)
            .with(u64::from(*count));
        if key.with(1).chance(self.profile.loss) {
            self.stats.lost += 1;
            return Delivery::Lost;
        }
        let first = self.arrival(header, key.with(2), now);
        let repeats = header.kind != Kind::Command && key.with(3).chance(self.profile.duplicate);
        let second = repeats.then(|| {
            self.stats.duplicate += 1;
            self.delay(key.with(4))
        });
        self.last_arrival = self.last_arrival.max(first).max(now + second.unwrap_or(0));
        Delivery::Arrives(first - now, second)
    }

    fn delay(&mut self, key: KeyedRng) -> u64 {
        let (from, to) = self.profile.delay;
        let late = key.with(5).chance(self.profile.tail.0);
        self.stats.late += u64::from(late);
        let tail = if late { key.with(6).within(0, self.profile.tail.1) } else { 0 };
        (key.with(7).within(from, to) + tail) * 1000
    }

    fn arrival(&mut self, header: MessageHeader, key: KeyedRng, now: u64) -> u64 {
        let at = now + self.delay(key);
        if !self.profile.in_order {
            return at;
        }
        let latest = &mut self.latest[header.from * self.nodes + header.to];
        *latest = at.max(*latest + 1);
        *latest
    }
}
