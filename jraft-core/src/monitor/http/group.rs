//! Collects and caches the data for the status page. Remote members are normally queried only when
//! the page is requested. Groups added with `StatusPort::watch` are also queried periodically, to
//! build their load history.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, GroupId, PeerId};

use crate::cli::{CliService, LeaderLoad, MemberStatus, Overview, leader_load};
use crate::explain::{Diagnosis, Record, explain, explain_no_leader};
use crate::node::Node;
use crate::report::NodeReport;
use crate::service::Runtime;
use crate::sync::Mutex;

/// The groups that the status port shows.
pub(super) struct Groups {
    pub(super) runtime: Runtime,
    cli: CliService,
    /// Groups to show even without a local node, each with some of its members to query.
    watched: Mutex<BTreeMap<GroupId, Configuration>>,
    /// The latest overview (health summary) of each group, and when it was collected.
    overviews: tokio::sync::Mutex<BTreeMap<GroupId, (MonoTime, Overview)>>,
    history: Mutex<BTreeMap<GroupId, History>>,
    /// The latest diagnoses of each group, and when they were refreshed.
    diagnoses: Mutex<BTreeMap<GroupId, (MonoTime, Vec<Diagnosis>)>>,
}

/// The recent load samples of a group.
#[derive(Clone, Default)]
pub(super) struct History {
    last_report: Option<Box<NodeReport>>,
    pub(super) samples: VecDeque<LeaderLoad>,
}

/// Maximum number of load samples kept per group: five minutes, at one sample every five seconds.
const MAX_SAMPLES: usize = 60;
/// How long an overview is cached. This limits the rate of RPCs, however often the page is
/// requested.
const OVERVIEW_TTL: Duration = Duration::from_millis(900);
/// How long diagnoses are cached before a request triggers a refresh.
const DIAGNOSES_TTL: Duration = Duration::from_secs(3);
/// Maximum number of diagnoses shown. A diagnosis explains a leader change or a missing leader.
const MAX_DIAGNOSES: usize = 10;
/// Timeout for a status request to a remote member.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);

impl Groups {
    pub(super) fn new(runtime: &Runtime) -> Self {
        Self {
            runtime: runtime.clone(),
            cli: CliService::new(runtime),
            watched: Mutex::default(),
            overviews: tokio::sync::Mutex::default(),
            history: Mutex::default(),
            diagnoses: Mutex::default(),
        }
    }

    pub(super) fn watch(&self, group: GroupId, members: Configuration) {
        self.watched.lock().insert(group, members);
    }

    /// Returns the sorted IDs of all groups that have a local node or are watched.
    pub(super) fn group_ids(&self) -> Vec<GroupId> {
        let nodes = self.runtime.node_manager().all();
        let mut ids: Vec<_> = nodes.iter().map(|node| node.group().clone()).collect();
        ids.extend(self.watched.lock().keys().cloned());
        ids.sort();
        ids.dedup();
        ids
    }

    pub(super) async fn overview(&self, group: &GroupId) -> Overview {
        let clock = self.runtime.env().clock;
        let mut overviews = self.overviews.lock().await;
        let previous = overviews.get(group);
        if let Some((collected_at, overview)) = previous
            && clock.now().since(*collected_at) < OVERVIEW_TTL
        {
            return overview.clone();
        }
        let statuses = self.member_statuses(group).await;
        let overview = Overview::new(group, &statuses, previous.map(|(_, overview)| overview));
        overviews.insert(group.clone(), (clock.now(), overview.clone()));
        overview
    }

    /// Returns the status of each member. Local nodes are read directly instead of by RPC, because
    /// a node with an in-memory transport cannot be reached over the network.
    async fn member_statuses(&self, group: &GroupId) -> Vec<MemberStatus> {
        let nodes = self.runtime.node_manager().nodes_of(group);
        let watched = self.watched.lock().get(group).cloned();
        if let Some(members) = watched.filter(|_| nodes.is_empty()) {
            return self.cli.get_member_statuses(group, &members).await;
        }
        let mut statuses: Vec<MemberStatus> = nodes
            .iter()
            .map(|node| MemberStatus::from_report(node.id().clone(), node.report()))
            .collect();
        let confs = statuses.iter().filter_map(|member| Some(&member.status()?.conf));
        let mut remote_peers: Vec<PeerId> =
            confs.flat_map(|conf| conf.peers().iter().chain(conf.learners())).cloned().collect();
        remote_peers.sort();
        remote_peers.dedup();
        remote_peers.retain(|peer| statuses.iter().all(|member| member.peer != *peer));
        statuses.extend(self.cli.get_peer_statuses(group, remote_peers, STATUS_TIMEOUT).await);
        statuses
    }

    /// Returns the cached diagnoses, newest first. A stale cache is refreshed in the background, so
    /// that an unresponsive member does not delay the page.
    pub(super) fn diagnoses(self: &Arc<Self>, group: &GroupId) -> Vec<Diagnosis> {
        let env = self.runtime.env();
        let now = env.clock.now();
        let mut diagnoses = self.diagnoses.lock();
        let (refreshed_at, cached) = diagnoses
            .entry(group.clone())
            .or_insert_with(|| (MonoTime::ZERO, diagnose(&self.local_records(group))));
        let is_stale = *refreshed_at == MonoTime::ZERO || now.since(*refreshed_at) >= DIAGNOSES_TTL;
        if is_stale {
            *refreshed_at = now;
            let groups = Arc::clone(self);
            let group = group.clone();
            env.spawn_on_loop("diagnoses", async move { groups.refresh_diagnoses(group).await });
        }
        cached.iter().rev().take(MAX_DIAGNOSES).cloned().collect()
    }

    async fn refresh_diagnoses(&self, group: GroupId) {
        let local_nodes = self.runtime.node_manager().nodes_of(&group);
        let watched = self.watched.lock().get(&group).cloned();
        let conf =
            local_nodes.first().map(|node| node.status().conf).or(watched).unwrap_or_default();
        let members = self.cli.get_records(&group, &conf).await;
        let remote_records = members
            .into_iter()
            .filter(|member| local_nodes.iter().all(|node| *node.id() != member.peer));
        let remote_records = remote_records.flat_map(|member| member.records.unwrap_or_default());
        let records: Vec<Record> =
            self.local_records(&group).into_iter().chain(remote_records).collect();
        let refreshed = diagnose(&records);
        self.diagnoses.lock().insert(group, (self.runtime.env().clock.now(), refreshed));
    }

    /// Returns the recent events in the flight recorders of the group's local nodes.
    fn local_records(&self, group: &GroupId) -> Vec<Record> {
        let nodes = self.runtime.node_manager().nodes_of(group);
        nodes.iter().flat_map(Node::recorder).collect()
    }

    /// Appends a load sample to each group's history. The sample comes from a local node,
    /// preferably the leader. If the group has no local node, it comes from the remote leader.
    pub(super) async fn sample_load(&self) {
        let ids = self.group_ids();
        self.history.lock().retain(|group, _| ids.contains(group));
        for group in ids {
            let nodes = self.runtime.node_manager().nodes_of(&group);
            let is_leader = |node: &&Node| node.is_leader();
            let report = match nodes.iter().find(is_leader).or_else(|| nodes.first()) {
                Some(node) => Some(Box::new(node.report())),
                // An overview contains the leader's report.
                None => self.overview(&group).await.report,
            };
            let mut history = self.history.lock();
            let history_entry = history.entry(group).or_default();
            let load = report
                .as_deref()
                .map(|report| leader_load(report, history_entry.last_report.as_deref()));
            history_entry.samples.push_back(load.unwrap_or_default());
            history_entry.last_report = report;
            if history_entry.samples.len() > MAX_SAMPLES {
                history_entry.samples.pop_front();
            }
        }
    }

    pub(super) fn history(&self, group: &GroupId) -> History {
        self.history.lock().get(group).cloned().unwrap_or_default()
    }
}

/// Returns the diagnoses of past leader changes. If there is no leader now, a last diagnosis
/// explains why.
fn diagnose(records: &[Record]) -> Vec<Diagnosis> {
    explain(records).into_iter().chain(explain_no_leader(records)).collect()
}
