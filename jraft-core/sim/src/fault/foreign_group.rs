//! Sends requests from a foreign group: a group with the same name but another history ID, whose
//! configuration lists a node of the simulated group by mistake.

use std::sync::{Arc, Weak};

use jraft_core::members::ConfigurationEntry;
use jraft_core::storage::LogEntry;
use jraft_core::{GroupId, LogId, LogIndex, PeerId, Status, Term};
use jraft_spi::message::{
    AppendEntriesRequest, AppendKind, EntryBatch, RaftRequest, RaftResponse, RequestVoteRequest,
    TimeoutNowRequest,
};

use super::corruption::has_history_id;
use crate::executor::ProcessId;
use crate::world::World;

/// A term that no simulated group reaches.
const FOREIGN_TERM: Term = Term(1 << 50);

impl World {
    /// Sends a node every kind of request that a leader or candidate of the foreign group would
    /// send. The node must reject them (`history_id`). Nodes that run SOFAJRaft, or that have not
    /// persisted a history ID yet, are skipped.
    pub(crate) fn send_foreign_requests(self: &Arc<Self>, node: usize) {
        let server = self.nodes[node].server.lock().as_ref().and_then(Weak::upgrade);
        let Some((pid, server)) = self.executor.pid(node).zip(server) else { return };
        if self.plan().sofajraft.contains(&node) {
            return;
        }
        for group in self.groups.iter().filter(|group| has_history_id(group, node)) {
            // A member that is being destroyed may receive the requests without its data.
            if group.members[node].removal.lock().is_some() {
                continue;
            }
            self.fault_counts.lock().increment("foreign group");
            for request in foreign_requests(&group.id, &self.peers()[node]) {
                let task = expect_rejection(Arc::clone(self), pid, server.handle_async(request));
                self.executor.spawn(Some(pid), "foreign group", Box::pin(task));
            }
        }
    }
}

async fn expect_rejection(
    world: Arc<World>,
    pid: ProcessId,
    response: impl Future<Output = Result<RaftResponse, Status>>,
) {
    if let Ok(response) = response.await {
        world.executor.fail(format!(
            "history_id: node {} accepted a request from a foreign group: {response:?}",
            pid.node
        ));
    }
}

/// Builds the requests of the foreign group, whose log is more up to date than that of any
/// simulated node.
fn foreign_requests(group: &GroupId, receiver: &PeerId) -> Vec<RaftRequest> {
    // In a request, `server` is the sender and `peer` is the receiver.
    let Ok(server) = "z:1".parse::<PeerId>() else { return Vec::new() };
    let peer = receiver.clone();
    let mut history_id = ConfigurationEntry::default().history_id;
    // The simulated group's ID is random, so a fixed ID is practically certain to differ from it.
    history_id.current = 1;
    let last_log = LogId::new(LogIndex(1 << 40), FOREIGN_TERM);

    let vote_request = |pre_vote| {
        RaftRequest::RequestVote(RequestVoteRequest {
            group: group.clone(),
            server: server.clone(),
            peer: peer.clone(),
            term: FOREIGN_TERM,
            history_id,
            last_log,
            pre_vote,
            needs_all_votes: false,
            initial_conf: None,
            voter_incarnation: None,
        })
    };
    let append = |kind, entries| {
        RaftRequest::AppendEntries(AppendEntriesRequest {
            group: group.clone(),
            server: server.clone(),
            peer: peer.clone(),
            term: FOREIGN_TERM,
            history_id,
            prev: last_log,
            committed: last_log.index,
            kind,
            entries: EntryBatch::new(entries),
            lease: None,
            is_peer_unhealthy: false,
            is_voter_of_other_history: false,
            term_ids: Default::default(),
            offers_repair: false,
            commit_latency_ms: 0,
            versions: Default::default(),
            group_time_us: None,
            start_method: Default::default(),
        })
    };

    let entry = LogEntry::no_op(LogId::new(last_log.index.next(), FOREIGN_TERM));
    let votes = [vote_request(/* pre_vote */ true), vote_request(/* pre_vote */ false)];
    let heartbeat = append(AppendKind::Heartbeat, vec![]);
    let entries = append(AppendKind::Entries, vec![entry]);
    let timeout_now = TimeoutNowRequest {
        group: group.clone(),
        server,
        peer,
        term: FOREIGN_TERM,
        history_id,
        cause: Default::default(),
    };
    votes.into_iter().chain([heartbeat, entries, RaftRequest::TimeoutNow(timeout_now)]).collect()
}
