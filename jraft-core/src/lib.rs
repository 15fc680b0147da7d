//! One type with one method becomes a service that survives the loss of machines. A write-ahead log, the network, snapshots and changes of members come with it.
//! It is SOFAJRaft, Alipay's Raft library, in pure Rust.
//!
//! Three nodes in one process; with `data_dir` instead of `in_memory` they are durable and talk over TCP:
//!
//! ```
//! # #[cfg(feature = "app")]
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use jraft_core::{App, RaftGroupService, Runtime, block_on, memory::Network};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(i64);
//!
//! impl App for Counter {
//!     type Cmd = i64;
//!     type Out = i64;
//!
//!     fn apply(&mut self, add: i64) -> i64 {
//!         self.0 += add;
//!         self.0
//!     }
//! }
//!
//! block_on(async {
//!     let (runtime, network, mut services) = (Runtime::new()?, Network::new(), Vec::new());
//!     for me in ["a:1", "b:1", "c:1"] {
//!         let builder = RaftGroupService::builder("demo", me).initial_conf("a:1,b:1,c:1").runtime(&runtime);
//!         services.push(builder.in_memory(&network).start_app(Counter::default()).await?);
//!     }
//!     assert_eq!(services[0].handle().propose(5).await?, 5);
//!     assert_eq!(services[2].handle().read(|counter| counter.0).await?, 5);
//!     runtime.shutdown().await;
//!     Ok(())
//! })
//! # }
//! # #[cfg(not(feature = "app"))]
//! # fn main() {}
//! ```
//!
//! **Start here**: [`App`], [`RaftGroupService`], [`AppHandle`]. **Go on** with the [guide]: commands that clients may repeat, time, reads, effects, upgrades,
//! members, operation, and what people who know SOFAJRaft want to know first.
//!
//! | feature | adds |
//! | ------- | ---- |
//! | `bolt`, `wal`, `app` | the network, the log on disk, and `App`; all three are on by default |
//! | `http` | a port with a page, metrics and health |
//! | `tls` | certificates on all connections |
//! | `tracing` | log lines as events of the crate `tracing` |

// docs.rs shows which feature an item needs. Only its nightly compiler can do that.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "app")]
mod app;
mod cli;
mod closure;
mod explain;
mod forwarding;
mod fsm;
#[cfg(all(any(doc, doctest), feature = "app"))]
pub mod guide;
#[cfg(test)]
#[path = "../tests/support/harness.rs"]
mod harness;
pub mod memory;
mod monitor;
mod node;
mod node_status;
mod raft;
pub mod report;
mod service;
mod sync;
// Public only for the benchmark of the timing wheel.
#[doc(hidden)]
pub mod timer;
mod worker;

#[cfg(feature = "app")]
pub use app::{App, AppHandle};
pub use closure::{Outcome, Rejection, Task};
pub use forwarding::RequestId;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use forwarding::fuzz::fuzz_forwarding;
pub use fsm::{
    ApplyContext, ApplyError, Entries, Entry, ForwardingStateMachine, GroupTime, StateMachine,
};
#[doc(inline)]
pub use jraft_spi::{NodeOptions, PeerId, RaftError, RaftOptions, Status};
pub use node::{AdminError, Node, ProposeError};
#[cfg(feature = "tls")]
pub use service::TlsFiles;
#[cfg(feature = "tracing")]
pub use service::tracing_logger;
pub use service::{
    RaftGroupBuilder, RaftGroupService, Runtime, RuntimeBuilder, StartError, block_on,
};

#[doc(inline)]
pub use jraft_spi::env;

/// Look after groups from outside: members, leaders, and why the leader changed.
pub mod admin {
    pub use crate::cli::{
        CliService, HashCheck, MemberRecords, MemberState, MemberStatus, RouteTable, StateHash,
    };
    #[doc(hidden)]
    pub use crate::cli::{LeaderLoad, MemberRole, MemberRow, Membership, Overview};
    pub use crate::explain::{Diagnosis, Record, explain, explain_no_leader, timeline};
    pub use crate::node::NodeManager;
    #[doc(inline)]
    pub use jraft_spi::Cause;
}

/// Groups and their members: names, addresses, configurations.
pub mod members {
    #[doc(inline)]
    pub use jraft_spi::{
        Ballot, ClusterId, Configuration, ConfigurationChange, ConfigurationEntry, Endpoint,
        GroupId, NodeId, ParseError,
    };
}

/// What options may be, and what is wrong with them. [`NodeOptions`] has them all.
pub mod option {
    #[cfg(feature = "tls")]
    pub use crate::service::PlainRule;
    #[doc(inline)]
    pub use jraft_spi::{
        ApplyMode, ApplyTaskMode, OptionError, OptionRow, OptionWarning, ReadOnlyOption, RpcOptions,
    };
}

/// Requests on the port of a node: those of your application, and a transport of your own.
pub mod rpc {
    pub use crate::service::UserClient;
    #[doc(inline)]
    pub use jraft_spi::identity::{Access, Identity};
    #[doc(inline)]
    pub use jraft_spi::rpc::*;
    #[doc(inline)]
    pub use jraft_spi::{message, stats};
}

/// How a state machine saves and loads its state, and a place of your own for snapshots.
pub mod snapshot {
    pub use crate::fsm::{FileReader, FileWriter, SaveSnapshot, SnapshotReader, SnapshotWriter};
    #[doc(inline)]
    pub use jraft_spi::snapshot::*;
}

/// How a node is: its role, its leader, and what it waits for.
pub mod status {
    #[cfg(feature = "http")]
    pub use crate::monitor::StatusPort;
    pub use crate::node::StatusWatch;
    pub use crate::node_status::{Halted, LeaderChange, NodeStatus, Role, SnapshotProgress};
}

/// The entries of the log, and a log of your own.
pub mod storage {
    pub use crate::node::{UserLog, UserLogError};
    pub use crate::service::SharedLogEngine;
    #[doc(inline)]
    pub use jraft_spi::storage::*;
    #[doc(inline)]
    pub use jraft_spi::{LogEntry, LogId, LogIndex, Term};
}

/// What becomes of a command: the futures and closures that tell it.
pub mod task {
    #[cfg(feature = "app")]
    pub use crate::app::AppProposal;
    pub use crate::closure::{Committed, RejectedTask, Reply};
    pub use crate::forwarding::{ParseRequestIdError, RawHandle, RawProposal};
    pub use crate::node::{Proposal, ReadIndex};
}

/// What a simulator needs.
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod sim {
    #[cfg(feature = "app")]
    pub use crate::app::{AppAlone, command_of};
    pub use crate::forwarding::{ClientInterceptor, Tell, apply_alone, state_alone};
    pub use crate::node::{Inspector, PeerProgress};
    #[doc(inline)]
    pub use jraft_spi::sim::*;
}
