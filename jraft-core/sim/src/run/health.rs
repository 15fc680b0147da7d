//! Checks the two *health signals*: each node's readiness, and the group's failure tolerance. They
//! must match the real state of the disks and links (`readiness`), and an operator must be able to
//! rely on them during a rolling restart (`failure_tolerance`).

use std::collections::VecDeque;
use std::sync::Arc;

use jraft_core::LogId;
use jraft_core::status::NodeReport;

use crate::group::SimGroup;
use crate::world::World;

/// A ready node must have the entries that were committed this many election timeouts ago. The
/// library allows three; the rest covers clock drift and message delays.
const MAX_LAG_TIMEOUTS: u64 = 5;

/// The reports of the voters at one instant. A node that is down or paused has no report.
pub(super) struct Signals(Vec<Option<NodeReport>>);

impl Signals {
    pub(super) fn read(world: &World, group: &SimGroup) -> Self {
        let report = |node| {
            let handle = group.node(node).filter(|_| !world.executor.is_paused(node))?;
            Some(handle.report())
        };
        Self((0..world.voter_count()).map(report).collect())
    }

    pub(super) fn ready_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(|&node| self.0[node].as_ref().is_some_and(NodeReport::is_ready))
    }

    fn failure_tolerance(&self) -> usize {
        let tolerances = self.0.iter().flatten().filter_map(|report| report.failure_tolerance);
        tolerances.max().unwrap_or_default() as usize
    }

    const fn quorum(&self) -> usize {
        self.0.len() / 2 + 1
    }

    /// Returns whether either signal says that the group can continue without `node`.
    pub(super) fn permit_stopping(&self, node: usize) -> bool {
        self.failure_tolerance() > 0
            || self.ready_nodes().filter(|&other| other != node).count() >= self.quorum()
    }

    /// Fails the run if an unusable voter is ready or counts toward the failure tolerance
    /// (`readiness`). `defect` returns why a voter is unusable, or `None` if the voter is usable.
    pub(super) fn check(&self, group: &SimGroup, defect: impl Fn(usize) -> Option<String>) {
        self.check_readiness(group, &defect);
        self.check_tolerance(group, &defect);
    }

    pub(super) fn check_readiness(
        &self,
        group: &SimGroup,
        defect: impl Fn(usize) -> Option<String>,
    ) {
        if let Some((node, defect)) =
            self.ready_nodes().find_map(|node| Some((node, defect(node)?)))
        {
            group.fail(format!("readiness: node {node} is ready, but {defect}"));
        }
    }

    pub(super) fn check_tolerance(
        &self,
        group: &SimGroup,
        defect: impl Fn(usize) -> Option<String>,
    ) {
        let usable_count = (0..self.0.len()).filter(|&node| defect(node).is_none()).count();
        let tolerance = self.failure_tolerance();
        if tolerance > usable_count.saturating_sub(self.quorum()) {
            group.fail(format!(
                "readiness: the failure tolerance is {tolerance}, but only {usable_count} of {} \
                 voters are usable",
                self.0.len()
            ));
        }
    }
}

/// Returns the last committed entry.
pub(super) fn last_commit(group: &SimGroup) -> LogId {
    group.checker.lock().facts.committed.last().map_or(LogId::NONE, |entry| entry.id)
}

/// Returns the last committed entry of each group.
pub(super) fn last_commits(world: &World) -> Vec<LogId> {
    world.groups.iter().map(|group| last_commit(group)).collect()
}

/// Returns a description of the problem if `node` has not persisted the committed entry `id`.
pub(super) fn lacks_entry(group: &SimGroup, node: usize, id: LogId) -> Option<String> {
    let facts = &group.checker.lock().facts;
    let mut disk = facts.nodes[node].durability.lock();
    let has_entry = !facts.guarantees_durability() || facts.holds_durably(&mut disk, id);
    (!has_entry).then(|| format!("it lacks entry {}, which committed long ago", id.index))
}

/// Runs until the signals permit stopping `node`, and checks them meanwhile. Each of `old_commits`,
/// by group, must have committed at least `MAX_LAG_TIMEOUTS` election timeouts ago. Calls `on_poll`
/// regularly.
///
/// Returns `false` on timeout, which is not a violation: a member may be unable to catch up while
/// clients write.
pub(super) fn await_permission(
    world: &Arc<World>,
    node: usize,
    old_commits: Vec<LogId>,
    on_poll: impl Fn(&Arc<World>),
) -> bool {
    let max_lag = MAX_LAG_TIMEOUTS * world.max_election_timeout().as_nanos() as u64;
    let mut required = old_commits;
    let mut commits = VecDeque::new();
    let mut next_read_at = 0;
    let started_at = world.executor.now();
    world.run_until(started_at + 2 * max_lag, |world| {
        on_poll(world);
        let now = world.executor.now();
        if now < next_read_at {
            return false;
        }
        // Reports are expensive, so read them less often the longer the wait lasts.
        next_read_at = now + (now - started_at) / 4;
        commits.push_back((now, last_commits(world)));
        while let Some((_, ids)) = commits.pop_front_if(|(at, _)| *at + max_lag <= now) {
            required = ids;
        }
        world.all_groups(|group| {
            let signals = Signals::read(world, group);
            signals.check(group, |node| lacks_entry(group, node, required[group.number]));
            signals.permit_stopping(node)
        })
    }) && world.executor.violation().is_none()
}

/// Checks that the signals of a converged group report all running voters as healthy
/// (`failure_tolerance`).
pub(super) fn check_all_healthy(world: &Arc<World>) {
    if !world.is_ok() {
        return;
    }
    let voters = (0..world.voter_count()).filter(|&node| !world.failed_to_start(node)).count();
    let mut next_read_at = 0;
    let is_healthy = |world: &Arc<World>| {
        world.restart_down_nodes();
        if world.executor.now() < next_read_at {
            return false;
        }
        next_read_at = world.executor.now() + world.max_election_timeout().as_nanos() as u64 / 4;
        world.all_groups(|group| {
            let signals = Signals::read(world, group);
            signals.ready_nodes().count() == voters
                && signals.failure_tolerance() == voters.saturating_sub(signals.quorum())
        })
    };
    world.await_or_fail(world.election_and_commit_limit_nanos(), is_healthy, || {
        "failure_tolerance: a group has converged, but is not reported as healthy".to_owned()
    });
}
