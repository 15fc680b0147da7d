//! Plans: complete descriptions of a run, as data and as text. A plan produces the same run on any
//! machine.
//!
//! [`swarm`] generates plans from seeds to test the library, and [`app`] generates them to test an
//! application. [`groups`] generates plans with several groups per node, and [`on_disk`] moves the
//! state machines of a plan to disk. [`shrink`] minimizes a failing plan.

pub mod app;
mod bolt_clients;
mod corruption;
pub mod degradations;
pub mod groups;
mod member_faults;
mod old_directories;
pub mod on_disk;
pub mod options;
pub(crate) mod rare_faults;
pub mod shrink;
mod snapshots;
mod steps;
pub mod swarm;
pub mod text;
mod wall_clocks;

use self::degradations::Degradation;
use crate::checks::facts::MAX_ACCURATE_DRIFT;
use crate::executor::scheduler::Policy;
use crate::net::links::NetProfile;

/// The disk latency of a node, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskLatency {
    /// The minimum and maximum delay before a log fsync. After the fsync, its completion is
    /// reported with a second delay from the same range.
    pub log: (u64, u64),
    /// The corresponding range for an fsync that persists the term and vote. If it also persists
    /// entries, the slower range applies.
    pub meta: (u64, u64),
}

/// The parts of a data directory. These are both their paths and their names in simulation plans.
pub(crate) const DATA_DIR_PARTS: [&str; 3] = ["log", "END", "snapshot"];

/// How a node crashes, which determines what remains on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// The process is killed. Unsynced writes survive, but a later power failure can still lose
    /// them.
    Kill,
    /// Power failure: all unsynced writes are lost.
    Power,
    /// Power failure with torn writes: this seed selects the unsynced data that survives.
    Tear(u64),
}

/// A fault or an operator action. Unless noted otherwise, the first field is the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Crashes the node.
    Crash(usize, CrashMode),
    /// Crashes the node the `n`-th time that it reaches a crash point. The last two fields are `n`
    /// and the name of the crash point.
    CrashAt(usize, CrashMode, u64, String),
    /// Crashes the node just before its `n`-th disk operation, counted from now. The last field is
    /// `n`.
    CrashAtOp(usize, CrashMode, u64),
    /// Starts the node if it is down, or restarts it if it has failed.
    Boot(usize),
    /// Shuts the node down gracefully.
    Stop(usize),
    /// Pauses the process for this many microseconds.
    Pause(usize, u64),
    /// Stalls the disk for this many microseconds.
    StallDisk(usize, u64),
    /// Cuts the directed link from the first node to the second.
    Cut(usize, usize),
    /// Restores the directed link from the first node to the second.
    Reconnect(usize, usize),
    /// Cuts all links of the node.
    Isolate(usize),
    /// Partitions the nodes in this bit mask from the others.
    Split(u64),
    /// Partitions the group into two halves. Only this node stays connected to both.
    Bridge(usize),
    /// Restores all links.
    Heal,
    /// Fails the next fsync. If `true`, the unsynced data is also silently lost.
    FailSync(usize, bool),
    /// Fails the next disk write.
    FailWrite(usize),
    /// Fails the `n`-th disk read, counted from now. The last field is `n`.
    FailRead(usize, u64),
    /// Fails the state machine on its next batch: with a panic if `true`, otherwise with an error.
    FailStateMachine(usize, bool),
    /// Limits the free disk space to this many bytes.
    LimitFreeSpace(usize, u64),
    /// Sets the maximum fsync latency to this many microseconds.
    SlowDisk(usize, u64),
    /// Sets the clock drift in parts per million.
    Drift(usize, i64),
    /// Moves the clock forward by this many microseconds.
    ClockJump(usize, u64),
    /// Moves the wall clock by this many milliseconds. The monotonic clock is unaffected.
    SkewWallClock(usize, i64),
    /// Advances the group time and all wall clocks to the time that the application has requested
    /// with `App::wake_at`, or by an hour if it has requested none.
    AdvanceToWakeup,
    /// Flips a bit in the named part of the data directory: `log`, `END` or `snapshot`. The number
    /// selects the file and the bit. The node must be down.
    FlipBit(usize, String, u64),
    /// Deletes the named part of the data directory (see [`Self::FlipBit`]). The node must be down.
    DeletePart(usize, String),
    /// Damages any file of the data directory. The number selects the file and the position.
    ///
    /// Like the two actions above, this one runs only if the node is down and all other nodes are
    /// intact. The node must have shut down cleanly, or have been idle before it crashed.
    Corrupt(usize, Damage, u64),
    /// Sends the node requests from another group with the same name.
    ForeignGroup(usize),
    /// Erases the disk and restarts the node.
    ///
    /// The other voters detect the data loss by a change in the ID of the node's data directory.
    /// The action is therefore skipped unless all of them have persisted the current ID. It is also
    /// skipped while an earlier wiped node is still excluded from the quorum.
    Wipe(usize),
    /// Restarts the node with the data directory and the databases that it had before its last
    /// [`Self::Wipe`]. The current ones are kept, so a second such action exchanges them again.
    ///
    /// Skipped while another node is being repaired, but not during the repair of this one.
    OldDirectory(usize),
    /// Backs up the node's data directory. After the fault phase, at most one node is rolled back
    /// to its backup.
    Backup(usize),
    /// Empties the node's databases, and restarts the node. Skipped whenever [`Self::Wipe`] is.
    /// Requires [`Plan::on_disk`], like the next two actions.
    LoseDatabase(usize),
    /// Like [`Self::LoseDatabase`], but restores a copy from this many syncs ago.
    StaleDatabase(usize, u64),
    /// Fails the next sync of the database.
    FailDatabaseSync(usize),
    /// Requests a snapshot.
    Snapshot(usize),
    /// Requests a leadership transfer to the node. If the node is already the leader, it chooses a
    /// follower as the target.
    Transfer(usize),
    /// Closes the outgoing connections of a running node.
    Disconnect(usize),
    /// Requests a membership change to these voters and learners.
    Members(Vec<usize>, Vec<usize>),
    /// Kills the node if it is running, and starts it with the new version of the application.
    Upgrade(usize),
    /// Kills the node if it is running, and starts it with the old version of the application.
    /// Skipped once every node has been upgraded, because the group may then require the new
    /// version.
    RollBack(usize),
    /// Crashes all nodes at once.
    Blackout(CrashMode),
    /// Shuts down the node's member of a group, and starts it again in the same process after a
    /// pause. The last two fields are the group and the pause in microseconds.
    RestartMember(usize, usize, u64),
    /// Like [`Self::RestartMember`], but also removes the member's data. Skipped while the group
    /// cannot tolerate the loss.
    RecreateMember(usize, usize, u64),
    /// Makes a callback of the node's member of a group block. The last field is the duration in
    /// microseconds, or `None` if only the end of the process ends the stall.
    StallCallback(usize, usize, Callback, Option<u64>),
    /// Fails the `n`-th file operation of any kind, counted from now. The last field is `n`.
    FailOp(usize, u64),
    /// Zeroes a sector of an old log segment, even while the node runs. The number selects the
    /// sector. Skipped whenever [`Self::Wipe`] is. No other node loses data afterwards.
    ZeroSector(usize, u64),
    /// Restarts the nodes in this bit mask without their databases, which return after this many
    /// microseconds. Requires [`Plan::on_disk`].
    UnmountDatabases(u64, u64),
    /// Sends the node malformed requests, and calls with wrong types and a wrong group name. With
    /// [`Plan::real_transport`], sends malformed frames instead. If such a plan has remote clients,
    /// does both, and also opens many connections.
    HostileClient(usize),
}

/// Code of the application that the library calls on a worker thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callback {
    /// The opening of the database, or the load of a snapshot into memory at startup.
    Open,
    /// `on_apply` or the replay of writes, before it commits its transaction.
    Apply,
    /// `on_snapshot_save`.
    Capture,
    /// The closure that `on_snapshot_save` returns.
    Save,
    /// `on_snapshot_load`.
    Load,
    /// The closure that persists the database.
    Sync,
    /// The completion callback of a task.
    Completion,
    /// The closure of a read.
    Read,
    /// The evaluation of a command, a time update or a migration on the leader.
    Evaluate,
}

impl Callback {
    /// The callbacks of every group, which are all but [`Self::Evaluate`].
    const COMMON: [Self; 8] = [
        Self::Open,
        Self::Apply,
        Self::Capture,
        Self::Save,
        Self::Load,
        Self::Sync,
        Self::Completion,
        Self::Read,
    ];

    /// Returns the name in the text of a plan.
    const fn keyword(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Apply => "apply",
            Self::Capture => "capture",
            Self::Save => "save",
            Self::Load => "load",
            Self::Sync => "sync",
            Self::Completion => "completion",
            Self::Read => "read",
            Self::Evaluate => "evaluate",
        }
    }

    /// Returns the name under which a stall is counted.
    pub(crate) const fn fault_name(self) -> &'static str {
        match self {
            Self::Open => "stall in open",
            Self::Apply => "stall in apply",
            Self::Capture => "stall in capture",
            Self::Save => "stall in save",
            Self::Load => "stall in load",
            Self::Sync => "stall in sync",
            Self::Completion => "stall in completion",
            Self::Read => "stall in read",
            Self::Evaluate => "stall in evaluate",
        }
    }
}

/// A lasting fault that must not spread to other nodes or groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The disk of one node stalls.
    StalledDisk,
    /// A callback of the first group stalls on all nodes.
    StalledGroup,
    /// The first group fills the disk of one node, and is then destroyed on that node.
    FullDisk,
    /// The disks of all nodes fill up.
    AllDisksFull,
}

impl Shortage {
    const ALL: [Self; 4] =
        [Self::StalledDisk, Self::StalledGroup, Self::FullDisk, Self::AllDisksFull];

    /// Returns the name in the text of a plan.
    pub(crate) const fn keyword(self) -> &'static str {
        match self {
            Self::StalledDisk => "stalled-disk",
            Self::StalledGroup => "stalled-group",
            Self::FullDisk => "full-disk",
            Self::AllDisksFull => "all-disks-full",
        }
    }
}

/// What [`Action::Corrupt`] does to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Flips one bit.
    FlipBit,
    /// Zeroes an aligned block of 4 KiB.
    ZeroBlock,
    /// Removes the end of the file.
    Truncate,
    /// Removes the file.
    Delete,
}

impl Damage {
    const ALL: [Self; 4] = [Self::FlipBit, Self::ZeroBlock, Self::Truncate, Self::Delete];

    /// Returns the name in the text of a plan.
    const fn keyword(self) -> &'static str {
        match self {
            Self::FlipBit => "flip-bit",
            Self::ZeroBlock => "zero-block",
            Self::Truncate => "truncate",
            Self::Delete => "delete",
        }
    }

    /// Returns the name under which the fault is counted.
    pub(crate) const fn fault_name(self) -> &'static str {
        match self {
            Self::FlipBit => "bit flip",
            Self::ZeroBlock => "block zeroed",
            Self::Truncate => "file truncated",
            Self::Delete => "file deleted",
        }
    }
}

/// A scheduled action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The simulated time in microseconds.
    pub at: u64,
    /// The action.
    pub action: Action,
}

/// The client workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// The number of clients, each with one operation in flight.
    pub clients: u64,
    /// The number of keys: there are this many registers and this many counters.
    pub keys: u64,
    /// The minimum and maximum think time, the pause between a client's operations, in
    /// microseconds.
    pub think_time: (u64, u64),
    /// Bytes of padding in each command.
    pub payload: u64,
    /// The client timeout in milliseconds.
    pub timeout_ms: u64,
    /// Whether reads use ReadIndex on any node. Otherwise they are appended to the log like writes.
    pub read_index: bool,
}

impl Workload {
    /// Returns the workload of a quiet group.
    pub(crate) const fn quiet(self) -> Self {
        Self { clients: 1, think_time: (100_000, 400_000), payload: 0, ..self }
    }
}

/// The settings and the events of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Comment lines that describe the plan.
    pub comments: Vec<String>,
    /// The seed of all random decisions during the run.
    pub seed: u64,
    /// The number of nodes, from 1 to 7.
    pub nodes: usize,
    /// The number of groups. Each node runs a member of each, in one runtime with one log and one
    /// port. Each group has its own clients. An action that names no group affects all.
    pub groups: usize,
    /// The number of groups that rarely write and never compact. They have the highest numbers.
    pub quiet_groups: usize,
    /// The number of learners. They are the nodes with the highest numbers.
    pub learners: usize,
    /// The number of nodes outside the initial configuration. They are the nodes with the highest
    /// numbers, so they may overlap with the learners.
    pub non_members: usize,
    /// Election priorities by node. Nodes without an entry have priorities disabled.
    pub priorities: Vec<i32>,
    /// The nodes that emulate SOFAJRaft by stripping protocol extensions.
    pub sofajraft: Vec<usize>,
    /// Whether the members forward proposals to the leader. Clients then send commands to any
    /// member, and retry them.
    pub forwarding: bool,
    /// Whether each process runs watches on its member. Has an effect only with `forwarding`.
    pub watchers: bool,
    /// Whether a client floods the group with request IDs from a fast clock, and reuses IDs. Has an
    /// effect only with `forwarding`.
    pub id_abuse: bool,
    /// Whether a client proposes commands on one member without awaiting the earlier ones. Has an
    /// effect only with `forwarding`.
    pub pipelining: bool,
    /// The number of remote clients. Requires `forwarding`.
    pub remote_clients: usize,
    /// Whether the messages of members and remote clients pass through the real bolt client and
    /// server. The line in the text of a plan is `wire`.
    pub real_transport: bool,
    /// The task scheduling policy.
    pub policy: Policy,
    /// The network behaviour.
    pub net: NetProfile,
    /// The minimum and maximum fsync latency of the log and of the Raft metadata.
    pub disk: DiskLatency,
    /// Whether nodes save snapshots and compact their logs.
    pub snapshots: bool,
    /// Whether the state is in a database, and the leader evaluates commands, as for a `StoredApp`.
    /// Requires [`Plan::forwarding`].
    pub on_disk: bool,
    /// The log segment size in bytes.
    pub segment_bytes: u64,
    /// Clock drift by node, in parts per million.
    pub drifts: Vec<i64>,
    /// Options for all nodes, as name and value.
    pub options: Vec<(String, String)>,
    /// Options for single nodes, as node, name and value.
    pub node_overrides: Vec<(usize, String, String)>,
    /// Values that replace thresholds of the library, as name and value. See
    /// [`options::threshold_names`].
    pub thresholds: Vec<(String, u64)>,
    /// Whether a process exits as soon as a member fails. A supervisor then restarts it.
    pub exit_on_error: bool,
    /// The client workload of each group.
    pub load: Workload,
    /// The duration of the fault phase in milliseconds. Events at or after its end are ignored.
    pub fault_ms: u64,
    /// Whether the groups must heal after the fault phase while their clients keep their full rate.
    /// Requires that all nodes stay voters.
    pub sustained_load: bool,
    /// A fault that is injected once the groups have healed. Requires `sustained_load`.
    pub shortage: Option<Shortage>,
    /// A condition that begins once the faults have ended, and during which the group must serve.
    pub degradation: Option<Degradation>,
    /// Whether to add a phase after the fault phase, in which a quorum of the nodes is healthy
    /// while the other nodes stay faulty. That quorum must commit entries.
    pub healthy_quorum: bool,
    /// Whether the healthy-quorum phase ends by killing a member as soon as readiness or the
    /// failure tolerance indicates that this is safe.
    pub rolling_restart: bool,
    /// The number of members that survive in the final phase, in which the quorum is lost
    /// permanently. 0 skips that phase.
    pub survivors: usize,
    /// The number of operator actions in a phase after the shutdown, which combines backups, old
    /// disks and forced configurations. 0 skips that phase.
    pub restore_steps: usize,
    /// The scheduled actions.
    pub events: Vec<Event>,
    /// The expected violation: the invariant that was violated when the plan was saved.
    pub expect: Option<String>,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            comments: Vec::new(),
            seed: 0,
            nodes: 3,
            groups: 1,
            quiet_groups: 0,
            learners: 0,
            non_members: 0,
            priorities: Vec::new(),
            sofajraft: Vec::new(),
            forwarding: false,
            watchers: false,
            id_abuse: false,
            pipelining: false,
            remote_clients: 0,
            real_transport: false,
            policy: Policy::Fair,
            net: NetProfile::default(),
            disk: DiskLatency { log: (100, 400), meta: (100, 400) },
            snapshots: false,
            on_disk: false,
            segment_bytes: 64 << 10,
            drifts: Vec::new(),
            options: Vec::new(),
            node_overrides: Vec::new(),
            thresholds: Vec::new(),
            exit_on_error: false,
            load: Workload {
                clients: 3,
                keys: 2,
                think_time: (5_000, 20_000),
                payload: 8,
                timeout_ms: 3000,
                read_index: false,
            },
            fault_ms: 10_000,
            sustained_load: false,
            shortage: None,
            degradation: None,
            healthy_quorum: false,
            rolling_restart: false,
            survivors: 0,
            restore_steps: 0,
            events: Vec::new(),
            expect: None,
        }
    }
}

impl Plan {
    /// Returns whether no action loses unsynced data, so that the only crashes are process kills.
    pub fn crashes_keep_unsynced_data(&self) -> bool {
        let keeps_unsynced_data = |event: &Event| match &event.action {
            Action::Crash(_, mode)
            | Action::CrashAt(_, mode, ..)
            | Action::CrashAtOp(_, mode, _)
            | Action::Blackout(mode) => *mode == CrashMode::Kill,
            Action::FailSync(_, loses_data) => !loses_data,
            _ => true,
        };
        self.events.iter().all(keeps_unsynced_data)
    }

    /// Returns whether the group with this number is one of the [quiet ones](Self::quiet_groups).
    pub(crate) const fn is_quiet(&self, group: usize) -> bool {
        group + self.quiet_groups >= self.groups
    }

    /// Returns the value of the threshold `name`, or `default` if the plan does not replace it.
    pub(crate) fn threshold(&self, name: &str, default: u64) -> u64 {
        let replaced = self.thresholds.iter().find(|(threshold, _)| threshold == name);
        replaced.map_or(default, |(_, value)| *value)
    }

    /// Returns whether the groups may run short of memory for request IDs and replies.
    pub(crate) fn limits_memory(&self) -> bool {
        self.groups > 1 && self.threshold("log_memory_bytes", 0) > 0
    }

    /// Returns whether the log is not fsynced.
    pub(crate) fn is_fsync_off(&self) -> bool {
        self.options.iter().any(|(name, value)| name == "raft.sync" && value == "false")
    }

    /// Returns whether no clock of a node jumps or drifts noticeably.
    pub(crate) fn has_accurate_clocks(&self) -> bool {
        let changes_clock = |event: &Event| {
            matches!(
                event.action,
                Action::Drift(..)
                    | Action::ClockJump(..)
                    | Action::SkewWallClock(..)
                    | Action::AdvanceToWakeup
            )
        };
        self.drifts.iter().all(|ppm| ppm.abs() <= MAX_ACCURATE_DRIFT)
            && !self.events.iter().any(changes_clock)
    }

    /// Returns whether the plan corrupts a disk, after which a node may fail to start.
    pub fn corrupts_disk(&self) -> bool {
        self.events.iter().any(|event| event.action.corrupts_disk())
    }

    /// Returns whether the run may involve a membership change. This includes the readmission of a
    /// node whose disk or database was replaced.
    pub fn changes_members(&self) -> bool {
        let is_membership_change = |event: &Event| {
            matches!(event.action, Action::Members(..)) || event.action.replaces_data()
        };
        self.non_members > 0 || self.events.iter().any(is_membership_change)
    }

    /// Makes the members forward commands. At least two of them then found the group, because such
    /// a member adds no voter if its initial configuration names only itself.
    fn use_forwarding(&mut self) {
        self.forwarding = true;
        self.non_members = self.non_members.min(self.nodes.saturating_sub(2));
    }
}

impl Action {
    const fn corrupts_disk(&self) -> bool {
        matches!(
            self,
            Self::FlipBit(..) | Self::DeletePart(..) | Self::Corrupt(..) | Self::ZeroSector(..)
        )
    }

    /// Returns whether the action may lead to an empty or stale data directory or database.
    const fn replaces_data(&self) -> bool {
        matches!(
            self,
            Self::Wipe(_)
                | Self::OldDirectory(_)
                | Self::RecreateMember(..)
                | Self::Backup(_)
                | Self::LoseDatabase(_)
                | Self::StaleDatabase(..)
                | Self::UnmountDatabases(..)
        )
    }

    const fn needs_database(&self) -> bool {
        matches!(
            self,
            Self::LoseDatabase(_)
                | Self::StaleDatabase(..)
                | Self::FailDatabaseSync(_)
                | Self::UnmountDatabases(..)
        )
    }

    /// Returns the group that the action refers to.
    const fn group(&self) -> Option<usize> {
        match self {
            Self::RestartMember(_, group, _)
            | Self::RecreateMember(_, group, _)
            | Self::StallCallback(_, group, ..) => Some(*group),
            _ => None,
        }
    }

    /// Returns the nodes that the action refers to.
    pub fn nodes(&self) -> Vec<usize> {
        match self {
            Self::Cut(from, to) | Self::Reconnect(from, to) => vec![*from, *to],
            Self::Members(voters, learners) => [&voters[..], learners].concat(),
            Self::Heal
            | Self::Split(_)
            | Self::UnmountDatabases(..)
            | Self::Blackout(_)
            | Self::AdvanceToWakeup => Vec::new(),
            Self::Crash(node, _)
            | Self::CrashAt(node, ..)
            | Self::CrashAtOp(node, ..)
            | Self::Boot(node)
            | Self::Stop(node)
            | Self::Upgrade(node)
            | Self::RollBack(node)
            | Self::Pause(node, _)
            | Self::StallDisk(node, _)
            | Self::Isolate(node)
            | Self::Bridge(node)
            | Self::FailSync(node, _)
            | Self::FailWrite(node)
            | Self::FailRead(node, _)
            | Self::FailStateMachine(node, _)
            | Self::LimitFreeSpace(node, _)
            | Self::SlowDisk(node, _)
            | Self::Drift(node, _)
            | Self::ClockJump(node, _)
            | Self::SkewWallClock(node, _)
            | Self::Wipe(node)
            | Self::OldDirectory(node)
            | Self::Backup(node)
            | Self::LoseDatabase(node)
            | Self::StaleDatabase(node, _)
            | Self::FailDatabaseSync(node)
            | Self::Snapshot(node)
            | Self::Transfer(node)
            | Self::Disconnect(node)
            | Self::ForeignGroup(node)
            | Self::DeletePart(node, _)
            | Self::Corrupt(node, ..)
            | Self::RestartMember(node, ..)
            | Self::RecreateMember(node, ..)
            | Self::StallCallback(node, ..)
            | Self::FailOp(node, _)
            | Self::ZeroSector(node, _)
            | Self::HostileClient(node)
            | Self::FlipBit(node, ..) => vec![*node],
        }
    }
}
