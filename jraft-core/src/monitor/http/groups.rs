//! Collects and caches the data for the status page. Remote members are normally queried only when
//! the page is requested. Groups added with `StatusPort::watch` are also queried periodically, to
//! build their load history.
//!
//! Details and history are kept only for the groups that were viewed recently, unless there are
//! few groups.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, Endpoint, GroupId, PeerId};

use crate::admin::CliService;
use crate::explain::{Diagnosis, Record, explain, explain_no_leader};
use crate::node::Node;
use crate::service::Runtime;
use crate::status::inventory::Inventory;
use crate::status::overview::assess;
use crate::status::{Load, Overview};
use crate::sync::Mutex;

/// The groups that the status port shows.
pub(super) struct Groups {
    pub(super) runtime: Runtime,
    cli: CliService,
    /// Groups to show even without a local node, each with some of its members to query.
    watched: Mutex<BTreeMap<GroupId, Configuration>>,
    /// Processes whose groups are shown even if they share no group with this one.
    seeds: Mutex<Vec<Endpoint>>,
    /// The latest health of all groups (`None`) and of single groups.
    health: tokio::sync::Mutex<BTreeMap<Option<GroupId>, CachedHealth>>,
    /// The members of the groups that were found when all groups were last assessed.
    discovered: Mutex<BTreeMap<GroupId, Configuration>>,
    /// The groups whose details were requested recently, with the time of the last request.
    viewed: Mutex<BTreeMap<GroupId, MonoTime>>,
    history: Mutex<BTreeMap<GroupId, History>>,
    diagnoses: Mutex<BTreeMap<GroupId, CachedDiagnoses>>,
}

struct CachedHealth {
    /// When the collection ended.
    collected_at: MonoTime,
    health: Arc<Overview>,
}

struct CachedDiagnoses {
    /// When the last refresh started or ended. `None` before the first one.
    refreshed_at: Option<MonoTime>,
    diagnoses: Vec<Diagnosis>,
}

/// The subject of a page.
pub(super) enum Selection {
    Nothing,
    Group(GroupId),
    AllGroups,
}

/// The recent load samples of a group.
#[derive(Default)]
struct History {
    baseline: Option<Overview>,
    samples: VecDeque<Load>,
}

/// Maximum number of load samples kept per group: five minutes, at one sample every five seconds.
const MAX_SAMPLES: usize = 60;
/// How long the health is cached. This limits the rate of RPCs, however often the page is
/// requested.
const HEALTH_TTL: Duration = Duration::from_millis(900);
/// How long diagnoses are cached before a request triggers a refresh.
const DIAGNOSES_TTL: Duration = Duration::from_secs(3);
/// Maximum number of diagnoses shown. A diagnosis explains a leader change or a missing leader.
const MAX_DIAGNOSES: usize = 10;
/// Timeout for each page of the groups of a remote process.
const LIST_TIMEOUT: Duration = Duration::from_millis(800);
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
            discovered: Mutex::default(),
            viewed: Mutex::default(),
            health: tokio::sync::Mutex::default(),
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

    fn seeds(&self) -> Vec<Endpoint> {
        let mut seeds = self.seeds.lock().clone();
        if let Some(cluster) = self.runtime.cluster_monitor() {
            seeds.extend(cluster.machines());
        }
        seeds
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
        let has_many = ids.len() > 1 || !self.seeds().is_empty();
        let group = match group.map(str::parse::<GroupId>) {
            None if has_many => return Selection::AllGroups,
            None => ids.pop_first(),
            Some(Ok(group)) if ids.contains(&group) => Some(group),
            Some(Ok(group)) if has_many => {
                if self.remote_members(&group).is_none() {
                    self.health(/* group */ None).await;
                }
                self.remote_members(&group).map(|_| group)
            }
            Some(_) => None,
        };
        let Some(group) = group else { return Selection::Nothing };
        self.record_view(&group);
        Selection::Group(group)
    }

    /// Records that the details of `group` were requested. Forgets the least recently viewed group
    /// if there are too many.
    fn record_view(&self, group: &GroupId) {
        let mut viewed = self.viewed.lock();
        viewed.insert(group.clone(), self.runtime.env().clock.now());
        if viewed.len() > MAX_SAMPLED_GROUPS {
            let oldest = viewed.iter().min_by_key(|(_, at)| **at).map(|(group, _)| group.clone());
            if let Some(oldest) = oldest {
                viewed.remove(&oldest);
            }
        }
    }

    /// Returns the members to query for a group without a local node.
    fn remote_members(&self, group: &GroupId) -> Option<Configuration> {
        let watched = self.watched.lock().get(group).cloned();
        watched.or_else(|| self.discovered.lock().get(group).cloned())
    }

    /// Returns the health of `group`, or of all groups.
    pub(super) async fn health(&self, group: Option<&GroupId>) -> Arc<Overview> {
        let clock = self.runtime.env().clock;
        let mut cache = self.health.lock().await;
        let now = clock.now();
        let cached = cache.get(&group.cloned());
        if let Some(cached) = cached
            && now.since(cached.collected_at) < HEALTH_TTL
        {
            return Arc::clone(&cached.health);
        }

        let inventory = self.inventory(group).await;
        let previous = cached.map(|cached| &*cached.health);
        let health = Arc::new(assess(&inventory, previous));
        if group.is_none() {
            let members =
                health.groups.iter().map(|found| (found.group.clone(), found.conf.clone()));
            *self.discovered.lock() = members.collect();
        }
        let cached = CachedHealth { collected_at: clock.now(), health: Arc::clone(&health) };
        cache.insert(group.cloned(), cached);
        health
    }

    /// Does not use the cache, which may be from before the last process was stopped.
    pub(super) async fn restart_problems(&self) -> Vec<String> {
        let _one_at_a_time = self.health.lock().await;
        let inventory = self.inventory(/* group */ None).await;
        assess(&inventory, /* previous */ None).restart_problems(/* process */ None)
    }

    async fn inventory(&self, group: Option<&GroupId>) -> Inventory {
        let local = self.runtime.inventory(group);
        let mut seeds: Vec<PeerId> = Vec::new();
        match group {
            Some(group) => {
                seeds.extend_from_slice(self.remote_members(group).unwrap_or_default().peers())
            }
            None => {
                seeds.extend(self.seeds().into_iter().map(PeerId::from));
                seeds.extend(self.watched.lock().values().flat_map(Configuration::peers).cloned());
            }
        }
        self.cli.discover(local, &seeds, LIST_TIMEOUT).await
    }

    /// Returns the cached diagnoses, newest first. A stale cache is refreshed in the background, so
    /// that an unresponsive member does not delay the page.
    pub(super) fn diagnoses(self: &Arc<Self>, group: &GroupId) -> Vec<Diagnosis> {
        let env = self.runtime.env();
        let now = env.clock.now();
        let mut cache = self.diagnoses.lock();
        let cached = cache.entry(group.clone()).or_insert_with(|| CachedDiagnoses {
            refreshed_at: None,
            diagnoses: diagnose(&self.local_records(group)),
        });
        let is_stale = cached.refreshed_at.is_none_or(|time| now.since(time) >= DIAGNOSES_TTL);
        if is_stale {
            cached.refreshed_at = Some(now);
            let groups = Arc::clone(self);
            let group = group.clone();
            env.spawn_on_loop("diagnoses", async move { groups.refresh_diagnoses(group).await });
        }
        cached.diagnoses.iter().rev().take(MAX_DIAGNOSES).cloned().collect()
    }

    async fn refresh_diagnoses(&self, group: GroupId) {
        let mut inventory = self.inventory(Some(&group)).await;
        for nodes in inventory.groups.values_mut() {
            let is_local = |peer: &PeerId| self.runtime.node_manager().get(&group, peer).is_some();
            nodes.nodes.retain(|peer, _| !is_local(peer));
        }
        inventory.groups.retain(|_, group| !group.nodes.is_empty());
        let mut records = self.local_records(&group);
        records.extend(self.cli.records(&inventory).await.groups.into_values().flatten());
        let diagnoses = diagnose(&records);
        let refreshed_at = Some(self.runtime.env().clock.now());
        self.diagnoses.lock().insert(group, CachedDiagnoses { refreshed_at, diagnoses });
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
        self.health
            .lock()
            .await
            .retain(|group, _| group.as_ref().is_none_or(|id| ids.contains(id)));

        for group in ids {
            let mut inventory = self.runtime.inventory(Some(&group));
            if inventory.groups.is_empty() {
                inventory = self.inventory(Some(&group)).await;
            }
            let mut histories = self.history.lock();
            let history = histories.entry(group).or_default();
            let health = assess(&inventory, history.baseline.as_ref());
            let mut load = health.load.clone();
            load.slow_calls.clear();
            history.samples.push_back(load);
            history.baseline = Some(health);
            if history.samples.len() > MAX_SAMPLES {
                history.samples.pop_front();
            }
        }
    }

    /// Returns the load samples of `group`, oldest first.
    pub(super) fn history(&self, group: &GroupId) -> Vec<Load> {
        let histories = self.history.lock();
        histories.get(group).map(|history| history.samples.clone().into()).unwrap_or_default()
    }
}

/// Returns the diagnoses of past leader changes. If there is no leader now, a last diagnosis
/// explains why.
fn diagnose(records: &[Record]) -> Vec<Diagnosis> {
    explain(records).into_iter().chain(explain_no_leader(records)).collect()
}
