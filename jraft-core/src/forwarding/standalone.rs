//! A state machine without a node: a simulator gives it commands by hand, as a routed group would.

use bytes::Bytes;
use jraft_spi::LogEntry;

use super::command_result::bytes_of;
use super::handle::RawHandle;
use super::hash_check::digests::digest;
use super::member::Program;
use crate::cli::StateHash;
use crate::closure::Reply;
use crate::fsm::{
    ApplyContext, ApplyError, Commands, Entries, ForwardingStateMachine, Slot, StateMachine,
};
use crate::service::{RaftGroupBuilder, RaftGroupService, StartError};

/// Applies one command, and returns the reply.
///
/// # Errors
/// The state machine fails, or replies with something else than [`Bytes`].
pub fn apply_alone(
    machine: &mut dyn StateMachine,
    now: ApplyContext,
    command: Bytes,
) -> Result<Bytes, ApplyError> {
    let entry = [LogEntry::data(now.id, command)];
    let mut slots = [Slot::default()];
    let commands = Commands { starts: &[(0, true)], time: now.time, version: now.version };
    machine.on_apply(
        &mut Entries::new(&entry, &mut slots, &mut |_| {}, &|| false).unwrapped(commands),
    )?;
    Ok(bytes_of(Reply::new(slots[0].reply.take()))?)
}

/// What tells the state from others; nothing if the state machine has no snapshots.
pub fn state_alone(machine: &mut dyn StateMachine) -> Option<StateHash> {
    Some(digest(machine.on_snapshot_save()?, 1, &[]))
}

impl RaftGroupBuilder {
    /// As [`start_forwarding`](Self::start_forwarding), for this version of the application ([`App::VERSION`](crate::App::VERSION)).
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start_version(
        self,
        machine: impl ForwardingStateMachine,
        version: u32,
    ) -> Result<RaftGroupService<RawHandle>, StartError> {
        let program = Program { check: |_| Ok(1), version, is_compared: true };
        self.start_around(Box::new(machine), program).await
    }
}
