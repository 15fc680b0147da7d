//! Tests for the messages between nodes with different histories. `tests/histories.rs` combines
//! real disks and backups.

use jraft_spi::message::{AppendKind, InstallSnapshotRequest};
use jraft_spi::{ConfigurationEntry, HistoryId, LogEntry, LogId, NodeOptions, RaftError, Term};

use super::disk::DiskImage;
use super::messages::append;
use super::support::{Group, PendingResponse, at, data, peer, reply_to};
use crate::effect::{Effect, TimerKind};

/// The term of the leader that the tests simulate. It is higher than all terms in the group.
const LEADER_TERM: u64 = 50;

/// Returns a group in which only node 1 is running, with the history ID of its history. The node
/// has committed its whole log.
fn lone_follower() -> (Group, HistoryId) {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.propose(0, /* count */ 3);
    group.settle();
    group.run_heartbeat_round(0);
    [0, 2].into_iter().for_each(|i| group.crash(i));
    let history_id = group.state(1).history_id();
    (group, history_id)
}

/// Returns a configuration entry for all three nodes.
fn conf_entry(id: LogId, history_id: HistoryId) -> LogEntry {
    let mut entry = ConfigurationEntry::new(id, "a:1,b:1,c:1".parse().unwrap(), Default::default());
    entry.history_id = history_id;
    LogEntry::configuration(id, entry.to_peers())
}

impl Group {
    /// Sends `entries`, or a probe if there are none, from a simulated leader to node 1.
    fn append_with_id(
        &mut self,
        history_id: HistoryId,
        prev: LogId,
        entries: &[LogEntry],
    ) -> PendingResponse {
        let mut request = append((2, 1), LEADER_TERM, prev, entries, /* committed */ 0);
        request.history_id = history_id;
        if entries.is_empty() {
            request.kind = AppendKind::Probe;
        }
        self.append(request)
    }

    fn force_all_members_on_node_1(&mut self) {
        self.advance_ms(3000);
        let conf = "a:1,b:1,c:1".parse().unwrap();
        self.act(1, |state, step| state.on_reset_peers(conf, step)).unwrap();
    }
}

/// The leader of the fork has entries of a later term that were never committed, in place of the
/// entries that the follower has committed. If its probes skipped the commit index, they could
/// reach a compacted entry, which would match.
#[test]
fn leader_of_child_history_must_match_at_commit_index() {
    let (mut group, parent) = lone_follower();
    let committed = group.state(1).last_log();
    let (index, term) = (committed.index.0, committed.term.0);
    let uncommitted: Vec<_> = (1..=10).map(|offset| data(index + offset, term)).collect();
    group.append_with_id(parent, committed, &uncommitted);
    let child = HistoryId { current: 9, parent: parent.current, fork: at(index + 10, term + 1) };
    let result = group.append_with_id(child, child.fork, &[]).append_result();
    assert_eq!(result, Some((LEADER_TERM, false, Some(index))));
    let rejection = group.append_with_id(child, at(index, term + 1), &[]).get().unwrap();
    assert!(rejection.unwrap_err().message().starts_with("log divergence"));
}

/// The follower still follows a leader of another history that ran at the same address.
#[test]
fn leader_rejects_read_index_request_for_other_history() {
    let mut group = Group::with_directory_ids_and_leader(3);
    group.run_heartbeat_round(0);
    group.step(1, |state, _| state.data.leader_history_id = HistoryId::new(9));
    let (rejected, accepted) = (group.read_index(1), group.read_index(2));
    group.settle();
    let error = Group::read_result(&rejected).unwrap().unwrap_err();
    assert!(error.contains("history ID mismatch"), "{error}");
    assert!(Group::read_result(&accepted).unwrap().is_ok());
}

#[test]
fn uncommitted_history_id_rejects_other_group() {
    let mut group = Group::new(3);
    group.append_with_id(
        HistoryId::new(1),
        LogId::NONE,
        &[conf_entry(at(1, 1), HistoryId::new(1))],
    );
    group.restart(1);
    // The first entry of the other group has the same index and term.
    let response = group.append_with_id(HistoryId::new(2), at(1, 1), &[data(2, 1)]).get();
    assert_eq!(response.unwrap().unwrap_err().error(), RaftError::ESTALE);
}

#[test]
fn empty_node_rejects_other_group_during_snapshot_install() {
    let mut group = Group::new(3);
    let mut is_rejected = |history_id| {
        let last =
            ConfigurationEntry::new(at(5, 1), "a:1,b:1".parse().unwrap(), Default::default());
        let request = InstallSnapshotRequest {
            is_reservation: false,
            group: "g".parse().unwrap(),
            server: peer(0),
            peer: peer(1),
            term: Term(1),
            history_id,
            last: last.into(),
            uri: "remote://a:1/7".parse().unwrap(),
        };
        group.step(1, |state, step| {
            state.snapshots.supported = true;
            state.on_install_snapshot(request, reply_to().0, step.now, step);
        });
        group.members[1].outbox.iter().any(|effect| {
            matches!(effect, Effect::Reply { result: Err(reason), .. }
                if reason.to_string().contains("history ID mismatch"))
        })
    };
    assert!(!is_rejected(HistoryId::new(1)));
    assert!(is_rejected(HistoryId::new(2)));
}

#[test]
fn forced_configuration_outlasts_configurations_from_before_fork() {
    let (mut group, parent) = lone_follower();
    group.force_all_members_on_node_1();
    let last = group.state(1).last_log();
    let fork = at(last.index.0 + 1, LEADER_TERM - 1);
    let child = HistoryId { current: 9, parent: parent.current, fork };
    group.append_with_id(child, last, &[conf_entry(fork, parent)]);
    group.restart(1);
    assert!(group.state(1).has_forced_conf() && group.state(1).last_log() == fork);
    group.append_with_id(child, fork, &[conf_entry(at(fork.index.0 + 1, LEADER_TERM), child)]);
    assert!(!group.state(1).has_forced_conf());
    assert_eq!(group.state(1).history_id(), child);
}

#[test]
fn forced_member_still_rejects_other_group_after_data_loss() {
    let (mut group, _) = lone_follower();
    group.force_all_members_on_node_1();
    let last = group.state(1).last_log();
    group.step(1, |state, _| {
        (state.membership.forced_conf, state.data.lost_data) = (None, true);
    });
    let response = group.append_with_id(HistoryId::new(9), last, &[]).get();
    assert_eq!(response.unwrap().unwrap_err().error(), RaftError::ESTALE);
}

/// The node receives the entries of the new history from a SOFAJRaft leader, without the new ID.
#[test]
fn forced_member_follows_new_history_after_sofajraft_leader() {
    let (mut group, parent) = lone_follower();
    group.force_all_members_on_node_1();
    let fork = group.state(1).last_log();
    let first = at(fork.index.0 + 1, LEADER_TERM);
    group.append_with_id(HistoryId::UNKNOWN, fork, &[conf_entry(first, HistoryId::UNKNOWN)]);
    let child = HistoryId { current: 9, parent: parent.current, fork };
    let (_, success, _) = group.append_with_id(child, first, &[]).append_result().unwrap();
    assert!(success);
}

/// The first leader loses the entry with its history ID, and generates another ID.
#[test]
fn learner_accepts_second_bootstrap() {
    let images = vec![DiskImage::default(); 3];
    let mut group = Group::from_images(NodeOptions::default(), images, "a:1,b:1,c:1/learner");
    group.members[0].directory_id = 1;
    group.restart(0);
    group.pause_disk(0);
    group.advance_ms(3000);
    group.fire(0, TimerKind::Election);
    group.settle();
    assert!(group.finish_meta_save(0));
    group.settle_except(|packet| packet.to == 1 && packet.append_kind().is_some());
    let first_id = group.state(0).history_id();
    assert!(first_id.current != 0, "the node must have been elected");
    group.net.clear();
    group.restart(0);
    group.resume_disk(0);
    group.elect(0);
    assert_ne!(group.state(0).history_id(), first_id);
    assert_eq!(group.state(2).last_log(), group.state(0).last_log());
}
