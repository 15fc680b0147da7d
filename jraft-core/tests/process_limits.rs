//! What the groups of one runtime share: connections, leaderships, memory and snapshot slots.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use jraft_core::members::ConfigurationChange;
use jraft_core::sim::{ForwardingStateMachine, RawHandle};
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{
    ApplyError, Entries, RaftError, RaftGroupBuilder, RaftGroupService, RequestId, Runtime,
    RuntimeBuilder, StateMachine,
};

use crate::support::{
    PEERS, TEST_TIMEOUT, block, blocking_runtime, in_virtual_time, network, runtime,
    runtime_builder, sleep_ms, wait_until,
};

const SNAPSHOT_BYTES: usize = 1 << 20;
const REPLY_BYTES: usize = 32 << 10;
/// The command on which a [`Machine`] blocks for longer than any test runs.
const STUCK: &[u8] = b"stuck";

/// Records how many operations ran at the same time.
#[derive(Default)]
struct Concurrency {
    current: AtomicUsize,
    peak: AtomicUsize,
}

impl Concurrency {
    fn block_for_100_ms(&self) {
        self.peak.fetch_max(self.current.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        block(sleep_ms(100));
        self.current.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A state machine whose snapshots take 100 ms to save and to load, if it has a `Concurrency`.
#[derive(Clone, Default)]
struct Machine(Option<Arc<Concurrency>>);

impl StateMachine for Machine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            if entry.data()[..] == *STUCK {
                block(std::future::pending::<()>());
            }
            if !entry.data().is_empty() {
                entry.reply(Bytes::from(vec![0; REPLY_BYTES]));
            }
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.0.iter().for_each(|concurrency| concurrency.block_for_100_ms());
        Some(SaveSnapshot::new(|writer| Ok(writer.write("state", &vec![0; SNAPSHOT_BYTES])?)))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        self.0.iter().for_each(|concurrency| concurrency.block_for_100_ms());
        Ok(())
    }
}

impl ForwardingStateMachine for Machine {}

/// Builds a runtime whose state machines may block.
fn build(builder: RuntimeBuilder) -> Runtime {
    builder.env(blocking_runtime().env()).in_memory(&network()).build().unwrap()
}

fn member(runtime: &Runtime, group: usize, me: &str) -> RaftGroupBuilder {
    RaftGroupService::builder(format!("g{group}"), me).runtime(runtime).in_memory()
}

/// Starts `count` groups whose only voter is `me`, and commits one command in each.
async fn start_single_voters(
    (runtime, me): (&Runtime, &str),
    groups: std::ops::Range<usize>,
    machine: &Machine,
) -> Vec<RaftGroupService> {
    join_all(groups.map(|group| async move {
        let builder = member(runtime, group, me).initial_conf(me);
        let builder = builder.configure(|options| options.raft.log_retention_bytes = 0);
        let service = builder.start(machine.clone()).await.unwrap();
        service.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
        service.node().propose::<()>(vec![1]).await.unwrap();
        service
    }))
    .await
}

/// Saves a snapshot in each group, and waits until the logs are compacted.
async fn compact(services: &[RaftGroupService]) {
    join_all(services.iter().map(|service| async {
        let last = service.node().snapshot().await.unwrap();
        wait_until(|| service.node().metrics().log.first.0 > last.index.0).await;
    }))
    .await;
}

/// Adds a learner `me` in `runtime` to each of `leaders`, whose first group has number `first`.
async fn add_learners(
    (runtime, me): (&Runtime, &str),
    (leaders, first): (&[RaftGroupService], usize),
    machine: &Machine,
) -> Vec<RaftGroupService> {
    join_all(leaders.iter().zip(first..).map(|(leader, group)| async move {
        let learner = member(runtime, group, me).start(machine.clone()).await.unwrap();
        let change = ConfigurationChange::add_learners([me.parse().unwrap()]);
        leader.node().change_members(change).await.unwrap();
        wait_until(|| learner.node().status().applied.0 > 0).await;
        learner
    }))
    .await
}

#[test]
fn last_process_to_start_does_not_lead_all_new_groups() {
    in_virtual_time(async {
        let mut processes = Vec::new();
        for me in PEERS {
            let runtime = runtime();
            let start = |group| {
                let builder = member(&runtime, group, me).initial_conf(PEERS.join(","));
                async { builder.start(Machine::default()).await.unwrap() }
            };
            processes.push(join_all((0..150).map(start)).await);
            sleep_ms(100).await;
        }
        wait_until(|| processes[0].iter().all(|service| service.node().leader().is_some())).await;
        for services in &processes {
            let leaders = services.iter().filter(|service| service.node().is_leader()).count();
            assert!((25..=75).contains(&leaders), "{leaders} of 150");
        }
    });
}

#[test]
fn group_does_not_execute_effects_of_group_that_panicked() {
    struct PanickingWaker;
    impl Wake for PanickingWaker {
        fn wake(self: Arc<Self>) {
            panic!("expected");
        }
    }
    in_virtual_time(async {
        let groups = start_single_voters((&runtime(), "a:1"), 0..2, &Machine::default()).await;
        let (mut watch, waker) = (groups[0].node().watch(), Arc::new(PanickingWaker).into());
        let mut change = pin!(watch.changed());
        assert!(change.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        groups[0].node().propose::<()>(vec![1]).await.unwrap_err();
        groups[1].node().propose::<()>(vec![2]).await.unwrap();
        assert_eq!(groups[1].node().status().error, None);
    });
}

#[test]
fn leader_keeps_few_large_commands_in_flight() {
    in_virtual_time(async {
        let runtime = runtime();
        let start = |me| start_forwarding(member(&runtime, 0, me), "a:1,b:1");
        let mut members = join_all(["a:1", "b:1"].map(start)).await;
        members[0].handle().propose(vec![1]).await.unwrap();
        members.sort_by_key(|member| member.node().is_leader());
        members.remove(0).shutdown().await.unwrap();
        let last_index = || members[0].node().status().last_log.index.0;
        let before = last_index();
        (0..10).for_each(|_| drop(members[0].handle().propose(vec![0; 1 << 20])));
        sleep_ms(10).await;
        assert_eq!(last_index() - before, 2);
    });
}

#[test]
fn saves_few_snapshots_at_a_time() {
    in_virtual_time(async {
        let (runtime, saves) = (build(Runtime::builder().snapshot_transfers(3)), Arc::default());
        let machine = Machine(Some(Arc::clone(&saves)));
        compact(&start_single_voters((&runtime, "a:1"), 0..10, &machine).await).await;
        assert_eq!(saves.peak.load(Ordering::SeqCst), 3);
    });
}

#[test]
fn stuck_state_machines_do_not_keep_snapshot_slots() {
    in_virtual_time(async {
        let runtime = build(Runtime::builder());
        let services = start_single_voters((&runtime, "a:1"), 0..3, &Machine::default()).await;
        for service in &services[..2] {
            let node = service.node().clone();
            drop(node.propose::<()>(STUCK));
            sleep_ms(10).await;
            runtime.env().spawn_on_loop("snapshot", async move { drop(node.snapshot().await) });
            wait_until(|| service.node().status().snapshot_progress.is_some()).await;
        }
        compact(&services[2..]).await;
    });
}

/// Returns how many snapshots were loaded at the same time, when two processes with four groups
/// each restore a third process.
async fn peak_installs(sends: usize, fetches: usize) -> usize {
    let loads = Arc::<Concurrency>::default();
    let receiver = build(Runtime::builder().snapshot_transfers(fetches));
    let machine = Machine(Some(Arc::clone(&loads)));
    let restore = |me, first| {
        let (receiver, machine) = (&receiver, &machine);
        async move {
            let sender = (&build(Runtime::builder().snapshot_transfers(sends)), me);
            let leaders = start_single_voters(sender, first..first + 4, &Machine::default()).await;
            compact(&leaders).await;
            add_learners((receiver, "c:1"), (&leaders, first), machine).await
        }
    };
    drop(tokio::join!(restore("a:1", 0), restore("b:1", 4)));
    loads.peak.load(Ordering::SeqCst)
}

#[test]
fn sends_and_fetches_few_snapshots_at_a_time() {
    assert_eq!(in_virtual_time(peak_installs(/* sends */ 1, /* fetches */ 100)), 2);
    assert_eq!(in_virtual_time(peak_installs(/* sends */ 100, /* fetches */ 3)), 3);
}

#[test]
fn slow_receivers_do_not_delay_other_peers() {
    in_virtual_time(async {
        let machine = Machine::default();
        let leaders = start_single_voters((&runtime(), "a:1"), 0..5, &machine).await;
        compact(&leaders).await;
        let (slow, fast) = ([slow_runtime(), slow_runtime()], runtime());
        let restore_fast_peer = async {
            sleep_ms(500).await;
            add_learners((&fast, "d:1"), (&leaders[4..], 4), &machine).await
        };
        let restore_slow_peers = join(
            add_learners((&slow[0], "b:1"), (&leaders[..2], 0), &machine),
            add_learners((&slow[1], "c:1"), (&leaders[2..4], 2), &machine),
        );
        assert_finishes_first(restore_fast_peer, restore_slow_peers).await;
    });
}

/// Returns a runtime that needs 8 s to fetch a snapshot, and makes progress every second.
fn slow_runtime() -> Runtime {
    build(Runtime::builder().snapshot_bytes_per_sec(SNAPSHOT_BYTES as u64 / 8))
}

#[test]
fn slow_downloads_do_not_keep_slots_of_receiver() {
    in_virtual_time(async {
        let (machine, receiver) = (Machine::default(), runtime());
        let mut leaders = Vec::new();
        for (group, me) in ["a:1", "b:1", "c:1"].into_iter().enumerate() {
            let sender = (&runtime(), me);
            leaders.extend(start_single_voters(sender, group..group + 1, &machine).await);
        }
        compact(&leaders).await;
        let mut slow_learners = Vec::new();
        for (group, leader) in leaders[..2].iter().enumerate() {
            let builder = member(&receiver, group, "d:1").configure(|options| {
                options.raft.snapshot_bytes_per_sec = SNAPSHOT_BYTES as u64 / 8;
            });
            slow_learners.push(builder.start(machine.clone()).await.unwrap());
            let change = ConfigurationChange::add_learners(["d:1".parse().unwrap()]);
            leader.node().change_members(change).await.unwrap();
        }
        sleep_ms(3000).await;
        let fast = add_learners((&receiver, "d:1"), (&leaders[2..], 2), &machine);
        assert_finishes_first(fast, wait_until(|| slow_learners[0].node().status().applied.0 > 0))
            .await;
    });
}

/// A state machine whose saves and loads never end. A save writes 16 KiB a second.
struct Endless;

impl StateMachine for Endless {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        entries.for_each(drop);
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        Some(SaveSnapshot::new(|writer| {
            for number in 0.. {
                writer.write(&format!("file{number}"), &[0; 16 << 10])?;
                block(sleep_ms(1000));
            }
            Ok(())
        }))
    }

    fn on_snapshot_load(&mut self, _: &SnapshotReader) -> Result<(), ApplyError> {
        block(std::future::pending())
    }
}

#[test]
fn endless_saves_do_not_keep_snapshot_slots() {
    in_virtual_time(async {
        let runtime = build(Runtime::builder());
        let mut endless = Vec::new();
        for group in 0..2 {
            let builder = member(&runtime, group, "a:1").initial_conf("a:1");
            endless.push(builder.start(Endless).await.unwrap());
            let node = endless[group].node().clone();
            wait_until(|| node.status().applied.0 > 0).await;
            runtime.env().spawn_on_loop("snapshot", async move { drop(node.snapshot().await) });
        }
        compact(&start_single_voters((&runtime, "a:1"), 2..3, &Machine::default()).await).await;
    });
}

#[test]
fn endless_loads_do_not_keep_snapshot_slots() {
    in_virtual_time(async {
        let machine = Machine::default();
        let leaders = start_single_voters((&runtime(), "a:1"), 0..4, &machine).await;
        compact(&leaders).await;
        let (receiver, mut endless) = (build(Runtime::builder()), Vec::new());
        for (group, leader) in leaders[..3].iter().enumerate() {
            endless.push(member(&receiver, group, "b:1").start(Endless).await.unwrap());
            let change = ConfigurationChange::add_learners(["b:1".parse().unwrap()]);
            leader.node().change_members(change).await.unwrap();
        }
        add_learners((&receiver, "b:1"), (&leaders[3..], 3), &machine).await;
    });
}

/// Asserts that `fast` finishes within 2 s, while `slow` is still running.
async fn assert_finishes_first<A, B>(fast: impl Future<Output = A>, slow: impl Future<Output = B>) {
    tokio::select! {
        biased;
        _ = slow => panic!("the slow operation has finished first"),
        _ = fast => {}
        () = sleep_ms(2000) => panic!("the fast operation has waited for the slow one"),
    }
}

#[test]
fn install_cancels_save_that_waits_for_slot() {
    in_virtual_time(async {
        let machine = Machine::default();
        let leaders = start_single_voters((&runtime(), "a:1"), 0..1, &machine).await;
        let receiver = build(Runtime::builder().snapshot_transfers(1));
        let learners = add_learners((&receiver, "b:1"), (&leaders, 0), &machine).await;
        let (leader, learner) = (leaders[0].node(), learners[0].node());
        // The learner misses some entries, which the leader then compacts.
        let remove = ConfigurationChange::remove_learners([learner.id().clone()]);
        leader.change_members(remove).await.unwrap();
        sleep_ms(500).await;
        leader.propose::<()>(vec![1]).await.unwrap();
        compact(&leaders).await;
        // A stuck group holds the only slot for the next few seconds.
        let stuck = start_single_voters((&receiver, "b:1"), 1..2, &machine).await;
        drop(stuck[0].node().propose::<()>(STUCK));
        sleep_ms(10).await;
        let install = async {
            sleep_ms(10).await;
            let add = ConfigurationChange::add_learners([learner.id().clone()]);
            let (saved, added) = tokio::join!(learner.snapshot(), leader.change_members(add));
            assert!(saved.unwrap_err().status().is(RaftError::ECANCELED) && added.is_ok());
            wait_until(|| learner.status().snapshot == leader.status().snapshot).await;
        };
        assert_finishes_first(install, stuck[0].node().snapshot()).await;
    });
}

#[test]
fn downloads_share_rate_limit() {
    in_virtual_time(async {
        let machine = Machine::default();
        let leaders = start_single_voters((&runtime(), "a:1"), 0..6, &machine).await;
        compact(&leaders).await;
        let receiver = build(Runtime::builder().snapshot_bytes_per_sec(SNAPSHOT_BYTES as u64));
        let start = receiver.env().clock.now();
        drop(add_learners((&receiver, "b:1"), (&leaders, 0), &machine).await);
        let elapsed = receiver.env().clock.now().since(start);
        assert!((5500..7000).contains(&elapsed.as_millis()), "{elapsed:?}");
    });
}

#[test]
fn stuck_group_gets_backpressure_at_memory_limit_of_process() {
    in_virtual_time(async {
        let runtime = build(Runtime::builder().log_memory_bytes(8 << 20));
        let services = start_single_voters((&runtime, "a:1"), 0..2, &Machine::default()).await;
        let (stuck, healthy) = (services[0].node(), services[1].node());
        drop(stuck.propose::<()>(STUCK));
        sleep_ms(10).await;
        let last = stuck.status().last_log.index;
        for _ in 0..20 {
            drop(stuck.propose::<()>(vec![0; 1 << 20]));
            sleep_ms(10).await;
        }
        let accepted = stuck.status().last_log.index.0 - last.0;
        assert!((8..=9).contains(&accepted), "accepted {accepted} MiB");
        for _ in 0..20 {
            healthy.propose::<()>(vec![0; 1 << 20]).await.unwrap();
        }
    });
}

/// The driver takes no tasks while too many callbacks wait for the state machine's worker.
#[test]
fn queued_tasks_of_stuck_group_share_memory_limit() {
    in_virtual_time(async {
        let runtime = build(Runtime::builder().log_memory_bytes(8 << 20));
        let mut services = Vec::new();
        for group in 0..2 {
            let builder = member(&runtime, group, "a:1").initial_conf("a:1");
            let builder = builder.configure(|options| options.raft.disruptor_buffer_size = 64);
            services.push(builder.start(Machine::default()).await.unwrap());
        }
        let stuck = services[0].node();
        stuck.wait_for_leader(TEST_TIMEOUT).await.unwrap();
        drop(stuck.propose::<()>(STUCK));
        let command = Bytes::from(vec![0; 1 << 20]);
        for _ in 0..200 {
            drop(stuck.apply(jraft_core::task::Task::new(command.clone()).done(drop)));
            sleep_ms(10).await;
        }
        let queued = stuck.metrics().proposals.queued;
        assert!((1..=8).contains(&queued), "{queued} MiB are queued");
    });
}

#[test]
fn stored_replies_share_budget() {
    in_virtual_time(async {
        // The budget holds 16 replies. A single group could store 128.
        let runtime = build(Runtime::builder().log_memory_bytes(4 * 16 * REPLY_BYTES));
        let mut groups = Vec::new();
        for (group, requests) in [(0, 1), (1, 40)] {
            let builder = member(&runtime, group, "a:1").initial_conf("a:1");
            let service = builder.start_raw(Machine::default()).await.unwrap();
            service.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
            let mut ids = Vec::new();
            for _ in 0..requests {
                ids.push(service.handle().new_request_id());
                service.handle().propose_once(ids[ids.len() - 1], vec![1]).await.unwrap();
            }
            groups.push((service, ids));
        }
        let has_reply = async |group: usize, request: usize| {
            let (service, ids) = &groups[group];
            service.handle().propose_once(ids[request], vec![1]).await.is_ok()
        };
        assert!(has_reply(0, 0).await && has_reply(1, 39).await);
        assert!(!has_reply(1, 0).await);
    });
}

#[test]
fn idle_group_evicts_replies_when_another_group_needs_budget() {
    in_virtual_time(async {
        // The budget holds 16 replies, and the share of each of the four groups is 4.
        let runtime = build(Runtime::builder().log_memory_bytes(4 * 16 * REPLY_BYTES));
        let groups = join_all((0..4).map(|group| {
            let builder = member(&runtime, group, "a:1").initial_conf("a:1");
            builder.start_raw(Machine::default())
        }));
        let groups: Vec<_> = groups.await.into_iter().map(Result::unwrap).collect();
        // Proposes `count` commands, and returns whether the group still has the first reply.
        let stores_replies = async |group: usize, count| {
            let handle = groups[group].handle();
            groups[group].node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
            let ids: Vec<_> = (0..count).map(|_| handle.new_request_id()).collect();
            for id in &ids {
                handle.propose_once(*id, vec![1]).await.unwrap();
            }
            sleep_ms(1500).await;
            handle.propose_once(ids[0], vec![1]).await.is_ok()
        };
        assert!(stores_replies(0, 12).await);
        assert!(!stores_replies(1, 6).await, "the budget must be exhausted");
        assert!(stores_replies(2, 10).await, "group 0 must have evicted its replies");
    });
}

/// The memory that a stored request ID takes at least.
const ID_BYTES: usize = 64;
/// The budget for the request IDs of [`runtime_with_id_budget`].
const ID_BUDGET: usize = 4096 * ID_BYTES;

fn runtime_with_id_budget() -> Runtime {
    runtime_builder().log_memory_bytes(4 * ID_BUDGET).build().unwrap()
}

async fn start_forwarding(builder: RaftGroupBuilder, conf: &str) -> RaftGroupService<RawHandle> {
    builder.initial_conf(conf).start_raw(Machine::default()).await.unwrap()
}

/// Proposes `count` empty commands, and returns the IDs of those that were applied. The IDs are
/// `lead_ms` ahead of the group time.
async fn flood(handle: &RawHandle, count: usize, lead_ms: u128) -> Vec<RequestId> {
    let mut applied = Vec::new();
    for _ in 0..count.div_ceil(100) {
        let new_id = |_| (u128::from(handle.new_request_id()) + (lead_ms << 80)).try_into();
        let ids: Vec<RequestId> = (0..100).map(new_id).map(Result::unwrap).collect();
        let results = join_all(ids.iter().map(|id| handle.propose_once(*id, ""))).await;
        for (id, result) in ids.into_iter().zip(results) {
            match result {
                Ok(_) => applied.push(id),
                Err(error) => assert!(lead_ms > 0 && error.is_rejected(), "{error}"),
            }
        }
        sleep_ms(2).await;
    }
    applied
}

/// Returns how many of the ascending `ids` the group still stores.
async fn count_stored(handle: &RawHandle, mut ids: &[RequestId]) -> usize {
    let mut stored = 0;
    while !ids.is_empty() {
        let (older, newer) = ids.split_at(ids.len() / 2);
        if handle.propose_once(newer[0], "").await.is_ok() {
            (stored, ids) = (stored + newer.len(), older);
        } else {
            ids = &newer[1..];
        }
    }
    stored
}

/// Only the runtime of `b:1` is short of memory. It has the leaders, or only learners.
#[test]
fn request_ids_of_all_groups_share_budget() {
    for conf in ["a:1/learner,b:1", "a:1,b:1/learner"] {
        in_virtual_time(async {
            let (large, small) = (runtime(), runtime_with_id_budget());
            let mut groups = Vec::new();
            for (group, count) in [100, 3000, 3000, 8000].into_iter().enumerate() {
                let a = start_forwarding(member(&large, group, "a:1"), conf).await;
                let b = start_forwarding(member(&small, group, "b:1"), conf).await;
                groups.push((a, b, count));
            }
            let mut ids = Vec::new();
            for (a, _, count) in &groups {
                ids.push(flood(a.handle(), *count, 0).await);
            }
            sleep_ms(5000).await;
            let mut stored = Vec::new();
            for ((a, b, _), ids) in groups.iter().zip(&ids) {
                stored.push(count_stored(b.handle(), ids).await);
                assert_eq!(count_stored(a.handle(), ids).await, stored[stored.len() - 1]);
            }
            // A group is charged in units of 256 IDs.
            let (total, max_ids) = (stored.iter().sum::<usize>(), ID_BUDGET / ID_BYTES);
            assert!(total <= max_ids + 4 * 256, "{stored:?}");
            assert_eq!(stored[0], 100, "a group within its share must keep all IDs");
            assert!(stored[1..].iter().all(|count| *count >= max_ids / 4 / 2), "{stored:?}");
        });
    }
}

#[test]
fn future_ids_and_their_replies_share_budget() {
    in_virtual_time(async {
        let runtime = runtime_with_id_budget();
        let flooded = start_forwarding(member(&runtime, 0, "a:1"), "a:1").await;
        let other = start_forwarding(member(&runtime, 1, "a:1"), "a:1").await;
        let handle = flooded.handle();
        let applied = flood(handle, 8000, 60_000).await.len();
        assert!(applied * ID_BYTES <= ID_BUDGET * 5 / 4, "{applied}");
        for handle in [handle, other.handle()] {
            let ids = flood(handle, 100, 0).await;
            assert_eq!(count_stored(handle, &ids).await, 100);
        }
        // The budget holds 8 replies.
        let new_id = |_| (u128::from(other.handle().new_request_id()) + (60_000 << 80)).try_into();
        let ids: Vec<RequestId> = (0..40).map(new_id).map(Result::unwrap).collect();
        let propose_all = || join_all(ids.iter().map(|id| other.handle().propose_once(*id, "x")));
        assert!(propose_all().await.iter().all(Result::is_ok));
        let replies = propose_all().await.iter().flatten().count();
        assert!(replies <= 8, "{replies}");
    });
}

#[test]
fn small_pending_commands_are_charged_with_their_overhead() {
    in_virtual_time(async {
        let runtime = runtime_with_id_budget();
        let conf = "a:1,missing:1";
        let stuck = start_forwarding(member(&runtime, 0, "a:1"), conf).await;
        let _other = start_forwarding(member(&runtime, 1, "a:1"), conf).await;
        (0..16_000).for_each(|_| drop(stuck.handle().propose("x")));
        // A pending command takes more than 200 bytes.
        let queued = stuck.node().metrics().proposals.queued as usize;
        assert!(queued * 200 <= 4 * ID_BUDGET, "{queued}");
    });
}

#[cfg(feature = "bolt")]
#[test]
fn groups_share_connections() {
    crate::support::in_real_time(async {
        let ports = [(); 2].map(|()| crate::support::ports::ReservedPort::new());
        let [leader, follower] = ports.each_ref().map(|port| port.address());
        let (runtimes, conf) = ([runtime(), runtime()], format!("{leader},{follower}"));
        let start = |group: usize, runtime, me: &str| {
            let builder = RaftGroupService::builder(format!("g{group}"), me).runtime(runtime);
            let log = jraft_core::storage::SharedLogEngine::new(
                jraft_core::memory::MemoryLogEngine::new(),
            );
            let builder = builder.log_engine(&log);
            builder.initial_conf(&conf).start(Machine::default())
        };
        let starts = (0..20).flat_map(|group| {
            [start(group, &runtimes[0], &leader), start(group, &runtimes[1], &follower)]
        });
        let services: Vec<_> = join_all(starts).await.into_iter().map(Result::unwrap).collect();
        wait_until(|| services.iter().all(|service| service.node().status().applied.0 > 0)).await;
        let metrics = runtimes[1].prometheus_text();
        let lines = metrics.lines().filter(|line| line.contains("_connections{"));
        let count: u32 =
            lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u32>().unwrap()).sum();
        assert!((1..=3).contains(&count), "{count} connections in {metrics}");
    });
}
