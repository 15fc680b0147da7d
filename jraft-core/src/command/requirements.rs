//! The conditions under which a command may be appended.

/// What the leader checks before it appends a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Requirements {
    /// The application version that all members must run.
    pub(crate) version: u32,
    /// Whether the disks of the databases must have free space.
    pub(crate) space: bool,
}

impl Requirements {
    pub(crate) const fn version(version: u32) -> Self {
        Self { version, space: false }
    }
}

/// Determines the requirements of commands of type `C`.
///
/// This trait is not exported, so only this crate can implement `Application`, which extends it.
pub trait CommandRequirements<C> {
    /// Returns what the leader must check before it appends `command`.
    fn requirements(command: &C) -> Requirements;
}
