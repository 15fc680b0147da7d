//! The reasons why a call of the state machine does not return.

/// What keeps a node from applying entries. `Display` prints the message for the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Blocker {
    /// The named method of a `StateMachine`.
    #[error(
        "state machine call is blocking all applies, and deadlocks if it waits for a command of \
         its own group"
    )]
    Callback(&'static str),
    /// `apply`, for the named command.
    #[error("a command is still running, and blocks all other commands")]
    Command(String),
    /// The named read of an `App`, which has locked the state.
    #[error("a read is still running, and blocks all commands")]
    Read(String),
    /// The named method of an `App` or a `StoredApp`.
    #[error("a method of the application is still running, and blocks all commands")]
    Method(&'static str),
    /// An `App` or a `StoredApp` captures or loads a snapshot.
    #[error("a snapshot is still being saved or loaded, and blocks all commands")]
    Snapshot,
    /// The database waits for disk space.
    #[error("the disk of the database is full, and commands wait until it has more space")]
    FullDisk,
    /// The database waits for another resource.
    #[error("the database is locked or lacks file descriptors, and commands wait until that ends")]
    BusyDatabase,
    /// The database is working, and the writes of the log have stalled too.
    #[error("the disk is slow, and commands wait until the database has stored earlier writes")]
    SlowDisk,
    /// The database is working.
    #[error(
        "the database is still storing writes, and commands wait for it: a command has changed \
         many rows, or the disk of the database is slow"
    )]
    Writes,
}

impl Blocker {
    /// Returns the key and the value of the log field that names the blocking code, if any does.
    pub fn field(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::Callback(name) | Self::Method(name) => Some(("method", name)),
            Self::Command(name) | Self::Read(name) => Some(("name", name)),
            _ => None,
        }
    }

    /// Returns a noun phrase that completes "is blocked in".
    pub fn activity(&self) -> String {
        match self {
            Self::Callback(name) | Self::Method(name) => (*name).to_owned(),
            Self::Command(name) => format!("the command `{name}`"),
            Self::Read(name) => format!("the read `{name}`"),
            Self::Snapshot => "a snapshot".to_owned(),
            Self::FullDisk => "a wait for disk space".to_owned(),
            Self::BusyDatabase => "a wait for its busy database".to_owned(),
            Self::SlowDisk => "a write to its slow disk".to_owned(),
            Self::Writes => "a write to its database".to_owned(),
        }
    }
}
