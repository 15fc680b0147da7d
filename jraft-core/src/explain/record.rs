//! The records of the flight recorder, a member's in-memory history of recent events.
//!
//! Records are sent over RPC and saved in dump files for `jraft-admin why --file`. The reader may
//! be a different version of this library, so the serialized names must stay stable, even where
//! they differ from the Rust names. An unknown kind decodes as [`RecordKind::Other`].

use std::fmt;

use jraft_spi::{Cause, PeerId};
use serde::{Deserialize, Serialize};

use super::text::TimeOfDay;

/// An entry of a member's flight recorder.
///
/// Returned by [`Node::recorder`](crate::Node::recorder).
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The time of the event, in milliseconds since the Unix epoch. Intervals between the records
    /// of one member come from its monotonic clock, so wall clock adjustments do not affect them.
    pub at: u64,
    /// The member that recorded the event.
    pub by: PeerId,
    /// A human-readable description. The wording is not stable.
    pub text: String,
    /// The structured form of the event, for [`explain`](crate::admin::explain).
    #[serde(default, rename = "fact")]
    pub(crate) kind: RecordKind,
}

impl Record {
    /// Returns the record as one line of JSON, without a line terminator.
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a record has no maps with non-string keys")
    }
}

/// Formats the UTC time of day, the member and the description.
impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {}  {}", TimeOfDay(self.at), self.by, self.text)
    }
}

/// The structured content of a record. It includes only what is needed to explain leader changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum RecordKind {
    /// The node started. Records from before the start are lost, because they were only in memory.
    #[serde(rename = "begins")]
    Started,
    /// The node became a candidate.
    #[serde(rename = "stands")]
    Campaigned { term: u64 },
    /// The node became leader, or resumed after a failed leadership transfer.
    #[serde(rename = "leads")]
    BecameLeader { term: u64 },
    /// The leader started a leadership transfer.
    #[serde(rename = "hands_over")]
    TransferStarted { term: u64, cause: Cause },
    /// The leader stepped down.
    #[serde(rename = "falls")]
    SteppedDown(StepDown),
    /// The node started following a leader.
    #[serde(rename = "follows")]
    StartedFollowing { leader: PeerId, term: u64 },
    /// The node stopped following a leader. The leader's last message arrived `last_contact_ms`
    /// milliseconds before this event.
    #[serde(rename = "leaves")]
    StoppedFollowing {
        leader: PeerId,
        term: u64,
        #[serde(rename = "silent")]
        last_contact_ms: u64,
        cause: Cause,
    },
    /// The node voted for another member.
    #[serde(rename = "votes")]
    VoteGranted { candidate: PeerId, term: u64 },
    /// The node rejected a vote request.
    #[serde(rename = "refuses")]
    VoteRejected { candidate: PeerId },
    /// The leader chose this node as the target of a leadership transfer.
    #[serde(rename = "asked_to_lead")]
    TimeoutNowReceived { leader: PeerId, cause: Cause },
    /// The leader has had no response from a peer for `last_contact_ms`.
    #[serde(rename = "peer_silent")]
    PeerUnresponsive {
        peer: PeerId,
        #[serde(rename = "silent")]
        last_contact_ms: u64,
    },
    /// The node has had no leader for some time. `code` is the likely cause.
    NoLeader {
        #[serde(default)]
        code: Cause,
    },
    /// The node received an admin request from `caller`. If the request can make the leader step
    /// down, `step_down_cause` is the resulting cause.
    #[serde(rename = "asked")]
    AdminRequest {
        #[serde(rename = "by")]
        caller: String,
        #[serde(rename = "ends")]
        step_down_cause: Option<Cause>,
    },
    /// The state machine halted, or a call into it is blocked.
    #[serde(rename = "machine_fails")]
    StateMachineFailed {
        #[serde(rename = "why")]
        reason: String,
    },
    /// Any other event that needs the operator's attention.
    #[serde(rename = "trouble")]
    Warning,
    /// Timers fired `delay_ms` late. `suspended` is set if the host was suspended meanwhile.
    #[serde(rename = "late")]
    TimersLate {
        #[serde(rename = "by")]
        delay_ms: u64,
        suspended: bool,
    },
    /// A periodic sample of throughput and latency.
    #[serde(rename = "pulse")]
    LoadSample,
    /// An event that is irrelevant to leader changes, or unknown to this version.
    #[default]
    #[serde(other)]
    Other,
}

/// The leader's own record of stepping down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StepDown {
    pub(crate) term: u64,
    pub(crate) cause: Cause,
    #[serde(rename = "why")]
    pub(crate) reason: String,
    /// How long a peer may go without responding before it counts as unresponsive.
    #[serde(rename = "limit")]
    pub(crate) timeout_ms: u64,
    #[serde(rename = "silent")]
    pub(crate) peers: Vec<PeerContact>,
    /// The error of the last request to an unresponsive peer, if that request failed because a TLS
    /// certificate was rejected.
    #[serde(default)]
    pub(crate) certificate_error: Option<String>,
}

/// The leader's last contact with one peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SerializedPeerContact", into = "SerializedPeerContact")]
pub(crate) struct PeerContact {
    pub(crate) peer: PeerId,
    /// The time since the peer's last response.
    pub(crate) last_contact_ms: u64,
    /// The error of the last request to the peer.
    pub(crate) error: Option<String>,
}

/// A [`PeerContact`] is serialized as an array of its fields.
type SerializedPeerContact = (PeerId, u64, Option<String>);

impl From<SerializedPeerContact> for PeerContact {
    fn from((peer, last_contact_ms, error): SerializedPeerContact) -> Self {
        Self { peer, last_contact_ms, error }
    }
}

impl From<PeerContact> for SerializedPeerContact {
    fn from(contact: PeerContact) -> Self {
        (contact.peer, contact.last_contact_ms, contact.error)
    }
}
