//! `RequestId`: the name that a client gives to a request, so that it can repeat it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::fsm::GroupTime;

/// The name of a request: a UUID of version 7, which begins with the time at which it was made.
///
/// A client makes one for each request, and repeats the request with the same one. An HTTP service takes it from the header `Idempotency-Key`.
/// UUIDs of version 4 are refused: the group forgets old names in their own order, and those have none.
///
/// ```
/// let id: jraft_core::RequestId = "01939c3e-6b00-7abc-8def-0123456789ab".parse()?;
/// assert_eq!(id.to_string(), "01939c3e-6b00-7abc-8def-0123456789ab");
/// assert!("9b2f8f3e-0000-4000-8000-000000000000".parse::<jraft_core::RequestId>().is_err());
/// # Ok::<(), jraft_core::task::ParseRequestIdError>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RequestId(u128);

/// Why a text or a number is no [`RequestId`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseRequestIdError {
    /// It is no UUID at all.
    #[error("{text:?} is no UUID: {reason}")]
    InvalidUuid {
        /// What was given, or its beginning.
        text: String,
        /// Why.
        reason: String,
    },
    /// It is a UUID without a time in front.
    #[error(
        "{id} is a UUID of version {version}; a request needs one of version 7, which begins with the time"
    )]
    Version {
        /// The UUID.
        id: String,
        /// Its version.
        version: usize,
    },
}

impl RequestId {
    /// Made at this time by a maker with this random number, which counts its ids.
    pub(super) fn new(at: GroupTime, origin: u64, number: u16) -> Self {
        let mut random = [0; 10];
        random[..8].copy_from_slice(&origin.to_be_bytes());
        random[8..].copy_from_slice(&number.to_be_bytes());
        Self(uuid::Builder::from_unix_timestamp_millis(at.0, &random).into_uuid().as_u128())
    }

    /// When it was made, by the clock of its maker.
    pub fn created_at(self) -> GroupTime {
        GroupTime((self.0 >> 80) as u64)
    }

    /// How much later than another one it was made.
    pub(super) fn later_than(self, other: Self) -> Duration {
        self.created_at() - other.created_at()
    }

    pub(super) const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// As it stands in the log: it was checked before it got there.
    pub(super) const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }
}

impl TryFrom<u128> for RequestId {
    type Error = ParseRequestIdError;

    fn try_from(number: u128) -> Result<Self, ParseRequestIdError> {
        let id = Uuid::from_u128(number);
        match id.get_version_num() {
            7 => Ok(Self(number)),
            version => Err(ParseRequestIdError::Version { id: id.to_string(), version }),
        }
    }
}

impl From<RequestId> for u128 {
    fn from(id: RequestId) -> Self {
        id.0
    }
}

impl TryFrom<String> for RequestId {
    type Error = ParseRequestIdError;

    fn try_from(text: String) -> Result<Self, ParseRequestIdError> {
        text.parse()
    }
}

impl From<RequestId> for String {
    fn from(id: RequestId) -> Self {
        id.to_string()
    }
}

impl FromStr for RequestId {
    type Err = ParseRequestIdError;

    fn from_str(text: &str) -> Result<Self, ParseRequestIdError> {
        let id = Uuid::try_parse(text).map_err(|reason| ParseRequestIdError::InvalidUuid {
            text: text.chars().take(50).collect(),
            reason: reason.to_string(),
        })?;
        id.as_u128().try_into()
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Uuid::from_u128(self.0).fmt(f)
    }
}

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
