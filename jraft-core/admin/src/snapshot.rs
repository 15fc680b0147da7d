//! The `snapshot` command. A snapshot should contain every write acknowledged before the command
//! started, so that it can serve as a backup.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::Group;
use jraft_core::internal::health::NodeReportExt;
use jraft_core::members::Endpoint;
use jraft_core::status::{NodeReport, NodeStatus};
use jraft_core::{Configuration, Error, GroupId, LogIndex, RaftError, Rejection};
use serde_json::json;

use crate::admin::{Admin, check_listed, endpoints};
use crate::output::{Failure, Output, list_names, rejection, summarize};

/// The maximum number of snapshots that are requested at a time.
const CONCURRENT_SNAPSHOTS: usize = 8;
/// With `POLL_INTERVAL`, limits the wait for a follower to catch up to 5 seconds. That is ample,
/// because a healthy follower receives the leader's commit index with the next heartbeat.
const MAX_POLLS: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Admin {
    /// Saves a snapshot of each group on one of `on`, or on any member if that is empty.
    pub(crate) async fn snapshot(&self, on: &Configuration) -> Result<Output, Failure> {
        let inventory = &self.inventory(on.peers()).await?;
        let processes = endpoints(on);
        for process in &processes {
            check_listed(inventory, process)?;
            let is_member = inventory
                .groups
                .values()
                .any(|group| choose_member(group, slice::from_ref(process)).is_some());
            if !is_member && !inventory.has_member_at(process) {
                return Err(Failure::rejected(inventory.not_a_member(process)));
            }
        }

        let mut snapshots = Vec::new();
        let mut members = BTreeMap::new();
        for (name, group) in &inventory.groups {
            let member = choose_member(group, &processes);
            if let Some(member) = member {
                members.insert(name, &member.status.id);
            }
            snapshots.push(async move { (name.clone(), self.snapshot_one(group, member).await) });
        }
        let results = self.cli.run_for_groups(snapshots, CONCURRENT_SNAPSHOTS).await;
        members.retain(|group, _| results[*group].is_ok());

        let mut output = summarize("saved a snapshot of", &results).fail_if(results.is_empty());
        let mut by_process: BTreeMap<&Endpoint, Vec<&GroupId>> = BTreeMap::new();
        for (group, member) in &members {
            by_process.entry(member.endpoint()).or_default().push(group);
        }
        for (process, groups) in by_process {
            output.text += &format!("\non {process}: {}", list_names(&groups));
        }
        output.json["snapshots"] = json!(members);
        Ok(self.add_coverage(output, inventory, &[]))
    }

    /// Saves a snapshot. Fails if it may lack acknowledged writes, but saves it even then.
    async fn snapshot_one(&self, group: &Group, member: Option<&NodeReport>) -> Result<(), Error> {
        let Some(member) = member else {
            let conf = &group.view().status.conf;
            let message = format!("none of the processes runs one of the members {conf}");
            return Err(rejection(RaftError::ENOENT, message));
        };
        let NodeStatus { group: name, id: peer, .. } = &member.status;
        let leader = group.leader_with_quorum(member);
        let leader = leader.filter(|leader| member.status.leader == leader.status.leader);
        let is_led_by_sofajraft = leader.is_some_and(NodeReport::is_sofajraft);
        // The commit index of a new leader may not cover all acknowledged writes, but its log does.
        let required = leader.map(|leader| leader.status.last_log.index);
        if let Some(index) = required {
            self.wait_until_applied(&member.status, index).await;
        }
        self.cli.snapshot(name, peer).await?;

        group.check_same_group().map_err(Rejection::Invalid)?;
        let saved =
            if member.is_sofajraft() { None } else { Some(self.saved_index(member).await?) };
        let problem = match (required, saved) {
            (None, _) => {
                "may lack acknowledged writes: no leader with a quorum was found".to_owned()
            }
            (Some(required), Some(saved)) if !is_led_by_sofajraft => {
                if saved >= required {
                    return Ok(());
                }
                let missing_entries = required.0 - saved.0;
                format!("lacks {missing_entries} entries: try another member")
            }
            _ => "may lack acknowledged writes: SOFAJRaft does not report what its log contains"
                .to_owned(),
        };
        Err(rejection(RaftError::ESTALE, format!("{peer} saved a snapshot that {problem}")))
    }

    /// Returns the last index of the snapshot that `member` has saved. Fails if that is a
    /// checkpoint, which an operator must not mistake for a copy of the state.
    async fn saved_index(&self, member: &NodeReport) -> Result<LogIndex, Error> {
        let NodeStatus { group, id, .. } = &member.status;
        let report = self.cli.node_report(group, id).await;
        let report = report.map_err(|error| Error::Unknown(error.into()))?;
        if report.full_snapshot == LogIndex::ZERO && report.status.snapshot.index > LogIndex::ZERO {
            let message = format!(
                "{id} keeps its state in a database, so it saved only a checkpoint, which holds no \
                 data: use `jraft-admin backup DIR` for a copy"
            );
            return Err(rejection(RaftError::EINVAL, message));
        }
        Ok(report.full_snapshot)
    }

    /// Waits until `node` has applied `index`. Returns silently on an error or timeout, because the
    /// caller reports any missing entries.
    async fn wait_until_applied(&self, node: &NodeStatus, index: LogIndex) {
        for _ in 0..MAX_POLLS {
            match self.cli.node_report(&node.group, &node.id).await {
                Ok(report) if report.status.applied < index => {}
                _ => return,
            }
            self.runtime.env().sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the most up-to-date member among those on `processes`, or among all if that is empty.
fn choose_member<'a>(group: &'a Group, processes: &[Endpoint]) -> Option<&'a NodeReport> {
    let candidates = group.nodes.values().filter(|node| {
        let process = node.status.id.endpoint();
        // Without a leader, the members of a SOFAJRaft group are unknown.
        let is_member = node.is_sofajraft() || group.member_at(process) == Some(&node.status.id);
        is_member && (processes.is_empty() || processes.contains(process))
    });
    candidates.max_by_key(|node| (node.is_ready(), node.status.applied))
}
