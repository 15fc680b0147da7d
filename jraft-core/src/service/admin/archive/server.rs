//! The member's end of the RPC.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use jraft_spi::env::{BoxFuture, Env};
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::storage::ReadLimit;
use jraft_spi::{GroupId, LogId, LogIndex, RaftError, Status, Term};

use super::batch::BatchWriter;
use super::{
    ARCHIVE_RPC, Anchor, Application, ArchiveRequest, EntriesRequest, GroupMark, MarkRequest,
};
use crate::node::{Node, NodeManager};
use crate::service::admin::backup::{confirm_hold, in_group, not_leader};
use crate::service::admin::codec::{MAX_BODY_BYTES, decode, encode};
use crate::service::admin::find_node;

pub(super) const COMPACTED: RaftError = RaftError::ELOGDELETED;
pub(super) const DIVERGED: RaftError = RaftError::ESTALE;
const MAX_BATCH_BYTES: usize = 1 << 20;
/// How long a request for entries waits until the first one is applied.
const APPLY_WAIT: Duration = Duration::from_secs(1);

/// The event loop that must run a response, and that response.
type Started = (Env, BoxFuture<'static, Result<Bytes, Status>>);

/// Serves the RPC for all nodes of a runtime.
pub(in crate::service) struct ArchiveProcessor(pub(in crate::service) Arc<NodeManager>);

impl UserProcessor for ArchiveProcessor {
    fn request_name(&self) -> &str {
        ARCHIVE_RPC
    }

    fn access(&self) -> Access {
        Access::Backup
    }

    fn max_body_bytes(&self) -> usize {
        MAX_BODY_BYTES
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        match decode(&request.body).and_then(|request| self.start(request)) {
            Ok((env, response)) => env.spawn_on_loop("archive", async move {
                reply.send(response.await.map(|body| UserMessage::new(ARCHIVE_RPC, body)));
            }),
            Err(status) => reply.send(Err(status)),
        }
    }
}

impl ArchiveProcessor {
    fn start(&self, request: ArchiveRequest) -> Result<Started, Status> {
        match request {
            ArchiveRequest::Mark(request) => self.start_marks(request),
            ArchiveRequest::Release(id, groups) => self.start_release(id, groups),
            ArchiveRequest::Entries(request) => {
                let node = find_node(&self.0, &request.group, &request.member)?;
                Ok((node.inner().env.clone(), Box::pin(read_entries(node, request))))
            }
        }
    }

    fn start_marks(&self, request: MarkRequest) -> Result<Started, Status> {
        let leaders = request.groups.iter().map(|group| self.leader_of(group));
        let leaders: Vec<Node> = leaders.collect::<Result<_, _>>()?;
        for leader in &leaders {
            leader.inner().record_archive(request.archive_age);
        }
        let env = env_of(leaders.first())?;
        let marks = try_join_all(leaders.into_iter().map(|leader| mark(leader, request.hold)));
        Ok((env, Box::pin(async { Ok(encode(ARCHIVE_RPC, &marks.await?)?.body) })))
    }

    /// A group that has another leader by now must not keep the others held.
    fn start_release(&self, id: u64, groups: Vec<(GroupId, Term)>) -> Result<Started, Status> {
        let leaders = groups.iter().map(|(group, term)| Ok((self.leader_of(group)?, *term)));
        let leaders: Vec<Result<(Node, Term), Status>> = leaders.collect();
        let env = env_of(leaders.iter().flatten().map(|(leader, _)| leader).next())?;
        let confirmations = join_all(leaders.into_iter().map(move |leader| async move {
            let (leader, term) = leader?;
            confirm_hold(&leader, id, term).await
        }));
        let response = async { confirmations.await.into_iter().collect::<Result<(), Status>>() };
        Ok((env, Box::pin(async { response.await.map(|()| Bytes::new()) })))
    }

    fn leader_of(&self, group: &GroupId) -> Result<Node, Status> {
        let leader = self.0.nodes_of(group).into_iter().find(Node::is_leader);
        let leader = leader.ok_or_else(|| not_leader(group))?;
        leader.check_cli_enabled()?;
        Ok(leader)
    }
}

fn env_of(leader: Option<&Node>) -> Result<Env, Status> {
    let no_leader = || Status::new(RaftError::EAGAIN, "it leads none of these groups");
    Ok(leader.ok_or_else(no_leader)?.inner().env.clone())
}

async fn mark(leader: Node, hold: Option<(u64, Duration)>) -> Result<GroupMark, Status> {
    let term = leader.status().term;
    let index = match hold {
        Some((id, time)) => leader.hold(id, time).await.map(|last| last.index),
        None => leader.read_index().await.map_err(Status::from),
    };
    let index = index.map_err(|error| in_group(&leader, &error))?;
    // A leader returns only an entry of its own term, and has one history in that term.
    let status = leader.status();
    if !status.is_leader() || status.term != term {
        return Err(not_leader(leader.group()));
    }

    let node = leader.inner();
    let app = node.app_status.get();
    let application = match app {
        None => Application::StateMachine,
        Some(app) if node.with_state(|state| state.has_database()) => {
            Application::Stored { engine: app.database_engine() }
        }
        Some(_) => Application::App,
    };
    Ok(GroupMark {
        history: status.history_id.current,
        last: LogId::new(index, term),
        leader: status.id,
        members: status.conf,
        application,
        app_version: app.map_or(0, |app| app.active_version()),
        wall_ms: node.env.wall_ms(),
    })
}

async fn read_entries(member: Node, request: EntriesRequest) -> Result<Bytes, Status> {
    let EntriesRequest { history, after, last, .. } = request;
    if after.id.index >= last.index {
        return Err(Status::new(RaftError::EINVAL, "the range of entries is empty"));
    }
    let applied = wait_until_applied(&member, after.id.index.next()).await?;
    let batch = read_batch(&member, after, last.index.min(applied)).await;
    // This comes last, because a recovery can begin another history during the read.
    if member.status().history_id.current != history {
        let message = format!("it has another history of {}", request.group);
        return Err(Status::new(RaftError::EPERM, message));
    }
    batch
}

/// Returns the applied index, once that is at least `index`.
async fn wait_until_applied(member: &Node, index: LogIndex) -> Result<LogIndex, Status> {
    let mut watch = member.watch();
    let applied = watch.until(|status| status.applied >= index);
    let is_behind = || Status::new(RaftError::EAGAIN, format!("it has not applied entry {index}"));
    Ok(member.inner().env.timeout(APPLY_WAIT, applied).await.ok_or_else(is_behind)??.applied)
}

async fn read_batch(member: &Node, after: Anchor, last: LogIndex) -> Result<Bytes, Status> {
    check_anchor(member, after).await?;
    let node = member.inner();
    let mut batch = BatchWriter::new(after.id, MAX_BATCH_BYTES.min(node.max_payload_bytes()));
    while batch.last < last {
        let limit =
            ReadLimit { entries: (last.0 - batch.last.0) as usize, bytes: batch.free_bytes() };
        let entries = node.applied_entries(batch.last.next(), limit).await?;
        if !entries.iter().all(|entry| batch.push(entry)) {
            break;
        }
    }
    Ok(batch.finish())
}

/// Fails if the member has another entry in place of `anchor`. It may have deleted that one.
async fn check_anchor(member: &Node, anchor: Anchor) -> Result<(), Status> {
    let limit = ReadLimit { entries: 1, bytes: MAX_BATCH_BYTES };
    match member.inner().applied_entries(anchor.id.index, limit).await.map_err(Status::from) {
        Ok(entries) if anchor.matches(&entries[0]) => Ok(()),
        Ok(_) => Err(Status::new(DIVERGED, format!("it has another entry {}", anchor.id.index))),
        Err(error) if error.is(COMPACTED) => Ok(()),
        Err(error) => Err(error),
    }
}
