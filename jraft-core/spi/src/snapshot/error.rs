//! The error for an invalid snapshot.

/// The reason why a snapshot is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidSnapshot {
    /// The snapshot table, which lists the snapshot's metadata and files, is not a valid protobuf
    /// message, or one of its fields is missing or invalid.
    #[error("{0}")]
    Malformed(String),
    /// Either the snapshot's configuration or the ID of its last included entry is invalid.
    #[error("{0}")]
    Meta(String),
    /// A file name is not allowed.
    #[error("file name {name:?}: {reason}")]
    FileName {
        /// The name, truncated to 80 characters.
        name: String,
        /// The rule that it violates.
        reason: &'static str,
    },
    /// The snapshot has too many files. Holds the limit.
    #[error("more than {0} files")]
    TooManyFiles(usize),
}
