//! Replaces a process in all of its groups.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use jraft_consensus::Rejection;
use jraft_spi::env::BoxFuture;
use jraft_spi::message::CliCommand;
use jraft_spi::{Configuration, Endpoint, GroupId, PeerId, RaftError, Status};

use super::cli_service::{CliService, GroupResults, Members};
use crate::error::Error;
use crate::rejection;
use crate::service::admin::REQUEST_TIMEOUT;
use crate::status::inventory::{Group, Inventory};

/// The maximum number of membership changes in flight.
const CONCURRENT_CHANGES: usize = 16;
/// The number of attempts per group, if the leader changes or another change is in progress.
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl CliService {
    /// Replaces the process at `old` with the one at `new`, in every group of which `old` is a
    /// voter or learner. Returns the result for each group that may be among them.
    ///
    /// First start the groups on `new`, without an initial configuration. `old` may be down, and
    /// may be a leader. The groups are found with [`list_groups`](Self::list_groups), starting from
    /// `old` and `seeds`, the addresses of any other processes with groups.
    ///
    /// Up to 16 groups change at a time. A voter is replaced in one membership change, after the
    /// new voter has caught up. A group that fails does not stop the others, and a second call
    /// continues with the groups that remain. Afterwards, call
    /// [`rebalance_everywhere`](Self::rebalance_everywhere) to give `new` its share of the leaders.
    ///
    /// Concurrent membership changes are preserved, because the leader rejects a change that is
    /// based on an outdated configuration, and this call then retries. A leader that runs SOFAJRaft
    /// does not check this. Groups whose nodes have the option `disable_cli` are not found.
    ///
    /// # Errors
    /// Fails without any change if `old` equals `new`, if `new` is unreachable, or if no other
    /// process lists its groups. Fails with `EINVAL` if `old` is in no group, unless the
    /// replacement appears complete: `new` is a member, and none of its nodes waits to be added.
    ///
    /// The result for a group is a rejection with `ENOENT` if `new` does not run the group, and
    /// with `EINVAL` if `new` is already a voter, because the group would lose a member, if nodes
    /// of the group have different history IDs, or if `new` is the only node found. The errors of
    /// [`change_peers`](Self::change_peers) are also possible, and `ESTALE` if the members have
    /// changed concurrently in the last attempt.
    ///
    /// # Cancel safety
    /// Dropping the future starts no further changes, and does not cancel those in flight.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(cli: jraft_core::admin::CliService)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let seeds = ["a:8081".parse()?];
    /// let old = "c:8081".parse()?;
    /// let new = "d:8081".parse()?;
    /// for (group, result) in cli.replace_everywhere(&seeds, &old, &new).await? {
    ///     if let Err(error) = result {
    ///         eprintln!("{group}: {error}");
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn replace_everywhere(
        &self,
        seeds: &[Endpoint],
        old: &Endpoint,
        new: &Endpoint,
    ) -> Result<GroupResults, Rejection> {
        self.replace_everywhere_boxed(seeds, old, new).await
    }

    #[inline(never)]
    fn replace_everywhere_boxed<'a>(
        &'a self,
        seeds: &'a [Endpoint],
        old: &'a Endpoint,
        new: &'a Endpoint,
    ) -> BoxFuture<'a, Result<GroupResults, Rejection>> {
        Box::pin(async move {
            if old == new {
                let message = format!("the old and the new address are both {old}");
                return Err(Rejection::Invalid(Status::new(RaftError::EINVAL, message)));
            }

            let new_nodes = match self.list_groups(new).await {
                Ok(nodes) => Some(nodes),
                Err(error) if error.status().is(RaftError::ENOENT) => None,
                Err(error) => return Err(error),
            };
            let waiting = new_nodes.iter().flatten().filter(|node| node.status.conf.is_empty());
            let waiting: Vec<GroupId> = waiting.map(|node| node.status.group.clone()).collect();
            let new_nodes = new_nodes.map(|nodes| {
                nodes.into_iter().map(|node| (node.status.group, node.status.id)).collect()
            });

            let seeds = seeds.iter().chain([old]).filter(|seed| *seed != new);
            let seeds: Vec<PeerId> = seeds.cloned().map(PeerId::from).collect();
            let inventory = self.discover(Inventory::default(), &seeds, REQUEST_TIMEOUT).await;
            inventory.check_any_listed().map_err(rejection::from_remote_status)?;

            let replacement = &Replacement { cli: self, old, new, new_nodes };
            let mut changes = Vec::new();
            for (name, group) in &inventory.groups {
                if may_have_member_at(group, old) {
                    changes.push(async move { (name.clone(), replacement.run(group).await) });
                }
            }
            // A process that responds is recorded under the address of its nodes.
            let is_alias = !inventory.processes.contains_key(old);
            if changes.is_empty()
                && (is_alias || !waiting.is_empty() || !inventory.has_member_at(new))
            {
                return Err(Rejection::Invalid(inventory.not_a_member(old)));
            }

            let mut results = self.run_for_groups(changes, CONCURRENT_CHANGES).await;
            for name in waiting {
                let group = inventory.groups.get(&name);
                if group.is_none_or(|group| group.view().status.conf.is_empty()) {
                    results.entry(name).or_insert_with(|| Err(no_member_found(new)));
                }
            }
            Ok(results)
        })
    }
}

/// Returns whether `group` has a member at `process`. The leader's configuration may be
/// uncommitted, so this also considers those of its followers.
fn may_have_member_at(group: &Group, process: &Endpoint) -> bool {
    let term = group.view().status.term;
    let mut nodes = group.nodes.values().map(|node| &node.status);
    group.member_at(process).is_some()
        || nodes.any(|node| node.term == term && member_at(&node.conf, process).is_some())
}

fn no_member_found(new: &Endpoint) -> Error {
    let message = format!("{new} waits to join, but no member was found; pass the address of one");
    Rejection::Invalid(Status::new(RaftError::EINVAL, message)).into()
}

struct Replacement<'a> {
    cli: &'a CliService,
    old: &'a Endpoint,
    new: &'a Endpoint,
    /// The node of each group on `new`, or `None` if that process cannot list its groups.
    new_nodes: Option<BTreeMap<GroupId, PeerId>>,
}

impl Replacement<'_> {
    /// Replaces the member in one group, with retries.
    async fn run(&self, nodes: &Group) -> Result<(), Error> {
        nodes.check_same_group().map_err(Rejection::Invalid)?;
        let view = &nodes.view().status;
        let group = &view.group;
        let new = self.new_member(group).map_err(rejection::from_remote_status)?;
        // Members are queried in order, so start with the one that is most likely the leader.
        let mut peers: Vec<PeerId> = view.members().cloned().collect();
        peers.sort_by_key(|peer| *peer != view.id);
        let conf = Configuration::new(peers, Vec::new());

        let mut attempts = 0;
        let mut unknown_outcome = None;
        loop {
            attempts += 1;
            // The old process may have just stopped.
            let leader = self.cli.wait_for_election(group, &conf).await;
            let has_leader = leader.is_ok();
            let result = match leader {
                Ok(leader) => self.attempt(group, leader, &new).await,
                Err(error) => Err(error.into()),
            };
            let Err(error) = result else { return Ok(()) };
            if !error.is_rejected() {
                unknown_outcome = Some(error.clone());
            }
            if attempts == MAX_ATTEMPTS || !has_leader || !is_transient(&error) {
                // A rejection must not hide that an earlier attempt may still take effect.
                return Err(unknown_outcome.unwrap_or(error));
            }
            self.cli.env.sleep(RETRY_DELAY).await;
        }
    }

    fn new_member(&self, group: &GroupId) -> Result<PeerId, Status> {
        let new = self.new;
        let Some(nodes) = &self.new_nodes else { return Ok(new.clone().into()) };
        let not_started = || {
            let message = format!("{new} does not run this group: start it there first");
            Status::new(RaftError::ENOENT, message)
        };
        let node = nodes.get(group).ok_or_else(not_started)?;
        if node.endpoint() != new {
            let message =
                format!("the node at {new} has the address {}: use that", node.endpoint());
            return Err(Status::new(RaftError::EINVAL, message));
        }
        Ok(node.clone())
    }

    /// Makes the changes that remain, according to the leader's current configuration.
    async fn attempt(&self, group: &GroupId, leader: PeerId, new: &PeerId) -> Result<(), Error> {
        let members = self.cli.request_members(group, &leader, Members::All, REQUEST_TIMEOUT).await;
        let members = members.map_err(rejection::from_remote_status)?;
        self.change(group, &leader, &members, new).await
    }

    /// Replaces the member in `members`, the configuration that `leader` has just reported.
    async fn change(
        &self,
        group: &GroupId,
        leader: &PeerId,
        members: &Configuration,
        new: &PeerId,
    ) -> Result<(), Error> {
        let cli = self.cli;
        let leader = &Configuration::new(vec![leader.clone()], Vec::new());
        let set_voters = |peers, expected| {
            cli.change_membership(group, leader, CliCommand::ChangePeersIf { peers, expected })
        };
        let Some(old) = member_at(members, self.old) else {
            // The change may be uncommitted. The leader accepts a change only once it has
            // committed.
            return set_voters(members.peers().to_vec(), members.clone()).await.map(drop);
        };
        if members.contains(new) {
            let message = format!("{new} is already a voter, so the group would lose a member");
            return Err(
                rejection::from_remote_status(Status::new(RaftError::EINVAL, message)).into()
            );
        }

        if members.is_learner(old) {
            cli.add_learners(group, leader, slice::from_ref(new)).await?;
            return cli.remove_learners(group, leader, slice::from_ref(old)).await.map(drop);
        }

        let mut learners = members.learners().to_vec();
        if members.is_learner(new) {
            learners = cli.remove_learners(group, leader, slice::from_ref(new)).await?;
        }
        let voters = members.peers().iter().map(|voter| if voter == old { new } else { voter });
        let expected = Configuration::new(members.peers().to_vec(), learners);
        set_voters(voters.cloned().collect(), expected).await.map(drop)
    }
}

fn member_at<'a>(conf: &'a Configuration, endpoint: &Endpoint) -> Option<&'a PeerId> {
    conf.peers().iter().chain(conf.learners()).find(|member| member.endpoint() == endpoint)
}

/// Returns whether the error can result from a leader change or from another membership change.
fn is_transient(error: &Error) -> bool {
    use RaftError::{EAGAIN, EBUSY, EHOSTDOWN, EPERM, ESTALE};
    !error.is_rejected()
        || matches!(error.status().error(), EAGAIN | EBUSY | EHOSTDOWN | EPERM | ESTALE)
}
