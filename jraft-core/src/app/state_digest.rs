//! The digest of an `App`'s state, for a hash check.

use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;

use super::App;
use super::codec::{CapturedState, decode_state};
use crate::state_machine::{ApplyError, CheckDepth, Shapes, SnapshotWriter};

/// A small collection can have the same order by chance, so a small state is decoded this often.
const MAX_ROUND_TRIPS: usize = 16;
/// Only as many further round trips are made as fit into this size.
const ROUND_TRIP_BYTES: usize = 16 << 20;

const UNSTABLE_DIGEST: &str = "the state has another digest after a snapshot. It may serialize a \
    hash map or a hash set as a list, or change when it is decoded";

pub(super) struct StateDigest<A> {
    digest: u64,
    shapes: Shapes,
    /// The encoded state, in a thorough check.
    captured: Option<CapturedState<A>>,
}

impl<A: App> StateDigest<A> {
    pub(super) fn of(app: &A, depth: CheckDepth) -> Result<Self, ApplyError> {
        let mut shapes = Shapes::default();
        let digest = shapes.digest(app)?;
        let captured =
            (depth == CheckDepth::Thorough).then(|| CapturedState::new(app)).transpose()?;
        Ok(Self { digest, shapes, captured })
    }

    /// Writes the digest. In a thorough check, fails if the same state can have another one, as
    /// the members would then differ although none has diverged.
    pub(super) fn write(self, writer: &mut SnapshotWriter<'_>) -> Result<(), ApplyError> {
        if let Some(captured) = self.captured {
            let encoded = captured.into_bytes(PROTOCOL_VERSION)?;
            for _ in 0..(ROUND_TRIP_BYTES / encoded.len()).clamp(1, MAX_ROUND_TRIPS) {
                if Shapes::default().digest(&decode_state::<A>(&encoded)?)? != self.digest {
                    return Err(ApplyError::new(UNSTABLE_DIGEST));
                }
            }
        }
        writer.shapes = self.shapes;
        Ok(writer.write("digest", &self.digest.to_be_bytes())?)
    }
}
