//! The `status` command: one line per member.

use std::collections::BTreeSet;

use jraft_core::admin::{MemberRole, MemberRow, Membership, Overview};
use serde_json::json;

use super::commands::Admin;
use super::output::Output;

impl Admin {
    /// Queries all members and prints one line for each. Does not need a leader.
    pub(crate) async fn status(&self) -> Output {
        let overview = self.overview(/* previous */ None).await;
        let rows = &overview.members;
        let mut text = format!("{}: {}", overview.group, overview.summary);
        let unhealthy_peers: Vec<&str> =
            rows.iter().filter(|row| row.unhealthy).map(|row| row.peer.as_str()).collect();
        if overview.leader.is_some() && !unhealthy_peers.is_empty() {
            text += &format!(" Unhealthy: {}", unhealthy_peers.join(", "));
        }
        let versions: BTreeSet<u32> = rows.iter().filter_map(|row| row.app_version).collect();
        let mut json = json!(overview);
        for (position, row) in rows.iter().enumerate() {
            let message = describe_member(row, /* show_version */ versions.len() > 1);
            text += &format!("\n{}  {message}", row.peer);
            json["members"][position]["message"] = json!(message);
        }
        Output::new(text, json).fail_if(overview.unhealthy)
    }

    /// Queries all members and summarizes their statuses. `previous` is the result of the preceding
    /// query, for a command that polls.
    pub(crate) async fn overview(&self, previous: Option<&Overview>) -> Overview {
        let statuses = self.cli.get_member_statuses(&self.group, &self.peers).await;
        Overview::new(&self.group, &statuses, previous)
    }
}

fn describe_member(row: &MemberRow, show_version: bool) -> String {
    let role = match (row.role, &row.leader) {
        (MemberRole::Follower | MemberRole::Learner, Some(leader)) => {
            format!("follower of {leader}")
        }
        (role, _) => role.to_string(),
    };
    // `kind` is the member's place in the configuration, such as voter or learner.
    let mut parts = vec![match row.kind {
        Membership::Unknown => role,
        kind => format!("{kind}, {role}"),
    }];
    if let (Some(term), Some(last_index), Some(last_term), Some(applied)) =
        (row.term, row.last_log_index, row.last_log_term, row.applied)
    {
        parts.push(format!(
            "term {term}, last index {last_index} (term {last_term}), applied index {applied}"
        ));
    }
    parts.extend(row.warnings.iter().cloned());
    let version = row.app_version.filter(|_| show_version);
    parts.extend(version.map(|version| format!("app version {version}")));
    parts.join("; ")
}
