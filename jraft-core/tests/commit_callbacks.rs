//! `Task::on_committed`: when the callback runs, and when it does not.
#![cfg(feature = "bolt")]

use std::sync::{Arc, Mutex};

use jraft_core::task::{Outcome, Task};
use jraft_core::{ApplyError, Entries, Node, StateMachine};
use tokio::sync::oneshot;

use crate::support::cluster::ALL;
use crate::support::transport::Link;
use crate::support::{Cluster, in_virtual_time};

/// Records the callbacks of tasks, and the context of each applied entry.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<String>>>);

impl Calls {
    fn record(&self, call: String) {
        self.0.lock().unwrap().push(call);
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    fn record_commit_of(&self, task: Task) -> Task {
        let calls = self.clone();
        task.on_committed(move |id| calls.record(format!("committed {id}")))
    }
}

impl StateMachine for Calls {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.record(format!("applied {:?}", entry.context::<i32>()));
        }
        Ok(())
    }
}

async fn start_cluster() -> Cluster<Calls> {
    let cluster = Cluster::new();
    let bolt = cluster.bolt();
    let mut cluster = cluster.with_faults(bolt);
    cluster.start(&ALL).await;
    cluster.make_leader(0).await;
    cluster
}

async fn outcome_of(node: &Node, task: Task) -> Outcome {
    let (sender, receiver) = oneshot::channel();
    node.apply(task.done(|outcome| drop(sender.send(outcome)))).unwrap();
    receiver.await.unwrap()
}

#[test]
fn callback_precedes_apply_and_preserves_context() {
    in_virtual_time(async {
        let cluster = start_cluster().await;
        let calls = cluster.machine(0);
        for (task, applied) in [
            (calls.record_commit_of(Task::new("")), "applied None"),
            (calls.record_commit_of(Task::new("").context(1)), "applied Some(1)"),
            (calls.record_commit_of(Task::new("")).context(2), "applied Some(2)"),
            (
                calls.record_commit_of(Task::new("").context(3).on_committed(drop)),
                "applied Some(3)",
            ),
        ] {
            let outcome = outcome_of(cluster.node(0), task).await;
            let Outcome::Committed(committed) = outcome else { panic!("{outcome:?}") };
            assert_eq!(calls.take(), [&format!("committed {}", committed.id), applied]);
        }
    });
}

#[test]
fn panic_in_callback_does_not_affect_task() {
    in_virtual_time(async {
        let cluster = start_cluster().await;
        let task = Task::new("").context(1).on_committed(|_| panic!("injected panic"));
        assert!(matches!(outcome_of(cluster.node(0), task).await, Outcome::Committed(_)));
        assert_eq!(cluster.machine(0).take(), ["applied Some(1)"]);
    });
}

#[test]
fn callback_runs_only_if_quorum_has_entry() {
    in_virtual_time(async {
        let cluster = start_cluster().await;
        let calls = Calls::default();
        let task = || calls.record_commit_of(Task::new(""));
        outcome_of(cluster.node(0), task()).await;
        assert_eq!(calls.take().len(), 1);

        assert!(matches!(outcome_of(cluster.node(1), task()).await, Outcome::Rejected(_)));
        cluster.transport.set_link("a:1", Link::Isolated);
        assert!(matches!(outcome_of(cluster.node(0), task()).await, Outcome::Unknown(_)));
        assert!(calls.take().is_empty());
    });
}
