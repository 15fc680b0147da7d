//! The owner of a session or request ID. Only its commands get the stored replies.
//!
//! The test `stored_reply_belongs_to_one_sender_and_one_command` checks this.

use bytes::Buf;
use jraft_spi::identity::Identity;
use jraft_spi::snapshot::sha256;

/// A hash of the names in the certificate of a remote client. The log and snapshots store it, so
/// the function must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner(pub(crate) u64);

impl Owner {
    /// The owner for callers on members, and for clients without TLS.
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn of(sender: Option<&Identity>) -> Self {
        let Some(identity) = sender else { return Self::NONE };
        // A renewed certificate may list the names in another order.
        let mut names: Vec<_> = identity.names.iter().collect();
        names.sort_unstable();
        let mut bytes = Vec::new();
        for name in names {
            bytes.extend_from_slice(&(name.len() as u32).to_be_bytes());
            bytes.extend_from_slice(name.as_bytes());
        }
        Self((secure_hash(&bytes) as u64).max(1))
    }

    /// Returns a fingerprint of a command that no other owner can produce. A checksum would not do,
    /// because it is easy to find a command with a given checksum.
    pub(crate) fn bind(self, fingerprint: u64) -> u64 {
        if self == Self::NONE {
            return fingerprint;
        }
        secure_hash([self.0, fingerprint].map(u64::to_be_bytes).as_flattened()) as u64
    }
}

/// Returns the first half of the SHA-256 of `bytes`.
pub(crate) fn secure_hash(bytes: &[u8]) -> u128 {
    sha256(|hasher| hasher.write_all(bytes)).expect("hashing cannot fail").get_u128()
}
