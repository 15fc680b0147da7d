//! A node with seeds enters no other group, and takes no other member's place.

use jraft_spi::message::AppendEntriesRequest;
use jraft_spi::{HistoryId, RaftError};

use super::handovers::report;
use super::messages::append;
use super::support::{Group, at, peer};
use crate::membership::join::JoinProgress;
use crate::reason::Reason;

impl Group {
    /// Returns whether node `i` has entries after some heartbeats of node 0.
    fn is_repaired(&mut self, i: usize) -> bool {
        self.run_heartbeat_rounds(0, /* count */ 10, /* interval_ms */ 400);
        self.state(i).has_log()
    }
}

#[test]
fn empty_node_follows_only_history_that_it_has_found() {
    let mut group = Group::created(3);
    group.wipe(2);
    assert!(!group.is_repaired(2));
    assert_eq!(group.state(2).leader(), None);
    let other_history = group.state(0).history_id().current + 1;
    group.report_join(2, JoinProgress::Found(Some(other_history)));
    assert!(!group.is_repaired(2));

    group.find_group(2);
    group.report_join(2, JoinProgress::Found(None));
    assert!(!group.is_repaired(2), "a second group must withdraw the first");
    group.find_group(2);
    assert!(group.is_repaired(2));
}

#[test]
fn rejected_leader_is_reported_and_prevents_init_for_a_while() {
    let mut group = Group::created(3);
    group.wipe(2);
    group.run_heartbeat_rounds(0, /* count */ 1, /* interval_ms */ 400);
    group.isolate(2);
    group.advance_ms(9999);
    assert_eq!(report(&group, 2).known_member, Some(peer(0)));
    assert!(matches!(group.init(2, &[2]), Err(Reason::GroupExists(_))));
    group.advance_ms(1);
    assert_eq!(report(&group, 2).known_member, None);
}

#[test]
fn last_leader_of_each_history_is_reported() {
    let mut group = Group::created(3);
    group.wipe(2);
    let mut call = |leader, history| {
        let request = append((leader, 2), /* term */ 1, at(0, 0), &[], /* committed */ 0);
        group.append(AppendEntriesRequest { history_id: HistoryId::new(history), ..request });
        let rejected = group.state(2).rejected_leaders(group.now);
        rejected
            .map(|(leader, id)| format!("{leader}={}", id.current))
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(call(3, 1), "d:1=1");
    assert_eq!(call(0, 1), "a:1=1");
    assert_eq!(call(1, 2), "a:1=1 b:1=2");
    assert_eq!(call(3, 1), "b:1=2 d:1=1");
    assert_eq!(call(1, 3), "d:1=1 b:1=3");
    assert_eq!(call(4, 4), "b:1=3 e:1=4");
}

#[test]
fn pending_init_admits_no_leader_of_other_members() {
    let mut group = Group::created(3);
    group.wipe(2);
    group.init(2, &[2, 3]).unwrap();
    assert!(!group.is_repaired(2));
}

#[test]
fn copy_stops_after_it_has_persisted_why_and_remembers_until_it_is_a_member() {
    let mut group = Group::created(3);
    group.start_with_copy(3, /* original */ 2);
    group.pause_disk(3);
    group.report_join(3, JoinProgress::Copy(peer(2)));
    assert_eq!(group.state(3).error(), None);
    group.resume_disk(3);
    assert!(group.state(3).error().unwrap().is(RaftError::EEXISTS));

    group.restart(3);
    assert_eq!(group.state(3).copy_of(), Some(&peer(2)));
    group.report_join(3, JoinProgress::Confirmed);
    group.restart(3);
    assert_eq!(group.state(3).copy_of(), None);
}

#[test]
fn displaced_original_says_why_it_waits_although_its_log_lists_it() {
    let mut group = Group::created(3);
    group.report_join(2, JoinProgress::Failed("a problem".to_owned()));
    assert_eq!(group.state(2).join_problem(), None);
    group.report_join(2, JoinProgress::Copy(peer(3)));
    group.restart(2);
    group.report_join(2, JoinProgress::Failed("a problem".to_owned()));
    assert_eq!(group.state(2).join_problem(), Some("a problem"));
}
