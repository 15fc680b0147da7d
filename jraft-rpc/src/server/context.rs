//! State shared by all connections to one listening TCP port.

use std::sync::Arc;

use jraft_spi::RuntimeOptions;
use jraft_spi::env::Env;
use jraft_spi::log_limit::LogLimit;
use jraft_spi::rpc::{RaftServerService, UserProcessors};

use super::limits::PortLimits;
use super::metrics::PortMetrics;
use crate::io::Acceptor;
use crate::member_names::MemberNames;
use crate::observed_addrs::ObservedAddrs;

/// The request handlers, limits and metrics of a port.
pub(crate) struct Context {
    pub(crate) env: Env,
    /// The event loops that serve the connections, in turn.
    pub(crate) loops: Vec<Env>,
    pub(crate) options: RuntimeOptions,
    pub(crate) raft: Arc<dyn RaftServerService>,
    /// The handlers of application-defined requests.
    pub(crate) processors: Arc<dyn UserProcessors>,
    /// Authenticates new connections. `None` without TLS.
    pub(crate) acceptor: Option<Arc<dyn Acceptor>>,
    /// The IP addresses from which members recently sent vote requests. This process tries them
    /// when it connects to such a member, in case the member's DNS record is stale.
    pub(crate) observed_addrs: ObservedAddrs,
    pub(crate) member_names: MemberNames,
    pub(crate) limits: PortLimits,
    pub(crate) metrics: PortMetrics,
    /// Limits the rate at which warnings about bad requests and connections are logged.
    pub(crate) log_limit: LogLimit,
}
