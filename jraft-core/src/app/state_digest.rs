//! The digest of an `App`'s state, for a hash check.

use super::App;
use super::codec::{decode_state, encode_state};
use crate::state_machine::{ApplyError, CheckDepth, Shapes, SnapshotWriter};

/// A small collection can have the same order by chance, so a small state is decoded this often.
const MAX_ROUND_TRIPS: usize = 16;
/// Only as many further round trips are made as fit into this size.
const ROUND_TRIP_BYTES: usize = 16 << 20;

const UNSTABLE_DIGEST: &str = "the state has another digest after a snapshot. It may serialize a \
    hash map or a hash set as a list, or change when it is decoded";

pub(super) struct StateDigest {
    digest: u64,
    shapes: Shapes,
    /// The encoded state, in a thorough check.
    encoded: Option<Vec<u8>>,
}

impl StateDigest {
    pub(super) fn of<A: App>(app: &A, depth: CheckDepth) -> Result<Self, ApplyError> {
        let mut shapes = Shapes::default();
        let digest = shapes.digest(app)?;
        let encoded = (depth == CheckDepth::Thorough).then(|| encode_state(app)).transpose()?;
        Ok(Self { digest, shapes, encoded })
    }

    /// Writes the digest. In a thorough check, fails if the same state can have another one, as
    /// the members would then differ although none has diverged.
    pub(super) fn write<A: App>(self, writer: &mut SnapshotWriter<'_>) -> Result<(), ApplyError> {
        if let Some(encoded) = &self.encoded {
            for _ in 0..(ROUND_TRIP_BYTES / encoded.len()).clamp(1, MAX_ROUND_TRIPS) {
                if Shapes::default().digest(&decode_state::<A>(encoded)?)? != self.digest {
                    return Err(ApplyError::new(UNSTABLE_DIGEST));
                }
            }
        }
        writer.shapes = self.shapes;
        Ok(writer.write("digest", &self.digest.to_be_bytes())?)
    }
}
