//! The `snapshot` command. The snapshot should contain every write acknowledged before the command
//! started, so that it can serve as a backup.

use std::time::Duration;

use jraft_core::admin::{CliService, MemberStatus, leader_with_quorum};
use jraft_core::{Configuration, GroupId, PeerId, Runtime, Status};
use serde_json::json;

use super::commands::Admin;
use super::output::{Failure, Output};

/// With `POLL_INTERVAL`, limits the wait for a follower to catch up to 5 seconds. That is ample,
/// because a healthy follower receives the leader's commit index with the next heartbeat.
const MAX_POLLS: u32 = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Admin {
    /// Saves a snapshot on `peer`. Returns an error if the snapshot may lack acknowledged writes.
    /// The snapshot is saved even then, because it may be the most recent state available.
    pub(crate) async fn snapshot(&self, peer: &PeerId) -> Result<Output, Failure> {
        let leader = self.leader_with_quorum_of(peer).await;
        // The commit index of a new leader may not cover all acknowledged writes yet, but its log
        // does. A SOFAJRaft leader reports neither.
        let required_index =
            leader.as_ref().and_then(|leader| Some(leader.status()?.last_log.index.0));
        if let Some(required_index) = required_index {
            wait_until_applied(&self.cli, &self.runtime, (&self.group, peer), required_index).await;
        }
        self.cli.snapshot(&self.group, peer).await.map_err(Failure::from_admin_error)?;
        let index = snapshot_index(&self.cli, &self.group, peer).await.ok();
        let mut text = format!("{peer} saved a snapshot");
        text.extend(index.map(|index| format!(" at index {index}")));
        let missing_count =
            required_index.zip(index).map(|(required, index)| required.saturating_sub(index));
        match missing_count {
            Some(0) => {}
            Some(missing_count) => {
                text += &format!(
                    "; it lacks {missing_count} of the leader's entries: try another member"
                );
            }
            None if leader.is_none() => {
                text += "; it may lack acknowledged writes, because the member follows no leader \
                         that has a quorum";
            }
            None => text += "; it could not be compared with the leader's log",
        }
        let json = json!({ "message": text, "index": index, "missing": missing_count });
        Ok(Output::new(text, json).fail_if(missing_count != Some(0)))
    }

    /// Returns the leader that `peer` follows, provided that a quorum follows it too. Otherwise a
    /// later leader may have acknowledged more writes.
    async fn leader_with_quorum_of(&self, peer: &PeerId) -> Option<MemberStatus> {
        let mut peers = self.peers.peers().to_vec();
        if !peers.contains(peer) {
            peers.push(peer.clone());
        }
        let conf = Configuration::new(peers, Vec::new());
        let statuses = self.cli.get_member_statuses(&self.group, &conf).await;
        let member = find_member(&statuses, peer)?;
        let leader = leader_with_quorum(&statuses, member.status())?;
        (member.leader == leader.leader).then(|| leader.clone())
    }
}

/// Returns the index of the newest snapshot of `peer`. A state machine on disk may have a later
/// checkpoint, which is not a backup.
pub(crate) async fn snapshot_index(
    cli: &CliService,
    group: &GroupId,
    peer: &PeerId,
) -> Result<u64, Status> {
    let report = cli.node_report(group, peer).await?;
    Ok(report.log.full_snapshot.unwrap_or(report.log.snapshot))
}

/// Waits until `peer` has applied `index`. Returns silently on an error or timeout, because the
/// caller reports any missing entries.
pub(crate) async fn wait_until_applied(
    cli: &CliService,
    runtime: &Runtime,
    (group, peer): (&GroupId, &PeerId),
    index: u64,
) {
    for _ in 0..MAX_POLLS {
        let status = cli.node_status(group, peer).await;
        if status.map_or(true, |status| status.applied.0 >= index) {
            return;
        }
        runtime.env().sleep(POLL_INTERVAL).await;
    }
}

fn find_member<'a>(statuses: &'a [MemberStatus], peer: &PeerId) -> Option<&'a MemberStatus> {
    statuses.iter().find(|member| member.peer == *peer)
}
