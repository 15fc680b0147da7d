//! The limits on nesting. Serde recurses, and a stack overflow would abort the process.

/// The maximum depth of the lists and maps in a command, a query or a reply. These are encoded and
/// decoded on the caller's thread, which may have only 2 MiB of stack. `serde_json` has the same
/// limit.
pub(crate) const MAX_DEPTH: u16 = 128;

/// The maximum depth of the lists, maps and structs in a state. It is that of rmp-serde, so every
/// build reads such a state. The library's threads have enough stack for it in a debug build, which
/// the test `state_at_the_depth_limit_loads_and_a_deeper_one_is_reported` checks.
pub(crate) const MAX_STATE_DEPTH: u16 = 1023;

/// Options, newtypes and enum variants recurse too, even without a list or a map. They have a limit
/// of their own, which is this multiple of the other one.
const STEPS_PER_LEVEL: u16 = 8;

/// Returns how many values of any kind may enclose each other, if `max_depth` lists may.
pub(super) const fn max_steps(max_depth: u16) -> u16 {
    max_depth * STEPS_PER_LEVEL
}

/// The error for a value that exceeds a limit, which it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TooDeep {
    #[error("lists, maps and structs are nested more than {0} levels deep")]
    Levels(u16),
    #[error("values are nested more than {0} levels deep, including options, newtypes and enums")]
    Steps(u16),
}
