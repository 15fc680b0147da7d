//! `Recorder`: what a node remembers of its decisions, always and in memory. It keeps them as data. Whoever asks makes the text.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::rpc::RpcError;

use super::load_sample::LoadSample;
use crate::explain::{Fact, Fall};
use crate::node_status::Role;
use crate::raft::state::health::peer_health::PeerHealth;
use crate::raft::state::log_event::{Level, LogEvent};
use crate::report::in_millis;
use crate::sync::Mutex;

/// So many notes are kept.
pub(in crate::node) const MOST: usize = 1024;
/// So many beats are kept: those of an hour.
const MOST_BEATS: usize = 360;
/// What happens again within this time is not worth another note, if it is a refused vote, or something slow.
const AGAIN: Duration = Duration::from_secs(10);
/// At most one file is written in this time.
const PAUSE: Duration = Duration::from_secs(60);
/// The longest text of a record, in bytes. An error can quote whatever others have sent.
const LONGEST: usize = 600;

/// A note, and the time of its step.
type Known = Arc<(MonoTime, LogEvent)>;

/// See the [module](self).
#[derive(Default)]
pub(in crate::node) struct Recorder {
    notes: Mutex<VecDeque<Known>>,
    beats: Mutex<VecDeque<(MonoTime, LoadSample)>>,
    /// When a file was written last.
    kept: Mutex<Option<MonoTime>>,
}

impl Recorder {
    pub(in crate::node) fn add(&self, at: MonoTime, note: LogEvent) {
        let mut notes = self.notes.lock();
        if is_repeated(&notes, at, &note) {
            return;
        }
        if notes.len() == MOST {
            notes.pop_front();
        }
        notes.push_back(Arc::new((at, note)));
    }

    pub(super) fn beat(&self, at: MonoTime, beat: LoadSample) {
        let mut beats = self.beats.lock();
        if beats.len() == MOST_BEATS {
            beats.pop_front();
        }
        beats.push_back((at, beat));
    }

    /// The newest ones, so many at most.
    pub(super) fn beats(&self, most: usize) -> Vec<(MonoTime, LoadSample)> {
        let beats = self.beats.lock();
        beats.range(beats.len().saturating_sub(most)..).copied().collect()
    }

    /// The newest ones, so many at most.
    pub(in crate::node) fn newest(&self, most: usize) -> Vec<Known> {
        let notes = self.notes.lock();
        notes.range(notes.len().saturating_sub(most)..).cloned().collect()
    }

    /// Whether the last file is old enough for another one.
    pub(super) fn may_keep(&self, now: MonoTime) -> bool {
        let mut kept = self.kept.lock();
        let is_due = kept.is_none_or(|last| now.since(last) >= PAUSE);
        if is_due {
            *kept = Some(now);
        }
        is_due
    }
}

fn is_repeated(notes: &VecDeque<Known>, now: MonoTime, note: &LogEvent) -> bool {
    if !matches!(
        note,
        LogEvent::VoteRejected { .. } | LogEvent::SlowDisk(_) | LogEvent::SlowCall(..)
    ) {
        return false;
    }
    let recent = notes.iter().rev().take_while(|known| now.since(known.0) < AGAIN);
    recent.map(|known| &known.1).any(|known| match (known, note) {
        (
            LogEvent::VoteRejected { candidate, reason: why, .. },
            LogEvent::VoteRejected { candidate: other, reason, .. },
        ) => candidate == other && why == reason,
        (LogEvent::SlowDisk(_), LogEvent::SlowDisk(_))
        | (LogEvent::SlowCall(..), LogEvent::SlowCall(..)) => true,
        _ => false,
    })
}

pub(super) fn shorten(mut text: String) -> String {
    if text.len() > LONGEST {
        text.truncate(text.floor_char_boundary(LONGEST));
        text.push('…');
    }
    text
}

/// For people.
pub(super) fn text(note: &LogEvent) -> String {
    match note {
        LogEvent::Role { reason: why, peer_health, .. } => {
            let peers = peer_health.iter().flat_map(|peer_health| peer_health.silent());
            let silent = peers.map(|peer| {
                let PeerHealth { peer, silent, lag, .. } = peer;
                let lacked =
                    lag.map(|lag| format!(", and lacked {lag} entries")).unwrap_or_default();
                format!("; {peer} was silent for {} ms{lacked}", in_millis(*silent))
            });
            format!("{note}: {why}{}", silent.collect::<String>())
        }
        note => note.to_string(),
    }
}

/// What a note says about who leads.
pub(super) fn fact(note: &LogEvent) -> Fact {
    match note {
        LogEvent::Role { from, to, reason: why, peer_health } => {
            let term = to.1.0;
            match (from.0, to.0) {
                (Role::Uninitialized, _) => Fact::Begins,
                (_, Role::Candidate) => Fact::Stands { term },
                (_, Role::Leader) => Fact::Leads { term },
                (_, Role::Transferring) => Fact::HandsOver { term, cause: why.cause() },
                (old, _) if old.is_leader_like() => {
                    let peers = peer_health.iter().flat_map(|peer_health| &peer_health.peers);
                    let silent = peers.map(|peer| {
                        let error = peer.error.as_ref().map(|error| shorten(error.to_string()));
                        (peer.peer.clone(), in_millis(peer.silent), error)
                    });
                    let unresponsive =
                        peer_health.iter().flat_map(|peer_health| peer_health.silent());
                    let certificate_error = unresponsive
                        .filter_map(|peer| peer.error.as_ref())
                        .find(|error| matches!(error, RpcError::Certificate { .. }));
                    Fact::Falls(Fall {
                        term: from.1.0,
                        cause: why.cause(),
                        why: shorten(why.to_string()),
                        limit: peer_health
                            .as_ref()
                            .map_or(0, |peer_health| in_millis(peer_health.limit)),
                        silent: silent.collect(),
                        certificate_error: certificate_error
                            .map(|error| shorten(error.to_string())),
                    })
                }
                _ => Fact::Other,
            }
        }
        LogEvent::StartFollowing { leader, term } => {
            Fact::Follows { leader: leader.clone(), term: term.0 }
        }
        LogEvent::StopFollowing { leader, term, silent, reason: why } => Fact::Leaves {
            leader: leader.clone(),
            term: term.0,
            silent: in_millis(*silent),
            cause: why.cause(),
        },
        LogEvent::VoteGranted { candidate, term } => {
            Fact::Votes { candidate: candidate.clone(), term: term.0 }
        }
        LogEvent::VoteRejected { candidate, .. } => Fact::Refuses { candidate: candidate.clone() },
        LogEvent::TimeoutNowReceived { leader, cause } => {
            Fact::AskedToLead { leader: leader.clone(), cause: *cause }
        }
        LogEvent::PeerUnresponsive { peer, silent, .. } => {
            Fact::PeerSilent { peer: peer.clone(), silent: in_millis(*silent) }
        }
        LogEvent::Halted(halted) => {
            Fact::MachineFails { why: shorten(halted.reason.message().to_owned()) }
        }
        LogEvent::NoLeader(_, code) => Fact::NoLeader { code: *code },
        LogEvent::LongCall(..) => Fact::MachineFails { why: note.to_string() },
        LogEvent::AdminRequest { by, ends, .. } => {
            Fact::Asked { by: shorten(by.clone()), ends: *ends }
        }
        LogEvent::SlowDisk(_) | LogEvent::DiskStalled(_) | LogEvent::SlowCall(..) => Fact::Trouble,
        note if note.level() >= Level::Warning => Fact::Trouble,
        _ => Fact::Other,
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use jraft_spi::Term;
    use jraft_spi::message::VoteRejection;

    use super::*;

    fn at(seconds: u64) -> MonoTime {
        MonoTime::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn the_newest_notes_are_kept_and_one_file_a_minute() {
        let recorder = Recorder::default();
        let mut files = 0;
        for number in 0..10_000 {
            recorder.add(at(number / 100), LogEvent::DiskSpaceAvailable);
            files += u32::from(recorder.may_keep(at(number / 100)));
        }
        let notes = recorder.newest(usize::MAX);
        assert_eq!((notes.len(), notes[0].0, files), (MOST, at(89), 2));
        assert_eq!(recorder.newest(3).len(), 3);
    }

    #[test]
    fn a_candidate_that_asks_again_and_again_fills_nothing() {
        let recorder = Recorder::default();
        let refuse = |second: u64, name: &str, why| {
            let candidate = name.parse().unwrap();
            recorder
                .add(at(second), LogEvent::VoteRejected { candidate, term: Term(1), reason: why });
            recorder.newest(usize::MAX).len()
        };
        assert_eq!(refuse(0, "a:1", VoteRejection::HasLeader), 1);
        assert_eq!(refuse(9, "a:1", VoteRejection::HasLeader), 1);
        assert_eq!(refuse(9, "b:1", VoteRejection::HasLeader), 2);
        assert_eq!(refuse(9, "a:1", VoteRejection::NewerLog), 3);
        assert_eq!(refuse(10, "a:1", VoteRejection::HasLeader), 4);
    }
}
