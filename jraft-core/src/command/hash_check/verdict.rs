//! Runs a hash check on the leader, and acts on its result.

use std::time::Duration;

use jraft_consensus::{NodeStatus, Outcome};
use jraft_spi::{LogId, LogIndex, PeerId, Status};

use super::DIGESTS_SINCE;
use super::checker::{HashCheckRequest, HashChecker};
use super::result::HashCheck;
use crate::command::envelope;
use crate::command::member::Member;
use crate::command::versions::timestamp;
use crate::node::AppPart;
use crate::state_machine::CheckDepth;
use crate::worker::fsm::queue::FsmCommand;

/// How long a check waits for a member to reach its entry. Such a member must not delay the repair
/// of another.
const MAX_LAG: Duration = Duration::from_secs(5);

impl Member {
    pub(super) fn checker(&self) -> HashChecker<'_> {
        let node = self.node.inner();
        HashChecker { env: &node.env, client: &*node.client, group: self.node.group() }
    }

    fn has_digests(&self) -> bool {
        self.forwarding.recorded_versions().protocol_version >= DIGESTS_SINCE
    }

    /// Halts the state machine, whose state at `index` is wrong, so that it gets a repair.
    pub(super) fn halt_for_repair(&self, index: LogIndex, cause: String) {
        self.node.inner().fsm.thread.push(FsmCommand::HashDiffers(index, cause));
    }

    /// Records a mismatch that no repair will end, or with `None` that there is none.
    pub(super) fn record_divergence(&self, divergence: Option<(LogIndex, String)>) {
        let hashes = &self.forwarding.hashes;
        if let Some(index) = hashes.last_check().filter(|_| divergence.is_none()) {
            hashes.update_history(|history| history.matched_at = index);
        }
        self.node.inner().record_state_divergence(divergence);
    }

    /// Returns the end of the snapshot that this member has received since all matched, or zero.
    pub(super) fn copied_at(&self) -> LogIndex {
        let installed_at = self.node.inner().installed_at();
        let is_confirmed = installed_at < self.forwarding.hashes.history().matched_at;
        if is_confirmed { LogIndex::ZERO } else { installed_at }
    }
}

/// Proposes a hash check entry, and returns its ID once it is committed.
pub(super) async fn start_check(leader: &Member, depth: CheckDepth) -> Result<LogId, Status> {
    let time = leader.forwarding.entry_time(timestamp(leader)?);
    match leader.node.submit(envelope::hash_check(depth, time).into()).await {
        Outcome::Committed(committed) => Ok(committed.id),
        failure => Err(failure.status().clone()),
    }
}

/// Runs a check, and a thorough one after a quick one that has found a mismatch. If an entry is
/// lost, the check is still due.
pub(super) async fn run_check(leader: &Member, depth: CheckDepth) {
    if depth == CheckDepth::Quick && leader.has_digests() {
        let Ok(entry) = start_check(leader, depth).await else { return };
        let status = leader.node.status();
        let check = collect(leader, &status, entry.index).await;
        if !check.has_diverged() {
            return conclude_without_mismatch(leader, &status, &check).await;
        }
        leader.forwarding.hashes.update_history(|history| history.has_changed = true);
    }
    if let Ok(entry) = start_check(leader, CheckDepth::Thorough).await {
        judge(leader, entry).await;
    }
}

async fn collect(leader: &Member, status: &NodeStatus, index: LogIndex) -> HashCheck {
    // A member that is still busy with the previous check does not lag.
    let history = leader.forwarding.hashes.history();
    let max_lag = MAX_LAG + history.quick_cost.max(history.thorough_cost);
    leader.checker().collect(status.members(), index, max_lag).await
}

/// Collects the hashes of the thorough check at `entry`. Has the members repaired that are known to
/// be wrong, and reports any other mismatch.
pub(super) async fn judge(leader: &Member, entry: LogId) {
    let status = leader.node.status();
    let check = collect(leader, &status, entry.index).await;
    if !check.has_diverged() {
        return conclude_without_mismatch(leader, &status, &check).await;
    }
    record_obstacle(leader, &check);

    let has_database = leader.forwarding.app_info.has_store;
    let reference = check.reference(&status, has_database);
    let is_repaired_fully = reference.is_some_and(|reference| {
        let repairable_count = check.repairable(reference).count();
        repairable_count > 0 && repairable_count == check.differing_from(reference).count()
    });
    if is_repaired_fully {
        slog::error!(leader.node.inner().env.log, "{check}");
        end_report(leader, &status).await;
    } else {
        report(leader, &status, &check).await;
    }
    if let Some(reference) = reference {
        repair(leader, &check, reference, entry).await;
    }
}

async fn conclude_without_mismatch(leader: &Member, status: &NodeStatus, check: &HashCheck) {
    record_obstacle(leader, check);
    if check.is_consistent() {
        end_report(leader, status).await;
    }
}

/// Halts the members that differ from `reference`.
async fn repair(leader: &Member, check: &HashCheck, reference: &PeerId, entry: LogId) {
    let LogId { index, term } = entry;
    let cause = check.describe_difference(reference);
    let me = leader.node.id();
    let others = check.repairable(reference).filter(|peer| *peer != me).collect::<Vec<_>>();
    let request = HashCheckRequest::Repair { term, index, cause: cause.clone() };
    leader.checker().broadcast(others, &request).await;
    // A member may have missed that, or may crash before it has persisted it.
    leader.forwarding.hashes.update_history(|history| history.is_follow_up_due = true);
    if check.repairable(reference).any(|peer| peer == me) {
        // A halted leader would hand over too, but would fail the commands in flight.
        let timeout = leader.node.election_timeout();
        drop(leader.node.transfer_leadership(Some(reference.clone()), timeout).await);
        leader.halt_for_repair(index, cause);
    }
}

/// Shows a mismatch in the status, also under a later leader.
async fn report(leader: &Member, status: &NodeStatus, check: &HashCheck) {
    let (index, message) = match leader.node.inner().state_mismatch() {
        Some(first) => (first, format!("since index {first}: {check}")),
        None => {
            slog::error!(leader.node.inner().env.log, "{check}");
            (check.index, check.to_string())
        }
    };
    leader.record_divergence(Some((index, message.clone())));
    // A member that misses this gets it from the next check.
    tell_others(leader, status, HashCheckRequest::Diverged { index, message }).await;
}

/// Also tells the others if this leader has no report, because one of them may have missed its end.
async fn end_report(leader: &Member, status: &NodeStatus) {
    leader.record_divergence(None);
    tell_others(leader, status, HashCheckRequest::Matched).await;
}

async fn tell_others(leader: &Member, status: &NodeStatus, request: HashCheckRequest) {
    let others: Vec<_> = status.members().filter(|peer| **peer != status.id).collect();
    leader.checker().broadcast(others, &request).await;
}

/// Reports it if the states of an `App` cannot be compared. A database has its own reports.
fn record_obstacle(leader: &Member, check: &HashCheck) {
    let app_info = &leader.forwarding.app_info;
    if !app_info.has_store {
        let describe = |reason| format!("the states cannot be compared: {reason}");
        app_info.status.set_failure(AppPart::Comparison, check.obstacle().map(describe));
    }
}
