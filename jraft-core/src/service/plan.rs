//! `StartPlan`: a start of a member with nothing left to ask for.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
#[cfg(feature = "wal")]
use std::path::PathBuf;
use std::sync::Arc;

use jraft_spi::env::Env;
use jraft_spi::rpc::{RaftRpcFactory, UserProcessor};
use jraft_spi::snapshot::SnapshotStorage;
use jraft_spi::storage::RaftMetaStorage;
use jraft_spi::{Configuration, Endpoint, NodeId, NodeOptions};

use super::engine::SharedLogEngine;
use super::error::StartError;
use super::group_service::Member;
use super::runtime::Runtime;
use super::runtime::listeners::Transport;
use crate::fsm::StateMachine;
use crate::node::{CommandOf, Node, NodeImpl, NodeParts};
use crate::sync::Mutex;

pub(super) type MakeProcessor = Box<dyn FnOnce(&Node) -> Arc<dyn UserProcessor> + Send>;

/// A member on its way to the caller of `start`. The caller may give up at any moment, also when the member was sent already.
/// Then it is dropped, and stops.
pub(super) struct Unclaimed(pub(super) Option<Arc<Member>>);

impl Unclaimed {
    pub(super) fn claim(mut self) -> Option<Arc<Member>> {
        self.0.take()
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        if let Some(member) = self.0.take() {
            drop(member.start_stop());
        }
    }
}

/// A start with nothing left to ask for.
pub(super) struct StartPlan {
    pub(super) id: NodeId,
    pub(super) initial_conf: Configuration,
    /// Where the port opens, if not at the address of the member.
    pub(super) listen: Option<Endpoint>,
    pub(super) options: NodeOptions,
    pub(super) app_version: u32,
    pub(super) envelope: Option<CommandOf>,
    pub(super) runtime: Runtime,
    pub(super) env: Env,
    pub(super) timer: crate::timer::Timer,
    pub(super) engine: SharedLogEngine,
    pub(super) meta: Box<dyn RaftMetaStorage>,
    pub(super) snapshots: Option<Box<dyn SnapshotStorage>>,
    pub(super) rpc: Arc<dyn RaftRpcFactory>,
    pub(super) transport: Transport,
    pub(super) processors: Vec<MakeProcessor>,
    /// The data directory, and a copied snapshot from which it starts if it is new.
    #[cfg(feature = "wal")]
    pub(super) recovery: Option<(PathBuf, PathBuf)>,
}

impl StartPlan {
    pub(super) async fn execute(
        self,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<Member>, StartError> {
        #[cfg(feature = "wal")]
        if let Some((path, from)) = self.recovery {
            let group = (self.id.group.clone(), self.initial_conf.clone());
            super::storages::Storages::recover(path, from, group, &self.env).await?;
        }
        let workers = self.engine.workers(&self.env, self.id.group.as_str(), &self.runtime);
        let id = self.id.clone();
        let at = self.listen.unwrap_or_else(|| id.peer.endpoint().clone());
        let parts = NodeParts {
            id: self.id,
            options: self.options,
            app_version: self.app_version,
            envelope: self.envelope,
            initial_conf: self.initial_conf,
            env: self.env,
            timer: self.timer,
            client: self.rpc.client(),
            lane: workers.log,
            reader: workers.read,
            meta: self.meta,
            snapshots: self.snapshots,
            files: Arc::clone(&self.runtime.inner().manager.files),
            machine,
        };
        let node = match NodeImpl::open(parts).await {
            Ok(inner) => Node::new(inner),
            Err(error) => {
                self.engine.release().await;
                return Err(error.into());
            }
        };
        // This is code of the application. If it panics, the node is shut down before the panic goes on.
        let processors = match make_processors(self.processors, &node) {
            Ok(processors) => processors,
            Err(panic) => {
                node.shutdown().await;
                self.engine.release().await;
                resume_unwind(panic);
            }
        };
        let member = Arc::new(Member {
            node: node.clone(),
            runtime: self.runtime,
            engine: Mutex::new(Some(self.engine)),
            port: Mutex::new(None),
            released: tokio::sync::Mutex::new(false),
        });
        let inner = Arc::clone(member.runtime.inner());
        if !inner.manager.add(&node) {
            node.shutdown().await;
            member.release_engine().await;
            return Err(StartError::Duplicate(format!("the node {id}")));
        }
        match inner.listeners.join((self.transport, &*self.rpc), &at, &processors).await {
            Ok(port) => *member.port.lock() = Some(port),
            Err(error) => {
                member.stop().await;
                return Err(error);
            }
        }
        member.stop_with_runtime();
        node.inner().start().await;
        Ok(member)
    }
}

/// Calls the application's factories, and catches their panics.
fn make_processors(
    factories: Vec<MakeProcessor>,
    node: &Node,
) -> std::thread::Result<Vec<Arc<dyn UserProcessor>>> {
    catch_unwind(AssertUnwindSafe(|| factories.into_iter().map(|make| make(node)).collect()))
}
