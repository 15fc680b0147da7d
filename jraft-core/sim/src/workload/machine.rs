//! The state machine of simulated members, which optionally runs the application under test.

mod database;
mod evaluation;
mod replay;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};

use bytes::Bytes;
use jraft_core::internal::EntryExt;
use jraft_core::sim::ForwardingStateMachine;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::storage::LogEntry;
use jraft_core::{
    ApplyContext, ApplyError, Entries, Entry, GroupTime, LogId, LogIndex, StateMachine,
};
use parking_lot::Mutex;

use super::command::{COMMAND_BYTES, Call, Command, Output};
use super::state::MachineState;
use crate::app::checker::{AppUnderTest, ClientFn, RequiredVersionFn, Step, hash_bytes};
use crate::checks::Observation;
use crate::checks::disk_log::Fingerprint;
use crate::executor::ProcessId;
use crate::executor::panics::INJECTED_PANIC;
use crate::fault::armed::{ArmedFaults, StateMachineFault};
use crate::group::SimGroup;
use crate::plan::Callback;
use crate::storage::database::Connection;
use crate::timeline::columns::LineKind;

/// The state machine of one process.
pub struct SimStateMachine {
    group: Arc<SimGroup>,
    pid: ProcessId,
    machine_state: MachineState,
    /// This process's instance of the application under test.
    app: Option<Box<dyn AppUnderTest>>,
    /// Present in a plan with `on-disk`.
    database: Option<Connection<MachineState>>,
    /// Whether a sync of the database has failed in this process.
    has_sync_failed: Arc<AtomicBool>,
    /// The index of the last loaded snapshot.
    loaded_snapshot_index: Option<LogIndex>,
    /// Shared with the closures of this state machine, and dropped with the last of them.
    writer: Arc<()>,
    /// Completed by [`Self::registration`].
    is_registered: Arc<Once>,
    /// The faults scheduled for this node, which include failures of `on_apply`.
    armed_faults: Arc<Mutex<ArmedFaults>>,
}

impl SimStateMachine {
    /// Creates an empty state machine.
    pub fn new(
        group: Arc<SimGroup>,
        pid: ProcessId,
        app: Option<Box<dyn AppUnderTest>>,
        database: Option<Connection<MachineState>>,
        armed_faults: Arc<Mutex<ArmedFaults>>,
    ) -> Self {
        Self {
            group,
            pid,
            machine_state: MachineState::default(),
            app,
            database,
            has_sync_failed: Arc::default(),
            loaded_snapshot_index: None,
            writer: Arc::default(),
            is_registered: Arc::new(Once::new()),
            armed_faults,
        }
    }

    /// Returns the version of this process's application, and the function that determines which
    /// version a command requires.
    pub fn versions(&self) -> (u32, RequiredVersionFn) {
        match self.group.app_checker.get().map(|checker| checker.spec_of(self.pid.node)) {
            Some(spec) => (spec.version, spec.required_version),
            None if self.group.has_database => (evaluation::VERSION, |_| Ok(1)),
            None => (1, |_| Ok(1)),
        }
    }

    /// Returns whether the state is in a database.
    pub const fn has_database(&self) -> bool {
        self.database.is_some()
    }

    /// Returns a function that makes this the member's state machine, with an empty state, unless
    /// that has been done. It must be called once the library has opened the node, and before the
    /// state is first written (`single_writer`).
    pub fn registration(&self) -> impl FnOnce() + Send + use<> {
        let group = Arc::clone(&self.group);
        let pid = self.pid;
        let writer = Arc::downgrade(&self.writer);
        let is_registered = Arc::clone(&self.is_registered);
        move || {
            is_registered.call_once(|| {
                group.register_writer(pid, writer);
                if group.executor.is_alive(pid) {
                    *group.members[pid.node].machine_state.lock() = MachineState::default();
                }
            });
        }
    }

    /// Shows the state to readers and checks.
    fn publish(&self, state: &MachineState) {
        if self.group.executor.is_alive(self.pid) {
            self.group.members[self.pid.node].machine_state.lock().clone_from(state);
        }
    }

    /// Returns a function that blocks while `callback` is stalled. It counts as a writer of the
    /// state until it is called or dropped, so it suits the closures that outlive a callback.
    fn stall_point(&self, callback: Callback) -> impl FnOnce() + Send + use<> {
        let group = Arc::clone(&self.group);
        let pid = self.pid;
        let writer = Arc::clone(&self.writer);
        move || {
            group.block_if_stalled(pid, callback);
            drop(writer);
        }
    }

    /// Adds a line to the timeline.
    fn record_event(&self, kind: LineKind, text: impl FnOnce() -> String) {
        self.group.timeline.record_event(
            self.group.executor.now(),
            Some(self.pid.node),
            kind,
            text,
        );
    }

    /// Describes this member for a violation message.
    fn describe(&self) -> String {
        let node = self.pid.node;
        match self.loaded_snapshot_index {
            Some(last) => format!("node {node}, which loaded a snapshot at index {last}"),
            None => format!("node {node}, which loaded no snapshot"),
        }
    }

    /// Returns the application's client code, if it has any.
    pub fn client_fn(&self) -> Option<ClientFn> {
        self.app.as_ref().and_then(|app| app.client_fn())
    }

    /// Passes `step`, a command or a time update, to the application under test. Returns its reply,
    /// or `None` if there is no application.
    fn step_app(&mut self, step: &Step) -> Result<Option<Bytes>, ApplyError> {
        let (Some(app), Some(app_checker)) = (&mut self.app, self.group.app_checker.get()) else {
            return Ok(None);
        };
        // A crashed process runs until its current poll returns. It must not advance the checker's
        // reference instance of the application, against which all other instances are compared.
        if !self.group.executor.is_alive(self.pid) {
            return Err(ApplyError::new("the process is dead"));
        }
        let (app_reply, app_state) = app_checker.step(&mut **app, step).map_err(|error| {
            self.record_event(LineKind::Violation, || {
                format!("violation {}", app_checker.describe(step))
            });
            self.group.fail(format!("{error} ({})", self.describe()));
            ApplyError::new(error)
        })?;
        if let Step::Command(context, command) = step {
            let display = app_checker.spec().display;
            self.record_event(LineKind::Applied(context.id.index), || {
                format!(
                    "entry {}: {} → {}",
                    context.id.index,
                    display(command),
                    display(&app_reply)
                )
            });
            self.machine_state.app_state.last_index = app_state.last_index;
        }
        self.machine_state.app_state.hash = app_state.hash;
        Ok(Some(app_reply))
    }

    /// Fails or panics if the plan has scheduled that.
    fn inject_fault(&self) -> Result<(), ApplyError> {
        let injected_fault = self.armed_faults.lock().on_apply();
        match injected_fault {
            Some(StateMachineFault::Panic) => panic!("{INJECTED_PANIC}"),
            Some(StateMachineFault::Error) => Err(ApplyError::new("injected error")),
            None => Ok(()),
        }
    }

    /// Reports to the checks that the state is the result of the entry `fingerprint`.
    fn observe_applied(&self, fingerprint: Fingerprint) {
        if self.group.executor.is_alive(self.pid) {
            let node = self.pid.node;
            let state_hash = self.machine_state.hash();
            self.group.observe(&Observation::Applies { node, fingerprint, state_hash });
        }
    }

    /// Records that a forwarded client request was applied.
    fn record_applied(&self, request: u64, id: LogId, output: Output) {
        if let Some(requests) = &self.group.request_tracker
            && self.group.executor.is_alive(self.pid)
            && let Err(error) =
                requests.record_apply(request, id, output, self.group.executor.now())
        {
            self.group.fail(format!("{error} (node {})", self.pid.node));
        }
    }

    /// Reports the group time at the entry `at` to the checks. `request` is the number of the
    /// entry's command, if the time is delivered with one.
    fn observe_time(&self, at: LogId, time: GroupTime, request: Option<u64>) {
        if self.group.executor.is_alive(self.pid) {
            let requests = self.group.request_tracker.as_ref();
            let sent_at = requests.and_then(|requests| requests.sent_at(request?));
            let node = self.pid.node;
            self.group.observe(&Observation::TimeDelivered { node, at, time, sent_at });
        }
    }

    fn apply_entry(&mut self, entry: Entry<'_>) -> Result<(), ApplyError> {
        let fingerprint =
            Fingerprint::from_entry(&LogEntry::data(entry.id(), entry.data().clone()));
        let command = Command::decode(entry.data())
            .ok_or_else(|| ApplyError::new("the entry is not a proposed command"))?;

        let context = entry.apply_context();
        let mut app_reply = None;
        if command.call == Call::App {
            let app_command = entry.data().slice(COMMAND_BYTES..);
            app_reply = self.step_app(&Step::Command(context, app_command))?;
        }
        let forwards_proposals = self.group.request_tracker.is_some();
        // In a plain group, the history learns the index of a command only from its output.
        let output = match &app_reply {
            Some(app_reply) if forwards_proposals => Output::App(hash_bytes(app_reply)),
            _ => self.machine_state.execute(&command),
        };
        self.machine_state.add_to_history(fingerprint);
        self.observe_applied(fingerprint);

        if !forwards_proposals {
            entry.reply((command.number, output));
            return Ok(());
        }
        self.record_applied(command.number, entry.id(), output);
        self.machine_state.alarm.advance_time(context.time);
        self.observe_time(entry.id(), context.time, Some(command.number));
        if matches!(command.call, Call::Add(1..)) {
            self.machine_state.alarm.set(context.time);
        }

        let reply = encode_reply(&self.group, entry.data(), command.number, output, app_reply);
        entry.reply(reply);
        Ok(())
    }

    /// Captures the state. `app_snapshot` writes the files of the application under test.
    fn capture(&self, app_snapshot: Option<SaveSnapshot>) -> SaveSnapshot {
        let machine_state = self.machine_state.clone();
        let stall = self.stall_point(Callback::Save);
        SaveSnapshot::new(move |files| {
            stall();
            app_snapshot.map_or(Ok(()), |snapshot| snapshot.run(files))?;
            Ok(machine_state.save(files)?)
        })
    }

    /// Replaces the state with that of `snapshot`. `load_app` does so for the application under
    /// test, if there is one.
    fn load_state(
        &mut self,
        snapshot: &SnapshotReader,
        load_app: impl FnOnce(&mut dyn AppUnderTest) -> Result<(), ApplyError>,
    ) -> Result<(), ApplyError> {
        self.group.block_if_stalled(self.pid, Callback::Load);
        self.machine_state = MachineState::load(|name| snapshot.read(name))?;
        self.loaded_snapshot_index = Some(snapshot.last().index);

        if let Some((app, app_checker)) = self.app.as_mut().zip(self.group.app_checker.get()) {
            load_app(&mut **app)?;
            let last = snapshot.last().index;
            let check_result = app_checker.check_snapshot(&mut **app, last);
            self.record_event(LineKind::SnapshotLoaded(last), || {
                format!("loads the snapshot up to entry {last}")
            });
            if let Err(error) = check_result {
                self.record_event(LineKind::Violation, || {
                    format!("violation after loading the snapshot at index {last}")
                });
                self.group.fail(format!("{error} ({})", self.describe()));
            }
        }

        if self.group.executor.is_alive(self.pid) {
            let node = self.pid.node;
            let last = snapshot.last();
            let state_hash = self.machine_state.hash();
            self.group.observe(&Observation::LoadsSnapshot { node, last, state_hash });
            if let Some(requests) = &self.group.request_tracker {
                requests.record_snapshot_load(node, self.group.executor.now());
            }
        }
        Ok(())
    }

    /// Returns the group time at which the state changes without a command.
    fn next_wakeup(&self) -> Option<GroupTime> {
        if let Some(app) = &self.app {
            return app.wake_at();
        }
        self.machine_state.alarm.is_set().then_some(GroupTime(self.machine_state.alarm.deadline))
    }
}

/// Encodes the reply to the encoded `command`, which has the sequence number `number`. Appends
/// `app_reply` only if the test runs the application's own client code. A test that uses a command
/// generator does not receive `app_reply`.
fn encode_reply(
    group: &SimGroup,
    command: &[u8],
    number: u64,
    output: Output,
    app_reply: Option<Bytes>,
) -> Bytes {
    if Command::is_remote(command) {
        return output.encode_remote(number);
    }
    let has_own_clients =
        group.app_checker.get().is_some_and(|checker| checker.spec().command_generator.is_none());
    match app_reply {
        Some(app_reply) if has_own_clients => [output.encode(number), app_reply].concat().into(),
        _ => output.encode(number),
    }
}

impl StateMachine for SimStateMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        self.inject_fault()?;
        for entry in entries {
            self.group.spend_command_time(self.pid);
            self.apply_entry(entry)?;
        }
        self.group.block_if_stalled(self.pid, Callback::Apply);
        self.publish(&self.machine_state);
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.group.block_if_stalled(self.pid, Callback::Capture);
        let app_snapshot = match self.app.as_mut().and_then(|app| app.machine()) {
            Some(machine) => Some(machine.on_snapshot_save()?),
            None => None,
        };
        Some(self.capture(app_snapshot))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        if !self.is_registered.is_completed() {
            self.registration()();
            self.group.block_if_stalled(self.pid, Callback::Open);
        }
        self.load_state(snapshot, |app| {
            app.machine().map_or(Ok(()), |machine| machine.on_snapshot_load(snapshot))
        })?;
        self.publish(&self.machine_state);
        Ok(())
    }
}

impl ForwardingStateMachine for SimStateMachine {
    fn on_time(&mut self, context: &ApplyContext) {
        if let Some(requests) = &self.group.request_tracker {
            requests.record_group_time(context.time);
        }
        self.machine_state.alarm.advance_time(context.time);
        self.observe_time(context.id, context.time, /* request */ None);
        // Ignore the error: `step_app` has already reported any violation to the executor.
        let _ = self.step_app(&Step::Time(*context));
        self.publish(&self.machine_state);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.next_wakeup()
    }
}
