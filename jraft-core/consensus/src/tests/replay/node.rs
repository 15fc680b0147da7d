//! One real node, with a disk that persists each write at once, as in the model.
//!
//! This is not a member of the tests' `Group`, whose own invariants would report a bug before the
//! comparison with the model could.

use jraft_model::{Address, Addresses, Group, Index};
use jraft_spi::env::MonoTime;
use jraft_spi::message::{RaftRequest, RaftResponse, StartMethod};
use jraft_spi::storage::{RaftMeta, Recovered};
use jraft_spi::{
    Configuration, ConfigurationEntry, LogEntry, LogIndex, NodeId, NodeOptions, RaftError, Status,
};

use crate::effect::{Effect, LogChange, RepairStep, SentRequest, SnapshotEvent, Step, Write};
use crate::event::Event;
use crate::node_state::{NodeState, RecoveredState};
use crate::node_status::Halted;
use crate::recovery::diverged_state::Evidence;
use crate::setup::Setup;
use crate::snapshot::OpenedSnapshot;
use crate::snapshot::checkpoint::{DatabaseState, OpenedDatabase};
use crate::tests::support::peer;

/// The contents of a data directory.
#[derive(Clone, Default)]
pub(super) struct Directory {
    id: u64,
    pub(super) meta: RaftMeta,
    /// All entries from index 1, including those that the snapshot covers.
    pub(super) log: Vec<LogEntry>,
    /// The last index of the snapshot.
    pub(super) snapshot: Index,
    pub(super) lacks_database: bool,
}

impl Directory {
    pub(super) fn empty(id: u64) -> Self {
        Self { id, ..Self::default() }
    }
}

pub(super) struct Node {
    pub(super) state: NodeState,
    pub(super) disk: Directory,
    /// The entries of the snapshot that is replacing the database.
    pub(super) import: Option<Vec<LogEntry>>,
    /// The requests that the network has not collected yet.
    pub(super) outbox: Vec<(RaftRequest, SentRequest)>,
}

impl Node {
    pub(super) fn recover(
        group: Group,
        member: Address,
        start_method: StartMethod,
        disk: Directory,
        now: MonoTime,
    ) -> Self {
        let mut options = NodeOptions::default();
        // A step of the model can end at any entry.
        options.raft.max_entries_size = 1;
        let id = NodeId::new("g".parse().unwrap(), peer(member));
        let setup = Setup { start_method, ..Setup::new(id, options.into()) };

        let (compacted, entries) = disk.log.split_at(disk.snapshot);
        let mut recovered = summarize(disk.snapshot, entries);
        recovered.incarnation = disk.id;
        let mut snapshot = OpenedSnapshot { last: snapshot_of(compacted), ..Default::default() };
        if start_method == StartMethod::Stored {
            let lost = DatabaseState::Lost("the database is missing".to_owned());
            let state = if disk.lacks_database { lost } else { DatabaseState::Current };
            snapshot.database =
                Some(OpenedDatabase { last: snapshot.last.id, state, has_checkpoint: true });
        }
        let is_voter = group.initial_voters.contains(member);
        let initial_conf =
            conf_of(if is_voter { group.initial_voters } else { Addresses::default() });

        let stored = RecoveredState { meta: disk.meta.clone(), recovered, initial_conf, snapshot };
        Self { state: NodeState::new(setup, stored, now), disk, import: None, outbox: Vec::new() }
    }

    /// Runs one step as the node driver does, and then completes its disk operations.
    pub(super) fn run(&mut self, now: MonoTime, handler: impl FnOnce(&mut NodeState, &mut Step)) {
        // With this wall clock, the term does not jump after a recovery, which is the worst case.
        let mut step = Step { now, wall_ms: 0, effects: Vec::new() };
        handler(&mut self.state, &mut step);
        self.state.finish_step(&mut step);
        self.state.after_events(self.state.committed(), &mut step);
        self.state.finish_step(&mut step);

        let mut events = Vec::new();
        for effect in step.effects {
            events.extend(self.execute(effect));
        }
        for event in events {
            self.handle(now, event);
        }
    }

    /// Halts the state machine after a hash check, and lets it set its state aside.
    pub(super) fn halt_for_repair(&mut self, now: MonoTime) {
        let halted = Halted::new(LogIndex(1), Status::new(RaftError::ESTATEMACHINE, "it differs"));
        self.run(now, |state, step| {
            state.on_state_differs(halted, Evidence::StateHash, step);
            state.snapshots.supported = true;
            state.set_state_aside_if_due(step);
            state.snapshots.supported = false;
        });
    }

    fn handle(&mut self, now: MonoTime, event: Event) {
        self.run(now, |state, step| state.handle_event(event, step));
    }

    /// Executes an effect, and returns the event that completes it.
    fn execute(&mut self, effect: Effect) -> Option<Event> {
        match effect {
            Effect::Write { write, write_id } => {
                self.persist(write);
                return Some(Event::Durable(write_id));
            }
            Effect::ReadLog { peer, version, from, .. } => {
                let entries = Ok(self.disk.log[from.prev().0 as usize..].to_vec());
                return Some(Event::LogRead { peer, version, entries });
            }
            Effect::Send { request, sent, .. } => self.outbox.push((request, sent)),
            Effect::Reply { to, result } => to.send(result.map_err(|reason| reason.status())),
            Effect::ReplyHeartbeat { to, response } => {
                to.send(Ok(RaftResponse::AppendEntries(response)))
            }
            Effect::Repair(RepairStep::SetAside(job_id)) => {
                return Some(Event::Snapshot(job_id, SnapshotEvent::SetAside(Ok(()))));
            }
            Effect::ImportDatabase(_) => self.disk.lacks_database = true,
            Effect::LoadSnapshot(_) => self.disk.lacks_database = false,
            _ => {}
        }
        None
    }

    fn persist(&mut self, write: Write) {
        let log = &mut self.disk.log;
        match write {
            Write::Meta(meta) => self.disk.meta = *meta,
            Write::Log(LogChange::Append(slice)) => log.extend_from_slice(slice.entries()),
            Write::Log(LogChange::TruncateSuffix(last_kept)) => log.truncate(last_kept.0 as usize),
            Write::Log(LogChange::Reset(_)) => {
                *log = self.import.clone().expect("only a snapshot may replace the log");
            }
        }
    }
}

pub(super) fn conf_of(voters: Addresses) -> Configuration {
    Configuration::new(voters.iter().map(peer).collect(), Vec::new())
}

/// Returns the last ID and the configuration of a snapshot that covers `entries`.
pub(super) fn snapshot_of(entries: &[LogEntry]) -> ConfigurationEntry {
    let id = entries.last().map(|entry| entry.id).unwrap_or_default();
    let conf = summarize(0, entries).conf_at(ConfigurationEntry::default(), id.index);
    ConfigurationEntry { id, ..conf }
}

fn summarize(compacted: Index, entries: &[LogEntry]) -> Recovered {
    let mut recovered = Recovered::empty_after(LogIndex(compacted as u64));
    for entry in entries {
        recovered.push(entry);
    }
    recovered
}
