//! The list of all metrics: name, meaning, and where the value stands in a report.

use jraft_spi::metrics::HistogramSnapshot;

use crate::node_status::Role;
use crate::report::{NodeReport, PeerReport, ReplicationState};

/// A metric of nodes.
pub(super) struct Metric {
    /// Without the prefix `jraft_`.
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) read: Read,
}

/// How its values are read.
pub(super) enum Read {
    Gauge(fn(&NodeReport) -> f64),
    /// One gauge for each value of a label.
    Gauges(&'static str, fn(&NodeReport) -> Vec<(&str, f64)>),
    Counter(fn(&NodeReport) -> f64),
    /// One counter for each value of a label.
    Counters(&'static str, fn(&NodeReport) -> Vec<(&str, u64)>),
    Histogram(fn(&NodeReport) -> &HistogramSnapshot),
    /// One gauge for each peer, told by leaders.
    Peers(fn(&PeerReport) -> f64),
}

use Read::{Counter, Counters, Gauge, Gauges, Histogram, Peers};

const fn metric(name: &'static str, help: &'static str, read: Read) -> Metric {
    Metric { name, help, read }
}

const fn flag(value: bool) -> f64 {
    if value { 1.0 } else { 0.0 }
}

fn seconds(millis: u64) -> f64 {
    millis as f64 / 1000.0
}

/// All of them, in the order in which they are printed.
pub(super) const METRICS: &[Metric] = &[
    metric("is_leader", "1 if this node leads", Gauge(|node| flag(node.is_leader()))),
    metric(
        "has_leader",
        "1 if this node knows a leader",
        Gauge(|node| flag(node.status.leader.is_some())),
    ),
    metric(
        "is_learner",
        "1 if this node never votes",
        Gauge(|node| flag(node.status.conf.is_learner(&node.status.id))),
    ),
    metric(
        "failed",
        "1 if this node needs a restart",
        Gauge(|node| flag(node.status.role == Role::Error)),
    ),
    metric(
        "ready",
        "1 if clients can count on this node, as /readyz says",
        Gauge(|node| flag(node.checks.iter().all(|check| check.problem.is_none()))),
    ),
    metric(
        "states_differ",
        "1 if the leader has found that a member has another state, or has applied other entries",
        Gauge(|node| flag(node.state_divergence.is_some())),
    ),
    metric("term", "Raft's term", Gauge(|node| node.status.term.0 as f64)),
    metric("voters", "Members that vote", Gauge(|node| node.status.conf.peers().len() as f64)),
    metric(
        "learners",
        "Members that do not vote",
        Gauge(|node| node.status.conf.learners().len() as f64),
    ),
    metric(
        "spare_voters",
        "Leaders: so many more voters may fail before the group stops",
        Gauge(|node| node.failure_tolerance.map_or(f64::NAN, |voters| voters as f64)),
    ),
    metric(
        "leader_changes_total",
        "How often this node has learnt of a new leader",
        Counter(|node| node.leader_changes as f64),
    ),
    metric(
        "leader_silent_seconds",
        "Followers: since the last word of the leader",
        Gauge(|node| node.leader_last_contact_ms.map_or(0.0, seconds)),
    ),
    metric(
        "elections_total",
        "Elections in which this node stood, by `result`",
        Counters("result", |node| vec![("won", node.elections.won), ("lost", node.elections.lost)]),
    ),
    metric(
        "leaderships_ended_total",
        "How often this node has led no longer, by `cause`",
        Counters("cause", |node| named(&node.elections.step_downs)),
    ),
    metric(
        "proposals_total",
        "Commands that were proposed here, by `outcome`: committed, or nobody knows",
        Counters("outcome", |node| {
            vec![("committed", node.proposals.committed), ("unknown", node.proposals.unknown)]
        }),
    ),
    metric(
        "refused_total",
        "Commands that this node refused, by `why`",
        Counters("why", |node| named(&node.proposals.rejected)),
    ),
    metric(
        "waiting_proposals",
        "Commands that wait to be taken in",
        Gauge(|node| node.proposals.queued as f64),
    ),
    metric(
        "proposal_seconds",
        "From the call to the answer",
        Histogram(|node| &node.proposals.total),
    ),
    metric(
        "queue_seconds",
        "First stage of a proposal: it waits to be taken in",
        Histogram(|node| &node.proposals.queue),
    ),
    metric(
        "commit_seconds",
        "Second stage: until a majority has it",
        Histogram(|node| &node.proposals.commit),
    ),
    metric(
        "apply_wait_seconds",
        "Third stage: a batch waits for the state machine",
        Histogram(|node| &node.proposals.apply_wait),
    ),
    metric(
        "apply_seconds",
        "Last stage: one call of on_apply, which gets a batch",
        Histogram(|node| &node.proposals.apply),
    ),
    metric(
        "reads_total",
        "Linearizable reads, by `how`",
        Counters("how", |node| {
            let reads = &node.reads;
            vec![("index", reads.by_index), ("lease", reads.by_lease), ("failed", reads.failed)]
        }),
    ),
    metric("sync_seconds", "Syncs of the log", Histogram(|node| &node.log.fsync)),
    metric("vote_save_seconds", "Saves of term and vote", Histogram(|node| &node.log.meta_fsync)),
    metric(
        "disk_waits_seconds",
        "The age of the oldest write that has not ended. A disk that hangs shows here, and in no histogram",
        Gauge(|node| seconds(node.log.disk_stall_ms)),
    ),
    metric(
        "disk_full",
        "1 if there is no room",
        Gauge(|node| flag(node.status.disk_full.is_some())),
    ),
    metric(
        "log_entries_total",
        "Entries written to the log",
        Counter(|node| node.log.written_entries as f64),
    ),
    metric(
        "log_bytes_total",
        "Payloads written to the log",
        Counter(|node| node.log.written_bytes as f64),
    ),
    metric("log_first_index", "The first entry in the log", Gauge(|node| node.log.first as f64)),
    metric("log_last_index", "The last entry in the log", Gauge(|node| node.log.last as f64)),
    metric("committed_index", "The last committed entry", Gauge(|node| node.log.committed as f64)),
    metric("applied_index", "The last applied entry", Gauge(|node| node.log.applied as f64)),
    metric(
        "snapshot_index",
        "The last entry of the newest snapshot",
        Gauge(|node| node.log.snapshot as f64),
    ),
    metric("log_memory_bytes", "Entries in memory", Gauge(|node| node.log.memory_bytes as f64)),
    metric("log_disk_bytes", "Entries on the disk", Gauge(|node| node.log.disk_bytes as f64)),
    metric(
        "log_oldest_seconds",
        "The age of the oldest entry, or of this process if that is younger",
        Gauge(|node| seconds(node.log.oldest_entry_age_ms)),
    ),
    metric(
        "snapshots_total",
        "Snapshots that were saved or installed, by `result`",
        Counters("result", |node| {
            vec![("ok", node.log.snapshots), ("failed", node.log.snapshots_failed)]
        }),
    ),
    metric(
        "snapshot_last_seconds",
        "How long the last snapshot took, by `kind`: to save it, or to install one of a leader",
        Gauges("kind", |node| {
            let took = |millis: Option<u64>| millis.map_or(f64::NAN, seconds);
            let log = &node.log;
            vec![("save", took(log.snapshot_save_ms)), ("install", took(log.snapshot_install_ms))]
        }),
    ),
    metric("peer_lag_entries", "Entries that a peer lacks", Peers(|peer| peer.lag as f64)),
    metric(
        "peer_needs_snapshot",
        "1 if a peer lacks entries that are gone, so that it needs a snapshot",
        Peers(|peer| {
            flag(matches!(
                peer.state,
                ReplicationState::NeedsSnapshot | ReplicationState::InstallingSnapshot
            ))
        }),
    ),
    metric(
        "peer_silent_seconds",
        "Since the last answer of a peer",
        Peers(|peer| seconds(peer.last_contact_ms)),
    ),
    metric(
        "peer_round_trip_seconds",
        "The shortest recent round trip to a peer",
        Peers(|peer| peer.round_trip_us.map_or(f64::NAN, |micros| micros as f64 / 1e6)),
    ),
    metric(
        "peer_inflight_bytes",
        "Entries on their way to a peer",
        Peers(|peer| peer.inflight_bytes as f64),
    ),
    metric(
        "peer_window_bytes",
        "The most that may be on its way to a peer",
        Peers(|peer| peer.window_bytes as f64),
    ),
    metric(
        "peer_errors",
        "Failures since a peer last took entries",
        Peers(|peer| peer.errors as f64),
    ),
];

fn named(counts: &std::collections::BTreeMap<String, u64>) -> Vec<(&str, u64)> {
    counts.iter().map(|(name, count)| (name.as_str(), *count)).collect()
}
