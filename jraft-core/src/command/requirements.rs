//! The conditions under which a command may be appended.

/// The protocol version that adds *marks*, with which the codec tells `Some(None)` from `None`.
pub(crate) const MARKS_SINCE: u32 = 3;

/// Whether a command depends on [`MARKS_SINCE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkUse {
    Never,
    /// The type of the reply has values that need marks. The command waits if the version is about
    /// to be recorded, and is otherwise appended without it.
    MaybeInReply,
    InCommand,
}

/// What the leader checks before it appends a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirements {
    /// The application version that all members must run.
    pub(crate) version: u32,
    /// Whether the disks of the databases must have free space.
    pub(crate) space: bool,
    pub(crate) marks: MarkUse,
}

impl Requirements {
    pub(crate) const fn version(version: u32) -> Self {
        Self { version, space: false, marks: MarkUse::Never }
    }
}

/// Determines the requirements of commands of type `C`.
///
/// This trait is not exported, so only this crate can implement `Application`, which extends it.
pub trait CommandRequirements<C> {
    /// Returns what the leader must check before it appends `command`, apart from what depends on
    /// its encoding.
    fn requirements(command: &C) -> Requirements;
}
