//! A plan: everything that a run does, as data and as text. The same plan is the same run, on any machine.

pub mod app;
pub mod options;
pub(crate) mod rare_faults;
pub mod shrink;
pub mod swarm;
mod text;

use crate::sim::executor::scheduler::Policy;
use crate::sim::net::links::NetProfile;
use crate::sim::storage::log::DiskLatency;

/// What is left of a disk when a node dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// The process ends: what it wrote is there, synced or not, and a later power loss may still take it.
    Kill,
    /// The power goes: what was not synced is gone.
    Power,
    /// The power goes: of what was not synced, any part is there; chosen by the number.
    Tear(u64),
}

/// Something that happens at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// The node dies.
    Crash(usize, CrashMode),
    /// It dies when it passes this point for the `n`-th time from now on.
    CrashAt(usize, CrashMode, u64, String),
    /// It dies before its `n`-th operation on its disk from now on.
    CrashAtOp(usize, CrashMode, u64),
    /// It starts, if it is down.
    Boot(usize),
    /// It shuts down in good order.
    Stop(usize),
    /// It stands still for so many microseconds.
    Pause(usize, u64),
    /// Its disk answers nothing for so many microseconds.
    StallDisk(usize, u64),
    /// Nothing gets from the first to the second.
    Cut(usize, usize),
    /// It does again.
    Reconnect(usize, usize),
    /// The node reaches nobody.
    Isolate(usize),
    /// Those whose bit is set reach each other, and the rest each other.
    Split(u64),
    /// Two halves, and one node that both reach.
    Bridge(usize),
    /// All links are whole.
    Heal,
    /// The next sync of its disk fails; what it should have written is lost without a word, or not.
    FailSync(usize, bool),
    /// The next write of its disk fails.
    FailWrite(usize),
    /// A read of its disk fails: 1 for the next one.
    FailRead(usize, u64),
    /// Its state machine fails when it gets entries, or panics.
    FailMachine(usize, bool),
    /// Its disk has room for so many more bytes.
    FreeSpace(usize, u64),
    /// From now on its disk takes so many microseconds for each sync.
    SlowDisk(usize, u64),
    /// Its clock runs fast by so many parts per million.
    Drift(usize, i64),
    /// Its clock jumps ahead by so many microseconds.
    ClockJump(usize, u64),
    /// Somebody sets its date: it is ahead by so many milliseconds more. The time between two events stays the same.
    SkewWallClock(usize, i64),
    /// Minutes or years pass for all at once: until the state machine of an application wants to be woken, or an hour.
    AdvanceToWakeup,
    /// A bit of a part of its data directory flips, if it is down; which one, is told by the number.
    FlipBit(usize, String, u64),
    /// A part of its data directory is lost while it is down.
    DeletePart(usize, String),
    /// Another group of the same name takes it for a member.
    ForeignGroup(usize),
    /// It loses its disk, and starts again with an empty one, if all others know which data directory it had. At most one node does.
    Wipe(usize),
    /// Its data directory is copied. One such copy is put back when the faults are over.
    Backup(usize),
    /// Its owner asks it for a snapshot.
    Snapshot(usize),
    /// Whoever leads is asked to hand over to this node; and this node, if it leads, to the best follower.
    Transfer(usize),
    /// Its connections to others end, though it lives.
    Disconnect(usize),
    /// Whoever leads is asked to make these the voters, and these the learners.
    Members(Vec<usize>, Vec<usize>),
    /// All nodes die at once.
    Blackout(CrashMode),
}

/// An action and its time, in microseconds of the world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When.
    pub at: u64,
    /// What.
    pub action: Action,
}

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// So many clients, one operation each at a time.
    pub clients: u64,
    /// On so many registers, and as many counters.
    pub keys: u64,
    /// With so many microseconds between two operations: from, to.
    pub think: (u64, u64),
    /// Bytes of padding in each command.
    pub payload: u64,
    /// How long a client waits for an answer, in milliseconds.
    pub timeout_ms: u64,
    /// Whether they read without an entry in the log, from any node. Otherwise reads are entries, as in plans that are older
    /// than the other way.
    pub read_index: bool,
}

/// See the [module](self).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// What the plan is for: lines of text.
    pub comments: Vec<String>,
    /// What chance depends on.
    pub seed: u64,
    /// How many nodes.
    pub nodes: usize,
    /// How many of them, the last ones, are learners.
    pub learners: usize,
    /// How many of them, the last ones, do not belong to the group at first.
    pub non_members: usize,
    /// The priorities of the nodes; those that are missing have none.
    pub priorities: Vec<i32>,
    /// The nodes that neither send nor read the fields that SOFAJRaft lacks.
    pub sofajraft: Vec<usize>,
    /// Whether all members take commands, and bring them to the leader. Clients send to any of them, and repeat requests.
    pub forwarding: bool,
    /// Whether messages travel as bytes, through the real codec.
    pub wire: bool,
    /// In which order tasks run.
    pub policy: Policy,
    /// How messages travel.
    pub net: NetProfile,
    /// How fast disks are.
    pub disk: DiskLatency,
    /// Whether nodes save snapshots, and compact their logs.
    pub snapshots: bool,
    /// The size of the log's segments.
    pub segment: u64,
    /// By how many parts per million each clock runs fast.
    pub drifts: Vec<i64>,
    /// Options of the nodes, by name.
    pub options: Vec<(String, String)>,
    /// Options that only one node has: the node, the name and the value.
    pub node_overrides: Vec<(usize, String, String)>,
    /// What clients do.
    pub load: Load,
    /// How long things go wrong, in milliseconds; then everything is healed.
    pub fault_ms: u64,
    /// Before all is healed, a majority of the voters must do alone: the rest stays down or cut off, by chance of the seed.
    pub healthy_quorum: bool,
    /// At the end all members are lost but so many, which go on alone.
    pub survivors: usize,
    /// What happens.
    pub events: Vec<Event>,
    /// The invariant that broke when this plan was written.
    pub expect: Option<String>,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            comments: Vec::new(),
            seed: 0,
            nodes: 3,
            learners: 0,
            non_members: 0,
            priorities: Vec::new(),
            sofajraft: Vec::new(),
            forwarding: false,
            wire: false,
            policy: Policy::Fair,
            net: NetProfile::default(),
            disk: DiskLatency { log: (100, 400), meta: (100, 400) },
            snapshots: false,
            segment: 64 << 10,
            drifts: Vec::new(),
            options: Vec::new(),
            node_overrides: Vec::new(),
            load: Load {
                clients: 3,
                keys: 2,
                think: (5_000, 20_000),
                payload: 8,
                timeout_ms: 3000,
                read_index: false,
            },
            fault_ms: 10_000,
            healthy_quorum: false,
            survivors: 0,
            events: Vec::new(),
            expect: None,
        }
    }
}

impl Plan {
    /// Whether no machine loses power and no disk loses what it was told to write: processes die, and that is all.
    pub fn kills_only(&self) -> bool {
        let kills = |event: &Event| match &event.action {
            Action::Crash(_, mode)
            | Action::CrashAt(_, mode, ..)
            | Action::CrashAtOp(_, mode, _)
            | Action::Blackout(mode) => *mode == CrashMode::Kill,
            Action::FailSync(_, lose) => !lose,
            _ => true,
        };
        self.events.iter().all(kills)
    }

    /// Whether a node may refuse to start from then on.
    pub fn damages_disk(&self) -> bool {
        let damages =
            |event: &Event| matches!(event.action, Action::FlipBit(..) | Action::DeletePart(..));
        self.events.iter().any(damages)
    }

    /// Whether not all nodes are members all the time.
    pub fn changes_members(&self) -> bool {
        let changes = |event: &Event| {
            matches!(event.action, Action::Members(..) | Action::Wipe(_) | Action::Backup(_))
        };
        self.non_members > 0 || self.events.iter().any(changes)
    }
}

impl Action {
    /// The nodes that it names.
    pub fn nodes(&self) -> Vec<usize> {
        match self {
            Self::Cut(from, to) | Self::Reconnect(from, to) => vec![*from, *to],
            Self::Members(voters, learners) => [&voters[..], learners].concat(),
            Self::Heal | Self::Split(_) | Self::Blackout(_) | Self::AdvanceToWakeup => Vec::new(),
            Self::Crash(node, _)
            | Self::CrashAt(node, ..)
            | Self::CrashAtOp(node, ..)
            | Self::Boot(node)
            | Self::Stop(node)
            | Self::Pause(node, _)
            | Self::StallDisk(node, _)
            | Self::Isolate(node)
            | Self::Bridge(node)
            | Self::FailSync(node, _)
            | Self::FailWrite(node)
            | Self::FailRead(node, _)
            | Self::FailMachine(node, _)
            | Self::FreeSpace(node, _)
            | Self::SlowDisk(node, _)
            | Self::Drift(node, _)
            | Self::ClockJump(node, _)
            | Self::SkewWallClock(node, _)
            | Self::Wipe(node)
            | Self::Backup(node)
            | Self::Snapshot(node)
            | Self::Transfer(node)
            | Self::Disconnect(node)
            | Self::ForeignGroup(node)
            | Self::DeletePart(node, _)
            | Self::FlipBit(node, ..) => vec![*node],
        }
    }
}
