//! The command `init`, which creates groups whose members have seeds.

use std::time::Duration;

use jraft_core::admin::GroupResults;
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::{Group, Inventory, NodeReportExt};
use jraft_core::{Configuration, Error, GroupId};
use serde_json::json;

use crate::admin::Admin;
use crate::output::{Failure, Output, summarize};

/// How long to wait for the processes in PEERS, which may have just been started.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of groups that are created at a time.
const CONCURRENT_GROUPS: usize = 64;

impl Admin {
    /// Creates the selected group, or else all that wait to be created. Each must have `count`
    /// members, if that is given.
    pub(crate) async fn init(&self, count: Option<usize>) -> Result<Output, Failure> {
        if let Some(group) = &self.group {
            return Ok(created(group, &self.init_group(group, count).await?));
        }
        let mut groups = self.groups_to_create().await?;
        let mut results = GroupResults::new();
        if let [group] = &groups.clone()[..] {
            let members = self.init_group(group, count).await?;
            results.insert(group.clone(), Ok(()));
            groups = self.further_groups(&results).await;
            if groups.is_empty() {
                return Ok(created(group, &members));
            }
        }
        while !groups.is_empty() {
            let calls = groups.into_iter().map(|group| async move {
                let result = self.init_group(&group, count).await;
                (group, result.map(drop))
            });
            results.extend(self.cli.run_for_groups(calls.collect(), CONCURRENT_GROUPS).await);
            groups = self.further_groups(&results).await;
        }
        Ok(summarize("created", &results))
    }

    /// Returns the groups without data that have no result. They may have started meanwhile.
    async fn further_groups(&self, results: &GroupResults) -> Vec<GroupId> {
        let groups = self.try_inventory(&[]).await.groups.into_iter();
        let further = groups.filter(|(name, group)| is_new(group) && !results.contains_key(name));
        further.map(|(name, _)| name).collect()
    }

    async fn init_group(
        &self,
        group: &GroupId,
        count: Option<usize>,
    ) -> Result<Configuration, Error> {
        match count {
            Some(count) => self.cli.init_members(group, &self.peers, count).await,
            None => self.cli.init(group, &self.peers).await,
        }
    }

    /// Returns the groups of which no node has data. If there are none, returns all groups, so that
    /// each is reported as existing.
    async fn groups_to_create(&self) -> Result<Vec<GroupId>, Failure> {
        let inventory = self.wait_for_groups().await?;
        let has_new = inventory.groups.values().any(is_new);
        let selected = inventory.groups.iter().filter(|(_, group)| is_new(group) || !has_new);
        Ok(selected.map(|(name, _)| name.clone()).collect())
    }

    /// Returns the first inventory that has a group.
    async fn wait_for_groups(&self) -> Result<Inventory, Failure> {
        let env = self.runtime.env();
        let deadline = env.clock.now() + START_TIMEOUT;
        loop {
            let inventory = self.try_inventory(&[]).await;
            if inventory.process_reports.values().any(|process| process.is_machine) {
                let message = "these processes are machines of a sharded cluster";
                return Err(Failure::invalid(message).hint("Use `cluster init`."));
            }
            if !inventory.groups.is_empty() {
                return Ok(inventory);
            }
            if env.clock.now() >= deadline {
                inventory.check_any_listed().map_err(Failure::rejected)?;
                return Err(Failure::invalid("these processes run no group"));
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_new(group: &Group) -> bool {
    !group.view().may_have_log()
}

fn created(group: &GroupId, members: &Configuration) -> Output {
    let text = format!("created the group {group} with the members {members}");
    Output::new(text, json!({ "group": group, "members": members }))
}
