//! Linearizable, read-your-writes and stale reads of an `App`.

use jraft_spi::{LogIndex, Status};

use super::state::TryReadError;
use super::{App, AppHandle};
use crate::error::Rejection;

impl<A: App> AppHandle<A> {
    /// Runs `f` on the state as a linearizable read, on any member.
    ///
    /// The state includes every command acknowledged before the call. The read uses
    /// [`Node::read_index`](crate::Node::read_index) and does not write to the log. Keep `f` short,
    /// because no command can be applied while it runs.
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
    /// Returns a [`Rejection`] if no leader is found within `request_timeout_ms`; if this node has
    /// failed, is shutting down or is not a member; if its state machine has
    /// [halted](crate::status::NodeStatus::halted); or if called from within [`App::apply`] or
    /// another read.
    ///
    /// # Cancel safety
    /// Cancel safe. Dropping the future drops `f`, unless the state machine is about to run it.
    pub async fn read<T: Send + 'static>(
        &self,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.state.check_not_reentrant().map_err(|error| self.rejection(error))?;
        // The simulator records when the read starts and when it observes the state.
        #[cfg(feature = "sim")]
        let f = {
            let on_read = self.raw.begin_read();
            move |app: &A| {
                on_read();
                f(app)
            }
        };
        // Wait until this node has applied the log up to the read index.
        let index = self.raw.read_index().await?;
        self.read_current_state(index, f).await
    }

    /// Runs `f` on the state once this node has applied the entry at `index`.
    ///
    /// With an index from [`with_index`](super::AppProposal::with_index), obtained on any member,
    /// this provides read-your-writes consistency without contacting other members.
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
    /// Returns [`Rejection::Timeout`] if the entry is not applied within `request_timeout_ms`, or
    /// an error of [`Self::read_local`].
    ///
    /// # Cancel safety
    /// Cancel safe. Dropping the future drops `f`, unless the state machine is about to run it.
    pub async fn read_after<T: Send + 'static>(
        &self,
        index: LogIndex,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        if self.node().applied() >= index {
            return self.read_local(f).await;
        }
        self.state.check_not_reentrant().map_err(|error| self.rejection(error))?;
        self.read_when_applied(index, f).await
    }

    /// Runs `f` on this node's current state, which may be stale.
    ///
    /// Contacts no other member. If the state machine is applying commands, the read waits for it
    /// to finish, without blocking the calling thread.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// counter.propose(5).await?;
    /// let total = counter.read_local(|counter| counter.0).await?;
    /// # assert_eq!(total, 5);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns a [`Rejection`] if the state machine has [halted](crate::status::NodeStatus::halted)
    /// or stays busy for `request_timeout_ms`, or if called from within [`App::apply`] or another
    /// read.
    ///
    /// # Cancel safety
    /// Cancel safe. Dropping the future drops `f`, unless the state machine is about to run it.
    pub async fn read_local<T: Send + 'static>(
        &self,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.read_current_state(LogIndex::ZERO, f).await
    }

    /// Runs `f` on the state. This node must already have applied the entry at `index`.
    ///
    /// If the state is not locked, `f` runs on the calling thread. Otherwise it runs on the state
    /// machine's worker, which may block until the lock is free.
    async fn read_current_state<T: Send + 'static>(
        &self,
        index: LogIndex,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        if let Some(error) = self.node().inner().view.halt_reason() {
            return Err(self.rejection(error));
        }
        match self.state.try_read(f) {
            Err(TryReadError::Locked(f)) => self.read_when_applied(index, f).await,
            Err(TryReadError::Rejected(error)) => Err(self.rejection(error)),
            Ok(result) => Ok(result),
        }
    }

    pub(super) fn rejection(&self, error: Status) -> Rejection {
        self.node().inner().rejection(error)
    }

    /// Runs `f` on the state machine's worker, once this node has applied the entry at `index`.
    async fn read_when_applied<T: Send + 'static>(
        &self,
        index: LogIndex,
        f: impl FnOnce(&A) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        let (shared, state) = (self.node().inner(), self.state.clone());
        let query = move || state.lock().read(f);
        shared.query_when_applied(index, shared.read_limit(), query).result().await
    }
}
