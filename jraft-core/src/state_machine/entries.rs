//! The batch of committed entries that is passed to a state machine.
//!
//! Corresponds to SOFAJRaft's `Iterator`, except that the library runs the completion callbacks. A
//! state machine therefore cannot forget to run one.

use std::any::Any;
use std::mem;

use bytes::Bytes;
use jraft_consensus::completion::AcceptedTask;
use jraft_spi::{LogEntry, LogId, LogIndex};

use super::error::ApplyError;
use super::time::{ApplyContext, GroupTime};

/// The per-entry state while a batch is applied: the proposal (`task`), if the entry was proposed
/// on this node, and the state machine's reply.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) task: Option<AcceptedTask>,
    pub(crate) reply: Option<Box<dyn Any + Send>>,
    /// The reply of an `App`, which needs no `Box`.
    pub(crate) encoded_reply: Option<Bytes>,
    /// The digest of that reply. Every member computes it, even if it needs no reply.
    pub(crate) reply_digest: u64,
}

/// An iterator over a batch of committed commands, in log order.
///
/// Internal entries, such as configuration changes, are not included. The iterator ends early if
/// the node is shutting down and its deadline for applying entries has passed.
#[doc(alias("Iterator", "IteratorImpl"))]
pub struct Entries<'a> {
    entries: &'a [LogEntry],
    slots: &'a mut [Slot],
    last_yielded: Option<LogId>,
    /// Called by [`Self::commit`] with the index of the last entry yielded.
    on_commit: &'a mut dyn FnMut(LogIndex),
    is_past_shutdown_deadline: &'a dyn Fn() -> bool,
    /// Where each command starts in its entry. Set only in a forwarding group, which is a group
    /// that accepts proposals on any member. In such a group, each command is preceded by a header
    /// called the envelope.
    commands: Option<Commands<'a>>,
}

impl std::fmt::Debug for Entries<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entries").field("last_yielded", &self.last_yielded).finish_non_exhaustive()
    }
}

/// Describes a run of consecutive commands in a forwarding group. All of them have the same
/// group time and application version.
#[derive(Clone, Copy)]
pub(crate) struct Commands<'a> {
    pub(crate) infos: &'a [CommandInfo],
    pub(crate) time: GroupTime,
    pub(crate) version: u32,
}

/// Describes one command in a forwarding group.
#[derive(Clone, Copy, Default)]
pub(crate) struct CommandInfo {
    /// The offset of the command in the payload.
    pub(crate) start: usize,
    /// Whether it has a request ID or a session, so that a deduplication table needs the reply.
    pub(crate) can_be_retried: bool,
    /// Whether the command was proposed on this member since it started.
    pub(crate) is_local: bool,
}

impl<'a> Entries<'a> {
    pub(crate) fn new(
        entries: &'a [LogEntry],
        slots: &'a mut [Slot],
        on_commit: &'a mut dyn FnMut(LogIndex),
        is_past_shutdown_deadline: &'a dyn Fn() -> bool,
    ) -> Self {
        Self {
            entries,
            slots,
            last_yielded: None,
            on_commit,
            is_past_shutdown_deadline,
            commands: None,
        }
    }

    /// Marks the entries yielded so far as applied, so that [`Node::status`](crate::Node::status)
    /// shows progress during a long batch. Named as in SOFAJRaft; the commit index is unaffected.
    ///
    /// These entries can no longer be [rolled back](crate::ApplyError::roll_back). Completion
    /// callbacks and waiting reads still run after the whole batch.
    pub fn commit(&mut self) {
        if let Some(id) = self.last_yielded {
            (self.on_commit)(id.index);
        }
    }

    pub(crate) const fn last_yielded(&self) -> Option<LogId> {
        self.last_yielded
    }

    /// Returns the entries not yet yielded, or none if the shutdown deadline has passed.
    pub(crate) fn remaining(&self) -> &'a [LogEntry] {
        if (self.is_past_shutdown_deadline)() { &[] } else { self.entries }
    }

    /// Fails if the state machine returned without consuming all available entries.
    pub(crate) fn check_consumed(&self) -> Result<(), ApplyError> {
        if !self.entries.is_empty() && !(self.is_past_shutdown_deadline)() {
            let message = format!("on_apply returned with {} entries left", self.entries.len());
            return Err(ApplyError::new(message).roll_back(0));
        }
        Ok(())
    }

    /// Returns an iterator over the next commands, without their envelopes. Does not advance
    /// `self`.
    pub(crate) fn without_envelopes<'b>(&'b mut self, commands: Commands<'b>) -> Entries<'b> {
        let count = commands.infos.len();
        let is_past_deadline = self.is_past_shutdown_deadline;
        let entries = &self.entries[..count];
        let slots = &mut self.slots[..count];
        let batch = Entries::new(entries, slots, &mut *self.on_commit, is_past_deadline);
        Entries { commands: Some(commands), ..batch }
    }

    /// Returns the slots of the remaining entries. A caller that handles entries through their
    /// slots must then call [`Self::skip_applied`] to advance past them.
    pub(crate) fn slots(&mut self) -> &mut [Slot] {
        self.slots
    }

    /// Advances past `count` entries that have been applied.
    pub(crate) fn skip_applied(&mut self, count: usize) {
        let (skipped, rest) = self.entries.split_at(count);
        self.entries = rest;
        self.slots = &mut mem::take(&mut self.slots)[count..];
        self.last_yielded = skipped.last().map(|entry| entry.id).or(self.last_yielded);
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        let (entry, rest) = self.remaining().split_first()?;
        let (slot, slots) = mem::take(&mut self.slots).split_first_mut()?;
        self.entries = rest;
        self.slots = slots;
        self.last_yielded = Some(entry.id);

        let Some(commands) = &mut self.commands else {
            // Outside a forwarding group, the group time is always 0 and the application version 1.
            let apply_context = ApplyContext::new(entry.id, GroupTime(0), 1);
            let info = CommandInfo { is_local: slot.task.is_some(), ..CommandInfo::default() };
            return Some(Entry { entry, slot, command: None, apply_context, info });
        };
        let (&info, infos) = commands.infos.split_first()?;
        commands.infos = infos;
        let command = Some(entry.data.slice(info.start..));
        let apply_context = ApplyContext::new(entry.id, commands.time, commands.version);
        Some(Entry { entry, slot, command, apply_context, info })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.entries.len(), Some(self.entries.len()))
    }
}

impl ExactSizeIterator for Entries<'_> {}

/// A committed command, yielded by [`Entries`].
pub struct Entry<'a> {
    entry: &'a LogEntry,
    slot: &'a mut Slot,
    /// The payload without its envelope, in a forwarding group.
    command: Option<Bytes>,
    apply_context: ApplyContext,
    info: CommandInfo,
}

impl std::fmt::Debug for Entry<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry").field("entry", &self.entry).finish_non_exhaustive()
    }
}

impl Entry<'_> {
    /// Returns the index and term of the entry.
    pub const fn id(&self) -> LogId {
        self.entry.id
    }

    /// Returns the command, as it was proposed.
    pub fn data(&self) -> &Bytes {
        self.command.as_ref().unwrap_or(&self.entry.data)
    }

    /// Returns the group time and the application version, which only a forwarding group has.
    pub(crate) const fn apply_context(&self) -> ApplyContext {
        self.apply_context
    }

    /// Returns `true` if the command was proposed on this node, which has not restarted since.
    pub const fn is_local(&self) -> bool {
        self.info.is_local
    }

    /// Returns `true` if the reply is needed: by a completion callback, by the member that
    /// forwarded the command, or by the deduplication table.
    pub(crate) fn needs_reply(&self) -> bool {
        let has_caller =
            self.slot.task.as_ref().map_or(self.info.is_local, |task| task.done.is_some());
        has_caller || self.info.can_be_retried
    }

    /// Sets the reply of a command in a forwarding group, without an allocation.
    pub(crate) fn set_encoded_reply(&mut self, reply: Bytes) {
        self.slot.encoded_reply = Some(reply);
    }

    pub(crate) const fn set_reply_digest(&mut self, digest: u64) {
        self.slot.reply_digest = digest;
    }

    /// Returns the value attached with [`Task::context`](crate::task::Task::context), if the entry
    /// was proposed on this node and the value is a `T`.
    pub fn context<T: 'static>(&self) -> Option<&T> {
        self.slot.task.as_ref()?.context.as_ref()?.downcast_ref()
    }

    /// Sets the reply that the proposer receives after the batch is applied.
    ///
    /// It can have any type, and is discarded unless the entry was proposed on this node.
    pub fn reply<T: Send + 'static>(self, value: T) {
        if self.needs_reply() {
            self.slot.reply = Some(Box::new(value));
        }
    }
}
