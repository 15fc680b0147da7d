//! The command-line argument that selects the RPC protocol.

use clap::Args;
use jraft_core::option::{RpcProtocol, RuntimeOptions};

/// The protocol argument of servers and clients.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ProtocolArgs {
    /// Use gRPC instead of bolt, as all other processes of the group must. Needs the Cargo feature
    /// `grpc`
    #[arg(long, global = true)]
    pub grpc: bool,
}

impl ProtocolArgs {
    /// Sets the option `rpc_protocol` if the argument was given.
    pub const fn apply_to(self, options: &mut RuntimeOptions) {
        if self.grpc {
            options.rpc_protocol = RpcProtocol::Grpc;
        }
    }
}
