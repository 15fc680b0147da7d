//! Builds the report with which a machine responds to probes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::Env;
use jraft_core::members::Endpoint;
use jraft_core::status::{NodeReport, ReplicationState};
use jraft_core::{Node, PeerId};

use super::host::{Host, INTERVAL, MAX_PROBLEMS};
use crate::placement::{AddressMapping, Group};
use crate::protocol::{Health, ReplicaState, Report};

/// The time over which the pauses of the event loop are measured.
const PAUSE_WINDOW: Duration = Duration::from_secs(10);
/// One long sleep would not reveal pauses that are shorter than it.
const SLEEPS_PER_ROUND: u32 = 5;

type Nodes = BTreeMap<Group, Option<Node>>;

/// Updates the report and the history of faults once per [`INTERVAL`].
pub(super) async fn keep_updated(host: &Host) -> ! {
    let mut rounds = Rounds::default();
    loop {
        update(host, rounds.paused_percent());
        host.faults.lock().record_round(&host.directory, INTERVAL);
        rounds.sleep(&host.env).await;
    }
}

/// The actual durations of the latest rounds.
#[derive(Default)]
struct Rounds(VecDeque<Duration>);

impl Rounds {
    async fn sleep(&mut self, env: &Env) {
        let started_at = env.clock.now();
        for _ in 0..SLEEPS_PER_ROUND {
            env.sleep(INTERVAL / SLEEPS_PER_ROUND).await;
        }
        self.0.push_back(env.clock.now().since(started_at));
        while self.0.iter().skip(1).sum::<Duration>() >= PAUSE_WINDOW {
            self.0.pop_front();
        }
    }

    fn paused_percent(&self) -> u32 {
        let paused: Duration = self.0.iter().map(|round| round.saturating_sub(INTERVAL)).sum();
        let elapsed = PAUSE_WINDOW.max(self.0.iter().sum());
        (100.0 * paused.div_duration_f64(elapsed)) as u32
    }
}

fn update(host: &Host, paused_percent: u32) {
    // The version is read first, so that the report has all replicas which that version starts.
    let placement = host.placement.get();
    let version = placement.as_ref().map(|placement| placement.version);
    let mapping = placement.as_ref().and_then(|placement| placement.pending_mapping.as_ref());
    let mapping_checksum = mapping.map(AddressMapping::checksum);
    let nodes = host.replicas.lock().clone();
    let problems = host.reported_problems();

    let mut replicas = BTreeMap::new();
    for (group, node) in &nodes {
        let state = match node {
            Some(node) => state_of(node),
            None if problems.contains_key(group) => ReplicaState::Failed,
            None => ReplicaState::Starting,
        };
        replicas.insert(*group, state);
    }
    let problems = problems.into_iter().take(MAX_PROBLEMS).collect();
    let active = placement.map_or(0, |placement| placement.app_versions.active);
    let may_be_ahead = host.report().app_version > active;
    let report = Arc::new(Report {
        shard_app_version: if may_be_ahead { shard_app_version(&nodes) } else { 0 },
        version,
        peers: if version.is_none() { host.directory.addresses() } else { BTreeSet::new() },
        mapping_checksum,
        replicas,
        health: Health { paused_percent, problems, ..observe(host, &nodes) },
        ..Report::clone(&host.report())
    });

    host.directory.record(host.me.clone(), Ok(Arc::clone(&report)));
    *host.report.lock() = report;
}

fn observe(host: &Host, nodes: &Nodes) -> Health {
    let now = host.env.clock.now();
    let mut health = Health {
        uptime: now.since(host.started_at),
        down: host.directory.down(),
        down_for: host.directory.down_for(),
        unreachable: host.directory.unreachable(),
        outages: host.directory.outages(),
        ..Health::default()
    };
    // All shards have the same disk.
    if let Some(node) = nodes.values().flatten().next_back() {
        let log = node.metrics().log;
        let is_full = nodes.values().flatten().any(|node| node.status().disk_full.is_some());
        health.is_low_on_space = is_full || log.is_low_on_space;
        // A write that waits for space is incomplete too.
        health.disk_stall = Duration::from_millis(if is_full { 0 } else { log.disk_stall_ms });
    }
    host.disk_check.add_to(&mut health, now);
    add_led_groups(host, nodes, &mut health);
    health
}

/// Adds what this machine knows as the leader of its groups.
fn add_led_groups(host: &Host, nodes: &Nodes, health: &mut Health) {
    let Some(placement) = host.directory.placement.get() else { return };
    for (group, assignment) in placement.groups() {
        let node = nodes.get(&group).and_then(Option::as_ref).filter(|node| node.is_leader());
        // If the leader has halted too, a new replica would halt at the same entry.
        let Some(leader) = node.map(Node::report).filter(|leader| leader.status.halted.is_none())
        else {
            continue;
        };
        if !leader.status.is_quorum(|voter| can_store(host, &leader, voter)) {
            health.blocked_groups.insert(group);
            continue;
        }
        for machine in assignment.hosts() {
            if *machine != host.me && is_unhealthy(host, &leader, machine) {
                health.unhealthy_replicas.entry(machine.clone()).or_default().push(group);
            }
        }
    }
}

/// Returns whether `voter` can store the entries of `leader`, at least once it has caught up.
fn can_store(host: &Host, leader: &NodeReport, voter: &PeerId) -> bool {
    let progress = leader.peers.get(voter);
    let is_behind = progress.is_some_and(|progress| progress.problem.is_some());
    let has_failed_disk = host.directory.report(voter.endpoint()).is_ok_and(|report| {
        report.health.is_disk_stalled() || (is_behind && report.health.has_bad_disk())
    });
    progress.is_none_or(|progress| progress.reachable) && !has_failed_disk
}

/// Returns whether the replica on `machine` is of no use to `leader`, and is not being filled.
fn is_unhealthy(host: &Host, leader: &NodeReport, machine: &Endpoint) -> bool {
    let report = host.directory.report(machine);
    let health = report.as_ref().ok().map(|report| &report.health);
    let can_be_filled = health
        .is_some_and(|health| !health.has_bad_disk() && !health.unreachable.contains_key(&host.me));
    let peer = PeerId::from(machine.clone());
    let is_member = leader.status.members().any(|member| *member == peer);
    let Some(progress) = leader.peers.get(&peer).filter(|_| is_member) else {
        return !can_be_filled;
    };

    let awaits_snapshot = matches!(
        progress.state,
        ReplicationState::NeedsSnapshot | ReplicationState::InstallingSnapshot
    );
    if awaits_snapshot && progress.reachable {
        return !can_be_filled;
    }
    // Moving replicas off a disk that is merely low on space would only make room to move them
    // back.
    let fails_check = !progress.ready && !health.is_some_and(|health| health.is_low_on_space);
    progress.problem.is_some() || fails_check || health.is_some_and(Health::is_disk_stalled)
}

fn state_of(node: &Node) -> ReplicaState {
    if node.status().halted.is_some() {
        ReplicaState::Halted
    } else if node.is_leader() {
        ReplicaState::Leader
    } else if node.leader().is_some() {
        ReplicaState::Follower
    } else {
        ReplicaState::Leaderless
    }
}

/// Returns the highest application version that the shards among `nodes` have reached.
fn shard_app_version(nodes: &Nodes) -> u32 {
    let shards = nodes.range(Group::Shard(0)..).filter_map(|(_, node)| node.as_ref());
    shards.map(|node| node.report().active_app_version).max().unwrap_or(0)
}
