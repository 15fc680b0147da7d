//! Spreads the leaders of many groups over their members (`CliServiceImpl#rebalance`).

use std::collections::BTreeMap;

use jraft_spi::{Configuration, GroupId, PeerId, Status};

use super::service::CliService;
use crate::closure::Rejection;
use crate::node::AdminError;

impl CliService {
    /// Moves leaders until no member of `conf` leads more than its share of `groups`, all of which have these members.
    ///
    /// `leaders` gets the leaders as they are found: after an error, as far as the work went.
    ///
    /// # Errors
    /// The first group without a leader, or whose leader does not hand over.
    pub async fn rebalance(
        &self,
        groups: &[GroupId],
        conf: &Configuration,
        leaders: &mut BTreeMap<GroupId, PeerId>,
    ) -> Result<(), AdminError> {
        let share = groups.len().div_ceil(conf.peers().len().max(1));
        let mut led: BTreeMap<PeerId, usize> = BTreeMap::new();
        for group in groups {
            let mut leader = self.get_leader(group, conf).await.map_err(Rejection::remote)?;
            leaders.insert(group.clone(), leader.clone());
            if led.get(&leader).is_some_and(|count| *count >= share) {
                let alive = self.get_alive_peers(group, conf).await.map_err(Rejection::remote)?;
                let has_room = |peer: &&PeerId| led.get(peer).is_none_or(|count| *count < share);
                if let Some(to) = alive.iter().find(has_room) {
                    self.transfer_leader(group, conf, Some(to)).await.map_err(|error| {
                        let why = error.status();
                        let text =
                            format!("Fail to transfer leader of group {group}: {}", why.message());
                        AdminError::from_transfer_response(Status::from_wire(why.code(), text))
                    })?;
                    leaders.insert(group.clone(), to.clone());
                    leader = to.clone();
                }
            }
            *led.entry(leader).or_default() += 1;
        }
        Ok(())
    }
}
