//! `snapshot`: a backup has what was acknowledged before the command.

use std::time::Duration;

use jraft_core::PeerId;
use jraft_core::admin::MemberStatus;
use jraft_core::members::Configuration;
use serde_json::json;

use super::commands::Tool;
use super::output::{Failure, Report};

impl Tool {
    /// A follower learns a moment later than the leader what is committed. Without a wait, its snapshot would lack that.
    pub(crate) async fn snapshot(&self, peer: &PeerId) -> Result<Report, Failure> {
        let committed = self.committed_before(peer).await;
        if let Some(committed) = committed {
            self.await_entries(peer, committed).await;
        }
        self.cli.snapshot(&self.group, peer).await.map_err(Failure::change)?;
        let only = Configuration::new(vec![peer.clone()], Vec::new());
        let answers = self.cli.get_member_statuses(&self.group, &only).await;
        let saved =
            of(&answers, peer).and_then(|answer| Some(answer.report.as_ref()?.log.snapshot));
        let Some(saved) = saved else {
            return Ok(Report::done(format!("{peer} has saved a snapshot")));
        };
        let mut text = format!("{peer} has saved a snapshot up to entry {saved}");
        let missing = committed.map(|committed| committed.saturating_sub(saved));
        match missing {
            Some(0) => {}
            Some(missing) => {
                text +=
                    &format!(". It lacks {missing} entries that the group has: ask another member");
            }
            None => text += ". No leader says whether that is all: another member may have more",
        }
        let json = json!({ "message": text, "entry": saved, "missing": missing });
        Ok(Report::new(text, json).with_trouble(missing.is_some_and(|missing| missing > 0)))
    }

    /// What the leader of a member has committed, if there is one.
    async fn committed_before(&self, peer: &PeerId) -> Option<u64> {
        let mut named = self.peers.peers().to_vec();
        if !named.contains(peer) {
            named.push(peer.clone());
        }
        let named = Configuration::new(named, Vec::new());
        let answers = self.cli.get_member_statuses(&self.group, &named).await;
        let leader = of(&answers, peer)?.leader.as_ref().ok()?;
        Some(of(&answers, leader)?.report.as_ref()?.log.committed)
    }

    async fn await_entries(&self, peer: &PeerId, committed: u64) {
        for _ in 0..ROUNDS {
            let status = self.cli.node_status(&self.group, peer).await;
            if status.map_or(true, |status| status.applied.0 >= committed) {
                return;
            }
            self.runtime.env().sleep(PAUSE).await;
        }
    }
}

fn of<'a>(answers: &'a [MemberStatus], peer: &PeerId) -> Option<&'a MemberStatus> {
    answers.iter().find(|answer| answer.peer == *peer)
}

/// A member that is only a heartbeat behind has caught up long before this is over.
const ROUNDS: u32 = 50;
const PAUSE: Duration = Duration::from_millis(100);
