//! The leader's side of forwarding: it validates commands, and turns them into log entries.

pub(super) mod processor;
