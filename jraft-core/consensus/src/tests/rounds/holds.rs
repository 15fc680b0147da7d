//! The hold with which a backup keeps the log of a leader unchanged.

use tokio::sync::oneshot;

use super::*;
use crate::effect::{Responder, SnapshotResponder};

const TIME: Duration = Duration::from_millis(100);

fn hold(group: &mut Group, backup_id: u64) -> oneshot::Receiver<Result<LogId, Status>> {
    let (sender, response) = oneshot::channel();
    group.send_input(0, Input::Hold(backup_id, TIME, SnapshotResponder(sender)));
    response
}

fn release(group: &mut Group, backup_id: u64) -> bool {
    let (sender, mut response) = oneshot::channel();
    group.send_input(0, Input::ReleaseHold(backup_id, Responder(sender)));
    response.try_recv().unwrap().is_ok()
}

fn group_without_rounds() -> Group {
    let mut group = Group::new(3);
    group.elect(0);
    group
}

#[test]
fn commands_wait_in_order_from_hold_to_release() {
    let mut group = group_without_rounds();
    submit(&mut group, (1, 0), &["a"]);
    let mut response = hold(&mut group, 1);
    submit(&mut group, (1, 1), &["b", "c"]);
    propose_tick(&mut group);
    assert!(response.try_recv().is_err(), "the first command is not committed yet");

    group.settle();
    assert_eq!(response.try_recv().unwrap(), Ok(group.state(0).last_log()));
    assert!(hold(&mut group, 2).try_recv().unwrap().is_err() && !release(&mut group, 2));
    assert_eq!(appended(&group), ["a"]);
    assert!(release(&mut group, 1));
    assert_eq!(appended(&group), ["a", "b", "c", "tick"]);
}

#[test]
fn hold_includes_running_round_and_starts_no_other() {
    let mut group = stored_group();
    submit(&mut group, (1, 0), &["a", "b"]);
    let round = start_of_round(&mut group);
    let mut response = hold(&mut group, 1);
    finish(&mut group, &round, &["A"]);
    group.settle();
    assert_eq!(response.try_recv().unwrap(), Ok(after(round.base, 1)));
    assert_no_round(&group);

    assert!(release(&mut group, 1));
    assert_eq!(start_of_round(&mut group).payloads, ["b"]);
}

#[test]
fn hold_that_has_expired_or_lost_its_leader_is_not_confirmed() {
    let mut group = group_without_rounds();
    hold(&mut group, 1).try_recv().unwrap().unwrap();
    submit(&mut group, (1, 0), &["a"]);
    group.now = group.now + TIME;
    group.act(0, |_, _| ());
    assert_eq!(appended(&group), ["a"]);
    assert!(!release(&mut group, 1));

    let mut response = hold(&mut group, 2);
    let failure = submit(&mut group, (1, 1), &["b"]);
    step_down(&mut group);
    assert!(response.try_recv().unwrap().is_err() && !release(&mut group, 2));
    assert_rejected(&failure, "leader");
}
