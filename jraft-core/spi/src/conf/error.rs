//! The error for invalid configurations and membership changes.

use crate::entity::{ParseError, PeerId};

/// The reason why a configuration or a membership change is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigurationError {
    /// The configuration has no voters.
    #[error("a group needs at least one voter")]
    NoVoters,
    /// A voter is listed more than once.
    #[error("{0} is listed twice")]
    DuplicateVoter(PeerId),
    /// A peer is listed as both a voter and a learner.
    #[error("{0} cannot be a voter and a learner")]
    VoterIsLearner(PeerId),
    /// An address differs from that of a member only in case, or in the notation of IPv6. Members
    /// compare addresses as strings, so the two would count as different members.
    #[error("{given} is another spelling of the member {member}: use one spelling everywhere")]
    OtherSpelling {
        /// The string form of the address that was given.
        given: String,
        /// The member with the same address.
        member: PeerId,
    },
    /// The peer to add is already a voter.
    #[error("{0} already exists in current configuration")]
    AlreadyExists(PeerId),
    /// The peer to remove, replace or promote is not in the configuration.
    #[error("{0} not found in current configuration")]
    NotFound(PeerId),
    /// The voter to remove is a learner.
    #[error("{0} is a learner, not a voter: remove it as a learner (`remove-learner`)")]
    NotVoter(PeerId),
    /// The membership change was to be made only if the current configuration is `expected`, but it
    /// is `actual`.
    #[error("the configuration is {actual}, not {expected}")]
    Mismatch {
        /// The string form of the required configuration.
        expected: String,
        /// The string form of the current configuration.
        actual: String,
    },
    /// A new member's port is not between 1 and 65535.
    #[error(transparent)]
    InvalidPort(ParseError),
}
