//! `Entries`: the committed entries that a state machine is given, and how it answers them.
//!
//! The reference's `Iterator`; completions are run by the lane, a user cannot forget one.

use std::any::Any;
use std::mem;

use bytes::Bytes;
use jraft_spi::{LogEntry, LogId, LogIndex};

use super::time::{ApplyContext, GroupTime};
use crate::closure::AcceptedTask;

/// What belongs to one entry while it is applied.
#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) task: Option<AcceptedTask>,
    pub(crate) reply: Option<Box<dyn Any + Send>>,
}

/// One batch, in log order: an iterator over user data only. It ends early if the node shuts down and its time is over.
pub struct Entries<'a> {
    entries: &'a [LogEntry],
    slots: &'a mut [Slot],
    last_yielded: Option<LogId>,
    committed: &'a mut dyn FnMut(LogIndex),
    deadline_passed: &'a dyn Fn() -> bool,
    /// The commands within the entries, if those are envelopes.
    commands: Option<Commands<'a>>,
}

/// What a routed group shows its state machine of some entries.
#[derive(Clone, Copy)]
pub(crate) struct Commands<'a> {
    /// Where the command begins in each entry, and whether somebody besides a task of this node wants the reply.
    pub(crate) starts: &'a [(usize, bool)],
    pub(crate) time: GroupTime,
    pub(crate) version: u32,
}

impl<'a> Entries<'a> {
    pub(crate) fn new(
        entries: &'a [LogEntry],
        slots: &'a mut [Slot],
        committed: &'a mut dyn FnMut(LogIndex),
        deadline_passed: &'a dyn Fn() -> bool,
    ) -> Self {
        Self { entries, slots, last_yielded: None, committed, deadline_passed, commands: None }
    }

    /// Publishes the entries handed out so far as applied, in the middle of a long batch: `Node::status` shows them. They
    /// cannot be rolled back any more. What waits on the lane, closures and reads, still comes after the batch.
    pub fn commit(&mut self) {
        if let Some(id) = self.last_yielded {
            (self.committed)(id.index);
        }
    }

    pub(crate) const fn last_yielded(&self) -> Option<LogId> {
        self.last_yielded
    }

    /// What is still to come; nothing if there is no time for it.
    pub(crate) fn remaining(&self) -> &'a [LogEntry] {
        if (self.deadline_passed)() { &[] } else { self.entries }
    }

    /// The commands in the next entries, for the state machine within a routed group.
    pub(crate) fn unwrapped<'b>(&'b mut self, commands: Commands<'b>) -> Entries<'b> {
        let count = commands.starts.len();
        Entries {
            entries: &self.entries[..count],
            slots: &mut self.slots[..count],
            last_yielded: None,
            committed: &mut *self.committed,
            deadline_passed: self.deadline_passed,
            commands: Some(commands),
        }
    }

    /// The next slot. What is done with an entry is to be said with [`Self::skip`].
    pub(crate) fn slots(&mut self) -> &mut [Slot] {
        self.slots
    }

    /// So many entries are handed out.
    pub(crate) fn skip(&mut self, count: usize) {
        let (done, rest) = self.entries.split_at(count);
        self.entries = rest;
        self.slots = &mut mem::take(&mut self.slots)[count..];
        self.last_yielded = done.last().map(|entry| entry.id).or(self.last_yielded);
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
            let now = ApplyContext::new(entry.id, GroupTime(0), 1);
            return Some(Entry { entry, slot, command: None, now, reply_needed: false });
        };
        let ((start, reply_needed), starts) = commands.starts.split_first()?;
        commands.starts = starts;
        let command = Some(entry.data.slice(*start..));
        let now = ApplyContext::new(entry.id, commands.time, commands.version);
        Some(Entry { entry, slot, command, now, reply_needed: *reply_needed })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.entries.len(), Some(self.entries.len()))
    }
}

impl ExactSizeIterator for Entries<'_> {}

/// One committed entry.
pub struct Entry<'a> {
    entry: &'a LogEntry,
    slot: &'a mut Slot,
    /// The part of the payload that is for the state machine, if it is not all of it.
    command: Option<Bytes>,
    now: ApplyContext,
    reply_needed: bool,
}

impl Entry<'_> {
    /// Where it stands in the log.
    pub const fn id(&self) -> LogId {
        self.entry.id
    }

    /// The payload.
    pub fn data(&self) -> &Bytes {
        self.command.as_ref().unwrap_or(&self.entry.data)
    }

    /// The time of the group at this entry, the same on every member. Zero unless the group was started with
    /// [`start_forwarding`](crate::RaftGroupBuilder::start_forwarding).
    pub const fn time(&self) -> GroupTime {
        self.now.time
    }

    /// Its place in the log, and [`Self::time`].
    pub const fn apply_context(&self) -> ApplyContext {
        self.now
    }

    /// Whether it was proposed through this node since it started, and somebody may wait for a reply.
    pub const fn is_local(&self) -> bool {
        self.slot.task.is_some()
    }

    /// Whether a reply reaches anybody.
    pub(crate) fn needs_reply(&self) -> bool {
        self.reply_needed || self.slot.task.as_ref().is_some_and(|task| task.done.is_some())
    }

    /// What `Task::context` gave, on the node that proposed the entry.
    pub fn context<T: 'static>(&self) -> Option<&T> {
        self.slot.task.as_ref()?.context.as_ref()?.downcast_ref()
    }

    /// Sends a reply to the caller that proposed the entry, if it was proposed on this node. Members of a routed group reply with [`Bytes`],
    /// and it reaches the caller on any member.
    pub fn reply<T: Send + 'static>(self, value: T) {
        if self.needs_reply() {
            self.slot.reply = Some(Box::new(value));
        }
    }
}
