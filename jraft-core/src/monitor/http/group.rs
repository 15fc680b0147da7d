//! Collects and caches the data for the status page. Remote members are normally queried only when
//! the page is requested. Groups added with `StatusPort::watch` are also queried periodically, to
//! build their load history.
//!
//! The page of all groups needs one listing per process. Details and history are kept only for the
//! groups that were viewed recently, unless there are few groups.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, Endpoint, GroupId, PeerId};

use crate::admin::{
    CliService, ClusterOverview, Inventory, LeaderLoad, MemberStatus, Overview, leader_load,
};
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
    /// Processes whose groups are shown even if they share no group with this one.
    seeds: Mutex<Vec<Endpoint>>,
    /// The latest overview of all groups, and when its collection ended.
    cluster: tokio::sync::Mutex<Option<(MonoTime, Arc<ClusterOverview>)>>,
    /// The members of the groups in that overview.
    discovered: Mutex<BTreeMap<GroupId, Configuration>>,
    /// The groups whose details were requested recently, with the time of the last request.
    viewed: Mutex<BTreeMap<GroupId, MonoTime>>,
    /// The latest overview (health summary) of each group, and when it was collected.
    overviews: tokio::sync::Mutex<BTreeMap<GroupId, (MonoTime, Overview)>>,
    history: Mutex<BTreeMap<GroupId, History>>,
    /// The latest diagnoses of each group, and when they were refreshed.
    diagnoses: Mutex<BTreeMap<GroupId, (MonoTime, Vec<Diagnosis>)>>,
}

/// The subject of a page.
pub(super) enum Selection {
    Nothing,
    Group(GroupId),
    Cluster(Arc<ClusterOverview>),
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
/// Timeout for each page of the groups of a remote process.
const LIST_TIMEOUT: Duration = Duration::from_millis(600);
/// Maximum number of groups whose load is sampled without being viewed, and of viewed groups.
const MAX_SAMPLED_GROUPS: usize = 16;
/// How long the load of a group is sampled after its page was last requested.
const VIEW_TTL: Duration = Duration::from_secs(300);

impl Groups {
    pub(super) fn new(runtime: &Runtime) -> Self {
        Self {
            runtime: runtime.clone(),
            cli: CliService::new(runtime),
            watched: Mutex::default(),
            seeds: Mutex::default(),
            cluster: tokio::sync::Mutex::default(),
            discovered: Mutex::default(),
            viewed: Mutex::default(),
            overviews: tokio::sync::Mutex::default(),
            history: Mutex::default(),
            diagnoses: Mutex::default(),
        }
    }

    pub(super) fn watch(&self, group: GroupId, members: Configuration) {
        self.watched.lock().insert(group, members);
    }

    pub(super) fn watch_cluster(&self, seeds: Vec<Endpoint>) {
        self.seeds.lock().extend(seeds);
    }

    /// Returns the IDs of all groups that have a local node or are watched.
    fn group_ids(&self) -> BTreeSet<GroupId> {
        let nodes = self.runtime.nodes();
        let mut ids: BTreeSet<_> = nodes.iter().map(|node| node.group().clone()).collect();
        ids.extend(self.watched.lock().keys().cloned());
        ids
    }

    /// Decides what to show for a request that names `group`, or no group.
    pub(super) async fn select(&self, group: Option<&str>) -> Selection {
        let mut ids = self.group_ids();
        let has_cluster = ids.len() > 1 || !self.seeds.lock().is_empty();
        let group = match group.map(str::parse::<GroupId>) {
            None if has_cluster => return Selection::Cluster(self.cluster().await),
            None => ids.pop_first(),
            Some(Ok(group)) if ids.contains(&group) => Some(group),
            Some(Ok(group)) if has_cluster => {
                if self.remote_members(&group).is_none() {
                    self.cluster().await;
                }
                self.remote_members(&group).map(|_| group)
            }
            Some(_) => None,
        };
        let Some(group) = group else { return Selection::Nothing };
        let mut viewed = self.viewed.lock();
        viewed.insert(group.clone(), self.runtime.env().clock.now());
        if viewed.len() > MAX_SAMPLED_GROUPS {
            let oldest = viewed.iter().min_by_key(|(_, at)| **at).map(|(group, _)| group.clone());
            viewed.retain(|group, _| Some(group) != oldest.as_ref());
        }
        Selection::Group(group)
    }

    /// Returns the members to query for a group without a local node.
    fn remote_members(&self, group: &GroupId) -> Option<Configuration> {
        let watched = self.watched.lock().get(group).cloned();
        watched.or_else(|| self.discovered.lock().get(group).cloned())
    }

    /// Returns the overview of all groups. Local nodes are read directly, as in `member_statuses`.
    async fn cluster(&self) -> Arc<ClusterOverview> {
        let clock = self.runtime.env().clock;
        let mut cached = self.cluster.lock().await;
        let now = clock.now();
        if let Some((collected_at, cluster)) = &*cached
            && now.since(*collected_at) < OVERVIEW_TTL
        {
            return Arc::clone(cluster);
        }
        let mut seeds = self.seeds.lock().clone();
        let watched: Vec<Configuration> = self.watched.lock().values().cloned().collect();
        seeds.extend(
            watched.iter().flat_map(Configuration::peers).map(|peer| peer.endpoint().clone()),
        );
        let mut local = Inventory::default();
        local.add_nodes(self.runtime.nodes().iter().map(Node::summary));
        let inventory = self.cli.complete_inventory(local, &seeds, LIST_TIMEOUT).await;
        let members = inventory.best_views().map(|view| (view.group.clone(), view.conf.clone()));
        let members = members.collect();
        *self.discovered.lock() = members;
        let previous = cached.as_ref().map(|(_, cluster)| &**cluster);
        let cluster = Arc::new(ClusterOverview::new(&inventory, now, previous));
        *cached = Some((clock.now(), Arc::clone(&cluster)));
        cluster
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
        let nodes = self.runtime.nodes_of(group);
        if let Some(members) = self.remote_members(group).filter(|_| nodes.is_empty()) {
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
        let local_nodes = self.runtime.nodes_of(&group);
        let local_conf = local_nodes.first().map(|node| node.status().conf);
        let conf = local_conf.or_else(|| self.remote_members(&group)).unwrap_or_default();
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
        let nodes = self.runtime.nodes_of(group);
        nodes.iter().flat_map(Node::recorder).collect()
    }

    /// Returns the groups for which details are kept.
    fn sampled_groups(&self) -> BTreeSet<GroupId> {
        let mut ids = self.group_ids();
        if ids.len() > MAX_SAMPLED_GROUPS {
            ids.clear();
        }
        let now = self.runtime.env().clock.now();
        let mut viewed = self.viewed.lock();
        viewed.retain(|_, viewed_at| now.since(*viewed_at) < VIEW_TTL);
        ids.extend(viewed.keys().cloned());
        ids
    }

    /// Appends a load sample to the history of each sampled group, and drops the data of the
    /// others. The sample comes from a local node, preferably the leader. If the group has no local
    /// node, it comes from the remote leader.
    pub(super) async fn sample_load(&self) {
        let ids = self.sampled_groups();
        self.history.lock().retain(|group, _| ids.contains(group));
        self.diagnoses.lock().retain(|group, _| ids.contains(group));
        self.overviews.lock().await.retain(|group, _| ids.contains(group));
        for group in ids {
            let nodes = self.runtime.nodes_of(&group);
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
