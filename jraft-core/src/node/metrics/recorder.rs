//! The flight recorder: an always-on, in-memory ring buffer of a node's recent events. Events are
//! stored as data and formatted only when they are read.
//!
//! The nodes of a runtime share one memory budget in equal parts, so a node with many events cannot
//! evict those of another node. The test `nodes_share_budget_of_runtime` checks the shares.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use jraft_consensus::Role;
use jraft_consensus::health::report::in_millis;
use jraft_consensus::health::{PeerHealth, PeerHealthSummary};
use jraft_consensus::log_event::{Level, LogEvent};
use jraft_consensus::reason::Reason;
use jraft_spi::env::MonoTime;
use jraft_spi::rpc::RpcError;

use super::load_sample::LoadSample;
use crate::explain::{PeerContact, RecordKind, StepDown};
use crate::sync::Mutex;

/// The maximum number of events per node.
pub(in crate::node) const MAX_EVENTS: usize = 1024;
/// The number of events that a node keeps even if this exceeds its share of `RUNTIME_EVENTS`.
const MIN_EVENTS: usize = 32;
/// The number of events for all nodes of a runtime, which take about 4 MiB. More than 512 nodes
/// exceed it, because each keeps `MIN_EVENTS`.
const RUNTIME_EVENTS: usize = 16 * MAX_EVENTS;
/// The number of periodic load measurements (`LoadSample`) that go with `MAX_EVENTS`: one hour.
const MAX_SAMPLES: usize = 360;
/// Repeated vote rejections and slow operations are recorded only once in this window.
const DEDUP_WINDOW: Duration = Duration::from_secs(10);
/// Maximum length of a record's text. The limit is needed because an error message can quote remote
/// input of any length.
const MAX_TEXT_BYTES: usize = 600;

/// An event and the time at which it occurred.
#[derive(Debug)]
pub(in crate::node) struct TimedEvent {
    pub(super) time: MonoTime,
    pub(super) event: LogEvent,
}

/// The memory budget of a runtime's flight recorders.
#[derive(Debug, Default)]
pub(in crate::node) struct RecorderBudget {
    nodes: AtomicUsize,
}

impl RecorderBudget {
    pub(in crate::node) fn add(self: &Arc<Self>, recorder: &Recorder) {
        self.nodes.fetch_add(1, Ordering::Relaxed);
        recorder.budget.get_or_init(|| Arc::clone(self));
    }

    pub(in crate::node) fn remove_one(&self) {
        self.nodes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The flight recorder of one node.
#[derive(Default)]
pub(in crate::node) struct Recorder {
    events: Mutex<VecDeque<Arc<TimedEvent>>>,
    samples: Mutex<VecDeque<(MonoTime, LoadSample)>>,
    /// Set once the node is registered with its runtime.
    budget: OnceLock<Arc<RecorderBudget>>,
}

impl Recorder {
    pub(in crate::node) fn add(&self, time: MonoTime, event: LogEvent) {
        // A node without a leader repeats these steps, and would evict the cause of the outage.
        if matches!(event, LogEvent::Election(_)) {
            return;
        }
        let mut events = self.events.lock();
        if is_repeated(&events, time, &event) {
            return;
        }
        push_bounded(&mut events, Arc::new(TimedEvent { time, event }), self.event_limit());
    }

    fn event_limit(&self) -> usize {
        let nodes = self.budget.get().map_or(1, |budget| budget.nodes.load(Ordering::Relaxed));
        (RUNTIME_EVENTS / nodes.max(1)).clamp(MIN_EVENTS, MAX_EVENTS)
    }

    pub(super) fn add_sample(&self, time: MonoTime, sample: LoadSample) {
        let limit = self.event_limit() * MAX_SAMPLES / MAX_EVENTS;
        push_bounded(&mut self.samples.lock(), (time, sample), limit);
    }

    /// Returns the newest `limit` load samples, oldest first.
    pub(super) fn samples(&self, limit: usize) -> Vec<(MonoTime, LoadSample)> {
        let samples = self.samples.lock();
        samples.range(samples.len().saturating_sub(limit)..).copied().collect()
    }

    /// Returns the newest `limit` events, oldest first.
    pub(in crate::node) fn newest_events(&self, limit: usize) -> Vec<Arc<TimedEvent>> {
        let events = self.events.lock();
        events.range(events.len().saturating_sub(limit)..).cloned().collect()
    }
}

/// Appends `item`, and removes the oldest items beyond `limit`, which may have decreased.
fn push_bounded<T>(items: &mut VecDeque<T>, item: T, limit: usize) {
    items.drain(..(items.len() + 1).saturating_sub(limit));
    items.push_back(item);
    items.shrink_to(2 * limit);
}

/// Returns whether `event` repeats a vote rejection or a slow operation within `DEDUP_WINDOW`.
fn is_repeated(events: &VecDeque<Arc<TimedEvent>>, now: MonoTime, event: &LogEvent) -> bool {
    if !matches!(
        event,
        LogEvent::VoteRejected { .. } | LogEvent::SlowDisk(_) | LogEvent::SlowCall(..)
    ) {
        return false;
    }
    let mut recent_events =
        events.iter().rev().take_while(|recorded| now.since(recorded.time) < DEDUP_WINDOW);
    recent_events.any(|recorded| match (&recorded.event, event) {
        (
            LogEvent::VoteRejected { candidate, reason, .. },
            LogEvent::VoteRejected { candidate: other, reason: other_reason, .. },
        ) => candidate == other && reason == other_reason,
        (LogEvent::SlowDisk(_), LogEvent::SlowDisk(_))
        | (LogEvent::SlowCall(..), LogEvent::SlowCall(..)) => true,
        _ => false,
    })
}

/// Truncates `text` to `MAX_TEXT_BYTES`.
pub(super) fn truncate_text(mut text: String) -> String {
    if text.len() > MAX_TEXT_BYTES {
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        text.push('…');
    }
    text
}

/// Returns the human-readable text of an event.
pub(super) fn event_text(event: &LogEvent) -> String {
    match event {
        LogEvent::Role { reason, peer_health, .. } => {
            let peers = peer_health.iter().flat_map(|peer_health| peer_health.unresponsive());
            let silent_peers = peers.map(|peer| {
                let PeerHealth { peer, since_contact, lag, .. } = peer;
                let lag_text = lag.map(|lag| format!(" (lag {lag} entries)")).unwrap_or_default();
                format!("; no response from {peer} for {} ms{lag_text}", in_millis(*since_contact))
            });
            format!("{event}: {reason}{}", silent_peers.collect::<String>())
        }
        event => event.describe(),
    }
}

/// Extracts the parts of an event that are relevant to leader changes.
pub(super) fn record_kind(event: &LogEvent) -> RecordKind {
    match event {
        LogEvent::Role {
            from: (old_role, old_term),
            to: (new_role, new_term),
            reason,
            peer_health,
        } => {
            let term = new_term.0;
            match (*old_role, *new_role) {
                (Role::Uninitialized, _) => RecordKind::Started,
                (_, Role::Candidate) => RecordKind::Campaigned { term },
                (_, Role::Leader) => RecordKind::BecameLeader { term },
                (_, Role::Transferring) => {
                    RecordKind::TransferStarted { term, cause: reason.cause() }
                }
                _ if old_role.is_leader_like() => {
                    let details = step_down_details(old_term.0, reason, peer_health.as_deref());
                    RecordKind::SteppedDown(details)
                }
                _ => RecordKind::Other,
            }
        }
        LogEvent::StartFollowing { leader, term } => {
            RecordKind::StartedFollowing { leader: leader.clone(), term: term.0 }
        }
        LogEvent::StopFollowing { leader, term, since_contact, reason } => {
            RecordKind::StoppedFollowing {
                leader: leader.clone(),
                term: term.0,
                last_contact_ms: in_millis(*since_contact),
                cause: reason.cause(),
            }
        }
        LogEvent::VoteGranted { candidate, term } => {
            RecordKind::VoteGranted { candidate: candidate.clone(), term: term.0 }
        }
        LogEvent::VoteRejected { candidate, .. } => {
            RecordKind::VoteRejected { candidate: candidate.clone() }
        }
        LogEvent::TimeoutNowReceived { leader, cause } => {
            RecordKind::TimeoutNowReceived { leader: leader.clone(), cause: *cause }
        }
        LogEvent::PeerUnresponsive { peer, since_contact, .. } => RecordKind::PeerUnresponsive {
            peer: peer.clone(),
            last_contact_ms: in_millis(*since_contact),
        },
        LogEvent::Halted(halted) | LogEvent::HaltedUntilRepair(halted) => {
            RecordKind::StateMachineFailed {
                reason: truncate_text(halted.reason.message().to_owned()),
            }
        }
        LogEvent::DatabaseCorrupt(page) => RecordKind::StateMachineFailed {
            reason: truncate_text(format!("its database is corrupt: {page}")),
        },
        LogEvent::NoLeader(_, code) => RecordKind::NoLeader { code: *code },
        // Unlike a `SlowCall`, this state machine call is still running, and blocks all applies.
        LogEvent::StuckCall(..) => RecordKind::StateMachineFailed { reason: event.describe() },
        LogEvent::AdminRequest { by, step_down_cause, .. } => RecordKind::AdminRequest {
            caller: truncate_text(by.clone()),
            step_down_cause: *step_down_cause,
        },
        LogEvent::SlowDisk(_) | LogEvent::DiskStalled(_) | LogEvent::SlowCall(..) => {
            RecordKind::Warning
        }
        event if event.level() >= Level::Warning => RecordKind::Warning,
        _ => RecordKind::Other,
    }
}

fn step_down_details(
    term: u64,
    reason: &Reason,
    peer_health: Option<&PeerHealthSummary>,
) -> StepDown {
    let peers = peer_health.iter().flat_map(|peer_health| &peer_health.peers);
    let last_contacts = peers.map(|health| PeerContact {
        peer: health.peer.clone(),
        last_contact_ms: in_millis(health.since_contact),
        error: health.error.as_ref().map(|error| truncate_text(error.to_string())),
    });
    let unresponsive_peers = peer_health.iter().flat_map(|peer_health| peer_health.unresponsive());
    let certificate_error = unresponsive_peers
        .filter_map(|peer| peer.error.as_ref())
        .find(|error| matches!(error, RpcError::Certificate { .. }));
    StepDown {
        term,
        cause: reason.cause(),
        reason: truncate_text(reason.to_string()),
        timeout_ms: peer_health.map_or(0, |peer_health| in_millis(peer_health.timeout)),
        peers: last_contacts.collect(),
        certificate_error: certificate_error.map(|error| truncate_text(error.to_string())),
    }
}

#[cfg(all(test, not(feature = "shuttle")))]
mod tests {
    use jraft_spi::Term;
    use jraft_spi::message::VoteRejection;

    use super::*;
    use jraft_consensus::diagnosis::trace::ElectionEvent;

    fn at_secs(seconds: u64) -> MonoTime {
        MonoTime::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn keeps_newest_events() {
        let recorder = Recorder::default();
        // Add 100 events per second for 100 seconds. The buffer keeps those from second 89 on.
        for number in 0..10_000 {
            recorder.add(at_secs(number / 100), LogEvent::DiskSpaceAvailable);
        }
        let events = recorder.newest_events(usize::MAX);
        assert_eq!((events.len(), events[0].time), (MAX_EVENTS, at_secs(89)));
        assert_eq!(recorder.newest_events(3).len(), 3);
    }

    #[test]
    fn steps_of_elections_evict_no_event() {
        let recorder = Recorder::default();
        recorder.add(at_secs(0), LogEvent::DiskSpaceAvailable);
        for _ in 0..MAX_EVENTS {
            let timeout = ElectionEvent::ElectionTimeout { since_contact: Duration::from_secs(1) };
            recorder.add(at_secs(1), LogEvent::Election(Box::new(timeout)));
        }
        let events = recorder.newest_events(1);
        assert!(matches!(events[0].event, LogEvent::DiskSpaceAvailable), "{events:?}");
    }

    #[test]
    fn nodes_share_budget_of_runtime() {
        // An event also needs its reference counts and its slot in the buffer.
        let event_bytes = size_of::<TimedEvent>() + 3 * size_of::<usize>();
        assert!(RUNTIME_EVENTS * event_bytes <= 4 << 20, "an event takes {event_bytes} bytes");
        let (budget, recorder) = (Arc::<RecorderBudget>::default(), Recorder::default());
        let fill = || {
            (0..2000).for_each(|_| recorder.add(at_secs(0), LogEvent::DiskSpaceAvailable));
            recorder.newest_events(usize::MAX).len()
        };
        let add_nodes = |count| (0..count).for_each(|_| budget.add(&Recorder::default()));
        budget.add(&recorder);
        add_nodes(15);
        assert_eq!(fill(), MAX_EVENTS);
        add_nodes(48);
        assert_eq!(fill(), MAX_EVENTS / 4);
        add_nodes(936);
        assert_eq!(fill(), MIN_EVENTS);
        (0..999).for_each(|_| budget.remove_one());
        assert_eq!(fill(), MAX_EVENTS);
    }

    #[test]
    fn deduplicates_repeated_vote_rejections() {
        let recorder = Recorder::default();
        let reject = |second: u64, name: &str, reason| {
            let candidate = name.parse().unwrap();
            recorder
                .add(at_secs(second), LogEvent::VoteRejected { candidate, term: Term(1), reason });
            recorder.newest_events(usize::MAX).len()
        };
        assert_eq!(reject(0, "a:1", VoteRejection::HasLeader), 1);
        assert_eq!(reject(9, "a:1", VoteRejection::HasLeader), 1);
        assert_eq!(reject(9, "b:1", VoteRejection::HasLeader), 2);
        assert_eq!(reject(9, "a:1", VoteRejection::NewerLog), 3);
        assert_eq!(reject(10, "a:1", VoteRejection::HasLeader), 4);
    }
}
