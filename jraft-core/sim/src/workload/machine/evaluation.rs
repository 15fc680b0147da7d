//! How the simulated state machine evaluates commands on the leader, in a plan with `on-disk`.
//!
//! No two evaluations of a command have the same writes, because these include a random number.
//! During the fault phase, that number also makes some commands fail and some rounds end or fail.
//! A `StoredApp` under test decides by itself which commands fail.

use std::io;

use bytes::Bytes;
use jraft_core::sim::{Evaluation, EvaluationContext, RoundEvaluator};
use jraft_core::storage::LogEntry;
use jraft_core::{ApplyContext, LogId};
use jraft_tripwire::exempt;
use serde::{Deserialize, Serialize};

use super::encode_reply;
use crate::app::checker::hash_bytes;
use crate::checks::disk_log::Fingerprint;
use crate::executor::ProcessId;
use crate::group::SimGroup;
use crate::plan::Callback;
use crate::rng::KeyedRng;
use crate::workload::command::{COMMAND_BYTES, Call, Command, Output};
use crate::workload::state::MachineState;

/// The application version of the state machine. `SimGroup::version_limit` holds a group at
/// version 1 at first, so that it migrates under faults.
pub(super) const VERSION: u32 = 2;

/// The writes of one entry. In the log, they are followed by the writes of the application under
/// test, or by the padding of the command.
#[derive(Serialize, Deserialize)]
pub(super) struct Writes {
    pub(super) origin: Origin,
    /// Differs between evaluations, and becomes part of the state.
    random: u32,
    pub(super) change: Change,
}

/// What writes were evaluated for, and must be replayed with (`evaluated_state`).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The hash of the state before the entry, which covers all earlier writes.
    state_hash: u64,
    id: LogId,
    time: u64,
    version: u32,
}

/// The effect of an entry. The variants have short names in the log, to keep its entries small.
#[derive(Serialize, Deserialize)]
pub(super) enum Change {
    /// A command of the simulator's own clients, and its output.
    #[serde(rename = "c")]
    Command(Command, Output),
    /// A command of the application under test, with its encoding and that of its reply.
    #[serde(rename = "a")]
    App { number: u64, command: Vec<u8>, reply: Vec<u8> },
    /// Only time has passed.
    #[serde(rename = "t")]
    Time,
    /// The state has the version of the entry from here on.
    #[serde(rename = "m")]
    Migration,
}

impl Origin {
    pub(super) fn new(state: &MachineState, context: &ApplyContext) -> Self {
        let ApplyContext { id, time, version, .. } = *context;
        Self { state_hash: state.hash(), id, time: time.0, version }
    }
}

impl Writes {
    /// Returns the writes at the start of `bytes`, and the rest.
    pub(super) fn decode(bytes: &Bytes) -> Result<(Self, Bytes), rmp_serde::decode::Error> {
        let mut rest = &bytes[..];
        let writes = rmp_serde::from_read(&mut rest)?;
        Ok((writes, bytes.slice(bytes.len() - rest.len()..)))
    }

    /// Changes `state` for the entry `context`, whose whole writes are `encoded`. Returns the
    /// fingerprint of that entry.
    pub(super) fn apply(
        &self,
        state: &mut MachineState,
        context: &ApplyContext,
        encoded: Bytes,
    ) -> Fingerprint {
        state.alarm.advance_time(context.time);
        match &self.change {
            Change::Command(command, _) => {
                state.execute(command);
                if matches!(command.call, Call::Add(1..)) {
                    state.alarm.set(context.time);
                }
            }
            Change::App { .. } => state.app_state.last_index = context.id.index.0,
            Change::Time => {}
            Change::Migration => state.version = context.version.into(),
        }
        let fingerprint = Fingerprint::from_entry(&LogEntry::data(context.id, encoded));
        state.add_to_history(fingerprint);
        fingerprint
    }
}

/// One round, which changes a copy of the state.
pub(super) struct SimRound<'a> {
    group: &'a SimGroup,
    pid: ProcessId,
    state: MachineState,
    /// The same round of the application under test.
    app: Option<Box<dyn RoundEvaluator + 'a>>,
    /// The number of calls so far.
    calls: usize,
}

impl<'a> SimRound<'a> {
    pub(super) const fn new(
        group: &'a SimGroup,
        pid: ProcessId,
        state: MachineState,
        app: Option<Box<dyn RoundEvaluator + 'a>>,
    ) -> Self {
        Self { group, pid, state, app, calls: 0 }
    }

    /// Starts a call on a state that must have `version`. It may stall, or find the disk full.
    fn begin_call(&mut self, context: &EvaluationContext, version: u32) -> io::Result<()> {
        if self.state.version != u64::from(version) && self.group.executor.is_alive(self.pid) {
            self.group.fail(format!(
                "evaluated_state: node {} evaluates entry {} for version {version}, but its state \
                 has version {}",
                self.pid.node, context.entry.id, self.state.version
            ));
        }
        self.group.block_if_stalled(self.pid, Callback::Evaluate);
        self.calls += 1;
        // If every call could fail, a long round would never complete.
        if self.calls <= 2 && self.injects(context, Fault::FullDisk) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Returns a random value that depends on the evaluation and on this process.
    const fn random(&self, context: &EvaluationContext) -> KeyedRng {
        KeyedRng::new(context.seed as u64, self.pid.node as u64).with(self.pid.epoch)
    }

    /// Decides whether `fault` occurs in the evaluation `context`, and counts it.
    fn injects(&self, context: &EvaluationContext, fault: Fault) -> bool {
        let occurs = self.group.is_in_fault_phase()
            && self.random(context).with(fault as u64).chance(FAULTS_PER_MILLE);
        if occurs {
            self.group.fault_counts.lock().increment(fault.name());
        }
        occurs
    }

    /// Makes `change` to the round's state. Returns its writes, followed by `rest`.
    fn write(&mut self, context: &EvaluationContext, change: Change, rest: &[u8]) -> Vec<u8> {
        let origin = Origin::new(&self.state, &context.entry);
        let writes = Writes { origin, random: self.random(context).number() as u32, change };
        let mut encoded = rmp_serde::to_vec(&writes).expect("writes must be encodable");
        encoded.extend_from_slice(rest);
        writes.apply(&mut self.state, &context.entry, Bytes::copy_from_slice(&encoded));
        encoded
    }

    /// Returns the writes of an entry that changes nothing unless the alarm fires.
    fn write_time(&mut self, context: &EvaluationContext) -> Vec<u8> {
        if !self.state.alarm.is_due(context.entry.time) {
            return Vec::new();
        }
        self.write(context, Change::Time, &[])
    }

    /// Evaluates a command of the simulator's own clients. Returns its writes and its output.
    fn own_command(
        &mut self,
        context: &EvaluationContext,
        command: Command,
        padding: &[u8],
    ) -> (Vec<u8>, Output) {
        if self.injects(context, Fault::CommandFails) {
            if let Some(requests) = &self.group.request_tracker {
                requests.record_failed_evaluation(command.number, context.entry.id.index);
            }
            return (self.write_time(context), Output::Failed);
        }
        let output = self.state.clone().execute(&command);
        (self.write(context, Change::Command(command, output), padding), output)
    }
}

impl RoundEvaluator for SimRound<'_> {
    fn repeat(&mut self, context: &ApplyContext, writes: &Bytes) -> io::Result<()> {
        self.group.fault_counts.lock().increment("uncommitted entry repeated");
        let (own_writes, app_writes) = Writes::decode(writes).map_err(io::Error::other)?;
        own_writes.apply(&mut self.state, context, writes.clone());
        match &mut self.app {
            Some(app) if !app_writes.is_empty() => app.repeat(context, &app_writes),
            _ => Ok(()),
        }
    }

    fn command(&mut self, context: &EvaluationContext, bytes: &[u8]) -> io::Result<Evaluation> {
        self.begin_call(context, context.entry.version)?;
        self.group.spend_command_time(self.pid);
        let command = Command::decode(bytes)
            .ok_or_else(|| io::Error::other("the payload is not a proposed command"))?;
        let number = command.number;
        let rest = if Command::is_remote(bytes) { &[][..] } else { &bytes[COMMAND_BYTES..] };
        let ends_round = self.injects(context, Fault::RoundEnds);

        if command.call == Call::App
            && let Some(app) = &mut self.app
        {
            let evaluation = app.command(context, rest)?;
            let output = Output::App(hash_bytes(&evaluation.reply));
            // Even if the application has written nothing, the checks must see this entry.
            let change =
                Change::App { number, command: rest.to_vec(), reply: evaluation.reply.to_vec() };
            return Ok(Evaluation {
                writes: self.write(context, change, &evaluation.writes),
                reply: encode_reply(self.group, bytes, number, output, Some(evaluation.reply)),
                ends_round: ends_round || evaluation.ends_round,
                rejection: evaluation.rejection,
            });
        }

        // An application would take the padding for its own writes.
        let padding = if self.app.is_some() { &[][..] } else { rest };
        let (writes, output) = self.own_command(context, command, padding);
        let reply = encode_reply(self.group, bytes, number, output, /* app_reply */ None);
        Ok(Evaluation { writes, reply, ends_round, rejection: None })
    }

    fn time(&mut self, context: &EvaluationContext) -> io::Result<Evaluation> {
        self.begin_call(context, context.entry.version)?;
        let Some(app) = &mut self.app else {
            return Ok(Evaluation { writes: self.write_time(context), ..Evaluation::default() });
        };
        let mut evaluation = app.time(context)?;
        if !evaluation.writes.is_empty() {
            evaluation.writes = self.write(context, Change::Time, &evaluation.writes);
        }
        Ok(evaluation)
    }

    fn migrate(
        &mut self,
        context: &EvaluationContext,
        from: u32,
    ) -> io::Result<Result<Vec<u8>, String>> {
        self.begin_call(context, from)?;
        let process = KeyedRng::new(self.group.seed, self.pid.node as u64).with(self.pid.epoch);
        let result = match &mut self.app {
            Some(app) => app.migrate(context, from)?,
            None if from > 0 && process.chance(FAILING_PROCESSES_PER_MILLE) => {
                Err("injected error".to_owned())
            }
            None => Ok(Vec::new()),
        };
        match &result {
            // Otherwise the run would end much later, and report only a lack of progress.
            Err(error) if from == 0 => {
                self.group.fail(format!("state machine error: the group cannot start: {error}"));
            }
            Err(_) => self.group.fault_counts.lock().increment("migration failed"),
            Ok(_) => {}
        }
        Ok(result.map(|app_writes| self.write(context, Change::Migration, &app_writes)))
    }
}

impl Drop for SimRound<'_> {
    fn drop(&mut self) {
        // A real store rolls its transaction back, and may read the clock.
        exempt(|| self.app = None);
    }
}

/// What can go wrong in one call of a round.
#[derive(Clone, Copy)]
enum Fault {
    FullDisk,
    CommandFails,
    RoundEnds,
}

impl Fault {
    /// Returns the name under which the fault is counted.
    const fn name(self) -> &'static str {
        match self {
            Self::FullDisk => "round on full disk",
            Self::CommandFails => "command failed",
            Self::RoundEnds => "round ended early",
        }
    }
}

/// The probability of each [`Fault`].
const FAULTS_PER_MILLE: u64 = 30;
/// The share of the processes in which the migration of a running group fails.
const FAILING_PROCESSES_PER_MILLE: u64 = 500;
