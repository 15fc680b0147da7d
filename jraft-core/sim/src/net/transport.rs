//! Selects the transport that the processes and the remote clients of a run use.

use std::sync::Arc;

use jraft_core::env::Env;
use jraft_rpc::internal::BoltRpcFactory;
use jraft_spi::RuntimeOptions;
use jraft_spi::rpc::{RaftClientService, RaftRpcFactory};

use super::bytes::ByteNet;
use super::message::MessageNet;
use crate::executor::ProcessId;

/// How requests travel over the simulated links.
#[derive(Clone)]
pub(crate) enum Transport {
    /// As Rust values. This is faster, and can reorder and duplicate single messages.
    Messages(Arc<MessageNet>),
    /// Through the production bolt client and server, on simulated TCP connections.
    Bolt(Arc<ByteNet>),
}

impl Transport {
    /// Creates a transport over the links of `net`.
    pub(crate) fn new(net: &Arc<MessageNet>, uses_bolt: bool) -> Self {
        if uses_bolt { Self::Bolt(ByteNet::new(net)) } else { Self::Messages(Arc::clone(net)) }
    }

    /// Returns the factory for the RPC clients and the server of process `pid`.
    pub(crate) fn for_process(
        &self,
        pid: ProcessId,
        env: &Env,
        options: &RuntimeOptions,
    ) -> Arc<dyn RaftRpcFactory> {
        match self {
            Self::Messages(net) => net.factory(pid, env),
            Self::Bolt(net) => {
                Arc::new(BoltRpcFactory::new(env.clone(), net.for_process(pid), options.clone()))
            }
        }
    }

    /// Returns the RPC client of a remote client that shares the links of the node `host`. On bolt,
    /// it has its own connections.
    pub(crate) fn for_remote_client(&self, host: usize, env: &Env) -> Arc<dyn RaftClientService> {
        match self {
            Self::Messages(net) => net.remote_client(host, env),
            Self::Bolt(net) => {
                let net = net.for_remote_client(host);
                BoltRpcFactory::new(env.clone(), net, RuntimeOptions::default()).client()
            }
        }
    }

    /// Returns the addresses of all nodes, separated by commas.
    pub(crate) fn addresses(&self) -> String {
        let peers = match self {
            Self::Messages(net) => &net.peers,
            Self::Bolt(net) => &net.peers,
        };
        peers.iter().map(|peer| peer.endpoint().to_string()).collect::<Vec<_>>().join(",")
    }
}
