//! The repair of many busy groups, with the state on disk and in memory.

use bytes::Bytes;
use jraft_core::members::ConfigurationChange;
use jraft_core::status::{ReplicationState, TransferKind};
use jraft_core::storage::LogEntry;
use jraft_core::{Node, Runtime};

use super::*;
use crate::support::transport::Link;
use crate::support::{in_virtual_time, runtime, runtime_builder};

const GROUPS: usize = 12;
/// Where the groups keep their state.
#[derive(Clone, Copy, PartialEq)]
enum State {
    InMemory,
    OnDisk,
}

impl State {
    /// Returns a rate at which a transfer takes 2 s, or 4 s next to another one.
    const fn fetch_bytes_per_sec(self) -> u64 {
        match self {
            Self::InMemory => 8,
            // A stream also has frames, a table and the library's state.
            Self::OnDisk => 100,
        }
    }

    /// Returns the size of the entry of one command.
    fn entry_bytes(self) -> u64 {
        let entry = LogEntry::data(Default::default(), encode_number(1).into());
        let overhead = if self == Self::OnDisk { EVALUATED_OVERHEAD_BYTES } else { 0 };
        entry.estimated_bytes() as u64 + overhead
    }
}

/// An upper bound for the envelope, the verdict and the reply in an evaluated entry.
const EVALUATED_OVERHEAD_BYTES: u64 = 48;

enum Service {
    InMemory(RaftGroupService),
    OnDisk(RaftGroupService<RawHandle>),
}

impl Service {
    fn node(&self) -> &Node {
        match self {
            Self::InMemory(service) => service.node(),
            Self::OnDisk(service) => service.node(),
        }
    }

    async fn add_one(&self) {
        let command = encode_number(1);
        let _sum: Bytes = match self {
            Self::InMemory(service) => service.node().propose(command).await.unwrap(),
            Self::OnDisk(service) => service.handle().propose(command).await.unwrap(),
        };
    }
}

/// Adds one process to groups that are led by `senders` other processes, while each group gets ten
/// commands a second. Asserts that each group needs one transfer, and on disk one export.
async fn assert_one_transfer_per_group(state: State, senders: usize, interval_secs: i64) {
    let start = async |runtime: &Runtime, group: usize, me: &str, conf: &str| {
        let database = Database::default();
        database.lock().is_in_memory = state == State::InMemory;
        let builder = RaftGroupService::builder(format!("g{group}"), me).runtime(runtime);
        let builder = builder.initial_conf(conf).in_memory().configure(move |options| {
            options.snapshot_interval_secs = interval_secs;
            options.raft.max_byte_count_per_rpc = state.fetch_bytes_per_sec() as u32 / 2;
            options.raft.log_retention_bytes = 0;
            options.raft.log_retention_for_peer_bytes = 80 * state.entry_bytes();
        });
        let service = match state {
            State::InMemory => Service::InMemory(builder.start(database.machine()).await.unwrap()),
            State::OnDisk => Service::OnDisk(database.start_member(builder).await.unwrap()),
        };
        (service, database)
    };
    let senders: Vec<_> = (0..senders).map(|i| (runtime(), format!("s{i}:1"))).collect();
    let receiver = runtime_builder();
    let receiver = receiver.snapshot_bytes_per_sec(state.fetch_bytes_per_sec()).build().unwrap();
    let (mut leaders, mut learners) = (Vec::new(), Vec::new());
    for (group, (runtime, address)) in senders.iter().cycle().take(GROUPS).enumerate() {
        leaders.push(start(runtime, group, address, address).await);
        learners.push(start(&receiver, group, PEERS[C], "").await);
    }
    let write_for = async |secs| {
        for _ in 0..secs * 10 {
            for (leader, _) in &leaders {
                leader.add_one().await;
            }
            sleep_ms(100).await;
        }
    };
    sleep_ms(100).await;
    write_for(2 * interval_secs + 1).await;
    for (leader, _) in &leaders {
        let change = ConfigurationChange::add_learners([PEERS[C].parse().unwrap()]);
        leader.node().change_members(change).await.unwrap();
    }
    write_for(35).await;
    let loads: Vec<_> = learners.iter().map(|(_, database)| database.lock().loads).collect();
    assert_eq!(loads, [1; GROUPS]);
    for ((_, database), (learner, _)) in leaders.iter().zip(&learners) {
        assert!(learner.node().report().is_ready());
        assert!(state == State::InMemory || database.lock().saves == 1);
    }
}

#[test]
#[ignore = "takes several seconds"]
fn waiting_for_slot_of_sender_costs_no_second_transfer() {
    in_virtual_time(assert_one_transfer_per_group(State::OnDisk, 1, 1));
}

#[test]
#[ignore = "takes several seconds"]
fn waiting_for_slot_of_receiver_costs_no_second_transfer() {
    in_virtual_time(assert_one_transfer_per_group(State::OnDisk, GROUPS, 1));
}

#[test]
#[ignore = "takes several seconds"]
fn waiting_for_slot_costs_no_second_transfer_of_state_in_memory() {
    for senders in [1, GROUPS] {
        in_virtual_time(assert_one_transfer_per_group(State::InMemory, senders, 1));
    }
}

/// The leaders save a snapshot every 16 s, and retain the entries of 8 s for a peer.
#[test]
#[ignore = "takes several seconds"]
fn entries_before_start_of_transfer_do_not_count_against_retention() {
    in_virtual_time(assert_one_transfer_per_group(State::InMemory, 1, 8));
}

/// Starts the group with A as its leader. Then stops C, and compacts the entries that it lacks.
async fn start_and_let_c_fall_behind(cluster: &mut Cluster) {
    cluster.options.snapshot_interval_secs = 1;
    cluster.options.raft.log_retention_bytes = 0;
    cluster.start(&ALL).await;
    cluster.make_leader(A).await;
    cluster.stop(C).await;
    cluster.add(A, 5).await;
    sleep_ms(5000).await;
}

/// Repairs C under load, and cuts it off for 6 s in every 30. `slow_down` makes that take a minute.
async fn assert_repair_survives_cuts(slow_down: fn(&mut Cluster)) {
    let cluster = Cluster::new();
    let bolt = cluster.bolt();
    let mut cluster = cluster.with_faults(bolt);
    start_and_let_c_fall_behind(&mut cluster).await;
    slow_down(&mut cluster);
    cluster.start(C).await;

    let started = tokio::time::Instant::now();
    let (mut sum, mut sent_bytes) = (5, 0);
    while cluster.machine(C).rows().sum < sum {
        let seconds = started.elapsed().as_secs();
        assert!(seconds < 300, "the repair must complete");
        let link = if (10..16).contains(&(seconds % 30)) { Link::Isolated } else { Link::Up };
        cluster.transport.set_link(PEERS[C], link);
        cluster.add(A, 1).await;
        sum += 1;
        sleep_ms(500).await;
        for transfer in cluster.node(A).report().transfers {
            assert_eq!((transfer.kind, transfer.restarts), (TransferKind::Repair, 0));
            assert!(transfer.sent_bytes >= sent_bytes, "{transfer:?}");
            sent_bytes = transfer.sent_bytes;
        }
    }
    assert!(started.elapsed().as_secs() >= 46, "the repair must last for two cuts");
    assert!(sent_bytes > 100);
    assert_eq!((cluster.machine(A).lock().saves, cluster.machine(C).lock().loads), (1, 1));
}

#[test]
fn repair_continues_after_cuts_during_its_download() {
    in_virtual_time(assert_repair_survives_cuts(|cluster| {
        cluster.options.raft.max_byte_count_per_rpc = 1;
        cluster.options.raft.snapshot_bytes_per_sec = 4;
    }));
}

#[test]
fn repair_continues_after_cuts_while_receiver_processes_what_it_has_read() {
    in_virtual_time(assert_repair_survives_cuts(|cluster| {
        cluster.options.raft.snapshot_bytes_per_sec = 4;
    }));
}

#[test]
fn error_from_outage_is_not_reported_during_repair() {
    in_virtual_time(async {
        let mut cluster = Cluster::new();
        start_and_let_c_fall_behind(&mut cluster).await;
        let leader = cluster.node(A).clone();
        let report_on_c = || leader.report().peers[&PEERS[C].parse().unwrap()].clone();
        assert!(report_on_c().error.is_some());

        cluster.options.raft.max_byte_count_per_rpc = 1;
        cluster.options.raft.snapshot_bytes_per_sec = 4;
        cluster.start(C).await;
        sleep_ms(5000).await;
        let report = report_on_c();
        assert_eq!((report.state, report.error), (ReplicationState::InstallingSnapshot, None));
    });
}
