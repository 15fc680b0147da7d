//! A Raft consensus library, ported from [SOFAJRaft](https://github.com/sofastack/sofa-jraft).
//!
//! You supply a deterministic state machine, and the library replicates it. It includes leader
//! election, a write-ahead log, a TCP transport that is compatible with SOFAJRaft, snapshots,
//! membership changes and linearizable reads.
//!
//! # Example
//!
//! This runs a replicated counter on three nodes in one process. With the default runtime, and
//! `data_dir` in place of `in_memory`, the nodes communicate over TCP and persist their logs.
//!
//! ```
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use jraft_core::{App, RaftGroupService, Runtime, block_on, memory::Network};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(i64);
//!
//! impl App for Counter {
//!     type Command = i64;
//!     type Reply = i64;
//!
//!     fn apply(&mut self, add: i64) -> i64 {
//!         self.0 += add;
//!         self.0
//!     }
//! }
//!
//! block_on(async {
//!     let runtime = Runtime::builder().in_memory(&Network::new()).build()?;
//!     let mut services = Vec::new();
//!     for me in ["a:1", "b:1", "c:1"] {
//!         let builder = RaftGroupService::builder("demo", me)
//!             .initial_conf("a:1,b:1,c:1")
//!             .runtime(&runtime)
//!             .in_memory();
//!         services.push(builder.start_app(Counter::default()).await?);
//!     }
//!     assert_eq!(services[0].handle().propose(5).await?, 5);
//!     assert_eq!(services[2].handle().read(|counter| counter.0).await?, 5);
//!     runtime.shutdown().await?;
//!     Ok(())
//! })
//! # }
//! ```
//!
//! # Where to start
//!
//! - Implement [`App`], start it with [`RaftGroupService`], and use it through [`AppHandle`].
//! - The module `cli` has the arguments and the life cycle of such a program in production.
//! - A program that is not a member calls the group through a [`client`].
//! - To work with raw bytes, or to share a group with SOFAJRaft nodes, implement [`StateMachine`].
//!   [`RaftGroupBuilder`] compares the three ways to start a group.
//! - If the state does not fit in memory, implement [`StoredApp`] to keep it
//!   in a database. One process can run many groups on a [`Runtime`].
//! - The crate `jraft-cluster` shards an application over many machines.
//! - The crate `jraft-sim` tests your state machine under simulated faults.
//! - [`Node`] provides the status and the administrative operations of a node. [`NodeOptions`] and
//!   [`RaftOptions`] configure the node.
//! - The jraft book, in the folder `docs` of the repository, has a tutorial, the concepts and the
//!   procedures for operators. Paths such as `docs/develop/time.md` refer to its pages.
//!
//! # Configuration
//!
//! [`NodeOptions`] and [`RaftOptions`] use SOFAJRaft's option names in snake case.
//!
//! ```
//! use jraft_core::{NodeOptions, RaftGroupService, RaftOptions, option::ReadOnlyOption};
//!
//! let mut raft = RaftOptions::default();
//! raft.step_down_when_vote_timedout = true;
//! raft.read_only_options = ReadOnlyOption::LeaseBased;
//!
//! let mut options = NodeOptions::default();
//! options.election_timeout_ms = 500;
//! options.raft = raft;
//! let builder = RaftGroupService::builder("counter", "127.0.0.1:8081").options(options);
//! ```
//!
//! # Feature flags
//!
//! | feature | default | enables |
//! | ------- | ------- | ------- |
//! | `bolt` | yes | the TCP transport |
//! | `wal` | yes | the write-ahead log and snapshots on disk, and [`StoredApp`] |
//! | `tls` | yes | TLS with a secret or with certificates, without a C compiler |
//! | `signal` | yes | [`shutdown_signal`] |
//! | `cli` | no | a ready-made `main` for a member, in the module `cli` |
//! | `axum` | no | [`rpc::AppListener`] as a listener of `axum::serve`, and `http_error` for its handlers |
//! | `http` | no | an HTTP server for the status page, Prometheus metrics and health checks |
//! | `prometheus-client` | no | a [`Runtime`] as a collector of the `prometheus-client` crate |
//! | `grpc` | no | SOFAJRaft's gRPC protocol, which [`rpc_protocol`](option::RuntimeOptions::rpc_protocol) selects |
//! | `tls-ring`, `tls-aws-lc` | no | TLS with `ring` or `aws-lc-rs` as the crypto provider |
//! | `tracing` | no | logging through the `tracing` crate |

#![warn(missing_debug_implementations)]
// Labels each item on docs.rs with the feature flag that it needs. Requires a nightly compiler.
#![cfg_attr(docsrs, feature(doc_cfg))]

// The test support refers to this crate by name, because the integration tests share it.
#[cfg(test)]
extern crate self as jraft_core;

pub mod admin;
mod app;
#[cfg(feature = "wal")]
pub mod backup;
#[cfg(feature = "cli")]
pub mod cli;
pub mod client;
mod command;
mod error;
mod explain;
#[doc(hidden)]
pub mod internal;
pub mod memory;
mod monitor;
mod node;
mod platform;
mod rejection;
mod service;
mod state_machine;
#[cfg(test)]
#[path = "../tests/support/mod.rs"]
mod support;
mod sync;
mod tasks;
// Public only for the benchmark of the timing wheel.
#[doc(hidden)]
pub mod timer;
mod worker;

pub use crate::command::RequestId;
// The tests compile the checks of the fuzz targets too, so that they keep compiling.
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub use crate::command::fuzz::fuzz_forwarding;
pub use crate::state_machine::{ApplyContext, ApplyError, Entries, Entry, GroupTime, StateMachine};
pub use app::{App, AppHandle};
#[cfg(feature = "wal")]
pub use app::{StoredApp, StoredHandle};
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub use client::fuzz::fuzz_client;
pub use error::{CommandError, Error};
#[doc(inline)]
pub use jraft_consensus::Rejection;
#[doc(inline)]
pub use jraft_spi::{
    Configuration, GroupId, LogId, LogIndex, NodeOptions, PeerId, RaftError, RaftOptions, Status,
    Term,
};
pub use node::Node;
#[cfg(feature = "signal")]
pub use platform::shutdown_signal;
#[cfg(feature = "tls")]
pub use service::TlsFiles;
#[cfg(feature = "axum")]
pub use service::http_error::http_error;
#[cfg(feature = "tracing")]
pub use service::tracing_logger;
pub use service::{
    RaftGroupBuilder, RaftGroupService, Runtime, RuntimeBuilder, StartError, block_on,
    default_logger,
};

#[doc(inline)]
pub use jraft_spi::env;

/// Addresses, node identifiers and membership changes.
pub mod members {
    #[doc(inline)]
    pub use jraft_spi::{
        Ballot, ConfigurationChange, ConfigurationEntry, ConfigurationError, Endpoint, HistoryId,
        NodeId, ParseError,
    };
}

/// The types of option values, and validation errors. The options themselves are in
/// [`NodeOptions`].
pub mod option {
    #[cfg(feature = "tls")]
    pub use crate::service::PlaintextPolicy;
    #[doc(inline)]
    pub use jraft_spi::{
        ApplyTaskMode, OptionError, OptionRow, OptionWarning, ReadOnlyOption, RpcProtocol,
        RuntimeOptions,
    };
}

/// Application RPCs on a node's port, a port for the application's own server, and the traits
/// for a custom transport.
pub mod rpc {
    pub use crate::service::UserClient;
    #[cfg(feature = "bolt")]
    pub use crate::service::app_listener::{AppListener, Caller};
    #[cfg(feature = "bolt")]
    #[doc(inline)]
    pub use jraft_rpc::{Accept, Accepted, Net, Stream, TcpNet};
    #[doc(inline)]
    pub use jraft_spi::identity::{Access, Identity};
    #[doc(inline)]
    pub use jraft_spi::rpc::{Replier, RpcError, UserMessage, UserProcessor, UserRequest};
}

/// Saving and loading snapshots, and the traits for a custom snapshot storage.
pub mod snapshot {
    pub use crate::state_machine::{
        FileReader, FileWriter, SaveSnapshot, SnapshotReader, SnapshotWriter,
    };
    #[doc(inline)]
    pub use jraft_spi::snapshot::{
        FileChecksum, FileMeta, OpenedSnapshot, SnapshotDraft, SnapshotFile, SnapshotFiles,
        SnapshotStorage, SnapshotTable, TABLE_NAME,
    };
    #[cfg(feature = "wal")]
    #[doc(inline)]
    pub use jraft_storage::encode_table;
}

/// The status, health and metrics of a node.
pub mod status {
    // These turn reports into an overview. They perform no I/O, and import no other module.
    pub(crate) mod format;
    pub(crate) mod group;
    pub(crate) mod inventory;
    pub(crate) mod load;
    pub(crate) mod overview;
    pub(crate) mod problem;
    pub(crate) mod process;
    pub(crate) mod protocol;
    mod rules;
    #[cfg(test)]
    mod tests;
    pub(crate) mod transfers;
    pub(crate) mod upgrade;

    pub use self::group::{GroupHealth, MemberHealth, MemberRole, Membership};
    pub use self::load::{Load, MemberCall};
    pub use self::overview::Overview;
    pub use self::problem::{Finding, Problem, Verdict};
    pub use self::process::ProcessHealth;
    pub use self::protocol::ProtocolState;
    pub use self::upgrade::UpgradeState;
    #[cfg(feature = "http")]
    pub use crate::monitor::StatusPort;
    pub use crate::node::StatusWatch;
    pub use crate::service::MetricsLevel;
    #[doc(inline)]
    pub use jraft_consensus::{
        Activity, Check, ElectionMetrics, LogMetrics, NodeMetrics, NodeReport, PeerReport,
        ProposalMetrics, ReadMetrics, ReplicationState, TransferKind, TransferReport,
    };
    #[doc(inline)]
    pub use jraft_consensus::{CallKind, CallMetrics, SlowCall};
    #[doc(inline)]
    pub use jraft_consensus::{Halted, LeaderChange, NodeStatus, Role, SnapshotProgress};
    #[doc(inline)]
    pub use jraft_spi::metrics::{Histogram, HistogramSnapshot, Labels, Samples};
    #[doc(inline)]
    pub use jraft_spi::{Fault, ProblemKind};
}

/// Log entries, and the traits for a custom log store.
pub mod storage {
    pub use crate::node::UserLog;
    pub use crate::service::SharedLogEngine;
    #[doc(inline)]
    pub use jraft_spi::storage::{
        LogEngine, LogReader, LogStorage, LogUsage, OpenedLog, RaftMeta, RaftMetaStorage,
        ReadLimit, Recovered, StorageError, SyncCallback,
    };
    #[doc(inline)]
    pub use jraft_spi::{EntryType, LogEntry};
    #[cfg(feature = "wal")]
    #[doc(inline)]
    pub use jraft_storage::{Disk, DiskFile, DiskLock, FileSystemSpace};
}

/// The interface between a [`StoredApp`] and its database.
#[cfg(feature = "wal")]
pub mod store {
    pub use crate::app::{
        Backup, Call, CallKind, Interrupt, Recording, Store, Stored, TestApp, TransactionOf, ViewOf,
    };
    pub use crate::service::{DiskSpace, Location, is_transient_error};
}

/// Tasks with callbacks, as in SOFAJRaft, and the futures and results of proposals and reads.
pub mod task {
    pub use crate::app::{AppProposal, Application};
    pub use crate::node::{Proposal, ReadIndex};
    pub use crate::tasks::{RejectedTask, Task};
    #[doc(inline)]
    pub use jraft_consensus::{Committed, Outcome, Reply};
}

/// Hooks for `jraft-sim`. Not a stable API.
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod sim {
    pub use crate::app::{
        StandaloneApp, command_error_in, decode_replicated, encode_command, required_version,
        without_marks,
    };
    pub use crate::command::{
        ClientInterceptor, ProposalCallback, RawHandle, RawProposal, apply_standalone, state_hash,
        time_in, writes_in,
    };
    pub use crate::node::{Inspector, NodeView, PeerProgress, copy_state};
    pub use crate::state_machine::{
        CheckDepth, Database, EntryWrites, Evaluation, EvaluationContext, ForwardingStateMachine,
        PendingSync, Position, RoundEvaluator, Shapes,
    };
    #[doc(inline)]
    pub use jraft_spi::sim::*;
}
