//! Spreads the leaders of several groups over their members (SOFAJRaft's
//! `CliServiceImpl#rebalance`).

use std::collections::BTreeMap;

use jraft_spi::{Configuration, GroupId, PeerId, Status};

use super::service::CliService;
use crate::closure::Rejection;
use crate::node::AdminError;

impl CliService {
    /// Transfers leadership so that no voter in `conf` leads more than its share of `groups`.
    ///
    /// All groups must have the members in `conf`. `leaders` receives the leader of each processed
    /// group, so it holds the partial result after an error.
    ///
    /// # Errors
    /// Stops at the first group that fails. Returns [`AdminError::Rejected`] if that group has no
    /// leader or the transfer did not take place, and [`AdminError::Unknown`] if the transfer may
    /// have taken place.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the groups partly rebalanced. The call is safe to retry.
    pub async fn rebalance(
        &self,
        groups: &[GroupId],
        conf: &Configuration,
        leaders: &mut BTreeMap<GroupId, PeerId>,
    ) -> Result<(), AdminError> {
        let max_leaders = groups.len().div_ceil(conf.peers().len().max(1));
        let mut leader_counts: BTreeMap<PeerId, usize> = BTreeMap::new();
        for group in groups {
            let mut leader =
                self.get_leader(group, conf).await.map_err(Rejection::from_remote_status)?;
            leaders.insert(group.clone(), leader.clone());
            if leader_counts.get(&leader).is_some_and(|count| *count >= max_leaders) {
                let alive_peers = self
                    .get_alive_peers(group, conf)
                    .await
                    .map_err(Rejection::from_remote_status)?;
                let has_capacity = |peer: &&PeerId| {
                    leader_counts.get(peer).is_none_or(|count| *count < max_leaders)
                };
                if let Some(target) = alive_peers.iter().find(has_capacity) {
                    self.transfer_leader(group, conf, Some(target)).await.map_err(|error| {
                        let status = error.status();
                        let message = format!(
                            "Fail to transfer leader of group {group}: {}",
                            status.message()
                        );
                        AdminError::from_transfer_response(Status::from_wire(
                            status.code(),
                            message,
                        ))
                    })?;
                    leaders.insert(group.clone(), target.clone());
                    leader = target.clone();
                }
            }
            *leader_counts.entry(leader).or_default() += 1;
        }
        Ok(())
    }
}
