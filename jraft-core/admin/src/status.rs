//! The commands `status`, `can-restart` and `groups`.

use std::time::Duration;

use jraft_core::PeerId;
use jraft_core::internal::health::{Listing, assess};
use jraft_core::members::Endpoint;
use serde_json::json;

use crate::admin::Admin;
use crate::args::Filter;
use crate::output::{Failure, Output, align, list, or_dash};
use crate::overview::{Deployment, member_table};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Admin {
    /// Returns the first status that is healthy and shows no upgrade in progress, or the last one
    /// when `--wait` has expired.
    pub(crate) async fn wait_until_healthy(&self) -> Result<Output, Failure> {
        let reason_to_wait = |result: &Result<Deployment, Failure>| match result {
            Ok(found) if found.overview().is_upgrading() => {
                Some("an upgrade is in progress".into())
            }
            Ok(found) if found.overview().is_healthy() && found.is_complete() => None,
            _ => Some("not everything is healthy".to_owned()),
        };
        let look = async || self.deployment(/* previous */ None).await;
        let deployment = self.poll(look().await, async |_| look().await, reason_to_wait).await?;
        Ok(deployment.output(member_table))
    }

    /// Replaces `result` by the `next` one, until there is no reason to wait or `--wait` expires.
    async fn poll<T>(
        &self,
        mut result: T,
        next: impl AsyncFn(T) -> T,
        reason_to_wait: impl Fn(&T) -> Option<String>,
    ) -> T {
        let env = self.runtime.env();
        let deadline = env.clock.now() + self.health_wait;
        if let Some(reason) = reason_to_wait(&result).filter(|_| !self.health_wait.is_zero()) {
            eprintln!("waiting, because {reason}");
        }
        while reason_to_wait(&result).is_some() && env.clock.now() < deadline {
            env.sleep(POLL_INTERVAL).await;
            result = next(result).await;
        }
        result
    }

    /// Waits until `process`, or any one process, can be stopped.
    pub(crate) async fn can_restart(&self, process: Option<&Endpoint>) -> Result<Output, Failure> {
        if self.group.is_some() && self.is_cluster().await {
            return Err(Failure::invalid(
                "a restart affects all shards of a machine: omit `--group`",
            ));
        }
        let problems = match self.restart_problems(process).await {
            // One lost request must not skip the wait. If no process runs, waiting would not help.
            Err(_) if !self.health_wait.is_zero() => {
                self.runtime.env().sleep(POLL_INTERVAL).await;
                self.restart_problems(process).await?
            }
            result => result?,
        };
        // A failed request must not end the wait, because Kubernetes would then stop the pod.
        let next = async |previous| self.restart_problems(process).await.unwrap_or(previous);
        let problems = self.poll(problems, next, |problems| problems.first().cloned()).await;

        let subject = process.map_or_else(|| "any one process".to_owned(), Endpoint::to_string);
        let can_restart = problems.is_empty();
        let text = if can_restart {
            format!("Yes, {subject} can be restarted.")
        } else {
            format!("No. `status` shows what to repair first.\n  {}", problems.join("\n  "))
        };
        Ok(Output::new(text, json!({ "can_restart": can_restart, "problems": problems }))
            .fail_if(!can_restart))
    }

    /// Fails for an unknown address, because a typo must not permit a restart.
    async fn restart_problems(&self, process: Option<&Endpoint>) -> Result<Vec<String>, Failure> {
        let deployment = self.deployment(/* previous */ None).await?;
        match &deployment {
            Deployment::Groups { inventory, .. } => {
                inventory.check_any_listed().map_err(Failure::rejected)?;
                if let Some(process) = process.filter(|process| !inventory.has_member_at(process)) {
                    return Err(Failure::rejected(inventory.not_a_member(process)));
                }
            }
            Deployment::Cluster(status) => {
                let machines: Vec<_> =
                    status.machines.iter().map(|machine| &machine.address).collect();
                if let Some(process) = process.filter(|process| !machines.contains(process)) {
                    return Err(Failure::invalid(format!(
                        "{process} is not a machine of this cluster, which has {}",
                        list(machines)
                    )));
                }
            }
        }
        Ok(deployment.overview().restart_problems(process))
    }

    /// Lists the groups by name. Unlike `status`, succeeds even if some are unhealthy.
    pub(crate) async fn list_groups(&self, filter: &Filter) -> Result<Output, Failure> {
        let inventory = self.inventory(filter.on.clone().map(PeerId::from).as_slice()).await?;
        let mut groups = assess(&inventory, /* previous */ None).groups;
        groups.retain(|group| !filter.unhealthy || !group.problems.is_empty());
        if let Some(address) = &filter.on {
            // The empty list is a valid result only for an address that is known to be correct.
            let is_listed =
                matches!(inventory.processes.get(address), Some(Listing::Listed { .. }));
            if !is_listed && !inventory.has_member_at(address) {
                return Err(Failure::rejected(inventory.not_a_member(address)));
            }
            groups.retain(|group| inventory.groups[&group.group].member_at(address).is_some());
        }
        groups.sort_by(|left, right| left.group.cmp(&right.group));

        let mut rows = vec![
            ["GROUP", "LEADER", "TERM", "COMMITTED", "TOLERANCE", "MEMBERS", "PROBLEMS"]
                .map(str::to_owned),
        ];
        for group in &groups {
            rows.push([
                group.group.to_string(),
                or_dash(group.leader.as_ref()),
                group.term.to_string(),
                group.committed.to_string(),
                or_dash(group.failure_tolerance),
                group.conf.to_string(),
                group.causes(),
            ]);
        }
        let text = align(&rows, |column| (2..5).contains(&column)).join("\n");
        let output = Output::new(text, json!({ "groups": groups }));
        Ok(self.add_coverage(output, &inventory, filter.on.as_slice()))
    }
}
