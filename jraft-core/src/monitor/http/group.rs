//! `Groups`: what the page knows of the groups in this process. The other members are asked while somebody looks.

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

/// See the [module](self).
pub(super) struct Groups {
    pub(super) runtime: Runtime,
    cli: CliService,
    /// Groups that need no node here, and some of their members.
    watched: Mutex<BTreeMap<GroupId, Configuration>>,
    /// The last look at each group.
    seen: tokio::sync::Mutex<BTreeMap<GroupId, (MonoTime, Overview)>>,
    history: Mutex<BTreeMap<GroupId, History>>,
    /// Why leaders changed, as far as it was known at that time.
    stories: Mutex<BTreeMap<GroupId, (MonoTime, Vec<Diagnosis>)>>,
}

/// What a node of this process did in the last minutes.
#[derive(Clone, Default)]
pub(super) struct History {
    last: Option<Box<NodeReport>>,
    pub(super) points: VecDeque<LeaderLoad>,
}

/// Points of five minutes.
const POINTS: usize = 60;
/// A look counts for so long, however many ask.
const FRESH: Duration = Duration::from_millis(900);
/// So often members are asked what they remember, while somebody looks.
const STORIES: Duration = Duration::from_secs(3);
/// So many changes of leaders are shown.
const MOST_STORIES: usize = 10;
/// How long other members may take to answer.
const PATIENCE: Duration = Duration::from_millis(800);

impl Groups {
    pub(super) fn new(runtime: &Runtime) -> Self {
        Self {
            runtime: runtime.clone(),
            cli: CliService::new(runtime),
            watched: Mutex::default(),
            seen: tokio::sync::Mutex::default(),
            history: Mutex::default(),
            stories: Mutex::default(),
        }
    }

    pub(super) fn watch(&self, group: GroupId, members: Configuration) {
        self.watched.lock().insert(group, members);
    }

    /// The groups that have a node here, or are watched.
    pub(super) fn names(&self) -> Vec<GroupId> {
        let nodes = self.runtime.node_manager().all();
        let mut names: Vec<_> = nodes.iter().map(|node| node.group().clone()).collect();
        names.extend(self.watched.lock().keys().cloned());
        names.sort();
        names.dedup();
        names
    }

    pub(super) async fn look(&self, group: &GroupId) -> Overview {
        let clock = self.runtime.env().clock;
        let mut seen = self.seen.lock().await;
        let before = seen.get(group);
        if let Some((at, overview)) = before
            && clock.now().since(*at) < FRESH
        {
            return overview.clone();
        }
        let answers = self.ask(group).await;
        let overview = Overview::new(group, &answers, before.map(|(_, overview)| overview));
        seen.insert(group.clone(), (clock.now(), overview.clone()));
        overview
    }

    /// Nodes of this process answer without the network, which may be one in memory.
    async fn ask(&self, group: &GroupId) -> Vec<MemberStatus> {
        let nodes = self.runtime.node_manager().nodes_of(group);
        let watched = self.watched.lock().get(group).cloned();
        if let Some(members) = watched.filter(|_| nodes.is_empty()) {
            return self.cli.get_member_statuses(group, &members).await;
        }
        let mut answers: Vec<MemberStatus> = nodes
            .iter()
            .map(|node| MemberStatus::from_report(node.id().clone(), node.report()))
            .collect();
        let confs = answers.iter().filter_map(|answer| Some(&answer.status()?.conf));
        let mut others: Vec<PeerId> =
            confs.flat_map(|conf| conf.peers().iter().chain(conf.learners())).cloned().collect();
        others.sort();
        others.dedup();
        others.retain(|peer| answers.iter().all(|answer| answer.peer != *peer));
        answers.extend(self.cli.get_statuses_of(group, others, PATIENCE).await);
        answers
    }

    /// The last changes of leaders, the newest one first. Members that hang must not delay the page, so they are asked for the next time.
    pub(super) fn stories(self: &Arc<Self>, group: &GroupId) -> Vec<Diagnosis> {
        let env = self.runtime.env();
        let now = env.clock.now();
        let mut stories = self.stories.lock();
        let (asked, known) = stories
            .entry(group.clone())
            .or_insert_with(|| (MonoTime::ZERO, tell(&self.records_here(group))));
        let is_old = *asked == MonoTime::ZERO || now.since(*asked) >= STORIES;
        if is_old {
            *asked = now;
            let groups = Arc::clone(self);
            let group = group.clone();
            env.spawn_on_loop("stories", async move { groups.ask_for_stories(group).await });
        }
        known.iter().rev().take(MOST_STORIES).cloned().collect()
    }

    async fn ask_for_stories(&self, group: GroupId) {
        let here = self.runtime.node_manager().nodes_of(&group);
        let watched = self.watched.lock().get(&group).cloned();
        let conf = here.first().map(|node| node.status().conf).or(watched).unwrap_or_default();
        let told = self.cli.get_records(&group, &conf).await;
        let others =
            told.into_iter().filter(|told| here.iter().all(|node| *node.id() != told.peer));
        let others = others.flat_map(|told| told.records.unwrap_or_default());
        let records: Vec<Record> = self.records_here(&group).into_iter().chain(others).collect();
        let known = tell(&records);
        self.stories.lock().insert(group, (self.runtime.env().clock.now(), known));
    }

    fn records_here(&self, group: &GroupId) -> Vec<Record> {
        let nodes = self.runtime.node_manager().nodes_of(group);
        nodes.iter().flat_map(Node::recorder).collect()
    }

    /// Another point for each group: what its node here does, or its leader if there is none.
    pub(super) async fn take_point(&self) {
        let names = self.names();
        self.history.lock().retain(|group, _| names.contains(group));
        for group in names {
            let nodes = self.runtime.node_manager().nodes_of(&group);
            let leads = |node: &&Node| node.is_leader();
            let report = match nodes.iter().find(leads).or_else(|| nodes.first()) {
                Some(node) => Some(Box::new(node.report())),
                None => self.look(&group).await.report,
            };
            let mut history = self.history.lock();
            let past = history.entry(group).or_default();
            let done = report.as_deref().map(|report| leader_load(report, past.last.as_deref()));
            past.points.push_back(done.unwrap_or_default());
            past.last = report;
            if past.points.len() > POINTS {
                past.points.pop_front();
            }
        }
    }

    pub(super) fn history(&self, group: &GroupId) -> History {
        self.history.lock().get(group).cloned().unwrap_or_default()
    }
}

/// Why leaders changed, and at last why there is none now.
fn tell(records: &[Record]) -> Vec<Diagnosis> {
    explain(records).into_iter().chain(explain_no_leader(records)).collect()
}
