//! Reads without an entry in the log: when they are answered, and what with.

use std::sync::Arc;
use std::time::Duration;

use jraft_spi::message::{RaftRequest, RaftResponse, ReadIndexRequest, ReadIndexResponse};
use jraft_spi::{ConfigurationChange, LogIndex, ReadOnlyOption};
use tokio::sync::oneshot;

use super::disk::{Image, voted};
use super::net::{Load, Packet};
use super::support::{Group, NAMES, log, peer};
use crate::closure::{ReadResult, Reader};
use crate::node_status::Role;
use crate::raft::state::effect::{ReadResponder, TimerKind};
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::sync::atomic::AtomicUsize;

/// A read that waits for its index.
pub(super) struct Waiting {
    /// What was committed anywhere when it came.
    floor: LogIndex,
    answer: oneshot::Receiver<ReadResult>,
    told: Told,
}

/// What a test knows of a read.
pub(super) type Told = Arc<crate::sync::Mutex<Option<ReadResult>>>;

impl Group {
    /// Reads on `i`.
    pub(super) fn read_index(&mut self, i: usize) -> Told {
        // Nothing that was sent before was sent at the same time.
        self.now = self.now + Duration::from_nanos(1);
        let (sender, answer) = oneshot::channel();
        let floor = LogIndex(self.truth.committed.len() as u64);
        let option = self.options.raft.read_only_options;
        let places = Arc::new(AtomicUsize::new(0));
        let reader = Reader::new(sender, option, &places, 1).expect("there is room");
        let told = Told::default();
        self.members[i].readers.push(Waiting { floor, answer, told: Arc::clone(&told) });
        self.act(i, |state, step| state.on_read_index(vec![ReadResponder::Local(reader)], step));
        told
    }

    /// I-22 for an index: it covers all that was committed before the read came.
    pub(super) fn answer_reads(
        &mut self,
        i: usize,
        to: Vec<ReadResponder>,
        answer: &Result<LogIndex, Reason>,
    ) {
        let answer = answer.clone().map_err(|why| why.status());
        for caller in to {
            match caller {
                ReadResponder::Local(reader) => reader.complete(answer.clone()),
                ReadResponder::Remote(reply) => {
                    let response = answer.clone().map(|index| {
                        RaftResponse::ReadIndex(ReadIndexResponse { index, success: true })
                    });
                    reply.send(response);
                }
            }
        }
        self.collect_answers(i);
        let stats = &mut self.truth.stats;
        self.members[i].readers.retain_mut(|waiting| {
            let Ok(answer) = waiting.answer.try_recv() else { return true };
            if let Ok(index) = answer {
                let floor = waiting.floor;
                assert!(index >= floor, "I-22: a read sees {index}, but {floor} was committed");
                stats.indexes += 1;
            }
            *waiting.told.lock() = Some(answer);
            false
        });
    }

    pub(super) fn is_told(told: &Told) -> Option<Result<u64, String>> {
        let told = told.lock();
        let answer = told.as_ref()?;
        Some(answer.as_ref().map(|index| index.0).map_err(|status| status.message().to_owned()))
    }
}

fn three_with(entries: u64) -> Group {
    let mut group = Group::new(3);
    group.elect(0);
    if entries > 0 {
        group.propose(0, entries);
        group.settle();
    }
    group
}

#[test]
fn read_sees_committed_entries_on_every_member() {
    let mut group = three_with(10);
    for (i, name) in NAMES[..3].iter().enumerate() {
        let told = group.read_index(i);
        assert_eq!(Group::is_told(&told), None, "nobody has confirmed it yet");
        group.settle();
        assert_eq!(Group::is_told(&told), Some(Ok(11)), "{name}");
    }
}

#[test]
fn read_is_confirmed_only_by_later_requests() {
    let mut group = three_with(1);
    group.pass(100);
    group.fire(0, TimerKind::Heartbeat);
    let told = group.read_index(0);
    group.deliver_if(Packet::is_request);
    let answers = group.deliver_if(|packet| !packet.is_request());
    assert_eq!((answers, Group::is_told(&told)), (2, None), "they are older than the read");
    // The next heartbeats have left at once, and one answer is enough.
    group.deliver_if(|packet| packet.to == 1);
    group.deliver_if(|packet| !packet.is_request());
    assert_eq!(Group::is_told(&told), Some(Ok(2)));
}

#[test]
fn append_requests_confirm_reads() {
    let mut group = three_with(1);
    group.queue(0, 1);
    let told = group.read_index(0);
    let heartbeats = group.net.iter().filter(|packet| packet.kind() == "Heartbeat").count();
    assert_eq!((group.net.len(), heartbeats), (2, 0));
    group.settle();
    // The entry is newer than the read.
    assert_eq!(Group::is_told(&told), Some(Ok(2)));
}

#[test]
fn new_leader_serves_reads_after_committing_in_own_term() {
    let image = Image { meta: voted(1, None), log: log(&[1, 1]) };
    let mut group = Group::from(Default::default(), vec![image; 3], &NAMES[..3].join(","));
    group.pass(3000);
    group.act(0, |state, step| state.elect_self(Reason::TimeoutNow, step));
    group.settle_but(|packet| packet.append_kind().is_some());
    assert_eq!((group.state(0).role(), group.state(0).committed()), (Role::Leader, LogIndex::ZERO));
    let told = group.read_index(0);
    // Heartbeats confirm that it leads. It does not know yet that entry 2 was committed in term 1.
    group.settle_but(|packet| packet.kind() == "Append");
    assert_eq!(Group::is_told(&told), None);
    group.settle();
    assert_eq!(Group::is_told(&told), Some(Ok(3)));
}

#[test]
fn single_node_serves_reads_locally_and_after_restart() {
    let mut group = Group::new(1);
    group.propose(0, 3);
    let told = group.read_index(0);
    assert_eq!(Group::is_told(&told), Some(Ok(4)));
    group.restart(0);
    let told = group.read_index(0);
    assert_eq!(
        Group::is_told(&told),
        Some(Ok(5)),
        "what was committed before, and its first entry"
    );
}

#[test]
fn reads_need_both_majorities_in_joint_configuration() {
    let mut group = Group::with(5, Default::default());
    group.elect(0);
    // From a, b, c, d, e to a, b, c: the majority of the new ones alone may be a minority of the old ones.
    let change = ConfigurationChange::set_peers([peer(0), peer(1), peer(2)].to_vec());
    drop(group.change(0, &change));
    group.take(|packet| packet.append_kind().is_some());
    assert!(!group.state(0).conf().is_stable());
    group.cut = [(0, 2), (0, 3), (0, 4)].to_vec();
    let told = group.read_index(0);
    for _ in 0..5 {
        group.pass(100);
        group.fire(0, TimerKind::Heartbeat);
        group.settle_but(|packet| packet.kind() == "Append");
    }
    assert_eq!(Group::is_told(&told), None, "a and b are two of three, and two of five");
    group.cut = [(0, 3), (0, 4)].to_vec();
    group.fire(0, TimerKind::Heartbeat);
    group.settle();
    assert!(matches!(Group::is_told(&told), Some(Ok(_))));
}

#[test]
fn leader_without_quorum_fails_reads() {
    let mut group = three_with(1);
    group.isolate(0);
    let told = [group.read_index(0), group.read_index(0)];
    for _ in 0..19 {
        group.pass(100);
        group.fire(0, TimerKind::Heartbeat);
        group.settle();
    }
    assert_eq!(Group::is_told(&told[0]), None);
    group.pass(101);
    group.fire(0, TimerKind::Heartbeat);
    for told in told {
        let late = "read-index request timeout: no quorum responded to the leader".to_owned();
        assert_eq!(Group::is_told(&told), Some(Err(late)));
    }
    // And when it resigns, the others are told, too.
    let told = group.read_index(0);
    group.fire(0, TimerKind::StepDown);
    assert_eq!(Group::is_told(&told), Some(Err("Leader stepped down".to_owned())));
}

#[test]
fn read_survives_one_peer_failure() {
    let mut group = three_with(1);
    group.cut = vec![(0, 2)];
    let told = group.read_index(0);
    group.deliver_if(|packet| packet.to == 2);
    group.deliver_if(|packet| packet.from == 2);
    assert_eq!(Group::is_told(&told), None, "one has failed, the other one has not answered");
    group.settle();
    assert_eq!(Group::is_told(&told), Some(Ok(2)));
}

#[test]
fn follower_batches_read_index_requests() {
    let mut group = three_with(1);
    let told: Vec<_> = (0..10).map(|_| group.read_index(1)).collect();
    let questions = |group: &Group| group.net.iter().filter(|p| p.kind() == "ReadIndex").count();
    assert_eq!(
        questions(&group),
        4,
        "so many are on their way, and the other reads share the next one"
    );
    let Some(Packet { load: Load::Request(RaftRequest::ReadIndex(question)), .. }) =
        group.net.front()
    else {
        panic!("a question comes first")
    };
    let names = (question.group.to_string(), question.server.clone(), question.peer.clone());
    assert_eq!(names, ("g".to_owned(), peer(1), Some(peer(0))));
    group.settle();
    assert!(told.iter().all(|told| Group::is_told(told) == Some(Ok(2))));
}

#[test]
fn follower_fails_reads_without_leader() {
    let mut group = three_with(1);
    group.isolate(1);
    let asked = group.read_index(1);
    assert_eq!(Group::is_told(&asked), None);
    group.pass(3000);
    group.fire(1, TimerKind::Election);
    let none = "No leader at term 1.".to_owned();
    assert_eq!(Group::is_told(&asked), Some(Err(none.clone())));
    assert_eq!(Group::is_told(&group.read_index(1)), Some(Err(none)));
    // The late answer is nobody's.
    group.heal();
    group.settle();
}

#[test]
fn read_index_request_needs_member_and_leader() {
    let mut group = three_with(1);
    let ask = |server: &str, to: usize| {
        RaftRequest::ReadIndex(ReadIndexRequest {
            group: "g".parse().unwrap(),
            server: server.parse().unwrap(),
            peer: Some(peer(to)),
            option: ReadOnlyOption::Safe,
        })
    };
    let mut text = |server, to| {
        let mut answer = group.request(to, ask(server, to));
        let refused = answer.get().expect("it is refused at once").unwrap_err();
        (refused.code(), refused.message().to_owned())
    };
    let stranger = "Peer x:1 is not in current configuration: a:1,b:1,c:1".to_owned();
    assert_eq!(text("x:1", 0), (1008, stranger));
    assert_eq!(text("a:1", 1), (1008, "Is not leader.".to_owned()));
}

#[test]
fn failed_node_fails_its_reads() {
    for i in 0..2 {
        let mut group = three_with(1);
        let told = group.read_index(i);
        let error = jraft_spi::Status::new(jraft_spi::RaftError::EIO, "the disk is gone");
        group.act(i, |state, step| state.on_error(&error, step));
        let said = Group::is_told(&told).expect("it is answered").unwrap_err();
        assert!(said.contains("the disk is gone"), "{said}");
        let said = Group::is_told(&group.read_index(i)).expect("at once").unwrap_err();
        assert!(said.starts_with("Invalid state for readIndex"), "{said}");
    }
}

#[test]
fn read_lag_is_checked_against_maximum() {
    let lags = |most, index, applied| {
        NodeState::exceeds_read_lag(most, LogIndex(index), LogIndex(applied))
    };
    assert!(lags(50, 52, 1) && !lags(50, 51, 1) && !lags(-1, 1 << 40, 0) && lags(0, 1, 0));
}
