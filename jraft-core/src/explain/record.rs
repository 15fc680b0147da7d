//! `Record`: one thing that a member remembers. Tools, files and other members read it, also of another version: what they do not know is
//! [`RecordKind::Other`].

use std::fmt;

use jraft_spi::{Cause, PeerId};
use serde::{Deserialize, Serialize};

use super::text::TimeOfDay;

/// One thing that a member of a group remembers: see [`Node::recorder`](crate::Node::recorder).
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// When, in milliseconds since 1970. Records of one member are as far apart as they were, whatever was done to its clock.
    pub at: u64,
    /// The member.
    pub by: PeerId,
    /// What happened, for people.
    pub text: String,
    /// The same for [`explain`](crate::admin::explain).
    #[serde(default)]
    pub(crate) kind: RecordKind,
}

impl Record {
    /// Returns the record as one line of JSON, without a line terminator.
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a record has no maps with non-string keys")
    }
}

/// Its time of day (UTC), its member, and what happened.
impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {}  {}", TimeOfDay(self.at), self.by, self.text)
    }
}

/// What explains a change of leaders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum RecordKind {
    /// The node starts. It remembers nothing from before.
    Started,
    /// It stands for election.
    Campaigned { term: u64 },
    /// It leads, or goes on to lead after nobody took over.
    BecameLeader { term: u64 },
    /// It hands over to another member.
    TransferStarted { term: u64, cause: Cause },
    /// It leads no longer.
    SteppedDown(StepDown),
    /// It follows a leader.
    StartedFollowing { leader: PeerId, term: u64 },
    /// It follows a leader no longer, which it heard last so many milliseconds ago.
    StoppedFollowing { leader: PeerId, term: u64, last_contact_ms: u64, cause: Cause },
    /// It votes for another member.
    VoteGranted { candidate: PeerId, term: u64 },
    /// It refuses its vote.
    VoteRejected { candidate: PeerId },
    /// A leader hands over to it.
    TimeoutNowReceived { leader: PeerId, cause: Cause },
    /// Leaders: a peer has not answered for so many milliseconds.
    PeerUnresponsive { peer: PeerId, last_contact_ms: u64 },
    /// Nobody has led for some time, and this may be why.
    NoLeader {
        #[serde(default)]
        code: Cause,
    },
    /// Somebody wants it to change something. A leader would lead no longer for this reason.
    AdminRequest { by: String, ends: Option<Cause> },
    /// Its state machine has halted, or does not return.
    StateMachineFailed { reason: String },
    /// Something else that a person should see.
    Warning,
    /// Its timers ran so many milliseconds too late. Perhaps because its machine was suspended.
    TimersLate { delay_ms: u64, suspended: bool },
    /// How much it did, and how long that took.
    LoadSample,
    /// Nothing that explains a change of leaders.
    #[default]
    #[serde(other)]
    Other,
}

/// The end of a leadership, as the leader tells it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StepDown {
    pub(crate) term: u64,
    pub(crate) cause: Cause,
    pub(crate) reason: String,
    /// How long a peer may be silent, in milliseconds.
    pub(crate) timeout_ms: u64,
    /// How long each peer had been, in milliseconds, and why the last request to it failed.
    pub(crate) peers: Vec<(PeerId, u64, Option<String>)>,
    /// The error of the last request to an unresponsive peer, if a certificate was rejected.
    #[serde(default)]
    pub(crate) certificate_error: Option<String>,
}
