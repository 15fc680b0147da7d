//! A client-side cache of configurations and leaders. Corresponds to SOFAJRaft's `RouteTable`.

use std::collections::BTreeMap;

use jraft_consensus::Rejection;
use jraft_spi::{Configuration, GroupId, PeerId, RaftError, Status};

use super::cli_service::CliService;
use crate::sync::Mutex;

/// Caches the configuration and leader of each group, for clients.
///
/// Unlike SOFAJRaft's `RouteTable`, it is not a singleton: create one and share it. The `refresh_*`
/// methods are cancel safe.
#[derive(Debug, Default)]
pub struct RouteTable {
    groups: Mutex<BTreeMap<GroupId, Route>>,
}

#[derive(Clone, Debug)]
struct Route {
    conf: Configuration,
    leader: Option<PeerId>,
}

impl RouteTable {
    /// Creates an empty table.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a group or updates its configuration. Clears the cached leader unless it is a voter in
    /// `conf`.
    pub fn update_configuration(&self, group: &GroupId, conf: Configuration) {
        let mut groups = self.groups.lock();
        let leader = groups.remove(group).and_then(|route| route.leader);
        let leader = leader.filter(|leader| conf.contains(leader));
        groups.insert(group.clone(), Route { conf, leader });
    }

    /// Returns the cached configuration, or `None` if the group is not in the table.
    pub fn configuration(&self, group: &GroupId) -> Option<Configuration> {
        self.groups.lock().get(group).map(|route| route.conf.clone())
    }

    /// Returns the cached leader, which may be stale. Call [`refresh_leader`](Self::refresh_leader)
    /// to update it.
    pub fn select_leader(&self, group: &GroupId) -> Option<PeerId> {
        self.groups.lock().get(group)?.leader.clone()
    }

    /// Sets or clears the cached leader. Does nothing if the group is not in the table.
    pub fn update_leader(&self, group: &GroupId, leader: Option<PeerId>) {
        if let Some(route) = self.groups.lock().get_mut(group) {
            route.leader = leader;
        }
    }

    /// Removes a group, and returns whether it was in the table.
    pub fn remove_group(&self, group: &GroupId) -> bool {
        self.groups.lock().remove(group).is_some()
    }

    /// Queries the members for the current leader, caches it and returns it.
    ///
    /// # Errors
    /// Returns `ENOENT` if the group is not in the table, and `EAGAIN` if there is no leader. The
    /// table is then unchanged.
    pub async fn refresh_leader(
        &self,
        cli: &CliService,
        group: &GroupId,
    ) -> Result<PeerId, Rejection> {
        let leader = cli.get_leader(group, &self.registered_conf(group)?).await?;
        self.update_leader(group, Some(leader.clone()));
        Ok(leader)
    }

    /// Queries the leader for the current configuration, caches it and returns it.
    ///
    /// # Errors
    /// Returns `ENOENT` if the group is not in the table, `EAGAIN` if there is no leader, and
    /// `EHOSTDOWN` or `ETIMEDOUT` if the leader is unreachable. The table is then unchanged.
    pub async fn refresh_configuration(
        &self,
        cli: &CliService,
        group: &GroupId,
    ) -> Result<Configuration, Rejection> {
        let conf = cli.members(group, &self.registered_conf(group)?).await?;
        self.update_configuration(group, conf.clone());
        Ok(conf)
    }

    fn registered_conf(&self, group: &GroupId) -> Result<Configuration, Rejection> {
        let not_registered = || {
            let message = format!("Group {group} is not registered in RouteTable");
            Rejection::Failed(Status::new(RaftError::ENOENT, message))
        };
        self.configuration(group).ok_or_else(not_registered)
    }
}
