//! The steps of an election, as log lines. They are logged only with the option `log_elections`.
//!
//! Role changes and granted votes are always logged, and are therefore not listed here.

use std::time::Duration;

use jraft_spi::message::VoteRejection;
use jraft_spi::{Ballot, PeerId, Term};

use super::no_leader::rejection_suffix;
use crate::effect::{Step, TimerKind};
use crate::log_event::{Field, LogEvent, millis, text};
use crate::node_state::NodeState;

/// One step of an election. In a pre-vote, `term` is the term that the node would campaign in.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the message and the logged fields of a variant describe it")]
pub enum ElectionEvent {
    #[error("started {} timer", .0.name())]
    TimerStarted(TimerKind),
    #[error("stopped {} timer", .0.name())]
    TimerStopped(TimerKind),
    #[error("election timeout")]
    ElectionTimeout { since_contact: Duration },
    #[error("vote timeout")]
    VoteTimeout { ballot: Ballot },
    #[error("requesting pre-votes")]
    RequestingPreVotes { term: Term, ballot: Ballot },
    #[error("granted pre-vote")]
    GrantedPreVote { candidate: PeerId, term: Term },
    #[error("received pre-vote")]
    ReceivedPreVote { voter: PeerId, ballot: Ballot },
    #[error("pre-vote rejected by {voter}{}", rejection_suffix(*reason))]
    PreVoteRejected { voter: PeerId, reason: Option<VoteRejection> },
    #[error("requesting votes")]
    RequestingVotes { term: Term, ballot: Ballot },
    #[error("received vote")]
    ReceivedVote { voter: PeerId, ballot: Ballot },
    #[error("vote request rejected by {voter}{}", rejection_suffix(*reason))]
    VoteRejected { voter: PeerId, reason: Option<VoteRejection> },
    #[error("persisted term and vote")]
    Persisted { term: Term, voted_for: Option<PeerId> },
}

impl ElectionEvent {
    /// Returns the key-value pairs that complete the message.
    pub(crate) fn fields(&self) -> Vec<(&'static str, Field)> {
        match self {
            Self::ElectionTimeout { since_contact } => {
                vec![("last_contact_ms", millis(since_contact))]
            }
            Self::VoteTimeout { ballot } => vec![("ballot", text(ballot))],
            Self::RequestingPreVotes { term, ballot } | Self::RequestingVotes { term, ballot } => {
                vec![("term", Field::Number(term.0)), ("ballot", text(ballot))]
            }
            Self::GrantedPreVote { candidate, term } => {
                vec![("peer", text(candidate)), ("term", Field::Number(term.0))]
            }
            Self::ReceivedPreVote { voter, ballot } | Self::ReceivedVote { voter, ballot } => {
                vec![("peer", text(voter)), ("ballot", text(ballot))]
            }
            Self::Persisted { term, voted_for } => {
                let voted_for = voted_for.as_ref().map_or_else(|| text("none"), text);
                vec![("term", Field::Number(term.0)), ("voted_for", voted_for)]
            }
            Self::TimerStarted(_)
            | Self::TimerStopped(_)
            | Self::PreVoteRejected { .. }
            | Self::VoteRejected { .. } => Vec::new(),
        }
    }
}

impl NodeState {
    /// Logs `event` if the option `log_elections` is set.
    pub(crate) fn trace_election(&self, event: ElectionEvent, step: &mut Step) {
        if self.setup.options.log_elections {
            step.record(LogEvent::Election(Box::new(event)));
        }
    }
}
