//! Another group of the same name, whose people have named one of our nodes as a member by mistake.

use std::sync::{Arc, Weak};

use jraft_core::members::{ConfigurationEntry, GroupId};
use jraft_core::message::{
    AppendEntriesRequest, AppendKind, EntryBatch, RaftRequest, RaftResponse, RequestVoteRequest,
    TimeoutNowRequest,
};
use jraft_core::rpc::RaftServerService;
use jraft_core::storage::{LogEntry, LogId, LogIndex, Term};
use jraft_core::{PeerId, Status};

use super::hub::Life;
use super::world::{GROUP, World};

/// No group of ours ever comes to such a term.
const TERM: Term = Term(1 << 50);

/// Answers requests of the protocol, as long as its process lives.
pub(super) type Ear = Weak<dyn RaftServerService>;

impl World {
    /// The leader of that group sends a node all that a leader sends, and a candidate asks it for votes. It must refuse (I-38), as soon as
    /// it knows its own group. One that runs SOFAJRaft does not.
    pub(super) fn meet(self: &Arc<Self>, node: usize) {
        let ear = self.nodes[node].ear.lock().as_ref().and_then(Weak::upgrade);
        let Some((life, ear)) = self.hub.life(node).zip(ear) else { return };
        if self.plan().plain.contains(&node) || !self.knows_group(node) {
            return;
        }
        self.faults.lock().count("another group");
        for request in requests(&self.peers()[node]) {
            let task = refuses(Arc::clone(self), life, ear.handle_async(request));
            self.hub.spawn(Some(life), "another group", Box::pin(task));
        }
    }
}

async fn refuses(
    world: Arc<World>,
    life: Life,
    answer: impl Future<Output = Result<RaftResponse, Status>>,
) {
    if let Ok(answer) = answer.await {
        world.hub.fail(format!("I-38: node {} obeys another group: {answer:?}", life.node));
    }
}

/// What comes from the other group. Its log is newer than any of ours.
fn requests(to: &PeerId) -> Vec<RaftRequest> {
    let (Ok(group), Ok(server)) = (GROUP.parse::<GroupId>(), "z:1".parse::<PeerId>()) else {
        return Vec::new();
    };
    let (peer, mut cluster_id) = (to.clone(), ConfigurationEntry::default().cluster_id);
    cluster_id.current = 1;
    let last_log = LogId::new(LogIndex(1 << 40), TERM);
    let vote = |pre_vote| {
        let (group, server, peer) = (group.clone(), server.clone(), peer.clone());
        let (term, needs_all_votes) = (TERM, false);
        RaftRequest::RequestVote(RequestVoteRequest {
            group,
            server,
            peer,
            term,
            cluster_id,
            last_log,
            pre_vote,
            needs_all_votes,
        })
    };
    let append = |kind, entries| {
        let (group, server, peer) = (group.clone(), server.clone(), peer.clone());
        let (term, prev, committed, lease) = (TERM, last_log, last_log.index, None);
        let entries = EntryBatch::new(entries);
        RaftRequest::AppendEntries(AppendEntriesRequest {
            group,
            server,
            peer,
            term,
            cluster_id,
            prev,
            committed,
            kind,
            entries,
            lease,
            versions: Default::default(),
        })
    };
    let entry = LogEntry::no_op(LogId::new(last_log.index.next(), TERM));
    let (votes, heartbeat) = ([vote(true), vote(false)], append(AppendKind::Heartbeat, vec![]));
    let entries = append(AppendKind::Entries, vec![entry]);
    let stand = TimeoutNowRequest {
        group,
        server,
        peer,
        term: TERM,
        cluster_id,
        cause: Default::default(),
    };
    votes.into_iter().chain([heartbeat, entries, RaftRequest::TimeoutNow(stand)]).collect()
}
