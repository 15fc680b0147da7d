//! The command `init`, which creates groups whose members have seeds.

use std::time::Duration;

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
        let groups = match &self.group {
            Some(group) => vec![group.clone()],
            None => self.groups_to_create().await?,
        };
        if let [group] = &groups[..] {
            let members = self.init_group(group, count).await?;
            let text = format!("created the group {group} with the members {members}");
            return Ok(Output::new(text, json!({ "group": group, "members": members })));
        }
        let calls = groups.into_iter().map(|group| async move {
            let result = self.init_group(&group, count).await;
            (group, result.map(drop))
        });
        Ok(summarize("created", &self.cli.run_for_groups(calls.collect(), CONCURRENT_GROUPS).await))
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
        let is_new = |group: &Group| !group.view().may_have_log();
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
