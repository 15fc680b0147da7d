//! A `StatusWatch` never misses the last change.

use std::sync::Arc;

use jraft_spi::env::MonoTime;
use jraft_spi::storage::{RaftMeta, Recovered};
use jraft_spi::{LogIndex, NodeOptions, Term};
use shuttle::future::block_on;

use super::id;
use crate::node::StatusWatch;
use crate::node::view::ViewCell;
use crate::node_status::NodeStatus;
use crate::raft::state::node_state::{NodeState, RecoveredState};
use crate::raft::state::setup::Setup;
use crate::sync::tests::support::{Call, at_once, explore};

fn state(term: u64) -> NodeState {
    let opened = RecoveredState {
        meta: RaftMeta::new(Term(term), None),
        recovered: Recovered::empty(),
        initial_conf: Default::default(),
        snapshot: Default::default(),
    };
    let setup = Setup::new(id(), Arc::new(NodeOptions::default()));
    NodeState::new(setup, opened, MonoTime::ZERO)
}

fn cell() -> Arc<ViewCell> {
    Arc::new(ViewCell::new(NodeStatus::new(id().group, id().peer), Arc::default()))
}

#[test]
fn watch_sees_last_change_of_both_publishers() {
    explore(2_000, || {
        let view = cell();
        let follow = || -> Call {
            let view = Arc::clone(&view);
            Box::new(move || {
                let mut watch = StatusWatch::new(view);
                let mut before = (Term(0), LogIndex(0));
                let last = block_on(watch.until(|status| {
                    let now = (status.term, status.applied);
                    assert!(before.0 <= now.0 && before.1 <= now.1, "{before:?}, then {now:?}");
                    before = now;
                    now == (Term(2), LogIndex(2))
                }));
                assert_eq!(last.term, Term(2));
            })
        };
        let (publisher, applier) = (Arc::clone(&view), Arc::clone(&view));
        at_once([
            follow(),
            follow(),
            Box::new(move || {
                (1..=2).for_each(|term| publisher.publish(&state(term), MonoTime::ZERO).wake())
            }),
            Box::new(move || (1..=2).for_each(|index| applier.set_applied(LogIndex(index)))),
        ]);
    });
}

#[test]
fn watch_reports_changes_since_its_creation() {
    explore(2_000, || {
        let view = cell();
        let mut watch = StatusWatch::new(Arc::clone(&view));
        let mut other = StatusWatch::new(Arc::clone(&view));
        let (publisher, applier) = (Arc::clone(&view), Arc::clone(&view));
        at_once([
            Box::new(move || publisher.publish(&state(1), MonoTime::ZERO).wake()),
            Box::new(move || applier.set_applied(LogIndex(1))),
            Box::new(move || drop(block_on(other.changed()))),
            Box::new(move || {
                // The changes may arrive separately or together.
                let seen = block_on(watch.changed());
                if (seen.term, seen.applied) != (Term(1), LogIndex(1)) {
                    let seen = block_on(watch.changed());
                    assert_eq!((seen.term, seen.applied), (Term(1), LogIndex(1)));
                }
            }),
        ]);
    });
}
