//! The transport-level status of a response (`ResponseStatus` in Bolt, SOFAJRaft's RPC protocol).

use std::fmt;

/// The transport-level status of a response.
///
/// Only a response with [`SUCCESS`](Self::SUCCESS) carries a message. A Raft error is sent as an
/// `ErrorResponse` message with the status `SUCCESS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseStatus(u16);

/// The status codes that Bolt defines.
const STATUS_NAMES: [(u16, &str); 13] = [
    (0x00, "SUCCESS"),
    (0x01, "ERROR"),
    (0x02, "SERVER_EXCEPTION"),
    (0x03, "UNKNOWN"),
    (0x04, "SERVER_THREADPOOL_BUSY"),
    (0x05, "ERROR_COMM"),
    (0x06, "NO_PROCESSOR"),
    (0x07, "TIMEOUT"),
    (0x08, "CLIENT_SEND_ERROR"),
    (0x09, "CODEC_EXCEPTION"),
    (0x10, "CONNECTION_CLOSED"),
    (0x11, "SERVER_SERIAL_EXCEPTION"),
    (0x12, "SERVER_DESERIAL_EXCEPTION"),
];

impl ResponseStatus {
    /// The request was handled, and the frame's content is the response message.
    pub const SUCCESS: Self = Self(0x00);
    /// The processor (request handler) threw an exception, or none is registered for the request.
    pub const SERVER_EXCEPTION: Self = Self(0x02);
    /// No processor is registered for the request. A SOFAJRaft server reports this case as
    /// `SERVER_EXCEPTION` instead.
    pub const NO_PROCESSOR: Self = Self(0x06);
    /// The request's timeout has passed. Only the gRPC server sends this, to end the call.
    pub const TIMEOUT: Self = Self(0x07);
    /// The server could not deserialize the request.
    pub const SERVER_DESERIAL_EXCEPTION: Self = Self(0x12);

    /// Returns the status with this code, or `None` if Bolt does not define it.
    pub fn from_number(number: u16) -> Option<Self> {
        STATUS_NAMES.iter().any(|(code, _)| *code == number).then_some(Self(number))
    }

    /// Returns the status code, as sent on the wire.
    pub const fn number(self) -> u16 {
        self.0
    }
}

impl fmt::Display for ResponseStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name =
            STATUS_NAMES.iter().find(|(number, _)| *number == self.0).map_or("", |(_, name)| name);
        f.write_str(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_defined_codes_have_status_and_name() {
        let statuses = (0..=u16::MAX).filter_map(ResponseStatus::from_number);
        let statuses: Vec<_> =
            statuses.map(|status| (status.number(), status.to_string())).collect();
        assert_eq!(statuses, STATUS_NAMES.map(|(number, name)| (number, name.to_owned())));
        assert_eq!(
            ResponseStatus::SERVER_DESERIAL_EXCEPTION.to_string(),
            "SERVER_DESERIAL_EXCEPTION"
        );
    }
}
