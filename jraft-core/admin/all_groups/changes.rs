//! The commands that change all groups: `replace`, `rebalance`, `snapshot` and `reset-peers`.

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
/// The maximum number of groups whose configuration is forced at a time.
const CONCURRENT_RESETS: usize = 64;

impl Cluster {
    pub(super) async fn replace(&self, old: &Endpoint, new: &Endpoint) -> Result<Output, Failure> {
        let results = self.cli.replace_everywhere(&self.seeds, old, new).await;
        let results = results.map_err(Failure::rejected)?;
        let mut output = summarize(&format!("replaced {old} with {new} in"), &results);
        output.hint = Some(match output.exit_code {
            0 if results.is_empty() => format!("{old} is not a member of any group."),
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
            let mut members = view.conf.peers().iter().chain(view.conf.learners());
            let Some(peer) = members.find(|peer| peer.endpoint() == process) else { continue };
            snapshots.push(async move {
                (view.group.clone(), self.snapshot_one(inventory, view, peer).await)
            });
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
        let is_current =
            has_leader_with_quorum(inventory, view) && inventory.check_same_group(group).is_ok();
        // The commit index of a new leader may not cover all acknowledged writes, but its log does.
        let required_index = is_current.then_some(view.last_index.0);
        if let Some(index) = required_index {
            wait_until_applied(&self.cli, &self.runtime, (group, peer), index).await;
        }
        self.cli.snapshot(group, peer).await?;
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

    pub(super) async fn reset_peers(
        &self,
        survivors: &[Endpoint],
        is_confirmed: bool,
    ) -> Result<Output, Failure> {
        let inventory = &self.inventory(survivors).await?;
        survivors.iter().try_for_each(|survivor| check_listed(inventory, survivor))?;
        let mut resets = Vec::new();
        for view in inventory.best_views() {
            let Some(reset) = plan_reset(inventory, view, survivors)? else { continue };
            resets.push(
                async move { (view.group.clone(), self.reset_one(&view.group, reset).await) },
            );
        }
        if resets.is_empty() {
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
        confirm(is_confirmed, &prompt)?;
        let results = self.cli.run_for_groups(resets, CONCURRENT_RESETS).await;
        Ok(summarize("forced the configuration of", &results))
    }

    async fn reset_one(&self, group: &GroupId, reset: Reset<'_>) -> Result<(), AdminError> {
        if reset.nodes.is_empty() {
            return Err(rejection(RaftError::EINVAL, "no surviving voter has data".to_owned()));
        }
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
}

/// Returns `None` if the surviving voters of the group form a quorum. Fails if they do not, but a
/// voter that is not listed as a survivor is running.
fn plan_reset<'a>(
    inventory: &'a Inventory,
    view: &GroupSummary,
    survivors: &[Endpoint],
) -> Result<Option<Reset<'a>>, Failure> {
    let survives = |peer: &&PeerId| survivors.contains(peer.endpoint());
    let lacks_quorum = |node: &GroupSummary| {
        !node.conf.is_empty()
            && node.conf.peers().iter().filter(survives).count() < node.conf.quorum()
    };
    let voters: Vec<PeerId> = view.conf.peers().iter().filter(survives).cloned().collect();
    // An interrupted run may have forced the configuration on only some of the survivors.
    let nodes = inventory.groups[&view.group].values().filter(|node| {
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
    inventory.check_same_group(&view.group).map_err(Failure::rejected)?;
    Ok(Some(Reset { voters, nodes }))
}

fn has_leader_with_quorum(inventory: &Inventory, view: &GroupSummary) -> bool {
    let follows = |node: &&GroupSummary| {
        view.conf.contains(&node.id) && (node.term, &node.leader) == (view.term, &view.leader)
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
