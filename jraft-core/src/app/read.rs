//! Reads of an `App` on any member.

use std::time::Duration;

use jraft_spi::{LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::state::TryReadError;
use super::{App, AppHandle};
use crate::closure::Rejection;

impl<A: App> AppHandle<A> {
    /// Reads the state as it is after everything that was acknowledged before the call: linearizable, on any member. Nothing is
    /// written to the log ([`Node::read_index`](crate::Node::read_index)).
    ///
    /// A short `f` is best: commands wait for it.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// counter.propose(5).await?;
    /// assert_eq!(counter.read(|counter| counter.0).await?, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// No leader was found in time, this node has failed, is going down or is no member, its state has [halted](crate::status::NodeStatus::halted), or the
    /// caller is [`App::apply`] or another read.
    pub async fn read<T: Send + 'static>(
        &self,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.state.check_caller().map_err(|error| self.rejection(error))?;
        #[cfg(feature = "sim")]
        let f = {
            let on_read = self.raw.begin_read();
            move |app: &A| {
                on_read();
                f(app)
            }
        };
        let at = self.raw.read_barrier().await?;
        self.read_applied(at, f).await
    }

    /// Reads the state as soon as this node has applied the entry `seen`: what [`with_index`](super::AppProposal::with_index) gave, here or on another
    /// member. So a client reads its own writes wherever it asks, and no other member is asked.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let (_, index) = counter.propose(5).with_index().await?;
    /// assert_eq!(counter.read_after(index, |counter| counter.0).await?, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The entry did not come within `rpc_default_timeout`, or what [`Self::read_local`] names.
    pub async fn read_after<T: Send + 'static>(
        &self,
        index: LogIndex,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        if self.node().applied() >= index {
            return self.read_local(f).await;
        }
        self.state.check_caller().map_err(|error| self.rejection(error))?;
        let shared = self.node().inner();
        let timeout = Duration::from_millis(shared.options.rpc.rpc_default_timeout);
        let deadline = shared.env.sleep(timeout);
        tokio::select! {
            biased;
            read = self.read_on_worker(index, f) => read.map_err(|error| self.rejection(error)),
            () = deadline => {
                let applied = self.node().applied();
                let text = format!("{} has applied entry {applied}, and not {index} yet", self.node().id());
                Err(Rejection::Timeout(Status::new(RaftError::ETIMEDOUT, text)))
            }
        }
    }

    /// Reads what this node has applied so far, possibly stale: no other member is asked. Waits for the commands that are being applied,
    /// and never blocks a thread.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// counter.propose(5).await?;
    /// let about = counter.read_local(|counter| counter.0).await?;
    /// # assert_eq!(about, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The state has [halted](crate::status::NodeStatus::halted), or the caller is [`App::apply`] or another read.
    pub async fn read_local<T: Send + 'static>(
        &self,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.read_applied(LogIndex::ZERO, f).await
    }

    /// Reads on the thread of the caller if the state is free, and on the lane if not: there it may take long.
    async fn read_applied<T: Send + 'static>(
        &self,
        at: LogIndex,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        if let Some(error) = self.node().inner().view.why_halted() {
            return Err(self.rejection(error));
        }
        let read = match self.state.try_read(f) {
            Err(TryReadError::Locked(f)) => self.read_on_worker(at, f).await,
            Err(TryReadError::Rejected(error)) => Err(error),
            Ok(read) => Ok(read),
        };
        read.map_err(|error| self.rejection(error))
    }

    pub(super) fn rejection(&self, error: Status) -> Rejection {
        self.node().inner().refusal(error)
    }

    pub(super) async fn read_on_worker<T: Send + 'static>(
        &self,
        at: LogIndex,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let (sender, result) = oneshot::channel();
        let state = self.state.clone();
        self.node().when_applied(at, move |applied| {
            // The caller may have dropped its future.
            drop(sender.send(applied.and_then(|()| state.lock().read(f))));
        });
        let dropped =
            |_| Err(Status::new(RaftError::ESHUTDOWN, "the node is gone, or the closure panicked"));
        result.await.unwrap_or_else(dropped)
    }
}
