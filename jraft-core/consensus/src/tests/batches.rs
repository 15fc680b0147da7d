//! Tests of batches of forwarded commands, and of the commits that their responses confirm.

use std::sync::mpsc::{Receiver, channel};

use jraft_spi::env::MonoTime;
use jraft_spi::{HistoryId, LogId, NodeOptions};

use super::support::{Group, peer};
use crate::admission::Input;
use crate::admission::batch::{BatchHeader, BatchOutcome, BatchResponder, CommandBatch};
use crate::event::Event;

/// Submits a batch of node 1 to node 0. The receiver gets a value only if the batch is rejected.
fn submit(group: &mut Group, history_id: HistoryId) -> Receiver<BatchOutcome> {
    let (term, sender) = (group.state(0).term(), peer(1));
    let header = BatchHeader { term, history_id, sender, origin: 1, epoch: 1, sequence: 0 };
    let (sender, rejection) = channel();
    let responder = BatchResponder(Box::new(move |outcome| sender.send(outcome).unwrap()));
    let (payloads, queued_at) = (vec![("command".into(), None)], MonoTime::ZERO);
    let batch = Box::new(CommandBatch { header, payloads, queued_at, responder });
    group.send_input(0, Input::Batch(batch));
    rejection
}

fn confirm(group: &mut Group, i: usize, last: LogId) {
    group.act(i, |state, step| state.handle_event(Event::BatchConfirmed(last), step));
}

#[test]
fn leader_rejects_batch_of_other_history() {
    let mut group = Group::with_directory_ids_and_leader(3);
    let (own_id, last) = (group.state(0).history_id(), group.state(0).last_log());
    let rejection = submit(&mut group, HistoryId::new(own_id.current ^ 2));
    assert!(matches!(rejection.try_recv(), Ok(BatchOutcome::Rejected(_))));
    assert!(submit(&mut group, own_id).try_recv().is_err());
    assert_eq!(group.state(0).last_log().index, last.index.next());
}

#[test]
fn confirmation_that_overtakes_its_entries_commits_them_on_arrival() {
    let mut group = Group::new(3);
    group.elect(0);
    group.propose(0, 1);
    group.settle_except(|packet| packet.to == 1);
    let last = group.state(0).last_log();
    assert_eq!(group.state(0).committed(), last.index);
    confirm(&mut group, 1, last);
    assert!(group.state(1).committed() < last.index);
    group.deliver_if(|packet| packet.to == 1);
    assert_eq!(group.state(1).committed(), last.index);
}

#[test]
fn confirmation_does_not_commit_entries_of_earlier_leader() {
    let mut group = Group::bootstrapped(3, NodeOptions::default());
    group.elect(0);
    group.isolate(0);
    group.propose(0, 3);
    group.settle();
    let committed = group.state(0).committed();
    group.restart(2);
    group.elect(1);
    let (term, last) = (group.state(1).term(), group.state(1).last_log());
    // Node 0 follows the new leader, but still has its own uncommitted entries.
    group.act(0, |state, step| state.check_step_down(term, &peer(1), step));
    confirm(&mut group, 0, last);
    assert_eq!(group.state(0).committed(), committed);
}
