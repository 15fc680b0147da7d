//! Serves the admin RPC with which a backup captures groups and downloads them.
//!
//! `crate::backup` is the client. A process keeps one *session* for each backup, with the exports
//! of the groups that it leads. A session that the client stops renewing releases them, and so does
//! one whose disk space the clients of these groups need.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use jraft_consensus::snapshot::send::MAX_INTERRUPTION;
use jraft_spi::env::{BoxFuture, Env, MonoTime, ready};
use jraft_spi::identity::Access;
use jraft_spi::rpc::{Replier, UserMessage, UserProcessor, UserRequest};
use jraft_spi::{GroupId, RaftError, Status, Term};
use serde::{Deserialize, Serialize};

use super::codec::{MAX_BODY_BYTES, decode};
use super::describe_sender;
use crate::node::{ListedTransfer, Node, NodeManager, Spills};
use crate::sync::Mutex;
use crate::worker::snapshot::export::Export;

/// The name of the RPC. It takes a [`BackupRequest`]. Only the response to a read has a body.
pub(crate) const BACKUP_RPC: &str = "jraft.Backup";
/// The size of a chunk, unless it is the last.
pub(crate) const CHUNK_BYTES: u64 = 256 << 10;
/// Each session holds a view or a copy of the state of its groups.
const MAX_SESSIONS: usize = 4;
/// The number of groups that a session streams at a time. Each takes a thread and a buffer.
pub(crate) const MAX_STREAMS: usize = 4;

#[derive(Serialize, Deserialize)]
pub(crate) struct BackupRequest {
    /// A random number, which is new for each attempt.
    pub(crate) id: u64,
    pub(crate) step: BackupStep,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum BackupStep {
    /// Opens the session, holds the commands of these groups back, and captures their states.
    Hold {
        groups: Vec<(GroupId, Replica)>,
        time: Duration,
        /// How often the backup has started again, for the status.
        restarts: u32,
    },
    /// Releases the holds. Succeeds if no group has committed a command since its capture.
    Confirm,
    /// Returns a chunk of the stream of a group.
    Read {
        group: GroupId,
        offset: u64,
    },
    /// Releases a group whose stream was read to its end.
    Finish(GroupId),
    Renew,
    Close,
}

/// The node from which a backup takes a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replica {
    /// Its leader, which has every acknowledged write.
    Leader,
    /// A member of a group without a quorum, which may lack the latest writes.
    WithoutQuorum,
}

type Sessions = Mutex<BTreeMap<u64, Arc<Session>>>;
type Response = BoxFuture<'static, Result<Bytes, Status>>;

/// Serves the RPC for all nodes of a runtime.
pub(in crate::service) struct BackupProcessor {
    nodes: Arc<NodeManager>,
    sessions: Arc<Sessions>,
}

struct Session {
    id: u64,
    env: Env,
    nodes: BTreeMap<GroupId, (Node, Replica)>,
    spills: Spills,
    groups: Mutex<BTreeMap<GroupId, CapturedGroup>>,
    renewed_at: Mutex<MonoTime>,
}

struct CapturedGroup {
    export: Arc<Export>,
    /// The term of its hold. Only the leader of an `App` or a `StoredApp` has one.
    term: Option<Term>,
    is_streaming: bool,
    _listed: Arc<ListedTransfer>,
}

impl UserProcessor for BackupProcessor {
    fn request_name(&self) -> &str {
        BACKUP_RPC
    }

    fn access(&self) -> Access {
        Access::Backup
    }

    fn max_body_bytes(&self) -> usize {
        MAX_BODY_BYTES
    }

    fn handle(&self, request: UserRequest, reply: Replier) {
        match decode(&request.body).and_then(|step| self.start(step, &request)) {
            Ok((env, response)) => env.spawn_on_loop("backup", async move {
                reply.send(response.await.map(|body| UserMessage::new(BACKUP_RPC, body)));
            }),
            Err(status) => reply.send(Err(status)),
        }
    }
}

impl BackupProcessor {
    pub(in crate::service) fn new(nodes: Arc<NodeManager>) -> Self {
        Self { nodes, sessions: Arc::default() }
    }

    fn start(
        &self,
        BackupRequest { id, step }: BackupRequest,
        request: &UserRequest,
    ) -> Result<(Env, Response), Status> {
        let session = match &step {
            BackupStep::Hold { groups, .. } => self.open(id, groups)?,
            _ => self.sessions.lock().get(&id).cloned().ok_or_else(session_ended)?,
        };
        let env = session.env.clone();
        *session.renewed_at.lock() = env.clock.now();
        let response: Response = match step {
            BackupStep::Hold { time, restarts, .. } => {
                slog::info!(env.log, "{} takes a backup", describe_sender(request));
                Box::pin(session.hold(time, restarts))
            }
            BackupStep::Confirm => Box::pin(session.confirm()),
            BackupStep::Read { group, offset } => Box::pin(session.read(group, offset)),
            BackupStep::Finish(group) => {
                session.groups.lock().remove(&group);
                if let Some((node, _)) = session.nodes.get(&group) {
                    node.inner().record_backup();
                }
                ready(Ok(Bytes::new()))
            }
            BackupStep::Renew => ready(Ok(Bytes::new())),
            BackupStep::Close => {
                self.sessions.lock().remove(&id);
                for (node, _) in session.nodes.values() {
                    drop(node.release_hold(id));
                }
                ready(Ok(Bytes::new()))
            }
        };
        Ok((env, response))
    }

    fn open(&self, id: u64, groups: &[(GroupId, Replica)]) -> Result<Arc<Session>, Status> {
        let mut nodes = BTreeMap::new();
        for (group, replica) in groups {
            let is_wanted = |node: &Node| *replica == Replica::WithoutQuorum || node.is_leader();
            let node = self.nodes.nodes_of(group).into_iter().find(is_wanted);
            let node = node.ok_or_else(|| not_leader(group))?;
            node.check_cli_enabled()?;
            nodes.insert(group.clone(), (node, *replica));
        }
        let Some(env) = nodes.values().next().map(|(node, _)| node.inner().env.clone()) else {
            return Err(Status::new(RaftError::EINVAL, "a backup needs a group"));
        };

        let session = Arc::new(Session {
            id,
            env: env.clone(),
            nodes,
            spills: Spills::default(),
            groups: Mutex::default(),
            renewed_at: Mutex::new(env.clock.now()),
        });
        let mut sessions = self.sessions.lock();
        if sessions.len() >= MAX_SESSIONS || sessions.contains_key(&id) {
            return Err(Status::new(RaftError::EBUSY, "too many backups are running"));
        }
        sessions.insert(id, Arc::clone(&session));
        drop(sessions);
        env.spawn_on_loop("backup session", expire(Arc::clone(&self.sessions), id, env.clone()));
        Ok(session)
    }
}

/// Removes a session once its client has left.
async fn expire(sessions: Arc<Sessions>, id: u64, env: Env) {
    loop {
        let renewed_at = sessions.lock().get(&id).map(|session| *session.renewed_at.lock());
        let Some(deadline) = renewed_at.map(|time| time + MAX_INTERRUPTION) else { return };
        if env.clock.now() >= deadline {
            slog::warn!(env.log, "a backup was abandoned, releasing its snapshots");
            sessions.lock().remove(&id);
            return;
        }
        env.clock.sleep_until(deadline).await;
    }
}

impl Session {
    async fn hold(self: Arc<Self>, time: Duration, restarts: u32) -> Result<Bytes, Status> {
        let nodes = self.nodes.values();
        let captures: Vec<_> =
            nodes.map(|(node, replica)| self.capture(node, *replica, time, restarts)).collect();
        try_join_all(captures).await.map(|_| Bytes::new())
    }

    async fn capture(
        &self,
        node: &Node,
        replica: Replica,
        time: Duration,
        restarts: u32,
    ) -> Result<(), Status> {
        let (term, export) = match replica {
            Replica::WithoutQuorum => (None, node.export_own_copy(&self.spills)?),
            Replica::Leader if node.is_typed_application() => {
                let held = node.hold_and_export(self.id, time, &self.spills).await;
                let (term, export) = held.map_err(|error| in_group(node, &error))?;
                (Some(term), export)
            }
            Replica::Leader => (None, node.save_and_export()?),
        };
        let listed = node.inner().list_backup(&export, restarts);
        let group = CapturedGroup { export, term, is_streaming: false, _listed: listed };
        self.groups.lock().insert(node.group().clone(), group);
        Ok(())
    }

    async fn confirm(self: Arc<Self>) -> Result<Bytes, Status> {
        let confirmations: Vec<_> =
            self.nodes.values().map(|(node, _)| self.confirm_one(node)).collect();
        join_all(confirmations).await.into_iter().collect::<Result<(), _>>().map(|()| Bytes::new())
    }

    async fn confirm_one(&self, node: &Node) -> Result<(), Status> {
        let term = self.groups.lock().get(node.group()).ok_or_else(session_ended)?.term;
        let Some(term) = term else { return Ok(()) };
        confirm_hold(node, self.id, term).await
    }

    async fn read(self: Arc<Self>, group: GroupId, offset: u64) -> Result<Bytes, Status> {
        let result = self.stream(&group)?.read(offset, CHUNK_BYTES).await;
        // The client would otherwise wait for ever.
        if result.as_ref().is_err_and(|error| error.is(RaftError::EAGAIN))
            && let Some((node, _)) = self.nodes.get(&group)
            && let Some(reason) = node.why_export_is_blocked()
        {
            return Err(Status::new(RaftError::ESTATEMACHINE, format!("{group}: {reason}")));
        }
        Ok(result?.data)
    }

    /// Returns the export of `group`, and counts it as streaming.
    fn stream(&self, group: &GroupId) -> Result<Arc<Export>, Status> {
        let mut groups = self.groups.lock();
        let streams = groups.values().filter(|group| group.is_streaming).count();
        let group = groups.get_mut(group).ok_or_else(session_ended)?;
        if !group.is_streaming && streams >= MAX_STREAMS {
            return Err(Status::new(
                RaftError::EBUSY,
                "the backup reads too many groups at a time",
            ));
        }
        group.is_streaming = true;
        let export = Arc::clone(&group.export);
        drop(groups);
        Ok(export)
    }
}

/// Ends the hold `id`, which `node` has begun in `term`. Succeeds if the group has committed no
/// command since that hold has responded.
pub(super) async fn confirm_hold(node: &Node, id: u64, term: Term) -> Result<(), Status> {
    node.release_hold(id).await.map_err(|error| in_group(node, &error))?;
    // If a quorum still follows this term, no later leader has committed anything either.
    node.read_index().await.map_err(|error| in_group(node, error.status()))?;
    if node.status().term == term { Ok(()) } else { Err(not_leader(node.group())) }
}

fn session_ended() -> Status {
    Status::new(RaftError::ENOENT, "the process has restarted, or the backup has timed out")
}

pub(super) fn not_leader(group: &GroupId) -> Status {
    Status::new(RaftError::EAGAIN, format!("the leader of {group} has changed"))
}

pub(super) fn in_group(node: &Node, error: &Status) -> Status {
    Status::new(RaftError::EAGAIN, format!("{}: {}", node.group(), error.message()))
}
