//! The commands `status` and `groups`.

use jraft_core::PeerId;
use jraft_core::admin::health::{
    ClusterHealth, GroupHealth, Listing, MemberHealth, MemberRole, SharedProblem, UpgradeState,
};
use serde_json::json;

use crate::admin::Admin;
use crate::args::Filter;
use crate::output::{Failure, Output, align, count_of, or_dash};

impl Admin {
    /// Prints one line per member of a single group, and otherwise per process and per problem.
    pub(crate) async fn status(&self) -> Output {
        let inventory = self.try_inventory(&[]).await;
        let health = self.assess(&inventory, /* previous */ None);
        let mut output = Output::new(format_processes(&health), json!(health));
        match (&health.groups[..], health.problems.first()) {
            ([group], _) if !group.conf.is_empty() => output.text = format_members(group),
            ([_, _, ..], Some(SharedProblem { example, .. })) => {
                output.hint = Some(format!(
                    "For details, run `jraft-admin PEERS groups --unhealthy` or \
                     `jraft-admin PEERS status --group {example}`."
                ));
            }
            _ => {}
        }
        self.add_coverage(output.fail_if(!health.is_healthy()), &inventory, &[])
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

pub(crate) fn format_processes(health: &ClusterHealth) -> String {
    let versions = health.app_versions.filter(UpgradeState::is_relevant);
    let mut rows = vec![["PROCESS", "GROUPS", "LEADERS", "UNHEALTHY", ""].map(str::to_owned)];
    for process in &health.processes {
        let mut notes = process.warnings.clone();
        if versions.is_some() {
            notes.extend(process.app_version.map(|version| format!("app version {version}")));
        }
        rows.push([
            process.address.to_string(),
            process.groups.to_string(),
            process.leaders.to_string(),
            process.unhealthy.to_string(),
            notes.join("; "),
        ]);
    }
    let table = align(&rows, |column| (1..4).contains(&column)).join("\n");
    let mut text = format!("{}\n\n{table}\n", health.summary);
    if let Some(versions) = versions {
        text += &format!("\n{versions}");
    }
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
    let mut text = format!("{}: {}", group.group, group.summary);
    let unhealthy = group.members.iter().filter(|member| member.unhealthy);
    let unhealthy: Vec<String> = unhealthy.map(|member| member.peer.to_string()).collect();
    if group.leader.is_some() && !unhealthy.is_empty() {
        text += &format!(" Unhealthy: {}", unhealthy.join(", "));
    }

    let versions = group.app_versions.filter(UpgradeState::is_relevant);
    for member in &group.members {
        text += &format!("\n{}  {}", member.peer, describe_member(member));
        if versions.is_some()
            && let Some(version) = member.app_version
        {
            text += &format!("; app version {version}");
        }
    }
    if let Some(versions) = versions {
        text += &format!("\n{versions}");
    }
    text
}

fn describe_member(member: &MemberHealth) -> String {
    let mut parts = vec![match (member.role, &member.leader) {
        (MemberRole::Follower, Some(leader)) => format!("{}, follower of {leader}", member.kind),
        (role, _) => format!("{}, {role}", member.kind),
    }];
    if let (Some(term), Some(last), Some(applied)) = (member.term, member.last_log, member.applied)
    {
        parts.push(format!(
            "term {term}, last index {} (term {}), applied index {applied}",
            last.index, last.term
        ));
    }
    parts.extend(member.warnings.iter().cloned());
    parts.join("; ")
}
