//! Spreads the leaders of several groups over their members (SOFAJRaft's
//! `CliServiceImpl#rebalance`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use jraft_consensus::{NodeReport, Rejection};
use jraft_spi::env::BoxFuture;
use jraft_spi::{Configuration, Endpoint, GroupId, PeerId, Status};

use super::cli_service::{CliService, GroupResults, Members};
use crate::error::Error;
use crate::rejection;
use crate::service::admin::REQUEST_TIMEOUT;
use crate::service::admin::balance::{CONCURRENT_TRANSFERS, Placement, plan_transfers};
use crate::status::inventory::{Group, Inventory};

/// The maximum number of groups whose leader is looked up at a time.
const CONCURRENT_LOOKUPS: usize = 64;
/// How long to wait for the new leaders to confirm the health of their members.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl CliService {
    /// Transfers leadership so that the leaders of `groups` are spread evenly over the processes.
    ///
    /// The groups may have different members, but `conf` must contain a member of each. Leadership
    /// moves only to voters that are alive, and never to a lower election priority. Returns the
    /// leader of each group.
    ///
    /// This also works with SOFAJRaft nodes. Otherwise prefer
    /// [`rebalance_everywhere`](Self::rebalance_everywhere), which finds the groups itself.
    ///
    /// # Errors
    /// Returns the error of one group, after the others are rebalanced: [`Error::Rejected`] if
    /// the group has no leader or the transfer did not take place, and [`Error::Unknown`] if
    /// the transfer may have taken place.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the groups partly rebalanced. The call is safe to retry.
    pub async fn rebalance(
        &self,
        groups: &[GroupId],
        conf: &Configuration,
    ) -> Result<BTreeMap<GroupId, PeerId>, Error> {
        self.rebalance_boxed(groups, conf).await
    }

    #[inline(never)]
    fn rebalance_boxed<'a>(
        &'a self,
        groups: &'a [GroupId],
        conf: &'a Configuration,
    ) -> BoxFuture<'a, Result<BTreeMap<GroupId, PeerId>, Error>> {
        Box::pin(async move {
            let groups: BTreeSet<&GroupId> = groups.iter().collect();
            let lookups: Vec<_> =
                groups.into_iter().map(|group| self.placement(group, conf)).collect();
            let lookups: Vec<_> =
                stream::iter(lookups).buffered(CONCURRENT_LOOKUPS).collect().await;

            let mut placements = Vec::new();
            let mut leaders = BTreeMap::new();
            let mut errors = Vec::new();
            for lookup in lookups {
                match lookup {
                    Ok(placement) => {
                        leaders.insert(placement.group.clone(), placement.leader.clone());
                        placements.push(placement);
                    }
                    Err(error) => errors.push(error.into()),
                }
            }

            let transfers = plan_transfers(&placements);
            let results = self.run_transfers(&transfers).await;
            for (Placement { group, .. }, to) in transfers {
                match &results[group] {
                    Ok(()) => {
                        leaders.insert(group.clone(), to.clone());
                    }
                    Err(error) => errors.push(transfer_error(group, error.status())),
                }
            }

            // An unknown outcome takes precedence, because a rejection implies that nothing
            // changed.
            match errors.into_iter().min_by_key(Error::is_rejected) {
                Some(error) => Err(error),
                None => Ok(leaders),
            }
        })
    }

    /// Transfers leadership so that the leaders of all groups are spread evenly over the processes.
    /// Returns the result for each group whose leadership had to move.
    ///
    /// The groups are found with [`list_groups`](Self::list_groups), starting from `seeds`, the
    /// addresses of any processes with groups. They may have different members. Leadership moves
    /// only to healthy voters, and never to a lower election priority. Groups without a leader are
    /// skipped. Up to 32 transfers run at a time, and each pauses the writes of its group briefly.
    ///
    /// A new leader reports no failure tolerance until its members have responded to a heartbeat.
    /// The call waits up to 10 seconds for the moved groups to be as healthy as they were before.
    ///
    /// A process that cannot list its groups, such as a SOFAJRaft node, keeps its leaderships and
    /// receives none.
    ///
    /// # Errors
    /// Fails if no process lists its groups. The result for a group is that of
    /// [`transfer_leader`](Self::transfer_leader), or a rejection with `EINVAL` if its nodes have
    /// different history IDs.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the groups partly rebalanced. The call is safe to retry.
    pub async fn rebalance_everywhere(
        &self,
        seeds: &[Endpoint],
    ) -> Result<GroupResults, Rejection> {
        let seeds: Vec<PeerId> = seeds.iter().cloned().map(PeerId::from).collect();
        let inventory = self.discover(Inventory::default(), &seeds, REQUEST_TIMEOUT).await;
        inventory.check_any_listed().map_err(rejection::from_remote_status)?;
        Ok(self.rebalance_listed(&inventory).await)
    }

    /// Spreads the leaders that are listed in `inventory` over its processes.
    #[inline(never)]
    pub(crate) fn rebalance_listed<'a>(
        &'a self,
        inventory: &'a Inventory,
    ) -> BoxFuture<'a, GroupResults> {
        Box::pin(async move {
            let mut placements = Vec::new();
            let mut conflicts = GroupResults::new();
            for (name, group) in &inventory.groups {
                if let Err(error) = group.check_same_group() {
                    conflicts.insert(name.clone(), Err(Rejection::Invalid(error).into()));
                    continue;
                }
                let view = group.view();
                let Some(leader) = view.status.leader.clone() else { continue };
                let is_healthy = |voter: &PeerId| is_healthy_voter(group, view, voter);
                let voters = view.status.conf.peers();
                placements.push(Placement::new(name.clone(), leader, voters, is_healthy));
            }

            let mut results = self.run_transfers(&plan_transfers(&placements)).await;
            let moved = results.iter().filter(|(_, result)| result.is_ok()).map(|(group, _)| group);
            self.wait_until_as_healthy(moved.collect(), inventory).await;
            results.append(&mut conflicts);
            results
        })
    }

    /// Waits until each of `groups` has a leader, and no unhealthy member that was healthy
    /// `before`.
    async fn wait_until_as_healthy(&self, mut groups: Vec<&GroupId>, before: &Inventory) {
        // Skip the processes that did not respond, because each poll would wait for their timeout.
        let listed: Vec<Endpoint> = before.process_reports.keys().cloned().collect();
        let timeouts =
            groups.iter().map(|name| before.groups[*name].view().scale_wait(HEALTH_TIMEOUT));
        let deadline = self.env.clock.now() + timeouts.max().unwrap_or_default();
        while !groups.is_empty() && self.env.clock.now() < deadline {
            self.env.sleep(HEALTH_POLL_INTERVAL).await;
            let mut after = Inventory::default();
            self.list_processes(&mut after, listed.clone(), REQUEST_TIMEOUT).await;
            groups.retain(|group| {
                let Some(new) = after.groups.get(*group).map(Group::view) else { return true };
                !is_as_healthy(new, before.groups[*group].view())
            });
        }
    }

    async fn placement(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<Placement, Rejection> {
        let leader = self.get_leader(group, conf).await?;
        let alive = self.request_members(group, &leader, Members::Alive, REQUEST_TIMEOUT).await;
        let alive = alive.map_err(rejection::from_remote_status)?;
        Ok(Placement::new(group.clone(), leader, alive.peers(), |_| true))
    }

    async fn run_transfers(&self, transfers: &[(&Placement, &PeerId)]) -> GroupResults {
        let mut operations = Vec::new();
        for (Placement { group, leader, .. }, to) in transfers {
            operations.push(async move {
                let conf = Configuration::new(vec![leader.clone()], Vec::new());
                (group.clone(), self.transfer_leader(group, &conf, Some(to)).await)
            });
        }
        self.run_for_groups(operations, CONCURRENT_TRANSFERS).await
    }
}

/// Returns whether both `voter` itself and the leader report it as healthy. If `view` is not the
/// leader's report, the members' health is unknown, and leadership stays where it is. It also stays
/// while the leader sends a snapshot to a peer, which its successor would have to start again.
fn is_healthy_voter(group: &Group, view: &NodeReport, voter: &PeerId) -> bool {
    view.status.is_leader()
        && view.transfers.iter().all(|transfer| transfer.to.is_none())
        && view.peers_unfit_to_lead().all(|peer| peer != voter)
        && group.nodes.get(voter).is_some_and(NodeReport::is_ready)
}

/// Returns whether `new` is the report of a leader, whose unhealthy peers were unhealthy in `old`.
fn is_as_healthy(new: &NodeReport, old: &NodeReport) -> bool {
    let were_unhealthy: Vec<&PeerId> = old.unhealthy_peers().collect();
    new.status.is_leader() && new.unhealthy_peers().all(|peer| were_unhealthy.contains(&peer))
}

/// Adds the group to the error of a transfer, in SOFAJRaft's words.
fn transfer_error(group: &GroupId, status: &Status) -> Error {
    let message = format!("Fail to transfer leader of group {group}: {}", status.message());
    Error::from_transfer_response(Status::from_wire(status.code(), message))
}
