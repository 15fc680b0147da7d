//! Checks under many thread schedules that a `StatusWatch` never misses the final status change.

use std::sync::Arc;

use jraft_consensus::NodeStatus;
use jraft_consensus::node_state::{NodeState, RecoveredState};
use jraft_consensus::setup::Setup;
use jraft_spi::env::MonoTime;
use jraft_spi::storage::{RaftMeta, Recovered};
use jraft_spi::{LogIndex, NodeOptions, Term};
use shuttle::future::block_on;

use super::id;
use crate::node::StatusWatch;
use crate::node::view::ViewCell;
use crate::sync::tests::support::{Call, explore, run_concurrently};

fn state_at_term(term: u64) -> NodeState {
    let recovered_state = RecoveredState {
        meta: RaftMeta::new(Term(term), None),
        recovered: Recovered::empty(),
        initial_conf: Default::default(),
        snapshot: Default::default(),
    };
    let setup = Setup::new(id(), Arc::new(NodeOptions::default()));
    NodeState::new(setup, recovered_state, MonoTime::ZERO)
}

/// Creates the shared cell that holds a node's published status. `ViewCell::publish` updates the
/// status and returns the watchers to wake.
fn new_view() -> Arc<ViewCell> {
    Arc::new(ViewCell::new(NodeStatus::new(id().group, id().peer), Arc::default()))
}

/// The status has two writers: the node's event loop task publishes the term, and the state machine
/// worker sets the applied index.
#[test]
fn watch_sees_last_change_of_both_publishers() {
    explore(/* schedules */ 2_000, || {
        let view = new_view();
        let watcher = || -> Call {
            let view = Arc::clone(&view);
            Box::new(move || {
                let mut watch = StatusWatch::new(view);
                let mut previous = (Term(0), LogIndex(0));
                let last = block_on(watch.until(|status| {
                    let current = (status.term, status.applied);
                    assert!(
                        previous.0 <= current.0 && previous.1 <= current.1,
                        "{previous:?}, then {current:?}"
                    );
                    previous = current;
                    current == (Term(2), LogIndex(2))
                }));
                assert_eq!(last.unwrap().term, Term(2));
            })
        };
        let (publisher, applier) = (Arc::clone(&view), Arc::clone(&view));
        run_concurrently([
            watcher(),
            watcher(),
            Box::new(move || {
                (1..=2)
                    .for_each(|term| publisher.publish(&state_at_term(term), MonoTime::ZERO).wake())
            }),
            Box::new(move || (1..=2).for_each(|index| applier.set_applied(LogIndex(index)))),
        ]);
    });
}

#[test]
fn watch_reports_changes_since_its_creation() {
    explore(/* schedules */ 2_000, || {
        let view = new_view();
        let mut watch = StatusWatch::new(Arc::clone(&view));
        let mut other = StatusWatch::new(Arc::clone(&view));
        let (publisher, applier) = (Arc::clone(&view), Arc::clone(&view));
        run_concurrently([
            Box::new(move || publisher.publish(&state_at_term(1), MonoTime::ZERO).wake()),
            Box::new(move || applier.set_applied(LogIndex(1))),
            Box::new(move || drop(block_on(other.changed()))),
            Box::new(move || {
                // The changes may arrive separately or together.
                let status = block_on(watch.changed()).unwrap();
                if (status.term, status.applied) != (Term(1), LogIndex(1)) {
                    let status = block_on(watch.changed()).unwrap();
                    assert_eq!((status.term, status.applied), (Term(1), LogIndex(1)));
                }
            }),
        ]);
    });
}
