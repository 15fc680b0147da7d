//! What the other crates of this repository need from this one, and applications do not.
//!
//! `jraft-cluster`, `jraft-db`, `jraft-admin` and the tests use these items. They are not a stable
//! API, and may change in any release. A method of a stable type is here as an extension trait,
//! which calls the crate-private method of the same name. The documentation is on that method.
#![allow(missing_docs, reason = "see the methods that these call")]
#![allow(clippy::missing_errors_doc, reason = "see the methods that these call")]

use std::sync::{Arc, Weak};
use std::time::Duration;

pub use jraft_consensus::peer_reports::versions::{PROTOCOL_VERSION, first_protocol_version};
use jraft_spi::env::BoxFuture;
pub use jraft_spi::format::{Format, UnsupportedFormat};
pub use jraft_spi::message::SupportedVersions;
use jraft_spi::rpc::{RaftClientService, RaftRpcFactory};
pub use jraft_spi::storage::is_disk_full;
use jraft_spi::{Endpoint, GroupId, ParseError, PeerId, Status};
#[cfg(feature = "wal")]
use jraft_spi::{snapshot::SnapshotTable, storage::StorageError};
#[cfg(feature = "wal")]
use jraft_storage::Disk;
#[cfg(feature = "wal")]
pub use jraft_storage::{DatabaseDir, MACHINE_FILE, check_local_path, platform};

use self::health::{ClusterMonitor, Inventory, ProcessReport, Recordings};
use crate::admin::{CliService, GroupResults};
#[cfg(feature = "wal")]
use crate::backup::{BackupError, Description, Target};
#[cfg(feature = "wal")]
pub use crate::backup::{
    download::{Downloaded, Sources, newest_copy},
    json::{decode_json, encode_json},
    stopped::{OpenDatabase, StoppedDatabase, StoppedDirectory, StoppedReplica},
    target::Part,
};
use crate::client::{Client, GroupClient};
pub use crate::command::sql::MAX_SCRIPT_BYTES;
use crate::node::NodeManager;
pub use crate::service::admin::backup::Replica;
#[cfg(feature = "wal")]
pub use crate::service::counted::Counted;
pub use crate::service::names::{HEADLESS_ADVICE, ask_each, may_hide_processes};
#[cfg(feature = "tls")]
pub use crate::service::{Role, Secrets, install_tls_provider};
pub use crate::state_machine::DATABASE_FILE;
pub use crate::worker::snapshot::pipe::{PipeReader, PipeWriter, pipe};
use crate::{
    ApplyContext, Configuration, Entry, Error, Node, RaftGroupBuilder, Rejection, Runtime,
    RuntimeBuilder,
};

/// What the status page, `jraft-cluster` and `jraft-admin` share.
pub mod health {
    pub use crate::admin::records::Recordings;
    pub use crate::service::{ClusterMonitor, ClusterOverview};
    pub use crate::status::format::*;
    pub use crate::status::group::{assess_group, set_problems, unreported_group};
    pub use crate::status::inventory::{Gap, Group, Inventory, Listing, NodeReportExt};
    pub use crate::status::load::total_load;
    pub use crate::status::overview::{Assessment, assess};
    pub use crate::status::problem::Wording;
    pub use crate::status::process::{DISK_STALL_LIMIT, ProcessReport};
    pub use crate::status::protocol::protocol_state;
    pub use crate::status::transfers::{TransferRow, TransferTable};
    pub use crate::status::upgrade::upgrade_state;
    pub use jraft_spi::advice::Advice;
}

/// What `jraft-archive` needs to follow a group's log, and to join it with a backup.
pub mod archive {
    pub use jraft_spi::advice::{ARCHIVE_FILE, IS_ARCHIVE};

    pub use crate::app::without_marks;
    #[cfg(feature = "wal")]
    pub use crate::backup::extension::Extension;
    pub use crate::command::{Payload, decode_payload};
    pub use crate::service::admin::archive::{
        Anchor, Application, ArchiveClient, Batch, EntriesRequest, FetchError, GroupMark,
        MarkRequest,
    };
}

/// What the arguments of a machine share with those of a member.
#[cfg(feature = "cli")]
pub mod cli {
    pub use crate::cli::process::{ProcessSettings, log_level_parser};
}

/// What `jraft-cluster` needs of a replica.
pub trait NodeExt {
    /// Lets a caller release the snapshot that it has requested.
    fn keep_backup_for(&self, time: Duration);

    /// Returns the members, or fails unless this node is the leader.
    fn members_as_leader(&self) -> Result<Configuration, Rejection>;

    fn stored_bytes(&self) -> Option<u64>;
}

impl NodeExt for Node {
    fn keep_backup_for(&self, time: Duration) {
        Self::keep_backup_for(self, time);
    }

    fn members_as_leader(&self) -> Result<Configuration, Rejection> {
        self.list_members(/* only_alive */ false)
    }

    fn stored_bytes(&self) -> Option<u64> {
        Self::stored_bytes(self)
    }
}

/// The settings with which a cluster restores and prunes a shard.
pub trait RaftGroupBuilderExt: Sized {
    fn pause_timers(self) -> Self;

    fn bootstrap_on_request(self) -> Self;

    fn limit_versions(self, limit: impl Fn() -> SupportedVersions + Send + Sync + 'static) -> Self;

    #[cfg(feature = "wal")]
    fn recover_database_from<R: std::io::Read + Send + 'static>(
        self,
        open: impl Future<Output = std::io::Result<R>> + Send + 'static,
    ) -> Self;
}

impl RaftGroupBuilderExt for RaftGroupBuilder {
    fn pause_timers(self) -> Self {
        Self::pause_timers(self)
    }

    fn bootstrap_on_request(self) -> Self {
        Self::bootstrap_on_request(self)
    }

    fn limit_versions(self, limit: impl Fn() -> SupportedVersions + Send + Sync + 'static) -> Self {
        Self::limit_versions(self, limit)
    }

    #[cfg(feature = "wal")]
    fn recover_database_from<R: std::io::Read + Send + 'static>(
        self,
        open: impl Future<Output = std::io::Result<R>> + Send + 'static,
    ) -> Self {
        Self::recover_database_from(self, open)
    }
}

/// What a machine of a cluster, and the tests of the protocol, need from a runtime.
pub trait RuntimeExt {
    #[cfg(feature = "wal")]
    fn with_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, StorageError>> + Send;

    #[cfg(feature = "bolt")]
    fn set_machine_names(&self, own: Option<&Endpoint>, all: std::collections::BTreeSet<Endpoint>);

    fn set_cluster_monitor(&self, monitor: Weak<dyn ClusterMonitor>);

    fn process_report(&self) -> ProcessReport;

    fn inventory(&self, selected: Option<&GroupId>) -> Inventory;

    fn unless_blocked<T>(
        &self,
        work: impl Future<Output = T> + Send,
    ) -> impl Future<Output = Result<T, Status>> + Send;

    fn node_manager(&self) -> &NodeManager;
}

impl RuntimeExt for Runtime {
    #[cfg(feature = "wal")]
    async fn with_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Disk) -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        Self::with_disk(self, work).await
    }

    #[cfg(feature = "bolt")]
    fn set_machine_names(&self, own: Option<&Endpoint>, all: std::collections::BTreeSet<Endpoint>) {
        Self::set_machine_names(self, own, all);
    }

    fn set_cluster_monitor(&self, monitor: Weak<dyn ClusterMonitor>) {
        Self::set_cluster_monitor(self, monitor);
    }

    fn inventory(&self, selected: Option<&GroupId>) -> Inventory {
        Self::inventory(self, selected)
    }

    fn process_report(&self) -> ProcessReport {
        Self::process_report(self)
    }

    async fn unless_blocked<T>(&self, work: impl Future<Output = T> + Send) -> Result<T, Status> {
        Self::unless_blocked(self, work).await
    }

    fn node_manager(&self) -> &NodeManager {
        Self::node_manager(self)
    }
}

/// The steps from which `jraft-admin` and `jraft-cluster` build their operations on many groups.
pub trait CliServiceExt {
    fn run_for_groups<F>(
        &self,
        operations: Vec<F>,
        limit: usize,
    ) -> impl Future<Output = GroupResults> + Send
    where
        F: Future<Output = (GroupId, Result<(), Error>)> + Send;

    fn discover(
        &self,
        inventory: Inventory,
        seeds: &[PeerId],
        timeout: Duration,
    ) -> impl Future<Output = Inventory> + Send;

    fn wait_for_election(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> impl Future<Output = Result<PeerId, Rejection>> + Send;

    fn list_processes<'a>(
        &'a self,
        inventory: &'a mut Inventory,
        processes: Vec<Endpoint>,
        timeout: Duration,
    ) -> BoxFuture<'a, ()>;

    fn is_sharded_cluster<'a>(
        &'a self,
        seeds: &'a [Endpoint],
        timeout: Duration,
    ) -> BoxFuture<'a, bool>;

    fn rebalance_listed<'a>(&'a self, inventory: &'a Inventory) -> BoxFuture<'a, GroupResults>;

    fn records(&self, inventory: &Inventory) -> impl Future<Output = Recordings> + Send;
}

impl CliServiceExt for CliService {
    async fn run_for_groups<F>(&self, operations: Vec<F>, limit: usize) -> GroupResults
    where
        F: Future<Output = (GroupId, Result<(), Error>)> + Send,
    {
        Self::run_for_groups(self, operations, limit).await
    }

    async fn discover(
        &self,
        inventory: Inventory,
        seeds: &[PeerId],
        timeout: Duration,
    ) -> Inventory {
        Self::discover(self, inventory, seeds, timeout).await
    }

    async fn wait_for_election(
        &self,
        group: &GroupId,
        conf: &Configuration,
    ) -> Result<PeerId, Rejection> {
        Self::wait_for_election(self, group, conf).await
    }

    fn list_processes<'a>(
        &'a self,
        inventory: &'a mut Inventory,
        processes: Vec<Endpoint>,
        timeout: Duration,
    ) -> BoxFuture<'a, ()> {
        Self::list_processes(self, inventory, processes, timeout)
    }

    fn is_sharded_cluster<'a>(
        &'a self,
        seeds: &'a [Endpoint],
        timeout: Duration,
    ) -> BoxFuture<'a, bool> {
        Self::is_sharded_cluster(self, seeds, timeout)
    }

    fn rebalance_listed<'a>(&'a self, inventory: &'a Inventory) -> BoxFuture<'a, GroupResults> {
        Self::rebalance_listed(self, inventory)
    }

    async fn records(&self, inventory: &Inventory) -> Recordings {
        Self::records(self, inventory).await
    }
}

/// Writes the parts of a backup that has several groups, or that is of a stopped member.
#[cfg(feature = "wal")]
pub trait TargetExt {
    fn staging_dir(&self) -> &std::path::Path;

    fn describe_stopped(&self) -> Description;

    fn store_description(
        &self,
        description: Description,
    ) -> impl Future<Output = Result<(), BackupError>> + Send;

    fn clear(&self) -> impl Future<Output = Result<(), BackupError>> + Send;

    fn download<F: Future<Output = Result<Sources, Status>> + Send>(
        &self,
        parts: &[Part],
        election_timeout_ms: u64,
        find_sources: impl Fn() -> F + Send + Sync,
    ) -> impl Future<Output = Result<Downloaded, BackupError>> + Send;

    fn copy(
        &self,
        replica: StoppedReplica,
        part: &Part,
    ) -> impl Future<Output = Result<SnapshotTable, BackupError>> + Send;
}

#[cfg(feature = "wal")]
impl TargetExt for Target {
    fn staging_dir(&self) -> &std::path::Path {
        Self::staging_dir(self)
    }

    fn describe_stopped(&self) -> Description {
        Self::describe_stopped(self)
    }

    async fn store_description(&self, description: Description) -> Result<(), BackupError> {
        Self::store_description(self, description).await
    }

    async fn clear(&self) -> Result<(), BackupError> {
        Self::clear(self).await
    }

    async fn download<F: Future<Output = Result<Sources, Status>> + Send>(
        &self,
        parts: &[Part],
        election_timeout_ms: u64,
        find_sources: impl Fn() -> F + Send + Sync,
    ) -> Result<Downloaded, BackupError> {
        Self::download(self, parts, election_timeout_ms, find_sources).await
    }

    async fn copy(
        &self,
        replica: StoppedReplica,
        part: &Part,
    ) -> Result<SnapshotTable, BackupError> {
        Self::copy(self, replica, part).await
    }
}

/// Lets a test observe and drop the messages of the protocol.
pub trait RuntimeBuilderExt: Sized {
    fn rpc_factory(self, factory: Arc<dyn RaftRpcFactory>) -> Self;
}

impl RuntimeBuilderExt for RuntimeBuilder {
    fn rpc_factory(self, factory: Arc<dyn RaftRpcFactory>) -> Self {
        Self::rpc_factory(self, factory)
    }
}

/// Lets a test observe and drop the requests of a client.
pub trait ClientExt: Sized {
    fn with_rpc_client(
        runtime: &Runtime,
        transport: Arc<dyn RaftClientService>,
        addresses: &str,
    ) -> Result<Self, ParseError>;
}

impl ClientExt for Client {
    fn with_rpc_client(
        runtime: &Runtime,
        transport: Arc<dyn RaftClientService>,
        addresses: &str,
    ) -> Result<Self, ParseError> {
        Self::with_rpc_client(runtime, transport, addresses)
    }
}

/// Lets a cluster end the calls to a shard that it knows to be down.
pub trait GroupClientExt {
    fn time_out_calls(&self, time: Duration);
}

impl<P> GroupClientExt for GroupClient<P> {
    fn time_out_calls(&self, time: Duration) {
        Self::time_out_calls(self, time);
    }
}

/// Gives the state machines of tests the group time and the version, which only an `App` has.
pub trait EntryExt {
    fn apply_context(&self) -> ApplyContext;
}

impl EntryExt for Entry<'_> {
    fn apply_context(&self) -> ApplyContext {
        Self::apply_context(self)
    }
}
