//! The commands `status`, `can-restart` and `groups`.

use std::collections::BTreeMap;
use std::time::Duration;

use jraft_core::PeerId;
use jraft_core::internal::health::{
    GroupHealth, InventoryHealth, Listing, MemberHealth, ProtocolState, SharedProblem, UpgradeState,
};
use jraft_core::members::Endpoint;
use serde_json::json;

use crate::admin::Admin;
use crate::args::Filter;
use crate::cluster_status;
use crate::output::{Failure, Output, align, count_of, join, or_dash, transfer_lines};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const INCOMPLETE_REASON: &str = "A process in PEERS has not listed its groups. The others report:";

impl Admin {
    /// Returns the first status that is healthy and shows no upgrade in progress, or the last one
    /// when `--wait` has expired.
    pub(crate) async fn wait_until_healthy(&self) -> Result<Output, Failure> {
        let reason_to_wait = |result: &Result<Output, Failure>| match result {
            Ok(output) if output.is_upgrading => Some("an upgrade is in progress".to_owned()),
            Ok(output) if output.exit_code == 0 => None,
            _ => Some("not everything is healthy".to_owned()),
        };
        self.poll(self.status().await, async |_| self.status().await, reason_to_wait).await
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

    /// Prints the machines of a cluster, the members of a single group, or the processes of
    /// several.
    pub(crate) async fn status(&self) -> Result<Output, Failure> {
        if let Some(status) = self.cluster_status().await? {
            return Ok(cluster_status::output(&status));
        }
        let inventory = self.try_inventory(&[]).await;
        // A machine may have started since the first request.
        if self.group.is_none()
            && inventory.process_reports.values().any(|process| process.is_machine)
        {
            return Ok(cluster_status::output(&self.cluster()?.status().await?));
        }
        let health = self.assess(&inventory, /* previous */ None);
        let mut output = Output::new(format_processes(&health), json!(health));
        output.is_upgrading = health.app_versions.is_some_and(|versions| versions.is_upgrading);
        match (&health.groups[..], health.problems.first()) {
            ([group], _) if !group.conf.is_empty() => output.text = format_members(group),
            ([_, _, ..], Some(SharedProblem { example, .. })) => {
                output.hint = Some(format!(
                    "For details, run `jraft-admin PEERS groups --unhealthy` or \
                     `jraft-admin PEERS status --group {example}`."
                ));
            }
            ([], _) => return Ok(output.fail_if(true)),
            _ => {}
        }
        if !health.is_healthy()
            && inventory.process_reports.values().any(|process| process.is_machine)
        {
            let hint =
                "In a sharded cluster, follow the advice of `status` without `--group` instead.";
            output.hint = Some(hint.to_owned());
        }
        let mut output = self.add_coverage(output, &inventory, &[]);
        if health.is_healthy() && output.exit_code != 0 {
            output.text = format!("Incomplete. {INCOMPLETE_REASON}\n\n{}", output.text);
            output.json["verdict"] = json!("incomplete");
            output.json["summary"] = json!(format!("{INCOMPLETE_REASON} {}", health.summary));
        }
        Ok(output.fail_if(!health.is_healthy()))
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
        let Some(status) = self.cluster_status().await? else {
            let inventory = self.inventory(&[]).await?;
            if let Some(process) = process.filter(|process| !inventory.has_member_at(process)) {
                return Err(Failure::rejected(inventory.not_a_member(process)));
            }
            return Ok(self.assess(&inventory, /* previous */ None).restart_problems(process));
        };
        let machines: Vec<_> = status.machines.iter().map(|machine| &machine.address).collect();
        if let Some(process) = process.filter(|process| !machines.contains(process)) {
            let message =
                format!("{process} is not a machine of this cluster, which has {}", join(machines));
            return Err(Failure::invalid(message));
        }
        Ok(status.restart_problems(process))
    }

    /// Lists the groups by name. Unlike `status`, succeeds even if some are unhealthy.
    pub(crate) async fn list_groups(&self, filter: &Filter) -> Result<Output, Failure> {
        let inventory = self.inventory(filter.on.clone().map(PeerId::from).as_slice()).await?;
        let mut groups = self.assess(&inventory, /* previous */ None).groups;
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

pub(crate) fn format_processes(health: &InventoryHealth) -> String {
    let versions = health.app_versions.filter(UpgradeState::is_relevant);
    let mut rows = vec![["PROCESS", "GROUPS", "LEADERS", "UNHEALTHY", ""].map(str::to_owned)];
    for process in &health.processes {
        let mut notes = process.warnings.clone();
        if versions.is_some() {
            notes.extend(process.app_version.map(|version| format!("app version {version}")));
        }
        notes.extend(process.database_engine.clone());
        rows.push([
            process.address.to_string(),
            process.groups.to_string(),
            process.leaders.to_string(),
            process.unhealthy.to_string(),
            notes.join("; "),
        ]);
    }
    let table = align(&rows, |column| (1..4).contains(&column)).join("\n");
    let mut text = format!("{}. {}\n\n{table}\n", health.verdict, health.summary);
    text += &format_transfers(&health.groups);
    if let Some(versions) = versions {
        text += &format!("\n{versions}");
    }
    text += &format_protocol_versions(health.protocol_versions.as_ref());
    for SharedProblem { groups, example, problem, .. } in &health.problems {
        let example = if *groups == 1 { example.to_string() } else { format!("such as {example}") };
        text += &format!("\n{} ({example}): {}", count_of(*groups, "group"), problem.cause);
        if !problem.detail.is_empty() {
            text += &format!(": {}", problem.detail);
        }
    }
    text.trim_end().to_owned()
}

fn format_members(group: &GroupHealth) -> String {
    let mut text = format!("{}. {}: {}", group.verdict, group.group, group.summary);
    let unhealthy = group.members.iter().filter(|member| member.unhealthy);
    let unhealthy: Vec<String> = unhealthy.map(|member| member.peer.to_string()).collect();
    if group.leader.is_some() && !unhealthy.is_empty() {
        text += &format!(" Unhealthy: {}", unhealthy.join(", "));
    }

    let has_engine = group.members.iter().any(|member| member.database_engine.is_some());
    let database = if has_engine { "DATABASE" } else { "" };
    let header = [
        "MEMBER",
        "KIND",
        "ROLE",
        "TERM",
        "LAST INDEX",
        "LAST TERM",
        "APPLIED",
        "VERSION",
        database,
    ];
    let mut rows = vec![header.map(str::to_owned)];
    rows.extend(group.members.iter().map(member_row));
    text += &format!("\n\n{}\n", align(&rows, |column| (3..8).contains(&column)).join("\n"));
    text += &format_transfers(std::slice::from_ref(group));

    let mut members_by_warning = BTreeMap::<_, Vec<_>>::new();
    for member in &group.members {
        for warning in &member.warnings {
            members_by_warning.entry(warning).or_default().push(member.peer.to_string());
        }
    }
    for problem in group.problems.iter().filter(|problem| problem.process.is_none()) {
        let is_stated = members_by_warning.keys().any(|warning| problem.detail.contains(*warning));
        if !is_stated && !problem.detail.is_empty() {
            text += &format!("\n{}: {}", problem.cause, problem.detail);
        }
    }
    for (warning, members) in members_by_warning {
        text += &format!("\n{}: {warning}", members.join(", "));
    }
    if group.members.iter().any(|member| member.halted_at.is_some()) {
        text += "\nFor halted members, see docs/tasks/halted-state-machines.md.";
    }
    if let Some(versions) = group.app_versions.filter(UpgradeState::is_relevant) {
        text += &format!("\n{versions}");
    }
    text += &format_protocol_versions(group.protocol_versions.as_ref());
    text.trim_end().to_owned()
}

/// Returns a line during an upgrade of the library, or nothing.
fn format_protocol_versions(versions: Option<&ProtocolState>) -> String {
    let relevant = versions.filter(|versions| versions.is_relevant());
    relevant.map(|versions| format!("\n{versions}")).unwrap_or_default()
}

/// Returns a paragraph with the transfers of `groups`, or nothing.
pub(crate) fn format_transfers(groups: &[GroupHealth]) -> String {
    let lines = transfer_lines(&GroupHealth::transfer_table(groups));
    if lines.is_empty() { String::new() } else { format!("\n{}\n", lines.join("\n")) }
}

fn member_row(member: &MemberHealth) -> [String; 9] {
    [
        member.peer.to_string(),
        member.kind.to_string(),
        member.role.to_string(),
        or_dash(member.term),
        or_dash(member.last_log.map(|last| last.index)),
        or_dash(member.last_log.map(|last| last.term)),
        or_dash(member.applied),
        or_dash(member.app_version),
        member.database_engine.clone().unwrap_or_default(),
    ]
}
