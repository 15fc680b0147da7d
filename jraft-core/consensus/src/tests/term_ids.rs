//! Two leaders of one term. `seeds.rs` in `jraft-core` elects a second one with an old directory.

use jraft_spi::message::{AppendEntriesRequest, AppendKind, RaftRequest, TermIds};
use jraft_spi::{LogId, LogIndex, Term};

use super::messages::append;
use super::net::Payload;
use super::support::{Group, at};
use crate::effect::TimerKind;

impl Group {
    /// Returns three nodes with the entries of two terms, of which node 1 leads the second.
    fn with_two_terms() -> Self {
        let mut group = Self::with_directory_ids_and_leader(3);
        group.propose(0, 2);
        group.settle();
        group.restart(0);
        group.elect(1);
        group.run_heartbeat_round(1);
        group
    }

    /// Returns whether node `i` accepts a probe of node 1 that has these IDs.
    fn accepts_term_ids(&mut self, i: usize, term_ids: TermIds) -> bool {
        let request = append((1, i), /* term */ 2, at(0, 0), &[], /* committed */ 0);
        let request = AppendEntriesRequest { kind: AppendKind::Probe, term_ids, ..request };
        self.append(request).get().unwrap().is_ok()
    }
}

fn terms(ids: &TermIds) -> Vec<u64> {
    ids.to_wire().step_by(2).collect()
}

#[test]
fn all_nodes_persist_ids_of_all_terms() {
    let mut group = Group::with_two_terms();
    let expected = group.state(1).data.term_ids.clone();
    assert_eq!(terms(&expected), [1, 2]);
    for i in 0..3 {
        group.restart(i);
        assert_eq!(group.state(i).data.term_ids, expected);
    }
}

#[test]
fn node_with_entries_of_other_leader_stops_for_good() {
    for term in [1, 2] {
        let mut group = Group::with_two_terms();
        group.restart(2);
        assert!(group.accepts_term_ids(2, group.state(1).data.term_ids.clone()));
        assert!(!group.accepts_term_ids(2, TermIds::from_wire(&[term, 99])));

        group.restart(2);
        let index = group.state(2).data.divergence.as_ref().unwrap().index;
        let term_at = |index: LogIndex| group.state(2).log.term_at(index).unwrap();
        assert_eq!([term_at(index.prev()), term_at(index)], [Term(term - 1), Term(term)]);
    }
}

#[test]
fn node_without_entries_of_term_replaces_its_id() {
    let mut group = Group::with_two_terms();
    group.wipe(2);
    assert!(group.accepts_term_ids(2, TermIds::from_wire(&[1, 11, 2, 22])));
    assert!(group.accepts_term_ids(2, TermIds::from_wire(&[2, 99])));
    assert_eq!(group.state(2).data.term_ids, TermIds::from_wire(&[2, 99]));
}

#[test]
fn heartbeat_has_ids_only_until_logs_have_matched() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.restart(0);
    group.isolate(2);
    group.elect(1);
    group.heal();
    group.advance_ms(500);
    group.fire(1, TimerKind::Heartbeat);
    let heartbeats = group.take(|packet| packet.is_request() && packet.kind() == "Heartbeat");
    assert_eq!(heartbeats.len(), 2);
    for packet in heartbeats {
        let Payload::Request(request) = &packet.payload else { unreachable!() };
        let RaftRequest::AppendEntries(request) = request else { unreachable!() };
        assert_eq!(request.prev == LogId::NONE, packet.to == 2);
        assert_eq!(request.term_ids.is_empty(), packet.to == 0);
    }
}
