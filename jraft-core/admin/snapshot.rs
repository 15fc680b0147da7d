//! The `snapshot` command. The snapshot should contain every write acknowledged before the command
//! started, so that it can serve as a backup.

use std::time::Duration;

use jraft_core::PeerId;
use jraft_core::admin::MemberStatus;
use jraft_core::members::Configuration;
use serde_json::json;

use super::commands::Admin;
use super::output::{Failure, Output};

/// With `POLL_INTERVAL`, limits the wait for a follower to catch up to 5 seconds. That is ample,
/// because a healthy follower receives the leader's commit index with the next heartbeat.
const MAX_POLLS: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Admin {
    pub(crate) async fn snapshot(&self, peer: &PeerId) -> Result<Output, Failure> {
        // A follower's commit index lags behind the leader's. Before the snapshot is saved, wait
        // until `peer` has applied everything that the leader has committed.
        let commit_index = self.leader_commit_index(peer).await;
        if let Some(commit_index) = commit_index {
            self.wait_until_applied(peer, commit_index).await;
        }
        self.cli.snapshot(&self.group, peer).await.map_err(Failure::from_admin_error)?;
        let conf = Configuration::new(vec![peer.clone()], Vec::new());
        let statuses = self.cli.get_member_statuses(&self.group, &conf).await;
        let Some(report) = find_member(&statuses, peer).and_then(|member| member.report.as_ref())
        else {
            return Ok(Output::message(format!("{peer} saved a snapshot")));
        };
        let index = report.log.snapshot;
        let mut text = format!("{peer} saved a snapshot at index {index}");
        let missing_count = commit_index.map(|commit_index| commit_index.saturating_sub(index));
        match missing_count {
            Some(0) => {}
            Some(missing_count) => {
                text += &format!(
                    "; it is missing {missing_count} committed entries: try another member"
                );
            }
            None => text += "; the commit index is unknown, so other members may have more entries",
        }
        let json = json!({ "message": text, "index": index, "missing": missing_count });
        Ok(Output::new(text, json)
            .fail_if(missing_count.is_some_and(|missing_count| missing_count > 0)))
    }

    /// Returns the commit index of the leader that `peer` follows.
    async fn leader_commit_index(&self, peer: &PeerId) -> Option<u64> {
        let mut peers = self.peers.peers().to_vec();
        if !peers.contains(peer) {
            peers.push(peer.clone());
        }
        let conf = Configuration::new(peers, Vec::new());
        let statuses = self.cli.get_member_statuses(&self.group, &conf).await;
        let leader = find_member(&statuses, peer)?.leader.as_ref().ok()?;
        Some(find_member(&statuses, leader)?.report.as_ref()?.log.committed)
    }

    /// Waits until `peer` has applied `index`. Returns silently on an error or timeout, because the
    /// caller reports any missing entries.
    async fn wait_until_applied(&self, peer: &PeerId, index: u64) {
        for _ in 0..MAX_POLLS {
            let status = self.cli.node_status(&self.group, peer).await;
            if status.map_or(true, |status| status.applied.0 >= index) {
                return;
            }
            self.runtime.env().sleep(POLL_INTERVAL).await;
        }
    }
}

fn find_member<'a>(statuses: &'a [MemberStatus], peer: &PeerId) -> Option<&'a MemberStatus> {
    statuses.iter().find(|member| member.peer == *peer)
}
