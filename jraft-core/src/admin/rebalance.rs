//! Spreads the leaders of several groups over their members (SOFAJRaft's
//! `CliServiceImpl#rebalance`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use jraft_spi::{Configuration, Endpoint, GroupId, PeerId, Status};

use super::cli_service::{CliService, REQUEST_TIMEOUT};
use super::inventory::{GroupResults, Inventory};
use crate::error::{Error, Rejection};
use crate::service::admin::balance::{CONCURRENT_TRANSFERS, Placement, plan_transfers};

/// The maximum number of groups whose leader is looked up at a time.
const CONCURRENT_LOOKUPS: usize = 64;
/// How long to wait for the new leaders to confirm the health of their members.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl CliService {
    /// Transfers leadership so that the leaders of `groups` are spread evenly over the processes.
    ///
    /// The groups may have different members, but `conf` must contain a member of each. Leadership
    /// moves only to voters that are alive, and never to a lower election priority. `leaders`
    /// receives the last known leader of each group, also after an error.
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
        leaders: &mut BTreeMap<GroupId, PeerId>,
    ) -> Result<(), Error> {
        let groups: BTreeSet<&GroupId> = groups.iter().collect();
        let lookups: Vec<_> = groups.into_iter().map(|group| self.placement(group, conf)).collect();
        let lookups: Vec<_> = stream::iter(lookups).buffered(CONCURRENT_LOOKUPS).collect().await;
        let (mut placements, mut errors) = (Vec::new(), Vec::new());
        for lookup in lookups {
            match lookup {
                Ok(placement) => {
                    leaders.insert(placement.group.clone(), placement.leader.clone());
                    placements.push(placement);
                }
                Err(error) => errors.push(Rejection::from_remote_status(error).into()),
            }
        }
        let transfers = plan_transfers(&placements);
        let results = self.run_transfers(&transfers).await;
        for (Placement { group, .. }, to) in transfers {
            match &results[group] {
                Ok(()) => drop(leaders.insert(group.clone(), to.clone())),
                Err(error) => errors.push(transfer_error(group, error.status())),
            }
        }
        // An unknown outcome takes precedence, because a rejection implies that nothing changed.
        match errors.into_iter().min_by_key(Error::is_rejected) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Transfers leadership so that the leaders of all groups are spread evenly over the processes.
    /// Returns the result for each group whose leadership had to move.
    ///
    /// The groups are found with [`list_groups`](Self::list_groups), starting from `seeds`, the
    /// addresses of any processes of the cluster. They may have different members. Leadership moves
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
    /// different cluster IDs.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the groups partly rebalanced. The call is safe to retry.
    pub async fn rebalance_everywhere(&self, seeds: &[Endpoint]) -> Result<GroupResults, Status> {
        let inventory = self.inventory(seeds, REQUEST_TIMEOUT).await;
        inventory.check_any_listed()?;
        let (mut placements, mut conflicts) = (Vec::new(), GroupResults::new());
        for view in inventory.best_views() {
            if let Err(error) = inventory.check_same_group(&view.group) {
                let error = Rejection::from_remote_status(error).into();
                conflicts.insert(view.group.clone(), Err(error));
                continue;
            }
            let Some(leader) = view.leader.clone() else { continue };
            let nodes = &inventory.groups[&view.group];
            // Without the leader's view, the members' health is unknown and the leader stays.
            let is_healthy = |voter: &PeerId| {
                view.is_leader()
                    && !view.unhealthy_peers.contains(voter)
                    && nodes.get(voter).is_some_and(|node| node.is_ready())
            };
            placements.push(Placement::new(
                view.group.clone(),
                leader,
                view.conf.peers(),
                is_healthy,
            ));
        }
        let mut results = self.run_transfers(&plan_transfers(&placements)).await;
        let moved = results.iter().filter(|(_, result)| result.is_ok()).map(|(group, _)| group);
        self.wait_until_as_healthy(moved.collect(), &inventory).await;
        results.append(&mut conflicts);
        Ok(results)
    }

    /// Waits until each of `groups` has a leader, and no unhealthy member that was healthy
    /// `before`.
    async fn wait_until_as_healthy(&self, mut groups: Vec<&GroupId>, before: &Inventory) {
        // Skip the processes that did not respond, because each poll would wait for their timeout.
        let mut skipped = Inventory { processes: before.processes.clone(), ..Inventory::default() };
        skipped.processes.retain(|_, result| result.is_err());
        let seeds: Vec<Endpoint> = before.processes.keys().cloned().collect();
        let deadline = self.env.clock.now() + HEALTH_TIMEOUT;
        while !groups.is_empty() && self.env.clock.now() < deadline {
            self.env.sleep(HEALTH_POLL_INTERVAL).await;
            let after = self.complete_inventory(skipped.clone(), &seeds, REQUEST_TIMEOUT).await;
            groups.retain(|group| {
                let views = before.best_view(group).zip(after.best_view(group));
                !views.is_some_and(|(old, new)| {
                    new.is_leader()
                        && new.unhealthy_peers.iter().all(|peer| old.unhealthy_peers.contains(peer))
                })
            });
        }
    }

    async fn placement(&self, group: &GroupId, conf: &Configuration) -> Result<Placement, Status> {
        let leader = self.get_leader(group, conf).await?;
        let alive =
            self.request_members(group, &leader, /* only_alive */ true, REQUEST_TIMEOUT).await?;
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

/// Adds the group to the error of a transfer, in SOFAJRaft's words.
fn transfer_error(group: &GroupId, status: &Status) -> Error {
    let message = format!("Fail to transfer leader of group {group}: {}", status.message());
    Error::from_transfer_response(Status::from_wire(status.code(), message))
}
