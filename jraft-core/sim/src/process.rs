//! Builds the runtime of a simulated process from its environment, its transport and its disk.
//!
//! A group's `world`, its restore phase and the world of a `cluster` all start their processes
//! here. They differ in what they run on the runtime, and in what they observe.

use std::sync::Arc;

use jraft_core::env::{Env, Spawner};
use jraft_core::internal::RuntimeBuilderExt;
use jraft_core::{Runtime, RuntimeBuilder};
use jraft_spi::RuntimeOptions;
use jraft_spi::rpc::RaftRpcFactory;
use jraft_storage::sim_disk::SimDisk;

use crate::executor::env::process_env;
use crate::executor::{Executor, ProcessId};
use crate::net::transport::Transport;
use crate::timeline::Timeline;

/// What a process uses of its host.
pub(crate) struct Host<'a> {
    pub(crate) executor: &'a Arc<Executor>,
    /// Receives the log messages.
    pub(crate) timeline: &'a Timeline,
    pub(crate) transport: &'a Transport,
    pub(crate) disk: &'a SimDisk,
}

/// Lets a world wrap parts of a process, to observe or change them. By default, nothing is wrapped.
pub(crate) trait Wrappers {
    /// Wraps the spawner of all tasks, including those of bolt.
    fn spawner(&self, inner: Arc<dyn Spawner>) -> Arc<dyn Spawner> {
        inner
    }

    /// Wraps the transport of the process with the environment `env`.
    fn transport(&self, inner: Arc<dyn RaftRpcFactory>, _env: &Env) -> Arc<dyn RaftRpcFactory> {
        inner
    }
}

/// Wraps nothing.
impl Wrappers for () {}

impl Host<'_> {
    /// Returns the builder for the runtime of process `pid`. Its tasks end with that process, and
    /// its disk rejects all operations after the next crash.
    pub(crate) fn runtime_builder(
        &self,
        pid: ProcessId,
        options: RuntimeOptions,
        wrappers: &impl Wrappers,
    ) -> RuntimeBuilder {
        let logger = self.timeline.logger(self.executor, pid.node);
        let mut env = process_env(self.executor, pid, logger);
        env.spawn = wrappers.spawner(env.spawn);
        let transport = self.transport.for_process(pid, &env, &options);
        Runtime::builder()
            .rpc_factory(wrappers.transport(transport, &env))
            .env(env)
            .options(options)
            .disk(Arc::new(self.disk.current_handle()))
    }
}
