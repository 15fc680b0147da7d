//! `RaftGroupService`: owns this process's membership in one group.

use std::sync::Arc;

use jraft_spi::Status;
use tokio::sync::oneshot;

use super::engine::SharedLogEngine;
use super::runtime::Runtime;
use super::runtime::listeners::ListenerLease;
use crate::node::Node;
use crate::sync::Mutex;

/// This process's membership in one group. Dropped, the node shuts down in the background.
///
/// ```no_run
/// # use jraft_core::{App, RaftGroupService};
/// # async fn example(counter: impl App<Cmd = i64, Out = i64>) -> Result<(), Box<dyn std::error::Error>> {
/// let members = "10.0.0.1:8081,10.0.0.2:8081,10.0.0.3:8081";
/// let builder = RaftGroupService::builder("counter", "10.0.0.1:8081").initial_conf(members);
/// let service = builder.data_dir("data").start_app(counter).await?;
/// println!("{}", service.handle().propose(5).await?);
/// service.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[must_use = "dropping the service stops the node"]
pub struct RaftGroupService<H = Node> {
    handle: H,
    member: Owner,
}

/// Stops the member when it is dropped.
struct Owner(Arc<Member>);

/// What has to be given back at the end.
pub(super) struct Member {
    pub(super) node: Node,
    pub(super) runtime: Runtime,
    /// Keeps the lanes alive until the group is closed.
    pub(super) engine: Mutex<Option<SharedLogEngine>>,
    pub(super) port: Mutex<Option<ListenerLease>>,
    /// Whether everything is given back. Held meanwhile, so that all who stop it wait for the same end, and only the first
    /// one acts: a node of the same name may have started since.
    pub(super) released: tokio::sync::Mutex<bool>,
}

impl<H> RaftGroupService<H> {
    /// The same member with another handle.
    pub(crate) fn map<J>(self, make: impl FnOnce(H) -> J) -> RaftGroupService<J> {
        RaftGroupService { handle: make(self.handle), member: self.member }
    }

    /// The handle: of the node, or of the application.
    pub const fn handle(&self) -> &H {
        &self.handle
    }

    /// The node.
    pub fn node(&self) -> &Node {
        &self.member.0.node
    }

    /// Syncs that reached the disk for this node's data directory since it was opened.
    pub fn fsyncs(&self) -> u64 {
        self.member.0.node.fsyncs()
    }

    /// Hands the leadership over, refuses new tasks, ends pending ones, syncs, closes, unlocks. Call it when the process is told to end: then the clients of
    /// other members see no pause.
    pub async fn shutdown(self) {
        self.member.0.stop().await;
    }

    /// Resolves when the node takes no part any more: with OK after a shutdown, else with why it failed. Wait for it beside your server, so that the process
    /// ends with its node, and a supervisor notices:
    ///
    /// ```no_run
    /// # async fn serve() {}
    /// # async fn example(service: jraft_core::RaftGroupService) {
    /// tokio::select! {
    ///     why = service.stopped() => eprintln!("the node has ended: {why}"),
    ///     _ = tokio::signal::ctrl_c() => service.shutdown().await,
    ///     () = serve() => {}
    /// }
    /// # }
    /// ```
    pub async fn stopped(&self) -> Status {
        let reason = self.member.0.node.inner().stopped().await;
        self.member.0.runtime.flush_log().await;
        reason
    }
}

impl RaftGroupService {
    pub(super) fn new(member: Arc<Member>) -> Self {
        Self { handle: member.node.clone(), member: Owner(member) }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.start_stop();
    }
}

impl<H> std::fmt::Debug for RaftGroupService<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RaftGroupService({:?})", self.node())
    }
}

impl Member {
    /// Stops on the loop, not in the future of the caller: a dropped future must not leave a half-stopped node.
    pub(super) fn start_stop(self: &Arc<Self>) -> oneshot::Receiver<()> {
        let (sender, done) = oneshot::channel();
        let member = Arc::clone(self);
        let env = self.node.inner().env.clone();
        env.spawn_on_loop("stop", async move {
            member.release().await;
            // Nobody waits: then nobody needs to know.
            let _ = sender.send(());
        });
        done
    }

    /// From now on it stops when the runtime does.
    pub(super) fn stop_with_runtime(self: &Arc<Self>) {
        let member = Arc::clone(self);
        let stop = Arc::new(move || member.start_stop());
        self.runtime.inner().members.lock().push((Arc::as_ptr(self).addr(), stop));
    }

    pub(super) async fn stop(self: &Arc<Self>) {
        // An error means that the loop has ended, and the node with it.
        drop(self.start_stop().await);
    }

    /// Lets go of the log, and waits until it is closed if nobody else uses it.
    pub(super) async fn release_engine(&self) {
        let engine = self.engine.lock().take();
        if let Some(engine) = engine {
            self.node.inner().wait_to_end("the disk", engine.release()).await;
        }
    }

    async fn release(&self) {
        let mut released = self.released.lock().await;
        if std::mem::replace(&mut *released, true) {
            return;
        }
        let inner = self.runtime.inner();
        // As long as it takes part, others must find it.
        self.node.inner().prepare_shutdown().await;
        inner.manager.remove(&self.node);
        self.node.inner().shutdown().await;
        let port = self.port.lock().take();
        if let Some(port) = port {
            inner.listeners.leave(port).await;
        }
        self.release_engine().await;
        inner.members.lock().retain(|(at, _)| *at != std::ptr::from_ref(self).addr());
        self.runtime.flush_log().await;
    }
}
