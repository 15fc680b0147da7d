//! The `reset-peers` command, which forces configurations after permanent quorum loss.

use std::time::Duration;

use jraft_core::admin::GroupResults;
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::NodeReportExt;
use jraft_core::internal::health::{Group, Inventory, Listing};
use jraft_core::members::Endpoint;
use jraft_core::status::{NodeReport, NodeStatus};
use jraft_core::{Configuration, Error, GroupId, PeerId, RaftError, Rejection, Status};

use crate::admin::{Admin, check_listed, endpoints};
use crate::members::{LEADER_POLL_INTERVAL, inherit_priority, reject_learners};
use crate::output::{Failure, Output, confirm, count_of, rejection, summarize};

/// The maximum number of groups whose configuration is forced at a time.
const CONCURRENT_RESETS: usize = 64;

/// What to do with one group.
enum Plan<'a> {
    Keep,
    /// Forces `voters` on `nodes`. A voter without data is not among them, because its empty log
    /// would become the log of the group.
    Force {
        voters: Vec<PeerId>,
        nodes: Vec<&'a PeerId>,
    },
    Fail(Error),
}

/// How long `reset-peers` waits for a leader. A member with priority 0 campaigns only after about
/// ten election timeouts.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

impl Admin {
    /// Forces the configurations, and waits until each group has a leader.
    pub(crate) async fn reset_peers(
        &self,
        survivors: &Configuration,
        is_confirmed: bool,
    ) -> Result<Output, Failure> {
        reject_learners(survivors)?;
        let inventory = &self.inventory(survivors.peers()).await?;
        let processes = endpoints(survivors);
        for process in &processes {
            // The first election needs the votes of all voters.
            check_listed(inventory, process)
                .map_err(|failure| failure.hint("All SURVIVORS must be running."))?;
        }

        let mut resets = Vec::new();
        let mut results = GroupResults::new();
        for (name, group) in &inventory.groups {
            let plan = match self.group {
                Some(_) => plan_exact_voters(group, survivors)?,
                None => plan_surviving_voters(inventory, group, &processes)?,
            };
            match plan {
                Plan::Keep => {}
                Plan::Force { voters, nodes } => {
                    resets.push(
                        async move { (name.clone(), self.force(name, &voters, &nodes).await) },
                    );
                }
                Plan::Fail(error) => {
                    results.insert(name.clone(), Err(error));
                }
            }
        }

        let prompt = format!(
            "This removes the unlisted members from {} without consensus. Writes that only they \
             stored will be lost, as will those in missing or corrupt files, or in a data \
             directory that a listed member no longer uses. If the unlisted members are still \
             running, the groups will split in two.\n\
             Type yes if they are permanently lost:",
            count_of(resets.len(), "group")
        );
        confirm(is_confirmed || resets.is_empty(), &prompt)?;
        results.extend(self.cli.run_for_groups(resets, CONCURRENT_RESETS).await);
        self.verify_leaders(inventory, survivors, &mut results).await;

        let mut output = summarize("forced the configuration of", &results);
        if inventory.groups.is_empty() {
            output = Output { text: "no groups found".to_owned(), ..output }.fail_if(true);
        } else if results.is_empty() {
            output.text = "every group has a leader: nothing changed".to_owned();
        } else if results.values().any(Result::is_ok) {
            let hint = "Learners and unlisted voters were removed: add members as needed.";
            output.hint = Some(hint.to_owned());
        }
        let lost = inventory.processes.keys().filter(|address| !processes.contains(address));
        Ok(self.add_coverage(output, inventory, &lost.cloned().collect::<Vec<_>>()))
    }

    async fn force(
        &self,
        group: &GroupId,
        voters: &[PeerId],
        nodes: &[&PeerId],
    ) -> Result<(), Error> {
        for (position, node) in nodes.iter().enumerate() {
            match self.cli.reset_peer(group, node, voters).await {
                Ok(()) => {}
                Err(error) if position == 0 => return Err(error),
                // The earlier nodes have changed, so this is not a rejection.
                Err(error) => return Err(Error::Unknown(error.into())),
            }
        }
        Ok(())
    }

    /// Waits until each group in `before` has a leader with a quorum, unless it has an error in
    /// `results`. Adds an error for each group that still has none at the timeout.
    async fn verify_leaders(
        &self,
        before: &Inventory,
        survivors: &Configuration,
        results: &mut GroupResults,
    ) {
        let env = self.runtime.env();
        let timeouts = before.groups.values().map(|group| group.view().scale_wait(LEADER_TIMEOUT));
        let timeout = timeouts.max().unwrap_or_default().min(self.timeout);
        let deadline = env.clock.now() + timeout;
        let mut pending: Vec<&GroupId> = before.groups.keys().collect();
        pending.retain(|group| results.get(*group).is_none_or(Result::is_ok));

        loop {
            let current = self.try_inventory(survivors.peers()).await;
            pending.retain(|name| {
                !current.groups.get(*name).is_some_and(|group| has_leader(group, survivors))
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
}

/// Returns whether the group of `survivors` has a leader with a quorum.
fn has_leader(group: &Group, survivors: &Configuration) -> bool {
    // Another group with this name may run at the addresses of lost members.
    let survivor = most_up_to_date(group, survivors.peers());
    group.leader_with_quorum(survivor.unwrap_or_else(|| group.view())).is_some()
}

/// Plans to make `voters` the only members, whether or not they are members now.
fn plan_exact_voters<'a>(group: &'a Group, voters: &Configuration) -> Result<Plan<'a>, Failure> {
    // Another group with this name may run at the addresses of lost members. Its leader is ignored.
    let best = most_up_to_date(group, voters.peers());
    if let Some(leader) = best.and_then(|best| group.leader_with_quorum(best)) {
        let (added, removed) = voters.diff(&leader.status.conf);
        if added.is_empty() && removed.is_empty() {
            return Ok(Plan::Keep);
        }
        let message = format!("the group has a leader, {}: use `change`", leader.status.id);
        return Err(Failure::invalid(message));
    }

    group.check_same_group_among(|peer| voters.contains(peer)).map_err(Failure::rejected)?;
    let nodes = group.nodes.values().filter(|node| node.may_have_log()).map(|node| &node.status.id);
    let nodes = nodes.filter(|node| voters.contains(node)).collect();
    let with_priority = |voter| inherit_priority(voter, group.nodes.get(voter));
    Ok(plan_force(group, voters.peers().iter().map(with_priority).collect(), nodes))
}

/// Plans to keep the voters on `survivors`, unless those with data form a quorum. Fails if they do
/// not, but a voter that is not listed as a survivor is running.
fn plan_surviving_voters<'a>(
    inventory: &Inventory,
    group: &'a Group,
    survivors: &[Endpoint],
) -> Result<Plan<'a>, Failure> {
    if let Err(error) = group.check_same_group() {
        return Ok(Plan::Fail(Rejection::Invalid(error).into()));
    }

    let view = group.view();
    // In a joint configuration, an old voter may have the most complete log.
    let all_voters = view.status.members().filter(|peer| is_voter(&view.status, peer)).cloned();
    let (voters, lost_voters): (Vec<PeerId>, Vec<PeerId>) =
        all_voters.partition(|peer| survivors.contains(peer.endpoint()));
    // An interrupted run may have forced the configuration on only some of the survivors.
    let nodes = group.nodes.values().filter(|node| {
        voters.contains(&node.status.id)
            && node.may_have_log()
            && lacks_quorum(group, node, survivors)
    });
    let nodes: Vec<&PeerId> = nodes.map(|node| &node.status.id).collect();
    if !lacks_quorum(group, view, survivors)
        && (nodes.is_empty() || group.leader_with_quorum(view).is_some())
    {
        return Ok(Plan::Keep);
    }

    if let Some(peer) = lost_voters.iter().find(|peer| may_be_running(inventory, peer)) {
        let name = &view.status.group;
        let message = format!("{peer} is a running voter of {name}: add it to SURVIVORS");
        return Err(Failure::invalid(message));
    }
    Ok(plan_force(group, voters, nodes))
}

/// Returns whether `node` has a configuration in which the survivors with data are no quorum.
fn lacks_quorum(group: &Group, node: &NodeReport, survivors: &[Endpoint]) -> bool {
    let survives = |peer: &&PeerId| survivors.contains(peer.endpoint());
    let surviving: Vec<PeerId> = group.nodes.keys().filter(survives).cloned().collect();
    // Only the newest log is certain to have the readmissions that the next leader needs.
    let newest = most_up_to_date(group, &surviving).unwrap_or(node);
    let survives_with_data =
        |peer: &PeerId| surviving.contains(peer) && group.nodes[peer].counts_for(newest);
    !node.status.conf.is_empty() && !node.status.is_quorum(survives_with_data)
}

/// Returns whether `peer` is a voter in the configuration of `node`, or on either side of it if
/// that is joint.
fn is_voter(node: &NodeStatus, peer: &PeerId) -> bool {
    node.conf.contains(peer) || node.old_conf.contains(peer)
}

fn may_be_running(inventory: &Inventory, peer: &PeerId) -> bool {
    inventory.processes.get(peer.endpoint()).is_none_or(Listing::is_reachable)
}

/// Plans to force `voters` on `nodes`, unless a voter is missing or omitted, or their logs lack
/// data that still exists.
fn plan_force<'a>(group: &Group, voters: Vec<PeerId>, nodes: Vec<&'a PeerId>) -> Plan<'a> {
    // Such a voter may have data, and still be starting.
    if let Some(peer) = voters.iter().find(|voter| !group.nodes.contains_key(voter)) {
        let message = format!("{peer} does not run this group: start it there first");
        return Plan::Fail(rejection(RaftError::ENOENT, message));
    }
    if let Some(peer) = omitted_voter(group, &voters) {
        let message = format!(
            "{peer} is running and may have acknowledged writes: include it in SURVIVORS, with \
             `--group` if its address has changed, or stop it"
        );
        return Plan::Fail(rejection(RaftError::EINVAL, message));
    }
    // That node would refuse, possibly after the others have changed.
    if let Some(peer) = nodes.iter().find(|peer| group.nodes[**peer].lost_database) {
        let message = format!(
            "the database of {peer} is lost or stale: stop that member, and omit it. See \
             docs/tasks/disk.md#lost-and-swapped-databases"
        );
        return Plan::Fail(rejection(RaftError::EINVAL, message));
    }
    if let Some(peer) = voter_with_newer_database(group, &voters) {
        let message = format!(
            "the database of {peer} has acknowledged writes that no surviving log has. To keep \
             them, stop the members, run `backup DIR --from DATA_DIR` there, and restore that \
             backup. See docs/tasks/corruption.md"
        );
        return Plan::Fail(rejection(RaftError::EINVAL, message));
    }
    if nodes.is_empty() {
        let message = "no surviving voter has data; `status` shows each last index";
        return Plan::Fail(rejection(RaftError::EINVAL, message.to_owned()));
    }
    Plan::Force { voters, nodes }
}

/// Returns a running node outside `voters` that could elect another leader, or has a longer log.
fn omitted_voter<'a>(group: &'a Group, voters: &[PeerId]) -> Option<&'a PeerId> {
    let best = most_up_to_date(group, voters);
    let mut omitted =
        group.nodes.values().filter(|node| may_vote(node) && !voters.contains(&node.status.id));
    let node = omitted.find(|node| best.is_none_or(|best| may_have_newer_writes(node, best)))?;
    Some(&node.status.id)
}

/// Returns the voter with the newest database, if that is ahead of the logs of all `voters`.
fn voter_with_newer_database<'a>(group: &Group, voters: &'a [PeerId]) -> Option<&'a PeerId> {
    let best_log = most_up_to_date(group, voters).map(|node| node.status.last_log);
    let database_of = |voter: &&PeerId| group.nodes.get(*voter)?.database_ahead_of_log;
    voters.iter().max_by_key(database_of).filter(|voter| database_of(voter) > best_log)
}

fn may_vote(node: &NodeReport) -> bool {
    node.may_have_log() && !node.removed && !node.status.conf.is_learner(&node.status.id)
}

/// Returns whether `node` is in the group of `best`, and may have acknowledged writes that `best`
/// lacks.
fn may_have_newer_writes(node: &NodeReport, best: &NodeReport) -> bool {
    !best.is_in_other_history(node)
        && (is_voter(&best.status, &node.status.id)
            || node.is_sofajraft()
            || node.status.last_log > best.status.last_log)
}

/// Returns the node among `peers` with the most recent log, if any of them has a log.
fn most_up_to_date<'a>(group: &'a Group, peers: &[PeerId]) -> Option<&'a NodeReport> {
    let nodes = peers.iter().filter_map(|peer| group.nodes.get(peer));
    nodes.filter(|node| node.may_have_log()).max_by_key(|node| node.status.last_log)
}
