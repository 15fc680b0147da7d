//! The commands that have a result for each group: `replace`, `rebalance`, `snapshot`, `check-hash`
//! and `reset-peers`.

use std::collections::BTreeMap;

use jraft_core::admin::{GroupResults, GroupSummary, Inventory};
use jraft_core::members::{Endpoint, GroupId};
use jraft_core::storage::LogIndex;
use jraft_core::{AdminError, PeerId, RaftError, Rejection, Status};
use serde_json::json;

use super::cluster::{Cluster, count_groups};
use crate::commands::confirm;
use crate::output::{EXIT_UNKNOWN, Failure, Output};
use crate::snapshot::wait_until_applied;

/// The maximum number of snapshots that are requested at a time.
const CONCURRENT_SNAPSHOTS: usize = 8;
/// The maximum number of groups whose states are hashed at a time.
const CONCURRENT_HASH_CHECKS: usize = 8;
/// The maximum number of groups whose configuration is forced at a time.
const CONCURRENT_RESETS: usize = 64;

impl Cluster {
    pub(super) async fn replace(&self, old: &Endpoint, new: &Endpoint) -> Result<Output, Failure> {
        let results = self.cli.replace_everywhere(&self.seeds, old, new).await;
        let results = results.map_err(Failure::rejected)?;
        let mut output = summarize(&format!("replaced {old} with {new} in"), &results);
        output.hint = Some(match output.exit_code {
            0 if results.is_empty() => {
                format!("{old} is in no group, and {new} is already a member.")
            }
            0 => format!(
                "Run `rebalance` to give {new} its share of the leaders. From now on, do not start \
                 a group with a member list that contains {old}."
            ),
            _ => "Run the command again to continue with the remaining groups.".to_owned(),
        });
        Ok(output)
    }

    pub(super) async fn rebalance(&self) -> Result<Output, Failure> {
        let results =
            self.cli.rebalance_everywhere(&self.seeds).await.map_err(Failure::rejected)?;
        let mut output = summarize("transferred the leadership of", &results);
        let processes = self.overview(/* previous */ None).await.processes;
        for row in processes.iter().filter(|row| row.groups > 0) {
            output.text +=
                &format!("\n{} leads {} of {}", row.address, row.leaders, count_groups(row.groups));
        }
        output.json["processes"] = json!(processes);
        Ok(output)
    }

    pub(super) async fn snapshot(&self, process: &Endpoint) -> Result<Output, Failure> {
        let inventory = &self.inventory(std::slice::from_ref(process)).await?;
        check_listed(inventory, process)?;
        let mut snapshots = Vec::new();
        for view in inventory.best_views() {
            let Some(peer) = inventory.member_at(&view.group, process) else { continue };
            snapshots.push(async move {
                (view.group.clone(), self.snapshot_one(inventory, view, peer).await)
            });
        }
        if snapshots.is_empty() {
            return Err(Failure::rejected(inventory.not_a_member(process)));
        }
        let results = self.cli.run_for_groups(snapshots, CONCURRENT_SNAPSHOTS).await;
        Ok(summarize(&format!("{process} saved a snapshot of"), &results))
    }

    /// Saves a snapshot. Fails if it may lack acknowledged writes, but saves it even then.
    async fn snapshot_one(
        &self,
        inventory: &Inventory,
        view: &GroupSummary,
        peer: &PeerId,
    ) -> Result<(), AdminError> {
        let group = &view.group;
        let same_group = inventory.check_same_group(group);
        let is_current = has_leader_with_quorum(inventory, view) && same_group.is_ok();
        // The commit index of a new leader may not cover all acknowledged writes, but its log does.
        let required_index = is_current.then_some(view.last_index.0);
        if let Some(index) = required_index {
            wait_until_applied(&self.cli, &self.runtime, (group, peer), index).await;
        }
        self.cli.snapshot(group, peer).await?;
        same_group.map_err(Rejection::Invalid)?;
        let status = self.cli.node_status(group, peer).await;
        let index = status.map_err(|status| AdminError::Unknown { status })?.snapshot.index.0;
        let message = match required_index.map(|required| required.saturating_sub(index)) {
            Some(0) => return Ok(()),
            Some(missing) => format!("the snapshot lacks {missing} of the leader's entries"),
            None => "the snapshot may lack acknowledged writes: no leader with a quorum was found"
                .to_owned(),
        };
        Err(rejection(RaftError::ESTALE, message))
    }

    pub(super) async fn check_hash(&self) -> Result<Output, Failure> {
        let inventory = &self.inventory(&[]).await?;
        let checks = inventory.best_views().map(|view| async move {
            (view.group.clone(), self.check_hash_of(inventory, view).await)
        });
        let results = self.cli.run_for_groups(checks.collect(), CONCURRENT_HASH_CHECKS).await;
        Ok(summarize("the hashes match in", &results).fail_if(results.is_empty()))
    }

    async fn check_hash_of(
        &self,
        inventory: &Inventory,
        view: &GroupSummary,
    ) -> Result<(), AdminError> {
        inventory.check_same_group(&view.group).map_err(Rejection::Invalid)?;
        let check =
            self.cli.check_hash(&view.group, &view.conf).await.map_err(Rejection::Invalid)?;
        if check.is_consistent() {
            return Ok(());
        }
        // `summarize` shows one example per code, so an incomplete check must not hide a mismatch.
        let code = if check.has_diverged() { RaftError::ESTATEMACHINE } else { RaftError::EAGAIN };
        Err(rejection(code, check.to_string()))
    }

    pub(super) async fn reset_peers(
        &self,
        survivors: &[Endpoint],
        is_confirmed: bool,
    ) -> Result<Output, Failure> {
        let inventory = &self.inventory(survivors).await?;
        survivors.iter().try_for_each(|survivor| check_listed(inventory, survivor))?;
        let (mut resets, mut results) = (Vec::new(), GroupResults::new());
        for view in inventory.best_views() {
            let group = &view.group;
            let plan = match inventory.check_same_group(group) {
                Ok(()) => plan_reset(inventory, view, survivors)?.map(Reset::check),
                Err(error) => Some(Err(Rejection::Invalid(error).into())),
            };
            match plan {
                Some(Ok(reset)) => {
                    resets.push(async move { (group.clone(), self.reset_one(group, reset).await) });
                }
                Some(Err(error)) => drop(results.insert(group.clone(), Err(error))),
                None => {}
            }
        }
        if resets.is_empty() && results.is_empty() {
            return Ok(Output::message(
                "the survivors form a quorum in every group: nothing changed".to_owned(),
            ));
        }
        let prompt = format!(
            "This removes all other members from {} without consensus. Writes that only they \
             stored will be lost. If they are still running, the groups will split in two.\n\
             Type yes if they are permanently lost:",
            count_groups(resets.len())
        );
        confirm(is_confirmed || resets.is_empty(), &prompt)?;
        results.extend(self.cli.run_for_groups(resets, CONCURRENT_RESETS).await);
        Ok(summarize("forced the configuration of", &results))
    }

    async fn reset_one(&self, group: &GroupId, reset: Reset<'_>) -> Result<(), AdminError> {
        for node in reset.nodes {
            self.cli.reset_peer(group, node, &reset.voters).await?;
        }
        Ok(())
    }
}

/// The configuration to force in one group.
struct Reset<'a> {
    voters: Vec<PeerId>,
    /// The voters that have data, and whose configuration has not been forced yet.
    nodes: Vec<&'a PeerId>,
    /// A surviving voter that does not run the group. It may have data, and still be starting.
    missing: Option<PeerId>,
}

impl Reset<'_> {
    fn check(self) -> Result<Self, AdminError> {
        if let Some(peer) = &self.missing {
            let message = format!("{peer} does not run this group: start it there first");
            return Err(rejection(RaftError::ENOENT, message));
        }
        if self.nodes.is_empty() {
            return Err(rejection(RaftError::EINVAL, "no surviving voter has data".to_owned()));
        }
        Ok(self)
    }
}

/// Returns `None` if the surviving voters that have their data form a quorum. Fails if they do not,
/// but a voter that is not listed as a survivor is running.
fn plan_reset<'a>(
    inventory: &'a Inventory,
    view: &GroupSummary,
    survivors: &[Endpoint],
) -> Result<Option<Reset<'a>>, Failure> {
    let survives = |peer: &&PeerId| survivors.contains(peer.endpoint());
    let listed = &inventory.groups[&view.group];
    let lacks_quorum = |node: &GroupSummary| {
        let voters = node.conf.peers().iter().filter(survives).filter_map(|peer| listed.get(peer));
        !node.conf.is_empty() && voters.filter(|voter| has_data(voter)).count() < node.conf.quorum()
    };
    let voters: Vec<PeerId> = view.conf.peers().iter().filter(survives).cloned().collect();
    // An interrupted run may have forced the configuration on only some of the survivors.
    let nodes = listed.values().filter(|node| {
        voters.contains(&node.id) && node.last_index > LogIndex::ZERO && lacks_quorum(node)
    });
    let nodes: Vec<&PeerId> = nodes.map(|node| &node.id).collect();
    if !lacks_quorum(view) && (nodes.is_empty() || has_leader_with_quorum(inventory, view)) {
        return Ok(None);
    }
    let is_running = |peer: &&PeerId| match inventory.processes.get(peer.endpoint()) {
        Some(Err(error)) => !error.is(RaftError::EHOSTDOWN) && !error.is(RaftError::ETIMEDOUT),
        _ => true,
    };
    if let Some(peer) = view.conf.peers().iter().filter(|peer| !survives(peer)).find(is_running) {
        let message = format!("{peer} is a running voter of {}: add it to SURVIVORS", view.group);
        return Err(Failure::invalid(message));
    }
    let missing = voters.iter().find(|voter| !listed.contains_key(voter)).cloned();
    Ok(Some(Reset { voters, nodes, missing }))
}

/// Returns whether a voter counts toward the quorum.
fn has_data(node: &GroupSummary) -> bool {
    node.last_index > LogIndex::ZERO && !node.lost_data
}

fn has_leader_with_quorum(inventory: &Inventory, view: &GroupSummary) -> bool {
    let follows = |node: &&GroupSummary| {
        view.conf.contains(&node.id)
            && has_data(node)
            && (node.term, &node.leader) == (view.term, &view.leader)
    };
    view.is_leader()
        && inventory.groups[&view.group].values().filter(follows).count() >= view.conf.quorum()
}

/// Fails unless `process` has listed its groups under that address.
fn check_listed(inventory: &Inventory, process: &Endpoint) -> Result<(), Failure> {
    let other_address =
        || Failure::invalid(format!("the nodes at {process} have another address: see `status`"));
    inventory.processes.get(process).ok_or_else(other_address)?.clone().map_err(Failure::rejected)
}

fn rejection(code: RaftError, message: String) -> AdminError {
    Rejection::Invalid(Status::new(code, message)).into()
}

/// Counts the groups that succeeded, after the words `action`. Adds one line for each kind of
/// error.
fn summarize(action: &str, results: &GroupResults) -> Output {
    let (mut succeeded, mut errors) = (Vec::new(), Vec::new());
    for (group, result) in results {
        match result {
            Ok(()) => succeeded.push(group),
            Err(error) => errors.push((group, error)),
        }
    }
    let mut kinds: BTreeMap<_, (usize, &GroupId, &AdminError)> = BTreeMap::new();
    let mut failed = BTreeMap::new();
    for (group, error) in &errors {
        let (code, message) = (error.status().error().name(), error.status().message());
        let outcome = if error.is_rejected() { "rejected" } else { "unknown" };
        kinds.entry((outcome, code)).or_insert((0, group, error)).0 += 1;
        failed.insert(group, json!({ "outcome": outcome, "code": code, "message": message }));
    }
    let mut text = format!("{action} {}", count_groups(succeeded.len()));
    for ((outcome, code), (count, group, error)) in kinds {
        let example = if count == 1 { group.to_string() } else { format!("such as {group}") };
        let outcome = if outcome == "unknown" { "outcome unknown" } else { "failed" };
        let message = error.status().message();
        text += &format!("\n{outcome} in {} ({example}): {message} ({code})", count_groups(count));
    }
    let output = Output::new(text, json!({ "succeeded": succeeded, "failed": failed }));
    if errors.iter().any(|(_, error)| !error.is_rejected()) {
        return Output { exit_code: EXIT_UNKNOWN, ..output };
    }
    output.fail_if(!errors.is_empty())
}
