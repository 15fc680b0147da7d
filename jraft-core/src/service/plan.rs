//! Starts a node from validated settings.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use jraft_consensus::membership::join::Seeds;
use jraft_spi::env::Env;
use jraft_spi::rpc::{RaftRpcFactory, UserProcessor};
use jraft_spi::{Configuration, Endpoint, NodeId, NodeOptions};

use super::engine::{SharedLogEngine, Workers};
use super::error::StartError;
use super::group_service::{Member, OnDestroy};
use super::runtime::Runtime;
use super::seeds;
use super::storages::Storages;
use crate::node::{EventLoop, ExtractCommand, Node, NodeImpl, NodeParts};
use crate::state_machine::HostedMachine;
use crate::sync::Mutex;

/// The application's factory for one request processor.
pub(super) type MakeProcessor = Box<dyn FnOnce(&Node) -> Arc<dyn UserProcessor> + Send>;

type OnOpen = Box<dyn FnOnce(&Node) + Send>;

/// A store's callbacks for when its node is opened and destroyed.
#[derive(Default)]
pub(super) struct Hooks {
    pub(super) on_open: Option<OnOpen>,
    pub(super) on_destroy: Option<OnDestroy>,
}

/// A started member that the caller of `start` has not received yet. Dropping this value stops the
/// member, which would otherwise keep running without an owner if the caller cancelled `start`. The
/// caller can cancel even after the member was sent through the result channel.
pub(super) struct UnclaimedMember(pub(super) Option<Arc<Member>>);

impl UnclaimedMember {
    pub(super) fn claim(mut self) -> Option<Arc<Member>> {
        self.0.take()
    }
}

impl Drop for UnclaimedMember {
    fn drop(&mut self) {
        if let Some(member) = self.0.take() {
            drop(member.spawn_stop());
        }
    }
}

/// Everything needed to start a node, validated and with defaults resolved.
pub(super) struct StartPlan {
    pub(super) id: NodeId,
    pub(super) initial_conf: Configuration,
    pub(super) seeds: Option<Seeds>,
    pub(super) is_bootstrap_requested: bool,
    /// The address to bind, if it differs from the member's address.
    pub(super) listen: Option<Endpoint>,
    pub(super) options: NodeOptions,
    pub(super) app_version: u32,
    /// Extracts the application's command from a log entry's payload. Set only if the payload has a
    /// header in front of the command.
    pub(super) extract_command: Option<ExtractCommand>,
    pub(super) runtime: Runtime,
    pub(super) env: Env,
    pub(super) event_loop: Arc<EventLoop>,
    pub(super) storages: Storages,
    pub(super) processors: Vec<MakeProcessor>,
    pub(super) hooks: Hooks,
    /// Provides the storage that `storages` lacks.
    #[cfg(feature = "wal")]
    pub(super) data_dir: Option<super::storages::DataDirPlan>,
}

impl StartPlan {
    /// Completes `storages` from the data directory, and takes the log engine out of it.
    async fn take_engine(&mut self) -> Result<SharedLogEngine, StartError> {
        #[cfg(feature = "wal")]
        if let Some(dir) = self.data_dir.take() {
            let Self { id, initial_conf, options, runtime, env, storages, .. } = self;
            storages.fill_from_directory(dir, id, initial_conf, options, runtime, env).await?;
        }
        let missing = StartError::Missing { missing: "log storage", call: "data_dir" };
        self.storages.engine.take().ok_or(missing)
    }

    /// Takes the log engine, and starts its workers unless another group has.
    async fn start_log_workers(&mut self) -> Result<(SharedLogEngine, Workers), StartError> {
        #[cfg(feature = "wal")]
        let directory = self.data_dir.as_ref().map(|dir| dir.path.given.display().to_string());
        let engine = self.take_engine().await?;
        let workers = engine.workers(&self.env, self.id.group.as_str(), &self.runtime);
        // Set the label before the node is registered, so that its series never change.
        #[cfg(feature = "wal")]
        if let Some(directory) = directory {
            workers.log.metrics.directory.get_or_init(|| directory);
        }
        Ok((engine, workers))
    }

    /// Fails if the port would be refused. Opening the data may convert it, after which the
    /// previous build cannot start again.
    #[cfg_attr(not(feature = "bolt"), expect(clippy::unused_async, reason = "there is no port"))]
    async fn take_listen_address(&mut self) -> Result<Endpoint, StartError> {
        let address = self.listen.take().unwrap_or_else(|| self.id.peer.endpoint().clone());
        #[cfg(feature = "bolt")]
        self.runtime.inner().net.check_exposure(&address).await?;
        Ok(address)
    }

    /// Opens the node, adds it to the listener at its address, and starts it.
    pub(super) async fn execute(
        mut self,
        machine: Box<dyn HostedMachine>,
    ) -> Result<Arc<Member>, StartError> {
        let claim = self.runtime.inner().members.claim(&self.id, &self.env).await?;
        let net = &self.runtime.inner().net;
        let client = net.member_client(&self.event_loop, self.id.peer.endpoint());
        let factory = net.factory(&self.env);
        let listen_address = self.take_listen_address().await?;
        let (engine, workers) = self.start_log_workers().await?;

        let parts = NodeParts {
            id: self.id,
            options: self.options,
            app_version: self.app_version,
            extract_command: self.extract_command,
            initial_conf: self.initial_conf,
            seeds: self.seeds,
            is_bootstrap_requested: self.is_bootstrap_requested,
            env: self.env,
            event_loop: self.event_loop,
            client,
            log: workers.log,
            reader: workers.read,
            file_reader: workers.file_read,
            snapshots: self.storages.snapshots,
            are_snapshots_volatile: self.storages.are_snapshots_volatile,
            restored_export: self.storages.restored_export,
            files: Arc::clone(&self.runtime.inner().manager.files),
            machine,
        };
        // Boxed, so that the groups which start at the same time reuse the memory of this future.
        let node = match Box::pin(NodeImpl::open(parts)).await {
            Ok(inner) => Node::new(inner),
            Err(error) => {
                engine.release().await;
                return Err(error.into());
            }
        };

        // The processor factories are application code. If one panics, shut the node down before
        // resuming the panic.
        let processors = match make_processors(self.processors, &node) {
            Ok(processors) => processors,
            Err(panic) => {
                node.inner().shutdown_without_timeout().await;
                engine.release().await;
                resume_unwind(panic);
            }
        };

        let member = Arc::new(Member {
            node: node.clone(),
            runtime: self.runtime,
            engine: Mutex::new(Some(engine)),
            on_destroy: self.hooks.on_destroy,
            listener: Mutex::new(None),
            claim: Mutex::new(Some(Arc::new(claim))),
            released: tokio::sync::Mutex::new(false),
        });
        register(&member, &*factory, &listen_address, &processors).await?;

        if let Some(on_open) = self.hooks.on_open {
            on_open(&node);
        }
        member.set_running();
        node.inner().start().await;
        seeds::join::spawn(node, &member.runtime);
        Ok(member)
    }
}

/// Makes the node of `member` reachable at `address`. Stops the member if that fails.
async fn register(
    member: &Arc<Member>,
    factory: &dyn RaftRpcFactory,
    address: &Endpoint,
    processors: &[Arc<dyn UserProcessor>],
) -> Result<(), StartError> {
    let inner = member.runtime.inner();
    inner.manager.add(&member.node);
    match inner.listeners.join(factory, address, &member.node, processors).await {
        Ok(listener) => {
            *member.listener.lock() = Some(listener);
            Ok(())
        }
        Err(error) => {
            member.spawn_stop().await;
            Err(error)
        }
    }
}

/// Calls the application's factories, and catches their panics.
fn make_processors(
    factories: Vec<MakeProcessor>,
    node: &Node,
) -> std::thread::Result<Vec<Arc<dyn UserProcessor>>> {
    catch_unwind(AssertUnwindSafe(|| factories.into_iter().map(|factory| factory(node)).collect()))
}
