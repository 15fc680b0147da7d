//! Verifies that every acknowledged write was applied exactly once.

use serde::Serialize;

use crate::client::CounterClient;
use crate::counter::NotAcked;
use crate::load::UnresolvedWrite;

/// The expected and the actual growth of the counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// Sum of the acknowledged writes.
    pub acked: i64,
    /// Actual growth of the counter.
    pub growth: i64,
}

impl Verdict {
    /// Returns whether the growth equals the sum of the acknowledged writes.
    pub const fn is_consistent(&self) -> bool {
        self.acked == self.growth
    }
}

/// Retries the `unresolved` writes, whose outcome is unknown, and then reads the counter. A retry
/// reuses the write's request ID, so each write ends up applied exactly once.
///
/// `initial_value` is the counter's value before the workload, and `acked` is the sum of the
/// workload's acknowledged writes. No other client may have written to the counter in the meantime.
///
/// # Errors
/// Returns [`NotAcked`] if a retry or the read fails.
pub async fn verify(
    client: &mut CounterClient,
    initial_value: i64,
    mut acked: i64,
    unresolved: &[UnresolvedWrite],
) -> Result<Verdict, NotAcked> {
    for write in unresolved {
        client.add_once(write.id, write.delta).await?;
        acked += write.delta;
    }
    Ok(Verdict { acked, growth: client.get().await? - initial_value })
}
