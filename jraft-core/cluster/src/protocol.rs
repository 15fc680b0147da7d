//! The requests that machines serve on their Raft port, as MessagePack with field names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jraft_core::internal::first_protocol_version;
use jraft_core::internal::health::DISK_STALL_LIMIT;
use jraft_core::members::Endpoint;
use jraft_core::rpc::{Access, Identity, RpcError, UserMessage};
use jraft_core::{GroupId, LogId, RaftError, Runtime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorDetails, Result};
use crate::placement::{Group, Machine, MachineSpace, Placement, Version};

/// The size of the parts in which files are transferred.
pub(crate) const CHUNK_BYTES: usize = 512 << 10;

/// A request, with its name on the wire, who may send it, and how long its sender waits.
pub(crate) trait Rpc: Serialize + DeserializeOwned + Send + Sync + 'static {
    type Response: Serialize + DeserializeOwned;
    const NAME: &str;
    const ACCESS: Access;
    const TIMEOUT: Duration;
}

macro_rules! rpcs {
    ($($request:ident -> $response:ty, $access:ident, $seconds:literal s;)+) => {$(
        impl Rpc for $request {
            type Response = $response;
            const NAME: &str = concat!("jraft.cluster.", stringify!($request));
            const ACCESS: Access = Access::$access;
            const TIMEOUT: Duration = Duration::from_secs($seconds);
        }
    )+};
}

rpcs! {
    Probe -> ProbeResponse, Authenticated, 2 s;
    RecentEvents -> Vec<Event>, Monitor, 1 s;
    ConfirmRemoval -> (), MemberOrAdmin, 5 s;
    Install -> (), Admin, 10 s;
    Upload -> (), Admin, 30 s;
    ImportChunk -> ImportState, Admin, 30 s;
}

/// Sends a request. An error of its handler keeps its variant.
pub(crate) async fn call<R: Rpc>(
    runtime: &Runtime,
    to: &Endpoint,
    request: &R,
) -> Result<R::Response> {
    match runtime.user_client().invoke(to, encode::<R>(request)?, R::TIMEOUT).await {
        Ok(response) => rmp_serde::from_slice(&response.body).map_err(|error| {
            Error::failed(error).map_message(|message| {
                format!("malformed message from {to}, perhaps another build of jraft: {message}")
            })
        }),
        Err(RpcError::Remote(status)) if status.is(RaftError::ENOENT) => {
            let message = format!("{to} is not a machine of a sharded cluster");
            Err(Error::InvalidInput(ErrorDetails::new(message, RpcError::Remote(status))))
        }
        Err(RpcError::Remote(status)) => {
            let message = format!("{to}: {}", status.message());
            Err(Error::from(RpcError::Remote(status)).map_message(|_| message))
        }
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn encode<R: Rpc>(body: &impl Serialize) -> Result<UserMessage> {
    Ok(UserMessage::new(R::NAME, rmp_serde::to_vec_named(body).map_err(Error::failed)?))
}

/// Returns whether a sender is a machine or an administrator. Without TLS, anyone is.
pub(crate) fn is_trusted(sender: Option<&Identity>) -> bool {
    sender.is_none_or(|sender| sender.has_access(Access::MemberOrAdmin))
}

/// Asks for a machine's report, and for its placement if that may be newer than `known`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Probe {
    /// Set by a machine, so that the receiver can fetch its placement in turn.
    pub(crate) sender: Option<Process>,
    pub(crate) known: Option<Version>,
}

/// One run of a machine.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) address: Endpoint,
    /// Differs after each start.
    pub(crate) id: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ProbeResponse {
    pub(crate) report: Arc<Report>,
    pub(crate) placement: Option<Arc<Placement>>,
    /// Whether the receiver has just reached another process at the sender's address.
    pub(crate) is_sender_duplicate: bool,
}

/// What a machine says about itself.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) name: String,
    pub(crate) address: Endpoint,
    /// Differs after each start.
    pub(crate) process_id: u64,
    pub(crate) directory_id: u64,
    /// The entry with which it would join.
    pub(crate) machine: Machine,
    /// The application version of its binary.
    pub(crate) app_version: u32,
    /// The protocol version of its binary. A build with the first one does not send this.
    #[serde(default = "first_protocol_version")]
    pub(crate) protocol_version: u32,
    /// The highest application version that its shards have reached. It is 0 while the placement
    /// records the version of the binary as active, because no shard can then be ahead of that.
    pub(crate) shard_app_version: u32,
    /// Whether its application implements `Sharded::prune`.
    pub(crate) can_prune: bool,
    /// Whether it stored any group when it started.
    pub(crate) has_data: bool,
    /// The placement on which it acts, once it is a member.
    pub(crate) version: Option<Version>,
    /// Until then, its seeds and the machines that have probed it.
    pub(crate) peers: BTreeSet<Endpoint>,
    /// The checksum of the pending address mapping in its placement, if there is one.
    pub(crate) mapping_checksum: Option<u32>,
    pub(crate) replicas: BTreeMap<Group, ReplicaState>,
    /// The version of this library.
    pub(crate) library_version: String,
    /// Its option of that name. A build of 00c3e06d does not send this.
    #[serde(default)]
    pub(crate) election_timeout_ms: u64,
    pub(crate) health: Health,
}

/// What a machine has observed of itself and of the others.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Health {
    pub(crate) uptime: Duration,
    /// The part of the last seconds in which its event loop was late.
    pub(crate) paused_percent: u32,
    pub(crate) disk_usage: Option<DiskUsage>,
    pub(crate) space: Option<Arc<MachineSpace>>,
    pub(crate) is_low_on_space: bool,
    /// The age of its oldest incomplete disk write.
    pub(crate) disk_stall: Duration,
    /// Why it cannot write to its data directory.
    pub(crate) disk_error: Option<String>,
    /// Why some of its replicas cannot start, move or be deleted.
    pub(crate) problems: BTreeMap<Group, String>,
    /// The machines that have not responded to its last probe.
    pub(crate) down: BTreeSet<Endpoint>,
    /// For how long each of those has not responded.
    pub(crate) down_for: BTreeMap<Endpoint, Duration>,
    /// The machines that it has not reached for several seconds, each with the last error.
    pub(crate) unreachable: BTreeMap<Endpoint, String>,
    /// The unhealthy replicas of the groups that it leads, by machine.
    pub(crate) unhealthy_replicas: BTreeMap<Endpoint, Vec<Group>>,
    /// The groups that it leads, but in which too few voters can store an entry.
    pub(crate) blocked_groups: BTreeSet<Group>,
    /// The groups that have had no working leader for several seconds, each with that time.
    pub(crate) outages: BTreeMap<Group, Duration>,
}

impl Health {
    pub(crate) const fn is_slow(&self) -> bool {
        self.paused_percent >= 40
    }

    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.disk_stall >= DISK_STALL_LIMIT
    }

    pub(crate) fn has_bad_disk(&self) -> bool {
        self.is_low_on_space || self.is_disk_stalled() || self.disk_error.is_some()
    }
}

/// The size of a machine's data directory and of its disk, measured every few seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DiskUsage {
    /// The size of all files in the data directory, including the preallocated log, but without the
    /// space that a database can reuse.
    pub data_bytes: u64,
    /// The size that the data can reach until only the reserve, `min_free_disk_bytes`, is free. It
    /// is less than `data_bytes` if that has happened.
    pub usable_bytes: u64,
    /// The free space of the file system, and the space that a database can reuse.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

/// Asks for the latest events that a machine has logged, oldest first.
#[derive(Serialize, Deserialize)]
pub(crate) struct RecentEvents;

/// A change in the cluster that a machine has logged, such as the failure of another machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// When it was observed, in Unix milliseconds.
    pub time_ms: u64,
    /// Whether it is the start of a fault.
    pub is_warning: bool,
    /// What has happened.
    pub message: String,
}

impl Report {
    /// Returns the generation in which the machine runs its replicas, once it is a member.
    pub(crate) fn generation(&self) -> Option<u64> {
        self.version.map(|version| version.generation)
    }

    /// Returns this machine's part of the input of [`Space::new`](crate::placement::Space::new).
    pub(crate) fn space_of_machine(&self) -> (Endpoint, Option<Arc<MachineSpace>>) {
        (self.address.clone(), self.health.space.clone())
    }
}

/// The state of a replica. The later variants are closer to serving, and are compared as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ReplicaState {
    Starting,
    /// It keeps failing to start.
    Failed,
    Leaderless,
    /// Its state machine has halted, so it serves no calls.
    Halted,
    Follower,
    Leader,
}

/// Asks the leader of a group to confirm that it no longer needs the sender's replica.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConfirmRemoval {
    pub(crate) group: GroupId,
    pub(crate) machine: Endpoint,
    /// The history ID in the replica's log, and its last entry.
    pub(crate) history: u64,
    pub(crate) last_log: LogId,
    /// Whether the placement shows that the group has kept this log through several recoveries.
    pub(crate) is_from_ancestor: bool,
}

/// Starts a generation. The response follows once the machine has adopted it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Install(pub(crate) Arc<Placement>);

/// Persists one chunk of the backup of a missing shard.
#[derive(Serialize, Deserialize)]
pub(crate) struct Upload {
    pub(crate) directory_id: u64,
    pub(crate) backup_id: u64,
    pub(crate) shard: usize,
    pub(crate) file: String,
    pub(crate) offset: u64,
    pub(crate) data: Bytes,
}

/// Passes one chunk of a backup's database to the replica that bootstraps a shard from it. The
/// machine ignores it unless it wants this offset.
#[derive(Serialize, Deserialize)]
pub(crate) struct ImportChunk {
    pub(crate) backup_id: u64,
    pub(crate) shard: usize,
    pub(crate) offset: u64,
    /// Empty at the end of the file.
    pub(crate) data: Bytes,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum ImportState {
    /// The replica waits for the chunk at this offset.
    Wants(u64),
    /// It is starting, and needs no data at present.
    Busy,
    /// It runs.
    Done,
}
