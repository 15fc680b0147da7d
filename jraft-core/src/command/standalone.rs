//! Entry points for the simulator. They run a [`ForwardingStateMachine`] without a node.

use bytes::Bytes;
use jraft_spi::{LogEntry, LogIndex};

use super::hash_check::local_hashes::compute_hash;
use super::result::take_reply;
use crate::command::hash_check::result::StateHash;
use crate::state_machine::{
    ApplyContext, ApplyError, CheckDepth, CommandInfo, Commands, Entries, ForwardingStateMachine,
    Slot, StateMachine,
};

/// Applies a batch with one command, and returns the reply.
///
/// # Errors
/// Returns an [`ApplyError`] if the state machine fails or its reply is not [`Bytes`].
pub fn apply_standalone(
    machine: &mut dyn ForwardingStateMachine,
    context: ApplyContext,
    command: Bytes,
) -> Result<Bytes, ApplyError> {
    let entry = [LogEntry::data(context.id, command)];
    // The slot receives the state machine's reply.
    let mut slots = [Slot::default()];
    // In a log, a command follows an envelope, which is the forwarding layer's header. This command
    // has none, so it starts at offset 0.
    let infos = [CommandInfo { start: 0, can_be_retried: true, is_local: false }];
    let commands = Commands { infos: &infos, time: context.time, version: context.version };
    let mut on_commit = |_: LogIndex| {};
    let is_past_shutdown_deadline = || false;
    let mut entries = Entries::new(&entry, &mut slots, &mut on_commit, &is_past_shutdown_deadline);

    machine.on_apply(&mut entries.without_envelopes(commands))?;
    Ok(take_reply(&mut slots[0])?)
}

/// Returns the hash of the state, or `None` if the state machine does not support snapshots.
pub fn state_hash(machine: &mut dyn StateMachine) -> Option<StateHash> {
    let save = machine.on_snapshot_save()?;
    // The state consists of the application's files only: there is no metadata from the forwarding
    // layer.
    Some(compute_hash(save, CheckDepth::Thorough, /* app_version */ 1, /* metadata */ &[]).0)
}
