//! The state that the tasks of a machine share.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jraft_core::env::{Env, MonoTime};
use jraft_core::internal::PipeWriter;
use jraft_core::members::Endpoint;
use jraft_core::{GroupId, Node, NodeOptions, Runtime};
use parking_lot::Mutex;

use super::data_dir::DataDir;
use super::disk_check::DiskCheck;
use super::faults::FaultHistory;
use crate::client::{DEFAULT_TIMEOUT, Router};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::placement::{Availability, Group, Origin, Placement, PlacementApp};
use crate::protocol::{Event, Report};
use crate::sync::Watch;

/// How often a machine probes the others, and repeats a step that has failed.
pub(super) const INTERVAL: Duration = Duration::from_millis(250);
/// How long a step must fail until that is reported. The first attempts of a move usually do.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// The number of problems that are logged and reported at a time.
pub(super) const MAX_PROBLEMS: usize = 3;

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
    /// The imports of the shards whose replicas are starting.
    pub(super) imports: Mutex<BTreeMap<usize, Weak<Import>>>,
    /// The groups for which the last attempt of a step has failed.
    pub(super) problems: Mutex<BTreeMap<Group, Problem>>,
    pub(super) report: Mutex<Arc<Report>>,
    pub(super) started_at: MonoTime,
    pub(super) disk_check: DiskCheck,
    pub(super) faults: Mutex<FaultHistory>,
    /// The latest events, oldest first.
    pub(super) events: Mutex<VecDeque<Event>>,
}

/// The import of one start of a replica. Dropping it fails that start.
pub(super) struct Import {
    pub(super) backup_id: Option<u64>,
    /// Set once the replica has asked for its database, which proves that it has none.
    pub(super) is_needed: Arc<AtomicBool>,
    pub(super) upload: tokio::sync::Mutex<Upload>,
}

/// The progress of the database file of an [`Import`].
pub(super) struct Upload {
    /// `None` after the end of the file.
    pub(super) writer: Option<PipeWriter>,
    pub(super) offset: u64,
    pub(super) received_at: MonoTime,
}

/// A step that keeps failing.
pub(super) struct Problem {
    since: MonoTime,
    last_error: String,
    /// Whether the step has failed for [`REPORT_AFTER`].
    is_reported: bool,
}

impl Host {
    pub(super) fn new(
        directory: Arc<Directory>,
        listen: Endpoint,
        options: NodeOptions,
        data: DataDir,
        report: Report,
    ) -> Self {
        Self {
            runtime: directory.runtime.clone(),
            env: directory.env.clone(),
            me: report.address.clone(),
            listen,
            options,
            data,
            placement_group: Router::new(&directory, Some(DEFAULT_TIMEOUT / 2)),
            placement: Watch::default(),
            replicas: Mutex::default(),
            imports: Mutex::default(),
            problems: Mutex::default(),
            report: Mutex::new(report.into()),
            started_at: directory.env.clock.now(),
            disk_check: DiskCheck::default(),
            faults: Mutex::default(),
            events: Mutex::default(),
            directory,
        }
    }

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
        self.placement
            .wait_for(|placement| placement.filter(|placement| condition(placement)))
            .await
    }

    pub(super) fn node(&self, name: &GroupId) -> Result<Node> {
        self.runtime
            .nodes_of(name)
            .pop()
            .ok_or_else(|| Error::Unavailable(format!("it has no replica of {name}").into()))
    }

    /// Returns the replicas that are running.
    pub(super) fn nodes(&self) -> Vec<(Group, Node)> {
        let replicas = self.replicas.lock();
        replicas.iter().filter_map(|(group, node)| Some((*group, node.clone()?))).collect()
    }

    /// Returns the origin of a group, if it requires anything of this machine.
    pub(super) fn own_origin<'a>(
        &self,
        placement: &'a Placement,
        group: Group,
    ) -> Option<&'a Origin> {
        placement.assignment(group)?.origin.as_ref().filter(|origin| match origin {
            Origin::Bootstrap { directory_id, .. } => *directory_id == self.data.id,
            Origin::Forced { voters, .. } => voters.contains(&self.me),
        })
    }

    pub(super) fn report(&self) -> Arc<Report> {
        Arc::clone(&self.report.lock())
    }

    /// Records that the replica of `group` runs as `node`.
    pub(super) fn on_replica_started(&self, group: Group, node: &Node) {
        let previous = self.replicas.lock().insert(group, Some(node.clone()));
        assert!(previous.flatten().is_none(), "a machine runs at most one node of {group}");
    }

    /// Records the result of a step that is repeated until it succeeds, and returns whether it has.
    pub(super) fn record(&self, group: Group, action: &str, result: Result<()>) -> bool {
        let mut problems = self.problems.lock();
        let now = self.env.clock.now();
        let Err(error) = result else {
            problems.remove(&group);
            return true;
        };

        // One cause usually blocks many groups.
        let may_log =
            problems.values().filter(|problem| problem.is_reported).count() < MAX_PROBLEMS;
        let new = Problem { since: now, last_error: String::new(), is_reported: false };
        let problem = problems.entry(group).or_insert(new);
        problem.last_error = format!("cannot {action}: {error}");
        if now.since(problem.since) >= REPORT_AFTER && !problem.is_reported {
            if may_log {
                slog::warn!(self.env.log, "{group}: {}", problem.last_error);
            }
            problem.is_reported = true;
        }
        false
    }

    /// Returns the error of the last attempt of a step, even if it is not reported yet.
    pub(super) fn last_error(&self, group: Group) -> Option<String> {
        self.problems.lock().get(&group).map(|problem| problem.last_error.clone())
    }

    /// Returns the error of each step that has failed for [`REPORT_AFTER`].
    pub(super) fn reported_problems(&self) -> BTreeMap<Group, String> {
        let problems = self.problems.lock();
        problems
            .iter()
            .filter(|(_, problem)| problem.is_reported)
            .map(|(group, problem)| (*group, problem.last_error.clone()))
            .collect()
    }

    pub(super) fn availability(&self) -> Availability {
        self.faults.lock().availability(&self.directory)
    }
}
