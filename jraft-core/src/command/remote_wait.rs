//! How long a remote client waits for a member.

use std::time::Duration;

use jraft_spi::env::MonoTime;

/// The time limits for the commands in one request of a remote client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteWait {
    /// When the member stops retrying. The client then retries by itself.
    pub(crate) retry_until: MonoTime,
    /// How long a command may wait for earlier ones while the group is overloaded.
    pub(crate) max_queue_time: Duration,
}
