//! The repair of many busy groups, with the state on disk and in memory.

use bytes::Bytes;
use jraft_core::Runtime;
use jraft_core::members::ConfigurationChange;

use super::*;
use crate::support::{in_virtual_time, runtime, runtime_builder};

const GROUPS: usize = 12;
/// A snapshot has 16 bytes, so a transfer takes 2 s, or 4 s next to another one.
const FETCH_BYTES_PER_SEC: u64 = 8;

/// Where the groups keep their state.
#[derive(Clone, Copy, PartialEq)]
enum State {
    InMemory,
    OnDisk,
}

/// Adds one process to groups that are led by `senders` other processes, while each group gets ten
/// commands a second. Asserts that each group needs one transfer, and on disk one save.
async fn assert_one_transfer_per_group(state: State, senders: usize, interval_secs: i64) {
    let start = async |runtime: &Runtime, group: usize, me: &str, conf: &str| {
        let database = Database::default();
        database.set_in_memory(state == State::InMemory);
        let builder = RaftGroupService::builder(format!("g{group}"), me).runtime(runtime);
        let builder = builder.initial_conf(conf).in_memory().configure(move |options| {
            options.snapshot_interval_secs = interval_secs;
            options.raft.max_byte_count_per_rpc = 4;
            options.raft.log_retention_bytes = 0;
            options.raft.log_retention_for_peer_bytes = 80 * entry_bytes();
        });
        (builder.start(database.machine()).await.unwrap(), database)
    };
    let senders: Vec<_> = (0..senders).map(|i| (runtime(), format!("s{i}:1"))).collect();
    let receiver = runtime_builder();
    let receiver = receiver.snapshot_bytes_per_sec(FETCH_BYTES_PER_SEC).build().unwrap();
    let (mut leaders, mut learners) = (Vec::new(), Vec::new());
    for (group, (runtime, address)) in senders.iter().cycle().take(GROUPS).enumerate() {
        leaders.push(start(runtime, group, address, address).await);
        learners.push(start(&receiver, group, PEERS[C], "").await);
    }
    let write_for = async |secs| {
        for _ in 0..secs * 10 {
            for (leader, _) in &leaders {
                leader.node().propose::<Bytes>(encode_number(1)).await.unwrap();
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

fn entry_bytes() -> u64 {
    let entry = jraft_core::storage::LogEntry::data(Default::default(), encode_number(1).into());
    entry.estimated_bytes() as u64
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
