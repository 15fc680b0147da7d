//! Tests of the optional methods of `App`, and of the `AppHandle` methods `read_after`, `wait_for`
//! and `while_leading`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jraft_consensus::{Rejection, Role};
use jraft_spi::{LogIndex, Term};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Counter, TestHost, in_virtual_time};
use crate::admin::CliService;
use crate::app::{App, AppHandle};
use crate::service::{RaftGroupBuilder, RaftGroupService};
use crate::state_machine::{ApplyContext, GroupTime};

/// An application that grants locks, which expire after a given time.
#[derive(Default, Serialize, Deserialize)]
struct Locks {
    now: GroupTime,
    /// The fencing token that a lock gets if it is acquired now. It equals the index of the entry
    /// that is being applied.
    token: u64,
    /// The expiry time and the token of each held lock, by name.
    held: BTreeMap<String, (GroupTime, u64)>,
    /// The number of calls of `App::fork`, which copies the state for a snapshot. This field is
    /// local to the process, and is not replicated.
    #[serde(skip)]
    fork_count: Arc<AtomicU64>,
}

/// Acquires the lock with this name for this many milliseconds.
#[derive(Serialize, Deserialize)]
struct Acquire(String, u64);

impl App for Locks {
    type Command = Acquire;
    type Reply = Option<u64>;

    fn apply(&mut self, Acquire(name, ms): Acquire) -> Option<u64> {
        if self.held.contains_key(&name) {
            return None;
        }
        self.held.insert(name, (self.now + Duration::from_millis(ms), self.token));
        Some(self.token)
    }

    /// Runs before each `apply`, and also when the time from `wake_at` is reached.
    fn on_time(&mut self, context: &ApplyContext) {
        (self.now, self.token) = (context.time, context.id.index.0);
        self.held.retain(|_, (expiry, _)| *expiry > context.time);
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.held.values().map(|(expiry, _)| *expiry).min()
    }

    fn on_restored(&mut self, old: Self) {
        self.fork_count = old.fork_count;
    }

    fn fork(&self) -> Option<Self> {
        self.fork_count.fetch_add(1, Ordering::Relaxed);
        let held = self.held.clone();
        Some(Self { now: self.now, token: self.token, held, fork_count: Arc::default() })
    }
}

pub(super) async fn start_three<A: App + Default>(
    host: &TestHost,
) -> Vec<RaftGroupService<AppHandle<A>>> {
    let mut members = Vec::new();
    for address in ["a:1", "b:1", "c:1"] {
        // The arguments are the node's own address and the initial configuration.
        let builder = host.builder(address, "a:1,b:1,c:1");
        members.push(builder.start_app(A::default()).await.unwrap());
    }
    members
}

/// Disables log retention, so a new member receives a snapshot instead of old entries.
fn without_log_retention(builder: RaftGroupBuilder) -> RaftGroupBuilder {
    builder.configure(|options| options.raft.log_retention_bytes = 0)
}

/// The time allowed for compaction to finish after a snapshot.
const COMPACTION_DELAY: Duration = Duration::from_millis(300);

/// An older version that lacks a field of `SumV2`.
#[derive(Default, Serialize, Deserialize)]
struct SumV1 {
    sum: i64,
}

impl App for SumV1 {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.sum += amount;
        self.sum
    }
}

#[derive(Default, Serialize, Deserialize)]
struct SumV2 {
    sum: i64,
    negative_count: u32,
}

impl App for SumV2 {
    type Command = i64;
    type Reply = i64;
    const VERSION: u32 = 2;

    fn apply(&mut self, amount: i64) -> i64 {
        self.sum += amount;
        self.negative_count += u32::from(amount < 0);
        self.sum
    }

    fn required_version(amount: &i64) -> u32 {
        if *amount < 0 { 2 } else { 1 }
    }
}

#[test]
fn older_version_halts_on_newer_snapshot() {
    in_virtual_time(async {
        let host = TestHost::new();
        let builder = without_log_retention(host.builder("a:1", "a:1"));
        let newer = builder.start_app(SumV2::default()).await.unwrap();
        assert_eq!(newer.handle().propose(-5).await.unwrap(), -5);
        newer.node().snapshot().await.unwrap();
        host.runtime.env().sleep(COMPACTION_DELAY).await;
        newer.handle().propose(1).await.unwrap();
        // With an empty initial configuration, the node waits to be added to a group.
        let older = host.builder("b:1", "").start_app(SumV1::default()).await.unwrap();
        newer.node().add_peer("b:1".parse().unwrap()).await.unwrap_err();
        let status = older.node().watch().until(|status| status.halted.is_some()).await.unwrap();
        let error = status.halted.unwrap().reason.to_string();
        assert!(error.contains("the group runs version 2 of the application"), "{error}");
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn lock_expires_without_further_commands() {
    in_virtual_time(async {
        let host = TestHost::new();
        let members = start_three::<Locks>(&host).await;
        let lock = || Acquire("lock".to_owned(), 1000);
        let clock = host.runtime.env().clock;
        let started = clock.now();
        let token = members[0].handle().propose(lock()).await.unwrap().unwrap();
        assert_eq!(members[1].handle().propose(lock()).await.unwrap(), None);
        for member in &members {
            member.handle().wait_for(|locks| locks.held.is_empty().then_some(())).await.unwrap();
            let elapsed = clock.now().since(started);
            assert!(elapsed >= Duration::from_millis(900), "{elapsed:?}");
        }
        let next = members[2].handle().propose(lock()).await.unwrap().unwrap();
        assert!(next > token);
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn snapshot_uses_fork_and_restore_keeps_local_fields() {
    in_virtual_time(async {
        let host = TestHost::new();
        let builder = without_log_retention(host.builder("a:1", "a:1"));
        let leader = builder.start_app(Locks::default()).await.unwrap();
        let lock = Acquire("lock".to_owned(), 600_000);
        let (_, index) = leader.handle().propose(lock).with_index().await.unwrap();
        leader.node().snapshot().await.unwrap();
        host.runtime.env().sleep(COMPACTION_DELAY).await;
        leader.handle().propose(Acquire("other".to_owned(), 600_000)).await.unwrap();
        let fork_count = leader.handle().read(|locks| Arc::clone(&locks.fork_count)).await.unwrap();
        assert_eq!(fork_count.load(Ordering::Relaxed), 1);
        // The snapshot replaces the new member's state.
        let joiner_fork_count = Arc::new(AtomicU64::new(0));
        // The initial token is an arbitrary wrong value, which loading the snapshot must overwrite.
        let state =
            Locks { fork_count: Arc::clone(&joiner_fork_count), token: 99, ..Locks::default() };
        let joiner = host.builder("b:1", "").start_app(state).await.unwrap();
        let watch =
            joiner.handle().wait_for(|locks| locks.held.get("lock").map(|(_, token)| *token));
        leader.node().add_peer("b:1".parse().unwrap()).await.unwrap();
        assert_eq!(watch.await.unwrap(), index.0);
        let restored_fork_count =
            joiner.handle().read_after(index, |locks| Arc::clone(&locks.fork_count)).await.unwrap();
        assert!(Arc::ptr_eq(&restored_fork_count, &joiner_fork_count));
        assert_eq!(joiner.node().status().snapshot.index, leader.node().status().snapshot.index);
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn read_after_sees_own_writes_on_any_member() {
    in_virtual_time(async {
        let host = TestHost::new();
        let members = start_three::<Counter>(&host).await;
        for number in 1..30 {
            let (sum, index) = members[number % 3].handle().propose(1).with_index().await.unwrap();
            let reader = members[(number + 1) % 3].handle();
            assert!(reader.read_after(index, |counter| counter.0).await.unwrap() >= sum);
        }
        host.runtime.shutdown().await.unwrap();
        let read = members[0].handle().read_after(LogIndex(10_000), |counter| counter.0);
        assert!(matches!(read.await, Err(Rejection::ShuttingDown(_))));
    });
}

#[test]
fn wait_for_sees_own_writes_on_any_member() {
    in_virtual_time(async {
        let host = TestHost::new();
        let members = start_three::<Counter>(&host).await;
        for number in 1..30 {
            let member = members[number % 3].handle();
            let sum = member.propose(1).await.unwrap();
            assert!(member.wait_for(|counter| Some(counter.0)).await.unwrap() >= sum);
        }
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn while_leading_runs_only_on_leader() {
    in_virtual_time(async {
        let host = TestHost::new();
        let members = start_three::<Counter>(&host).await;
        let runs = Arc::new(Mutex::new(Vec::<(String, Term)>::new()));
        let running = Arc::new(AtomicU64::new(0));
        for member in &members {
            let (handle, runs) = (member.handle().clone(), Arc::clone(&runs));
            let running = Arc::clone(&running);
            host.runtime.env().spawn_on_loop("effects", async move {
                let run = |term| {
                    runs.lock().push((handle.node().id().to_string(), term));
                    let running = RunningGuard::new(&running);
                    async move {
                        std::future::pending::<()>().await;
                        drop(running);
                    }
                };
                handle.while_leading(run).await;
            });
        }
        for finished_runs in 0..3 {
            // Wait until `run` has been called on the current leader. That may already have
            // happened during the previous iteration's transfer.
            while runs.lock().len() <= finished_runs {
                host.runtime.env().sleep(Duration::from_millis(5)).await;
            }
            assert_eq!(running.load(Ordering::Relaxed), 1);
            let leader = members.iter().find(|member| member.node().is_leader()).unwrap();
            assert_eq!(runs.lock().last().unwrap().0, leader.node().id().to_string());
            leader.node().transfer_leadership(None, Duration::from_secs(5)).await.unwrap();
            leader.node().watch().until(|status| status.role == Role::Follower).await.unwrap();
        }
        host.runtime.shutdown().await.unwrap();
    });
}

/// Counts the running futures: increments a counter when created, and decrements it when dropped.
struct RunningGuard(Arc<AtomicU64>);

impl RunningGuard {
    fn new(count: &Arc<AtomicU64>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[expect(clippy::disallowed_types, reason = "tests an application that uses a HashMap")]
type HashMap = std::collections::HashMap<u64, u64>;

/// An application whose equal states have different encodings, because each `HashMap` has its own
/// iteration order.
#[derive(Default, Serialize, Deserialize)]
struct Unordered(HashMap);

impl App for Unordered {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, key: u64) {
        self.0.insert(key, key);
    }
}

#[test]
fn order_of_hash_map_does_not_count() {
    in_virtual_time(async {
        let host = TestHost::new();
        let members = start_three::<Unordered>(&host).await;
        for key in 0..20 {
            members[0].handle().propose(key).await.unwrap();
        }
        // The log must record the protocol version first.
        host.runtime.env().sleep(Duration::from_secs(1)).await;
        let cli = CliService::new(&host.runtime);
        let conf = "a:1,b:1,c:1".parse().unwrap();
        let check = cli.check_hash(&"g".parse().unwrap(), &conf).await.unwrap();
        assert!(check.is_consistent(), "{check}");
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn errors_mention_dropped_service() {
    in_virtual_time(async {
        let host = TestHost::new();
        let service = host.builder("a:1", "a:1").start_app(Counter(0)).await.unwrap();
        let handle = service.handle().clone();
        drop(service);
        handle.node().shutdown().await.unwrap();
        let propose_error = handle.propose(1).await.unwrap_err().to_string();
        let read_error = handle.read(|counter| counter.0).await.unwrap_err().to_string();
        for error in [propose_error, read_error] {
            assert!(error.contains("was its `RaftGroupService` dropped?"), "{error}");
        }
        host.runtime.shutdown().await.unwrap();
    });
}
