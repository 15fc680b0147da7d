//! The links between nodes: partitions, delay, loss and duplication. Each random decision is
//! derived from the message's header, so it does not depend on unrelated messages.
//!
//! A *script* is a hand-written test scenario. It can add rules that hold or drop chosen messages.

use std::collections::{BTreeMap, BTreeSet};

use jraft_spi::message::{AppendKind, RaftRequest};

use crate::executor::{Executor, ProcessId};
use crate::rng::KeyedRng;

/// The behaviour of the network. Times are in microseconds, probabilities per mille.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetProfile {
    /// The minimum and maximum delay.
    pub delay: (u64, u64),
    /// The probability of an extra delay (tail latency), and the maximum length of that delay.
    pub tail: (u64, u64),
    /// The probability of loss.
    pub loss: u64,
    /// The probability that a Raft request is duplicated. Forwarded commands are never duplicated,
    /// because a real connection delivers them at most once.
    pub duplicate: u64,
    /// Whether each link is FIFO, like a single connection.
    pub in_order: bool,
    /// Whether the sender gets a connection error when its request is lost or the receiver is down.
    /// Otherwise the request times out.
    pub reports_loss: bool,
    /// The total outgoing bandwidth of each node in bytes per second; 0 means unlimited.
    pub uplink: u64,
    /// Whether heartbeats and votes are queued behind entries, as on SOFAJRaft's single connection.
    /// Otherwise they use a separate connection.
    pub shares_one_connection: bool,
}

impl Default for NetProfile {
    fn default() -> Self {
        Self {
            delay: (100, 1000),
            tail: (0, 0),
            loss: 0,
            duplicate: 0,
            in_order: true,
            reports_loss: true,
            uplink: 0,
            shares_one_connection: false,
        }
    }
}

/// The properties of a message that filters and random decisions depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageHeader {
    /// The sender.
    pub from: usize,
    /// The receiver.
    pub to: usize,
    /// The message type.
    pub kind: MessageKind,
    /// The term of the request.
    pub term: u64,
    /// The previous log index of AppendEntries, or the last log index of a candidate.
    pub index: u64,
}

/// A message type. Random decisions depend on the discriminants, so their order must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    /// A pre-vote request.
    PreVote,
    /// A vote request.
    Vote,
    /// A heartbeat.
    Heartbeat,
    /// An AppendEntries probe, without entries.
    Probe,
    /// AppendEntries with entries.
    Append,
    /// The TimeoutNow request of a leadership transfer.
    TimeoutNow,
    /// Any other request.
    Other,
    /// A pre-vote response.
    PreVoteResponse,
    /// A vote response.
    VoteResponse,
    /// A heartbeat response.
    HeartbeatResponse,
    /// A probe response.
    ProbeResponse,
    /// The response to entries.
    AppendResponse,
    /// Any other response.
    OtherResponse,
    /// A command forwarded to the leader.
    Command,
    /// The response to a forwarded command.
    CommandResponse,
    /// A ping, which measures a link.
    Ping,
    /// The response to a ping.
    PingResponse,
}

impl MessageKind {
    /// All kinds, with their names in scripts.
    pub const NAMES: [(Self, &'static str); 17] = [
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
        (Self::Ping, "ping"),
        (Self::PingResponse, "ping-response"),
    ];

    /// Returns the kind of `request`.
    pub const fn from_request(request: &RaftRequest) -> Self {
        match request {
            RaftRequest::RequestVote(vote) if vote.pre_vote => Self::PreVote,
            RaftRequest::RequestVote(_) => Self::Vote,
            RaftRequest::AppendEntries(append) => match append.kind {
                AppendKind::Heartbeat => Self::Heartbeat,
                AppendKind::Probe => Self::Probe,
                AppendKind::Entries => Self::Append,
            },
            RaftRequest::TimeoutNow(_) => Self::TimeoutNow,
            RaftRequest::Ping => Self::Ping,
            _ => Self::Other,
        }
    }

    /// Returns the kind of the matching response.
    pub const fn response(self) -> Self {
        match self {
            Self::PreVote => Self::PreVoteResponse,
            Self::Vote => Self::VoteResponse,
            Self::Heartbeat => Self::HeartbeatResponse,
            Self::Probe => Self::ProbeResponse,
            Self::Append => Self::AppendResponse,
            Self::Command => Self::CommandResponse,
            Self::Ping => Self::PingResponse,
            _ => Self::OtherResponse,
        }
    }

    /// Returns whether the message uses the separate connection for heartbeats and votes, so that
    /// it is not queued behind entries (see [`NetProfile::shares_one_connection`]).
    pub const fn is_heartbeat_or_vote(self) -> bool {
        matches!(
            self,
            Self::PreVote
                | Self::Vote
                | Self::Heartbeat
                | Self::PreVoteResponse
                | Self::VoteResponse
                | Self::HeartbeatResponse
                | Self::Ping
                | Self::PingResponse
        )
    }

    /// Looks up a kind by its name in scripts.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, kind_name)| *kind_name == name).map(|&(kind, _)| kind)
    }
}

impl MessageHeader {
    /// Returns the header of `request`.
    pub fn from_request(from: usize, to: usize, request: &RaftRequest) -> Self {
        let (term, index) = match request {
            RaftRequest::RequestVote(vote) => (vote.term.0, vote.last_log.index.0),
            RaftRequest::AppendEntries(append) => (append.term.0, append.prev.index.0),
            RaftRequest::TimeoutNow(timeout_now) => (timeout_now.term.0, 0),
            _ => (0, 0),
        };
        Self { from, to, kind: MessageKind::from_request(request), term, index }
    }

    /// Returns the header of the response.
    pub const fn response_header(self) -> Self {
        Self { from: self.to, to: self.from, kind: self.kind.response(), ..self }
    }
}

/// What the network does with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The message is lost.
    Lost,
    /// The message arrives.
    Arrives {
        /// The nanoseconds from the time of sending until the arrival.
        delay: u64,
        /// The nanoseconds from the time of sending until a duplicate arrives, if one does.
        duplicate_delay: Option<u64>,
    },
    /// A script rule holds the message back until the script releases it.
    Held,
}

/// Selects messages. An empty or absent field matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageFilter {
    /// The senders.
    pub from: Vec<usize>,
    /// The receivers.
    pub to: Vec<usize>,
    /// The message types.
    pub kinds: Vec<MessageKind>,
    /// The term.
    pub term: Option<u64>,
    /// The index; see [`MessageHeader::index`].
    pub index: Option<u64>,
}

impl MessageFilter {
    /// Returns whether the filter selects this message.
    pub fn matches(&self, header: &MessageHeader) -> bool {
        let includes = |nodes: &[usize], node| nodes.is_empty() || nodes.contains(&node);
        includes(&self.from, header.from)
            && includes(&self.to, header.to)
            && (self.kinds.is_empty() || self.kinds.contains(&header.kind))
            && self.term.is_none_or(|term| term == header.term)
            && self.index.is_none_or(|index| index == header.index)
    }
}

/// What a script rule does with matching messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleAction {
    /// Holds them until the script releases them.
    Hold,
    /// Drops them.
    Drop,
    /// Delivers them normally.
    Pass,
}

/// The lasting faults of one node's network interface. Only the message-level transport has them.
#[derive(Clone, Copy, Debug, Default)]
pub struct InterfaceFaults {
    /// The delay that is added to each message to or from another node, in microseconds.
    pub extra_delay: u64,
    /// The size of the largest request that the node can send, as with a wrong MTU.
    pub max_request_bytes: Option<u64>,
    /// Whether no request reaches the node, as behind a firewall. Responses to its own still do.
    pub is_port_blocked: bool,
}

/// Message counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetStats {
    /// Messages sent.
    pub sent: u64,
    /// Messages lost at random.
    pub lost: u64,
    /// Messages dropped on a cut link.
    pub cut: u64,
    /// Messages duplicated.
    pub duplicate: u64,
    /// Messages with an extra delay.
    pub late: u64,
    /// The number of Raft requests sent, indexed by [`MessageKind`], whose first seven variants are
    /// the requests.
    pub requests: [u64; 7],
    /// Bytes of entry data in all Raft requests sent.
    pub entry_bytes: u64,
}

/// The state of all directed links.
pub struct Links {
    seed: u64,
    nodes: usize,
    cut: Vec<bool>,
    /// The current network behaviour.
    pub profile: NetProfile,
    /// The faults of each node's interface.
    pub interfaces: Vec<InterfaceFaults>,
    /// The rules of a script. The last matching rule applies.
    pub rules: Vec<(MessageFilter, RuleAction)>,
    /// Message counters.
    pub stats: NetStats,
    /// Processes whose host lost power.
    pub powered_off: BTreeSet<ProcessId>,
    /// The number of messages sent with each header. A retry has the same header as the original,
    /// so this count gives it random decisions of its own.
    send_counts: BTreeMap<MessageHeader, u32>,
    /// The latest arrival time on each link, for FIFO delivery.
    link_arrivals: Vec<u64>,
    /// The latest arrival time of any message sent so far.
    pub last_arrival: u64,
}

impl Links {
    /// Returns whether the host of `pid` lost power and has not started a new process.
    pub fn is_powered_off(&self, pid: ProcessId, executor: &Executor) -> bool {
        self.powered_off.contains(&pid) && executor.pid(pid.node).is_none()
    }

    /// Creates the links between `nodes` nodes, all connected.
    pub fn new(seed: u64, nodes: usize, profile: NetProfile) -> Self {
        Self {
            seed,
            nodes,
            cut: vec![false; nodes * nodes],
            profile,
            interfaces: vec![InterfaceFaults::default(); nodes],
            rules: Vec::new(),
            stats: NetStats::default(),
            powered_off: BTreeSet::new(),
            send_counts: BTreeMap::new(),
            link_arrivals: vec![0; nodes * nodes],
            last_arrival: 0,
        }
    }

    /// Cuts or restores a directed link.
    pub fn set_cut(&mut self, from: usize, to: usize, cut: bool) {
        self.cut[from * self.nodes + to] = cut;
    }

    /// Returns whether a directed link is cut.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut[from * self.nodes + to]
    }

    /// Restores all links and removes all rules.
    pub fn heal(&mut self) {
        self.cut.fill(false);
        self.interfaces.fill(InterfaceFaults::default());
        self.rules.clear();
    }

    /// Returns whether an interface silently drops a request of this size.
    pub fn drops_request(&self, header: &MessageHeader, bytes: u64) -> bool {
        let is_too_large =
            self.interfaces[header.from].max_request_bytes.is_some_and(|limit| bytes > limit);
        header.from != header.to && (is_too_large || self.interfaces[header.to].is_port_blocked)
    }

    /// Decides the delivery of a message sent at `now`.
    pub fn decide_delivery(&mut self, header: MessageHeader, now: u64) -> Delivery {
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

        let count = self.send_counts.entry(header).or_default();
        *count += 1;
        // The constant and the numbers 1 to 7 below are arbitrary keys. They make the random
        // decisions independent of each other.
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

        let arrival = self.arrival_time(header, key.with(2), now);
        let is_duplicated =
            header.kind != MessageKind::Command && key.with(3).chance(self.profile.duplicate);
        let duplicate_delay = if is_duplicated {
            self.stats.duplicate += 1;
            Some(self.random_delay(key.with(4)))
        } else {
            None
        };
        self.last_arrival = self.last_arrival.max(arrival).max(now + duplicate_delay.unwrap_or(0));
        Delivery::Arrives { delay: arrival - now, duplicate_delay }
    }

    fn random_delay(&mut self, key: KeyedRng) -> u64 {
        let (min_delay, max_delay) = self.profile.delay;
        let (tail_chance, max_tail) = self.profile.tail;
        let is_late = key.with(5).chance(tail_chance);
        self.stats.late += u64::from(is_late);
        let tail = if is_late { key.with(6).within(0, max_tail) } else { 0 };
        (key.with(7).within(min_delay, max_delay) + tail) * 1000
    }

    /// Returns when the last message from `from` to `to` arrives, if the link keeps their order.
    pub(crate) fn last_arrival_between(&self, from: usize, to: usize) -> u64 {
        self.link_arrivals[from * self.nodes + to]
    }

    fn arrival_time(&mut self, header: MessageHeader, key: KeyedRng, now: u64) -> u64 {
        let extra_delay =
            self.interfaces[header.from].extra_delay + self.interfaces[header.to].extra_delay;
        let at = now + self.random_delay(key) + extra_delay * 1000;
        if !self.profile.in_order {
            return at;
        }
        let link_arrival = &mut self.link_arrivals[header.from * self.nodes + header.to];
        *link_arrival = at.max(*link_arrival + 1);
        *link_arrival
    }
}
