//! Error codes and statuses. Corresponds to SOFAJRaft's `RaftError` and `Status`.

use std::fmt;

/// Defines [`RaftError`] from a list of names and wire values.
macro_rules! raft_errors {
    ($($(#[doc = $doc:literal])+ $name:ident = $number:literal,)+) => {
        /// An error code. The names and numbers are SOFAJRaft's.
        #[allow(clippy::upper_case_acronyms, reason = "the names are SOFAJRaft's")]
        #[non_exhaustive]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum RaftError { $($(#[doc = $doc])+ $name,)+ }

        impl RaftError {
            /// All codes, in ascending numeric order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// Returns the wire value.
            pub const fn number(self) -> i32 {
                match self { $(Self::$name => $number,)+ }
            }

            /// Returns the name, for example `EBUSY`.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)+ }
            }

            /// Returns the code for a wire value, or [`Self::UNKNOWN`] if there is none.
            pub const fn from_number(number: i32) -> Self {
                match number { $($number => Self::$name,)+ _ => Self::UNKNOWN }
            }
        }
    };
}

raft_errors! {
    /// Unspecified error.
    UNKNOWN = -1,
    /// No error.
    SUCCESS = 0,
    /// Invalid request.
    EREQUEST = 1000,
    /// A task was stopped.
    ESTOP = 1001,
    /// Try again later.
    EAGAIN = 1002,
    /// The operation was interrupted, or was superseded by a retry of the same request.
    EINTR = 1003,
    /// Internal error. Clients also report transport failures with this code.
    EINTERNAL = 1004,
    /// Cancelled.
    ECANCELED = 1005,
    /// The host is down.
    EHOSTDOWN = 1006,
    /// Shut down.
    ESHUTDOWN = 1007,
    /// Not permitted in the current state, for example because this node is not the leader.
    EPERM = 1008,
    /// A queue is full, or a conflicting operation is in progress.
    EBUSY = 1009,
    /// Timed out.
    ETIMEDOUT = 1010,
    /// Stale data.
    ESTALE = 1011,
    /// Not found.
    ENOENT = 1012,
    /// Already exists.
    EEXISTS = 1013,
    /// I/O error.
    EIO = 1014,
    /// Invalid value.
    EINVAL = 1015,
    /// Access denied.
    EACCES = 1016,
    /// The disk of a database is almost full. Not in SOFAJRaft, and never sent to it.
    ENOSPC = 1100,
    /// The request needs a newer version of the application than a member runs. It can succeed
    /// after the upgrade. Not in SOFAJRaft, and never sent to it.
    EVERSION = 1101,
    /// A Raft timeout expired: election, step-down or TimeoutNow.
    ERAFTTIMEDOUT = 10001,
    /// The application's state machine failed.
    ESTATEMACHINE = 10002,
    /// A new peer did not catch up.
    ECATCHUP = 10003,
    /// The leader removed itself from the configuration.
    ELEADERREMOVED = 10004,
    /// The configuration was reset.
    ESETPEER = 10005,
    /// The node is shutting down.
    ENODESHUTDOWN = 10006,
    /// A request had a higher term.
    EHIGHERTERMREQUEST = 10007,
    /// A response or a vote request had a higher term.
    EHIGHERTERMRESPONSE = 10008,
    /// The node is in the error state.
    EBADNODE = 10009,
    /// The node stepped down to vote for a candidate.
    EVOTEFORCANDIDATE = 10010,
    /// The node discovered a new leader.
    ENEWLEADER = 10011,
    /// Two leaders exist in the same term.
    ELEADERCONFLICT = 10012,
    /// Leadership is being transferred.
    ETRANSFERLEADERSHIP = 10013,
    /// The entry at the requested index was compacted.
    ELOGDELETED = 10014,
    /// The log has no entry with an application command at or after the requested index.
    ENOMOREUSERLOG = 10015,
}

impl fmt::Display for RaftError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The result of an operation: a numeric code and a message.
///
/// Codes that [`RaftError`] does not define are preserved. `Debug` prints the same as `Display`, so
/// that a status returned from `main` is readable.
///
/// # Examples
///
/// ```
/// use jraft_spi::{RaftError, Status};
///
/// let status = Status::new(RaftError::EBUSY, "apply queue is full");
/// assert!(status.is(RaftError::EBUSY));
/// assert_eq!(status.to_string(), "apply queue is full (EBUSY)");
/// ```
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Status {
    code: i32,
    message: String,
}

impl Status {
    /// Returns the success status: code 0 and an empty message.
    pub const fn ok() -> Self {
        Self { code: 0, message: String::new() }
    }

    /// Creates a status with a known code.
    pub fn new(error: RaftError, message: impl Into<String>) -> Self {
        Self { code: error.number(), message: message.into() }
    }

    /// Creates a status from a wire value, which need not be a known code.
    pub fn from_wire(code: i32, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Returns whether the code is 0.
    pub const fn is_ok(&self) -> bool {
        self.code == 0
    }

    /// Returns the code, or [`RaftError::UNKNOWN`] if it is not a known one.
    pub const fn error(&self) -> RaftError {
        RaftError::from_number(self.code)
    }

    /// Returns the code's wire value.
    pub const fn code(&self) -> i32 {
        self.code
    }

    /// Returns the message.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether the code is `error`.
    pub fn is(&self, error: RaftError) -> bool {
        self.code == error.number()
    }
}

/// Formats the message followed by the code: `apply queue is full (EBUSY)`.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_ok() {
            return f.write_str("OK");
        }
        match self.error() {
            RaftError::UNKNOWN => write!(f, "{} (error {})", self.message, self.code),
            error => write!(f, "{} ({error})", self.message),
        }
    }
}

impl fmt::Debug for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Status {}

#[cfg(test)]
mod tests {
    use super::*;

    // SOFAJRaft: RpcResponseFactoryTest
    #[test]
    fn status_displays_message_then_code() {
        let busy = Status::new(RaftError::EBUSY, "apply queue is full");
        assert_eq!(busy.to_string(), "apply queue is full (EBUSY)");
        assert_eq!(format!("{busy:?}"), busy.to_string(), "Debug must match Display");
        assert_eq!(Status::ok().to_string(), "OK");
        assert_eq!(Status::from_wire(4711, "x").to_string(), "x (error 4711)");
    }
}
