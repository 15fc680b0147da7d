//! The limits on what a client can send. The README of this package lists them for users.

use std::time::Duration;

/// The maximum length of a key, and of the name of a field.
pub const MAX_KEY_BYTES: usize = 64_000;
/// The maximum length of a value, and of any other argument.
pub const MAX_VALUE_BYTES: usize = 4 << 20;
/// The maximum total length of the arguments of a command, and of a reply. It also limits the
/// commands of a transaction or script.
pub const MAX_MESSAGE_BYTES: usize = 8 << 20;
/// How much a read, a transaction or a script may read and write, including an overhead per row.
pub const MAX_WORK_BYTES: usize = 32 << 20;
/// How much a transaction or a script may write, including keys and an overhead per row.
///
/// A log entry holds 32 MiB. The rest is for the reply, for the earlier commands of the batch, and
/// for the deletion of expired keys.
pub const MAX_WRITTEN_BYTES: usize = 16 << 20;
/// The maximum number of arguments of a command, including its name.
pub const MAX_ARGUMENTS: usize = 65_536;
/// The maximum length of an inline command.
pub const MAX_INLINE_BYTES: usize = 16 << 10;
/// The maximum length of a pattern. Matching takes time proportional to it.
pub const MAX_PATTERN_BYTES: usize = 1024;
/// The maximum length of a script.
pub const MAX_SCRIPT_BYTES: usize = 256 << 10;
/// The maximum total size of the scripts that a machine caches, and of those that are stored.
pub const MAX_SCRIPT_CACHE_BYTES: usize = 32 << 20;
/// The memory of the Lua interpreter.
pub const MAX_SCRIPT_MEMORY_BYTES: usize = 32 << 20;
/// How long a script may run, or all scripts of a transaction.
pub const MAX_SCRIPT_TIME: Duration = Duration::from_secs(1);
/// How long `WATCH` of a key that does not exist lasts, in milliseconds.
pub const MAX_WATCH_MS: u64 = 600_000;
