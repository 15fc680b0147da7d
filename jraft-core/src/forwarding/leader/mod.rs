//! The leader's side of forwarding: it validates commands, and turns them into log entries.

mod fences;
pub(super) mod processor;
pub(super) mod unbatched;

#[cfg(test)]
#[cfg(feature = "app")]
pub(super) use self::fences::Fences;
