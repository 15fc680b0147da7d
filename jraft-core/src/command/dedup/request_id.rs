//! The idempotency key of a client request.

use std::fmt;
use std::str::FromStr;

use jraft_spi::ParseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::state_machine::GroupTime;
use crate::sync::atomic::{AtomicU64, Ordering};

/// The idempotency key of a request: a version 7 UUID, which starts with its creation time.
///
/// A client generates one ID per request and reuses it for retries. An HTTP service can take it
/// from the `Idempotency-Key` header. Other UUID versions are rejected: the group stores a limited
/// number of IDs and evicts the lowest first, so the lowest ID must also be the oldest.
/// `docs/develop/commands.md` describes how long IDs are stored, and how accurate the client's
/// clock must be.
///
/// ```
/// let id: jraft_core::RequestId = "01939c3e-6b00-7abc-8def-0123456789ab".parse()?;
/// assert_eq!(id.to_string(), "01939c3e-6b00-7abc-8def-0123456789ab");
/// assert!("9b2f8f3e-0000-4000-8000-000000000000".parse::<jraft_core::RequestId>().is_err());
/// # Ok::<(), jraft_core::members::ParseError>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RequestId(u128);

impl RequestId {
    /// Builds an ID from a timestamp, and the `high` and `low` parts of its random bits.
    pub(crate) fn new(created_at: GroupTime, high: u64, low: u16) -> Self {
        let mut random = [0; 10];
        random[..8].copy_from_slice(&high.to_be_bytes());
        random[8..].copy_from_slice(&low.to_be_bytes());
        Self(uuid::Builder::from_unix_timestamp_millis(created_at.0, &random).into_uuid().as_u128())
    }

    /// Returns the creation time, according to the clock that generated the ID.
    pub fn created_at(self) -> GroupTime {
        GroupTime((self.0 >> 80) as u64)
    }

    /// Returns a lower bound for the IDs that were created after `time`.
    pub(crate) fn first_after(time: GroupTime) -> Self {
        Self((u128::from(time.0) + 1).saturating_mul(1 << 80))
    }

    /// Describes how far this ID is ahead of the group time `now`, for a rejection.
    pub(crate) fn describe_lead(self, now: GroupTime) -> String {
        let lead = self.created_at() - now;
        format!("request {self} is {lead:?} ahead of the group time, which is {now}")
    }

    pub(crate) const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Decodes an ID from the log. The UUID version is not checked again, because it was checked
    /// before the ID was appended.
    pub(crate) const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }
}

/// Generates request IDs and session IDs. No ID reveals another one.
pub(crate) struct RandomIds {
    secret: [u64; 2],
    counter: AtomicU64,
}

impl RandomIds {
    pub(crate) fn new(mut random: impl FnMut() -> u64) -> Self {
        Self { secret: [random(), random()], counter: AtomicU64::new(0) }
    }

    pub(crate) fn next(&self, created_at: GroupTime) -> RequestId {
        self.id_of(created_at, self.counter.fetch_add(1, Ordering::Relaxed))
    }

    /// Like [`Self::next`], with a counter of 16 bits before 58 random ones. The group evicts the
    /// lowest ID first, which is then the oldest even within one millisecond.
    pub(crate) fn next_in_order(&self, created_at: GroupTime) -> RequestId {
        // The variant of the UUID divides the counter.
        let spread = |count: u16| u128::from(count >> 4) << 64 | u128::from(count & 0xf) << 58;
        let count = self.counter.fetch_add(1, Ordering::Relaxed);
        RequestId(self.id_of(created_at, count).0 & !spread(u16::MAX) | spread(count as u16))
    }

    fn id_of(&self, created_at: GroupTime, count: u64) -> RequestId {
        // Unlike a stream of `Env::rng`, this needs no lock.
        let input = [self.secret[0], self.secret[1], count];
        let random = super::owner::secure_hash(input.map(u64::to_be_bytes).as_flattened());
        RequestId::new(created_at, (random >> 64) as u64, random as u16)
    }
}

impl TryFrom<u128> for RequestId {
    type Error = ParseError;

    fn try_from(number: u128) -> Result<Self, ParseError> {
        let id = Uuid::from_u128(number);
        match id.get_version_num() {
            7 => Ok(Self(number)),
            version => {
                let reason =
                    format!("is a version {version} UUID, but must be version 7 (time-ordered)");
                Err(ParseError::new("request ID", &id.to_string(), reason))
            }
        }
    }
}

impl From<RequestId> for u128 {
    fn from(id: RequestId) -> Self {
        id.0
    }
}

impl TryFrom<String> for RequestId {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

impl From<RequestId> for String {
    fn from(id: RequestId) -> Self {
        id.to_string()
    }
}

impl FromStr for RequestId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let to_error =
            |reason| ParseError::new("request ID", text, format!("not a UUID: {reason}"));
        let id = Uuid::try_parse(text).map_err(to_error)?;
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
