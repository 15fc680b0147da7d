//! Waiting for a state, and for leadership.

use std::future::Future;

use jraft_spi::{RaftError, Status, Term};

use super::{App, AppHandle};
use crate::closure::Rejection;
use crate::node_status::{NodeStatus, Role};

impl<A: App> AppHandle<A> {
    /// Resolves as soon as `f` finds something in the state of this node. It looks now, and again after each batch of commands: for long polls and
    /// watches. It sees all commands whose replies this node has given before. A snapshot that replaces the state does not disturb it.
    ///
    /// Commands wait for `f`, so it should be short. For thousands of watchers use one `when`, and tell the others.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let enough = counter.wait_for(|counter| (counter.0 >= 10).then_some(counter.0));
    /// counter.propose(7).await?;
    /// counter.propose(5).await?;
    /// assert_eq!(enough.await?, 12);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`Self::read_local`].
    pub async fn wait_for<T: Send + 'static>(
        &self,
        mut f: impl FnMut(&A) -> Option<T> + Send + 'static,
    ) -> Result<T, Rejection> {
        // A follower may hear the leader's reply before it applies the command.
        let mut next = self.raw.last_replied();
        self.state.check_caller().map_err(|error| self.rejection(error))?;
        loop {
            let node = self.node().clone();
            let query = move |app: &A| (f(app), f, node.applied());
            let result = self.read_on_worker(next, query).await;
            let (found, predicate, applied) = result.map_err(|error| self.rejection(error))?;
            if let Some(found) = found {
                return Ok(found);
            }
            f = predicate;
            next = applied.next();
        }
    }

    /// Runs a future whenever this node leads, for what only one member should do: send mail, pay, start jobs. It begins when everything that was
    /// committed before is applied here, and is dropped when the leadership ends, or the state [halts](crate::status::NodeStatus::halted). One that has
    /// finished runs again with the next leadership.
    ///
    /// An effect may happen twice: a leader that has been replaced learns of it a little later. So give the other side something by which it knows
    /// a repetition, such as the index of an entry.
    ///
    /// Resolves when this node ends, and says why.
    ///
    /// ```
    #[doc = include_str!("example.txt")]
    /// let jobs = counter.while_leading(|term| async move { println!("starts jobs in term {term}") });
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
            let status = watch.until(|node| is_active_leader(node) || has_stopped(node.role)).await;
            if has_stopped(status.role) {
                let shut_down = || Status::new(RaftError::ESHUTDOWN, "the node has shut down");
                return status.error.unwrap_or_else(shut_down);
            }
            // A new leader may not have applied yet what the one before it did.
            if self.read(|_| ()).await.is_err() {
                continue;
            }
            let lost = watch.until(|node| has_lost_leadership(node) || node.term != status.term);
            tokio::pin!(lost);
            tokio::select! {
                biased;
                _ = &mut lost => {}
                () = run(status.term) => drop(lost.await),
            }
        }
    }
}

/// A halted state does not tell what there is to do.
fn is_active_leader(node: &NodeStatus) -> bool {
    node.role == Role::Leader && node.halted.is_none()
}

fn has_lost_leadership(node: &NodeStatus) -> bool {
    !node.role.is_leader_like() || node.halted.is_some()
}

const fn has_stopped(role: Role) -> bool {
    matches!(role, Role::Error | Role::Shutting | Role::Shutdown)
}
