//! The limits on what a client can send. The README of this package lists them for users.

/// The maximum length of a key.
pub const MAX_KEY_BYTES: usize = 64_000;
/// The maximum length of a value, and of any other argument.
pub const MAX_VALUE_BYTES: usize = 4 << 20;
/// The maximum total length of the arguments of a command, and of the reply to `MGET` or `KEYS`.
pub const MAX_MESSAGE_BYTES: usize = 8 << 20;
/// The maximum total length of the values whose keys one `EXISTS` checks.
pub const MAX_EXISTS_BYTES: usize = 64 << 20;
/// The maximum number of arguments of a command, including its name.
pub const MAX_ARGUMENTS: usize = 65_536;
/// The maximum length of an inline command.
pub const MAX_INLINE_BYTES: usize = 16 << 10;
/// The maximum length of a pattern. Matching takes time proportional to it.
pub const MAX_PATTERN_BYTES: usize = 1024;
