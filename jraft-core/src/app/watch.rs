//! Waits for a condition on the application state, or for leadership.

use std::future::Future;

use jraft_consensus::{NodeStatus, Rejection, Role};
use jraft_spi::env::BoxFuture;
use jraft_spi::{LogIndex, RaftError, Status, Term};

use super::read::Reader;
use super::{AppHandle, Application};
use crate::command::RawHandle;
use crate::command::watch::{self, ReadKind, WatchedState};
use crate::node::CallName;

impl<A: Application> AppHandle<A> {
    /// Waits until `f` returns `Some` for this node's state, and returns that value.
    ///
    /// This suits long polls and watches: `f` runs once at the start, and again soon after
    /// commands have been applied. The first call is a linearizable [`read`](Self::read), so `f`
    /// never sees a state that lacks a command acknowledged before the wait started. The wait
    /// continues across elections and snapshot installation.
    ///
    /// One call of `f` may cover several commands. It always sees the latest state in the end, but
    /// not necessarily one that a later command has replaced. To notice every change, keep a
    /// revision number in the state, and wait until that differs.
    ///
    /// The wait has no timeout, but fails if this member cannot keep up with the committed log. To
    /// detect that, a member with waiting calls performs one linearizable read per election
    /// timeout.
    ///
    /// A member can serve thousands of waiting calls. It spends about 5% of its time on their
    /// closures, so more or slower ones are called less often. With an `App`, keep `f` short,
    /// because no command is applied while it runs. With a `StoredApp`, commands continue, and a
    /// slow closure does not delay the others, as long as fewer than eight are slow at a time.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let total = counter.wait_for(|counter| (counter.0 >= 10).then_some(counter.0));
    /// counter.propose(7).await?;
    /// counter.propose(5).await?;
    /// assert_eq!(total.await?, 12);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// - [`Rejection::Timeout`]: this member has had no leader, or has lagged behind its leader,
    ///   for `request_timeout_ms`. Retry, preferably on another member. In a `StoredApp`, eight
    ///   closures that block for so long have the same effect.
    /// - [`Rejection::NotMember`]: this node was removed from the group, or is not added yet.
    /// - [`Rejection::ShuttingDown`] or [`Rejection::Failed`]: the node has stopped, or its state
    ///   machine has halted.
    /// - [`Rejection::Invalid`]: the call was made from within `apply` or a read.
    ///
    /// # Cancel safety
    /// Cancel safe. Dropping the future drops `f`, unless the state machine is about to run it. If
    /// `f` is already reading a database, its queries fail from then on.
    pub async fn wait_for<T: Send + 'static>(
        &self,
        f: impl FnMut(&A::View) -> Option<T> + Send + 'static,
    ) -> Result<T, Rejection> {
        self.reader.check_not_reentrant().map_err(|error| self.rejection(error))?;
        // Unboxed, rustc cannot prove this `Send` for a closure that holds a `&'static str`.
        let watch: BoxFuture<'_, _> = Box::pin(watch::wait_for(self, &self.watches, f));
        watch.await
    }

    /// Runs a future each time this node becomes leader.
    ///
    /// Use this for side effects that only one member should perform, such as sending mail or
    /// starting jobs. The future starts once this node has applied all previously committed
    /// commands. It is dropped when leadership ends or the state machine
    /// [halts](crate::status::NodeStatus::halted). If it completes, it is started again only in
    /// this node's next term as leader.
    ///
    /// A side effect can happen twice, because a deposed leader detects its replacement only after
    /// a delay. Pass an idempotency key, such as a log index, to the system that receives the side
    /// effect.
    ///
    /// Resolves when the node stops, and returns the reason.
    ///
    /// # Cancel safety
    /// Dropping the returned future also drops the future created by `run`.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let jobs = counter.while_leading(|term| async move { println!("leader in term {term}") });
    /// # drop(jobs);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub async fn while_leading<F: Future<Output = ()> + Send>(
        &self,
        mut run: impl FnMut(Term) -> F + Send,
    ) -> Status {
        let mut watch = self.node().watch();
        loop {
            let is_due = |node: &NodeStatus| is_active_leader(node) || node.role.has_stopped();
            let status = watch.until_or_shutdown(is_due).await;
            if status.role.has_stopped() {
                let shut_down = || Status::new(RaftError::ESHUTDOWN, "the node has shut down");
                return status.error.unwrap_or_else(shut_down);
            }
            // A new leader may not yet have applied its predecessor's commands.
            match self.raw.confirm_up_to_date().await {
                Ok(_) => {}
                Err(Rejection::Timeout(_)) => continue,
                // The error is final, but the status may not show its cause yet.
                Err(_) => {
                    drop(watch.changed().await);
                    continue;
                }
            }
            let leadership_lost = watch
                .until_or_shutdown(|node| has_lost_leadership(node) || node.term != status.term);
            tokio::pin!(leadership_lost);
            tokio::select! {
                biased;
                _ = &mut leadership_lost => {}
                () = run(status.term) => drop(leadership_lost.await),
            }
        }
    }
}

impl<A: Application> WatchedState for AppHandle<A> {
    type View = A::View;

    fn member(&self) -> &RawHandle {
        &self.raw
    }

    fn reads_block_commands(&self) -> bool {
        matches!(self.reader, Reader::Memory(_))
    }

    fn end_read(&self) -> fn(&A::View) -> Result<(), Status> {
        self.reader.end_read()
    }

    fn read_at<T: Send + 'static>(
        &self,
        index: LogIndex,
        kind: ReadKind,
        f: impl FnOnce(&A::View) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Rejection>> + Send {
        self.read_when_applied(index, kind, CallName::Text("wait_for"), f)
    }
}

/// Returns whether the node is leader and its state machine is running. A halted state machine
/// applies no more commands, so its state is out of date.
fn is_active_leader(node: &NodeStatus) -> bool {
    node.role == Role::Leader && node.halted.is_none()
}

/// Returns whether the node has stepped down or its state machine has halted.
fn has_lost_leadership(node: &NodeStatus) -> bool {
    !node.role.is_leader_like() || node.halted.is_some()
}
