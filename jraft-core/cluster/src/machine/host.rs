//! The state that the tasks of a machine share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::{Env, MonoTime};
use jraft_core::members::Endpoint;
use jraft_core::{GroupId, Node, NodeOptions, Runtime};
use parking_lot::Mutex;

use super::data_dir::DataDir;
use crate::client::Router;
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::placement::{Group, Placement, PlacementApp};
use crate::protocol::{ReplicaState, Report};
use crate::sync::Watch;

/// How often a machine probes the others, and repeats a step that has failed.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);
/// How long a step must fail until that is reported. The first attempts of a move usually do.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// The number of problems in a report.
const MAX_PROBLEMS: usize = 3;

pub(super) struct Host {
    pub(super) runtime: Runtime,
    pub(super) env: Env,
    pub(super) me: Endpoint,
    pub(super) listen: Endpoint,
    pub(super) options: NodeOptions,
    pub(super) data: DataDir,
    pub(super) directory: Arc<Directory>,
    pub(super) placement_group: Arc<Router<PlacementApp>>,
    /// The placement on which replicas act. It is persisted first, unless the disk is full.
    pub(super) placement: Watch<Option<Arc<Placement>>>,
    /// The replicas that are stored here or are about to be, each with its node while that runs.
    pub(super) replicas: Mutex<BTreeMap<Group, Option<Node>>>,
    /// Since when a step for a group has failed, and why, once that is to be reported.
    pub(super) problems: Mutex<BTreeMap<Group, (MonoTime, Option<String>)>>,
    /// The time since another machine has last probed this one.
    pub(super) unprobed_for: Mutex<Duration>,
    pub(super) report: Mutex<Arc<Report>>,
}

impl Host {
    pub(super) fn placement(&self) -> Result<Arc<Placement>> {
        self.placement
            .get()
            .ok_or_else(|| Error::Unavailable("this machine has not joined a cluster yet".into()))
    }

    /// Waits for a placement that satisfies `condition`.
    pub(super) async fn wait_until(
        &self,
        condition: impl Fn(&Placement) -> bool,
    ) -> Arc<Placement> {
        self.placement.wait_for(|placement| placement.filter(|it| condition(it))).await
    }

    pub(super) fn node(&self, name: &GroupId) -> Result<Node> {
        self.runtime
            .nodes_of(name)
            .pop()
            .ok_or_else(|| Error::Unavailable(format!("it has no replica of {name}").into()))
    }

    pub(super) fn report(&self) -> Arc<Report> {
        Arc::clone(&self.report.lock())
    }

    /// Records the result of a step that is repeated until it succeeds, and returns whether it has.
    pub(super) fn record(&self, group: Group, action: &str, result: Result<()>) -> bool {
        let (mut problems, now) = (self.problems.lock(), self.env.clock.now());
        let Err(error) = result else {
            problems.remove(&group);
            return true;
        };
        let (since, reported) = problems.entry(group).or_insert((now, None));
        let message = format!("cannot {action}: {error}");
        if now.since(*since) >= REPORT_AFTER && reported.replace(message.clone()).is_none() {
            slog::warn!(self.env.log, "{group}: {message}");
        }
        false
    }

    pub(super) fn update_report(&self) {
        // The version is read first, so that the report has all replicas which that version starts.
        let version = self.placement.get().map(|it| it.version);
        let nodes = self.replicas.lock().clone();
        let problems = self.problems.lock().clone().into_iter();
        let problems = BTreeMap::from_iter(problems.filter_map(|(group, it)| Some((group, it.1?))));
        let state = |group, node: &Option<Node>| match node {
            None if problems.contains_key(group) => ReplicaState::Failed,
            None => ReplicaState::Starting,
            Some(node) if node.is_leader() => ReplicaState::Leader,
            Some(node) if node.leader().is_some() => ReplicaState::Follower,
            Some(_) => ReplicaState::Leaderless,
        };
        let is_low =
            |node: &Node| node.status().disk_full.is_some() || node.metrics().log.is_low_on_space;
        let report = Arc::new(Report {
            version,
            peers: version.map_or_else(|| self.directory.addresses(), |_| [].into()),
            replicas: nodes.iter().map(|(group, node)| (*group, state(group, node))).collect(),
            // All shards have the same disk.
            is_low_on_space: nodes.values().flatten().next_back().is_some_and(is_low),
            problems: problems.into_iter().take(MAX_PROBLEMS).collect(),
            ..Report::clone(&self.report())
        });
        self.directory.record(self.me.clone(), Ok(Arc::clone(&report)));
        *self.report.lock() = report;
    }
}
