//! The commands that have a result for each group: `replace`, `rebalance`, `snapshot`, `check-hash`
//! and `reset-peers`.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use jraft_core::admin::{GroupResults, GroupSummary, Inventory};
use jraft_core::members::Endpoint;
use jraft_core::{Error, GroupId, LogIndex, PeerId, RaftError, Rejection, Status};
use serde_json::json;

use super::cluster::{Cluster, count_groups};
use crate::commands::confirm;
use crate::output::{EXIT_UNKNOWN, Failure, Output};
use crate::snapshot::{snapshot_index, wait_until_applied};

/// The maximum number of snapshots that are requested at a time.
const CONCURRENT_SNAPSHOTS: usize = 8;
/// The maximum number of groups whose states are hashed at a time.
const CONCURRENT_HASH_CHECKS: usize = 8;
/// The maximum number of groups whose configuration is forced at a time.
const CONCURRENT_RESETS: usize = 64;
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of group names in one line of text. The JSON output has all of them.
const MAX_NAMES: usize = 20;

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
        let inventory = self.try_inventory(slice::from_ref(new)).await;
        Ok(self.add_coverage(output, &inventory, slice::from_ref(old)))
    }

    pub(super) async fn rebalance(&self) -> Result<Output, Failure> {
        let mut results =
            self.cli.rebalance_everywhere(&self.seeds).await.map_err(Failure::rejected)?;
        let inventory = self.try_inventory(&[]).await;
        let overview = self.overview(&inventory, /* previous */ None);
        // Groups without a leader and unhealthy members were left out of the balance.
        for row in &overview.groups {
            if let Some(problem) = row.problems.first()
                && let Ok(group) = row.group.parse()
                && results.get(&group).is_none_or(Result::is_ok)
            {
                results.insert(group, Err(rejection(RaftError::EAGAIN, problem.cause.clone())));
            }
        }
        let mut output = summarize("transferred the leadership of", &results);
        for row in overview.processes.iter().filter(|row| row.groups > 0) {
            output.text +=
                &format!("\n{} leads {} of {}", row.address, row.leaders, count_groups(row.groups));
        }
        output.json["processes"] = json!(overview.processes);
        Ok(self.add_coverage(output, &inventory, &[]))
    }

    /// Saves a snapshot of each group on one of `processes`, or on any member if that is empty.
    pub(super) async fn snapshot(&self, processes: &[Endpoint]) -> Result<Output, Failure> {
        let inventory = &self.inventory(processes).await?;
        for process in processes {
            check_listed(inventory, process)?;
            if !inventory.has_member_at(process) {
                return Err(Failure::rejected(inventory.not_a_member(process)));
            }
        }
        let (mut snapshots, mut members) = (Vec::new(), BTreeMap::new());
        for view in inventory.best_views() {
            let member = snapshot_member(inventory, view, processes);
            members.extend(member.map(|member| (&view.group, member)));
            snapshots.push(async move {
                (view.group.clone(), self.snapshot_one(inventory, view, member).await)
            });
        }
        let results = self.cli.run_for_groups(snapshots, CONCURRENT_SNAPSHOTS).await;
        members.retain(|group, _| results[*group].is_ok());
        let mut output = summarize("saved a snapshot of", &results).fail_if(results.is_empty());
        let mut by_process: BTreeMap<&Endpoint, Vec<&GroupId>> = BTreeMap::new();
        for (group, member) in &members {
            by_process.entry(member.endpoint()).or_default().push(group);
        }
        for (process, groups) in by_process {
            output.text += &format!("\non {process}: {}", list_names(&groups));
        }
        output.json["snapshots"] = json!(members);
        Ok(self.add_coverage(output, inventory, &[]))
    }

    /// Saves a snapshot. Fails if it may lack acknowledged writes, but saves it even then.
    async fn snapshot_one(
        &self,
        inventory: &Inventory,
        view: &GroupSummary,
        member: Option<&PeerId>,
    ) -> Result<(), Error> {
        let group = &view.group;
        let Some(peer) = member else {
            let message = format!("none of the processes runs one of the members {}", view.conf);
            return Err(rejection(RaftError::ENOENT, message));
        };
        let same_group = inventory.check_same_group(group);
        let is_current = has_leader_with_quorum(inventory, view) && same_group.is_ok();
        // The commit index of a new leader may not cover all acknowledged writes, but its log does.
        let required_index = is_current.then_some(view.last_index.0);
        if let Some(index) = required_index {
            wait_until_applied(&self.cli, &self.runtime, (group, peer), index).await;
        }
        self.cli.snapshot(group, peer).await?;
        same_group.map_err(Rejection::Invalid)?;
        let index = snapshot_index(&self.cli, group, peer).await;
        let index = index.map_err(Error::Unknown)?;
        let message = match required_index.map(|required| required.saturating_sub(index)) {
            Some(0) => return Ok(()),
            Some(missing) => format!("{peer} saved a snapshot that lacks {missing} entries"),
            None => format!(
                "{peer} saved a snapshot that may lack acknowledged writes: no leader with a \
                 quorum was found"
            ),
        };
        Err(rejection(RaftError::ESTALE, message))
    }

    pub(super) async fn check_hash(&self) -> Result<Output, Failure> {
        let inventory = &self.inventory(&[]).await?;
        let checks = inventory.best_views().map(|view| async move {
            (view.group.clone(), self.check_hash_of(inventory, view).await)
        });
        let results = self.cli.run_for_groups(checks.collect(), CONCURRENT_HASH_CHECKS).await;
        let output = summarize("the hashes match in", &results).fail_if(results.is_empty());
        Ok(self.add_coverage(output, inventory, &[]))
    }

    async fn check_hash_of(&self, inventory: &Inventory, view: &GroupSummary) -> Result<(), Error> {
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
        let prompt = format!(
            "This removes all other members from {} without consensus. Writes that only they \
             stored will be lost. If they are still running, the groups will split in two.\n\
             Type yes if they are permanently lost:",
            count_groups(resets.len())
        );
        confirm(is_confirmed || resets.is_empty(), &prompt)?;
        results.extend(self.cli.run_for_groups(resets, CONCURRENT_RESETS).await);
        self.verify_leaders(inventory, &mut results).await;
        let mut output = summarize("forced the configuration of", &results);
        if inventory.groups.is_empty() {
            output = Output { text: "no groups found".to_owned(), ..output }.fail_if(true);
        } else if results.is_empty() {
            output.text = "every group has a leader: nothing changed".to_owned();
        } else if results.values().any(Result::is_ok) {
            let hint = "These groups have lost their other voters and their learners: add members.";
            output.hint = Some(hint.to_owned());
        }
        let lost = inventory.processes.keys().filter(|address| !survivors.contains(address));
        Ok(self.add_coverage(output, inventory, &lost.cloned().collect::<Vec<_>>()))
    }

    /// Waits until each group in `before` has a leader with a quorum, unless it has an error in
    /// `results`. Adds an error for each group that still has none at the timeout.
    async fn verify_leaders(&self, before: &Inventory, results: &mut GroupResults) {
        let env = self.runtime.env();
        let deadline = env.clock.now() + self.election_wait;
        let processes: Vec<Endpoint> = before.processes.keys().cloned().collect();
        let mut pending: Vec<&GroupId> = before.groups.keys().collect();
        pending.retain(|group| results.get(*group).is_none_or(Result::is_ok));
        loop {
            let now = self.try_inventory(&processes).await;
            pending.retain(|group| {
                !now.best_view(group).is_some_and(|view| has_leader_with_quorum(&now, view))
            });
            if pending.is_empty() || env.clock.now() >= deadline {
                break;
            }
            env.sleep(LEADER_POLL_INTERVAL).await;
        }
        for group in pending {
            let advice = "no leader with a quorum yet; `status` shows the reason";
            let error = if results.contains_key(group) {
                let message = format!("the configuration was forced, but there is {advice}");
                Error::Unknown(Status::new(RaftError::EAGAIN, message))
            } else {
                rejection(
                    RaftError::EAGAIN,
                    format!("enough voters survive, but there is {advice}"),
                )
            };
            results.insert(group.clone(), Err(error));
        }
    }

    async fn reset_one(&self, group: &GroupId, reset: Reset<'_>) -> Result<(), Error> {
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
    fn check(self) -> Result<Self, Error> {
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
    let counts = |peer: &PeerId| survives(&peer) && listed.get(peer).is_some_and(has_data);
    let lacks_quorum = |node: &GroupSummary| !node.conf.is_empty() && !node.is_quorum(counts);
    // In a joint configuration, an old voter may have the most complete log.
    let all_voters =
        || view.members().filter(|peer| view.conf.contains(peer) || view.old_conf.contains(peer));
    let voters: Vec<PeerId> = all_voters().filter(survives).cloned().collect();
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
    if let Some(peer) = all_voters().filter(|peer| !survives(peer)).find(is_running) {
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
    let follows = |voter: &PeerId| {
        let node = inventory.groups[&view.group].get(voter);
        node.is_some_and(|node| {
            has_data(node) && node.term == view.term && node.leader == view.leader
        })
    };
    view.is_leader() && view.is_quorum(follows)
}

/// Returns the most up-to-date member among those on `processes`, or among all if that is empty.
fn snapshot_member<'a>(
    inventory: &'a Inventory,
    view: &GroupSummary,
    processes: &[Endpoint],
) -> Option<&'a PeerId> {
    let candidates = inventory.groups[&view.group].values().filter(|node| {
        let process = node.id.endpoint();
        (processes.is_empty() || processes.contains(process))
            && inventory.member_at(&view.group, process) == Some(&node.id)
    });
    candidates.max_by_key(|node| (node.is_ready(), node.applied)).map(|node| &node.id)
}

/// Fails unless `process` has listed its groups under that address.
fn check_listed(inventory: &Inventory, process: &Endpoint) -> Result<(), Failure> {
    let other_address =
        || Failure::invalid(format!("the nodes at {process} have another address: see `status`"));
    inventory.processes.get(process).ok_or_else(other_address)?.clone().map_err(Failure::rejected)
}

fn rejection(code: RaftError, message: String) -> Error {
    Rejection::Invalid(Status::new(code, message)).into()
}

/// Counts the groups that succeeded, after the words `action`. Adds one line for each kind of
/// error, with its groups and the message of the first.
fn summarize(action: &str, results: &GroupResults) -> Output {
    let (mut succeeded, mut errors) = (Vec::new(), Vec::new());
    for (group, result) in results {
        match result {
            Ok(()) => succeeded.push(group),
            Err(error) => errors.push((group, error)),
        }
    }
    let mut kinds: BTreeMap<_, (Vec<&GroupId>, &str)> = BTreeMap::new();
    let mut failed = BTreeMap::new();
    for (group, error) in &errors {
        let (code, message) = (error.status().error().name(), error.status().message());
        let outcome = if error.is_rejected() { "rejected" } else { "unknown" };
        kinds.entry((outcome, code)).or_insert((Vec::new(), message)).0.push(group);
        failed.insert(group, json!({ "outcome": outcome, "code": code, "message": message }));
    }
    let mut text = format!("{action} {}", count_groups(succeeded.len()));
    for ((outcome, code), (groups, message)) in kinds {
        let outcome = if outcome == "unknown" { "outcome unknown" } else { "failed" };
        let (count, names) = (count_groups(groups.len()), list_names(&groups));
        text += &format!("\n{outcome} in {count} ({names}): {message} ({code})");
    }
    let output = Output::new(text, json!({ "succeeded": succeeded, "failed": failed }));
    if errors.iter().any(|(_, error)| !error.is_rejected()) {
        return Output { exit_code: EXIT_UNKNOWN, ..output };
    }
    output.fail_if(!errors.is_empty())
}

fn list_names(groups: &[&GroupId]) -> String {
    let names: Vec<&str> = groups.iter().take(MAX_NAMES).map(|group| group.as_str()).collect();
    match groups.len() - names.len() {
        0 => names.join(", "),
        more => format!("{} and {more} more, which --json lists", names.join(", ")),
    }
}
