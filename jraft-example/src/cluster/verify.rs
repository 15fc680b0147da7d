//! Whether a group has kept its promises: nothing acknowledged is missing, nothing was applied twice.

use serde::Serialize;

use crate::client::CounterClient;
use crate::counter::NotAcked;
use crate::load::InDoubt;

/// Two sums, which must be equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// All that was acknowledged.
    pub acked: i64,
    /// By how much the counter has grown.
    pub growth: i64,
}

impl Verdict {
    /// Whether every promise was kept.
    pub const fn is_consistent(&self) -> bool {
        self.acked == self.growth
    }
}

/// Repeats the additions in doubt, so that they count, and count once; then compares. `before` is the counter from before the workload, which
/// must have been the only one; `acked` is the sum that was acknowledged to it.
///
/// # Errors
/// An addition is still in doubt, or the counter cannot be read.
pub async fn verify(
    client: &mut CounterClient,
    before: i64,
    mut acked: i64,
    unresolved: &[InDoubt],
) -> Result<Verdict, NotAcked> {
    for doubt in unresolved {
        client.add_once(doubt.id, doubt.delta).await?;
        acked += doubt.delta;
    }
    Ok(Verdict { acked, growth: client.get().await? - before })
}
