//! Tests that a waiter never reports a state older than its start, fails when its member cannot
//! follow the log, and frees its memory when it is dropped.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use jraft_consensus::Rejection;
use jraft_spi::LogIndex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{Counter, TestHost, faulty_cluster, in_virtual_time};
use crate::app::{App, AppHandle};
use crate::service::RaftGroupService;
use crate::support::cluster::{Cluster, Typed};
use crate::support::transport::Link;
use crate::support::{block, blocking_runtime, sleep_ms, wait_until};

type Faulty = Cluster<Typed<Counter>>;
type Service = RaftGroupService<AppHandle<Counter>>;
type Watch = Pin<Box<dyn Future<Output = Result<i64, Rejection>>>>;

const VOTERS: &str = "a:1,b:1,c:1";
/// One election timeout, `request_timeout_ms`, and one more attempt to read.
const MAX_FAILURE_DELAY_MS: u64 = 1000 + 5000 + 3000;

/// Starts the members of `conf` with the counter at 5. Returns the leader first, and learners last.
async fn start(faulty: &Faulty, conf: &str) -> Vec<Service> {
    let mut members = Vec::new();
    for address in conf.split(',').map(|member| member.trim_end_matches("/learner")) {
        let builder = faulty.builder_without_storage("g", address, conf).in_memory();
        let builder = builder.configure(|options| options.raft.log_retention_bytes = 0);
        members.push(builder.start_app(Counter::default()).await.unwrap());
    }
    members[0].handle().propose(5).await.unwrap();
    members.sort_by_key(|member| !member.node().is_leader());
    members
}

/// Polls a future that must not be ready.
fn assert_pending(future: Pin<&mut (impl Future + ?Sized)>) {
    assert!(future.poll(&mut Context::from_waker(Waker::noop())).is_pending());
}

/// Returns the output of `future`, or `None` after `millis` milliseconds.
async fn within<T>(millis: u64, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = sleep_ms(millis) => None,
    }
}

/// Returns a watch that has seen the current state, and now waits for the counter to reach 10.
async fn start_watch(member: &Service) -> Watch {
    let handle = member.handle().clone();
    let mut watch: Watch =
        Box::pin(
            async move { handle.wait_for(|counter| (counter.0 >= 10).then_some(counter.0)).await },
        );
    assert_eq!(within(500, &mut watch).await, None);
    watch
}

async fn expect_failure(watch: impl Future<Output = Result<i64, Rejection>>) -> Rejection {
    within(MAX_FAILURE_DELAY_MS, watch).await.expect("the watch must end").unwrap_err()
}

fn current_value(member: &Service) -> impl Future<Output = Result<i64, Rejection>> {
    member.handle().wait_for(|counter| Some(counter.0))
}

#[test]
fn watch_on_restarted_member_waits_for_replay() {
    in_virtual_time(async {
        let (faulty, dir) = (faulty_cluster::<Typed<Counter>>(), tempfile::tempdir().unwrap());
        let conf = "a:1,b:1/learner";
        let leader = faulty
            .builder_without_storage("g", "a:1", conf)
            .in_memory()
            .start_app(Counter::default())
            .await
            .unwrap();
        let start = || {
            faulty
                .builder_without_storage("g", "b:1", conf)
                .data_dir(dir.path())
                .start_app(Counter(0))
        };
        let member = start().await.unwrap();
        assert_eq!(member.handle().propose(5).await.unwrap(), 5);
        member.shutdown().await.unwrap();
        // A shutdown saves a snapshot, so only a later write is left to replay.
        assert_eq!(leader.handle().propose(2).await.unwrap(), 7);
        let member = start().await.unwrap();
        assert_eq!(current_value(&member).await, Ok(7));
        drop(leader);
        faulty.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn watch_on_lagging_member_sees_earlier_writes() {
    in_virtual_time(async {
        let faulty = faulty_cluster::<Typed<Counter>>();
        let members = start(&faulty, VOTERS).await;
        faulty.transport.set_link(&members[2].node().id().to_string(), Link::OnlyHeartbeats);
        members[0].handle().propose(1).await.unwrap();
        let mut watch = Box::pin(current_value(&members[2]));
        assert_eq!(within(1000, &mut watch).await, None);
        faulty.transport.heal();
        assert_eq!(watch.await, Ok(6));
        faulty.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn watch_fails_on_removed_member() {
    in_virtual_time(async {
        let faulty = faulty_cluster::<Typed<Counter>>();
        let members = start(&faulty, VOTERS).await;
        let watch = start_watch(&members[2]).await;
        members[0].node().remove_peer(members[2].node().id().clone()).await.unwrap();
        members[0].handle().propose(1).await.unwrap();
        for error in [expect_failure(watch).await, expect_failure(current_value(&members[2])).await]
        {
            assert!(matches!(error, Rejection::NotMember { .. }), "{error}");
        }
        faulty.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn watch_fails_without_leader() {
    in_virtual_time(async {
        let faulty = faulty_cluster::<Typed<Counter>>();
        let members = start(&faulty, VOTERS).await;
        let watches = [start_watch(&members[0]).await, start_watch(&members[1]).await];
        faulty.transport.set_link(&members[0].node().id().to_string(), Link::Isolated);
        faulty.transport.set_link(&members[2].node().id().to_string(), Link::Isolated);
        for watch in watches {
            let error = expect_failure(watch).await;
            assert!(matches!(error, Rejection::Timeout(_)), "{error}");
            assert!(error.to_string().contains("no leader"), "{error}");
        }
        faulty.runtime.shutdown().await.unwrap();
    });
}

/// Both members still know a leader: a learner has no election timeout, and a lagging member
/// receives heartbeats.
#[test]
fn watch_fails_on_isolated_learner_and_on_lagging_member() {
    for (position, fault) in [(3, Link::Isolated), (2, Link::OnlyHeartbeats)] {
        in_virtual_time(async {
            let faulty = faulty_cluster::<Typed<Counter>>();
            let members = start(&faulty, "a:1,b:1,c:1,d:1/learner").await;
            let watch = start_watch(&members[position]).await;
            faulty.transport.set_link(&members[position].node().id().to_string(), fault);
            members[0].handle().propose(5).await.unwrap();
            let error = expect_failure(watch).await;
            assert!(matches!(error, Rejection::Timeout(_)), "{fault:?}: {error}");
            faulty.runtime.shutdown().await.unwrap();
        });
    }
}

#[test]
fn watch_survives_idle_group_election_and_snapshot() {
    in_virtual_time(async {
        let faulty = faulty_cluster::<Typed<Counter>>();
        let mut members = start(&faulty, "a:1,b:1,c:1,d:1/learner").await;
        let mut watch = start_watch(&members[3]).await;
        assert_eq!(within(2 * MAX_FAILURE_DELAY_MS, &mut watch).await, None);
        faulty.transport.set_link(&members[0].node().id().to_string(), Link::Isolated);
        assert_eq!(within(MAX_FAILURE_DELAY_MS, &mut watch).await, None);
        members[1..3].sort_by_key(|member| !member.node().is_leader());
        faulty.transport.set_link("d:1", Link::Isolated);
        members[1].handle().propose(5).await.unwrap();
        // Compaction keeps the entries of a member that has responded recently.
        sleep_ms(2500).await;
        let snapshot = members[1].node().snapshot().await.unwrap();
        sleep_ms(300).await;
        faulty.transport.heal();
        assert_eq!(watch.await, Ok(10));
        wait_until(|| members[3].node().status().snapshot == snapshot).await;
        faulty.runtime.shutdown().await.unwrap();
    });
}

/// An app whose `apply` blocks until the test notifies it.
#[derive(Default, Serialize, Deserialize)]
struct Blocking {
    #[serde(skip)]
    resume: Arc<Notify>,
}

impl App for Blocking {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {
        block(self.resume.notified());
    }
}

async fn start_blocking() -> (TestHost, RaftGroupService<AppHandle<Blocking>>, Arc<Notify>) {
    let host = TestHost { runtime: blocking_runtime() };
    let resume = Arc::<Notify>::default();
    let service = host.builder("a:1", "a:1").start_app(Blocking { resume: Arc::clone(&resume) });
    let service = service.await.unwrap();
    service.node().wait_for_leader(Duration::from_secs(5)).await.unwrap();
    sleep_ms(100).await;
    (host, service, resume)
}

#[test]
fn dropped_waiters_free_their_memory() {
    in_virtual_time(async {
        let (host, service, resume) = start_blocking().await;
        let handle = service.handle();
        let memory = Arc::new(());
        let holding_memory = || {
            let memory = Arc::clone(&memory);
            move |_: &Blocking| (Arc::strong_count(&memory) == 0).then_some(())
        };
        let mut watch = Box::pin(handle.wait_for(holding_memory()));
        assert_eq!(within(100, &mut watch).await, None);
        let mut read = Box::pin(handle.read_after(LogIndex(1000), holding_memory()));
        assert_eq!(within(100, &mut read).await, None);
        drop((watch, read));
        assert_eq!(Arc::strong_count(&memory), 1);

        // The memory is also freed while the state machine is blocked.
        drop(handle.propose(()));
        sleep_ms(100).await;
        assert_pending(Box::pin(handle.read_after(LogIndex(1000), holding_memory())).as_mut());
        assert_pending(Box::pin(handle.read_local(holding_memory())).as_mut());
        assert_eq!(Arc::strong_count(&memory), 1);
        resume.notify_one();
        host.runtime.shutdown().await.unwrap();
    });
}

/// Writes for ten seconds while `count` watches wait, each check of which takes `check_ms`. Returns
/// the time spent in those checks, and the time until all have seen a final write.
async fn write_while_watched(count: usize, check_ms: u64) -> (u64, Duration) {
    let host = TestHost { runtime: blocking_runtime() };
    let service = host.builder("a:1", "a:1").start_app(Counter(0)).await.unwrap();
    let handle = service.handle();
    let busy_ms = Arc::new(AtomicU64::new(0));
    let start_watch = |_| {
        let busy_ms = Arc::clone(&busy_ms);
        handle.wait_for(move |counter| {
            // The first check is a read, which sees the counter at 0 and is not paced.
            if counter.0 != 0 {
                block(sleep_ms(check_ms));
                busy_ms.fetch_add(check_ms, Ordering::Relaxed);
            }
            (counter.0 < 0).then_some(())
        })
    };
    let mut watches = Box::pin(try_join_all((0..count).map(start_watch)));
    assert!(within(5000, &mut watches).await.is_none());

    let write = async {
        loop {
            handle.propose(1).await.unwrap();
            sleep_ms(1).await;
        }
    };
    tokio::select! {
        biased;
        _ = &mut watches => panic!("no watch may end yet"),
        _ = within(10_000, write) => {}
    }
    let busy_ms = busy_ms.load(Ordering::Relaxed);

    handle.propose(i64::MIN).await.unwrap();
    let clock = &service.node().inner().env.clock;
    let written_at = clock.now();
    watches.await.unwrap();
    let delay = clock.now().since(written_at);
    host.runtime.shutdown().await.unwrap();
    (busy_ms, delay)
}

#[test]
fn watches_take_a_twentieth_of_the_time() {
    for (count, check_ms) in [(30, 1), (1, 30)] {
        let (busy_ms, delay) = in_virtual_time(write_while_watched(count, check_ms));
        assert!((400..=550).contains(&busy_ms), "{count} watches took {busy_ms} ms");
        assert!(delay < Duration::from_secs(1), "{count} watches ended after {delay:?}");
    }
}

#[test]
fn panic_of_one_watch_continues_in_its_caller_alone() {
    in_virtual_time(async {
        let faulty = faulty_cluster::<Typed<Counter>>();
        let member = start(&faulty, "a:1").await.remove(0);
        let panicking = member.handle().wait_for(|counter| {
            assert_eq!(counter.0, 5, "a bug in the closure");
            None::<()>
        });
        let mut panicking = Box::pin(AssertUnwindSafe(panicking).catch_unwind());
        assert!(within(500, &mut panicking).await.is_none());
        let other = start_watch(&member).await;
        member.handle().propose(5).await.unwrap();
        assert!(panicking.await.is_err());
        assert_eq!(other.await, Ok(10));
        faulty.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn waiters_fail_while_state_machine_is_blocked() {
    in_virtual_time(async {
        let (host, service, resume) = start_blocking().await;
        let handle = service.handle();
        let mut watch = Box::pin(handle.wait_for(|_| None));
        assert_eq!(within(100, &mut watch).await, None);
        drop(handle.propose(()));
        let errors = [
            expect_failure(watch).await,
            expect_failure(handle.read_local(|_| 0)).await,
            expect_failure(handle.read_after(LogIndex(1000), |_| 0)).await,
            expect_failure(handle.read(|_| 0)).await,
        ];
        for error in errors {
            assert!(matches!(error, Rejection::Timeout(_)), "{error}");
        }
        assert_eq!(service.node().inner().fsm.waiters.len(), 0, "failed reads must be freed");
        resume.notify_one();
        host.runtime.shutdown().await.unwrap();
    });
}

#[test]
fn shutdown_fails_all_waiters() {
    in_virtual_time(async {
        let faulty = faulty_cluster::<Typed<Counter>>();
        let member = start(&faulty, "a:1").await.remove(0);
        let handle = member.handle().clone();
        let watch = start_watch(&member).await;
        let mut read = Box::pin(handle.read_after(LogIndex(1000), |counter| counter.0));
        assert_pending(read.as_mut());
        let mut status_watch = handle.node().watch();
        member.shutdown().await.unwrap();
        for result in [within(1, watch).await, within(1, read).await] {
            assert!(matches!(result, Some(Err(Rejection::ShuttingDown(_)))), "{result:?}");
        }
        let result = within(1, status_watch.until(|status| status.applied.0 >= 1000)).await;
        assert!(matches!(result, Some(Err(Rejection::ShuttingDown(_)))), "{result:?}");
        let result = within(1, status_watch.changed()).await;
        assert!(matches!(result, Some(Err(Rejection::ShuttingDown(_)))), "{result:?}");
    });
}

/// An application can drop the executor of its own `Env` without shutting its nodes down.
#[test]
fn dropped_event_loop_fails_all_waiters() {
    let (member, mut status_watch, watch) = in_virtual_time(async {
        let member = start(&faulty_cluster::<Typed<Counter>>(), "a:1").await.remove(0);
        let (status_watch, watch) = (member.node().watch(), start_watch(&member).await);
        (member, status_watch, watch)
    });
    in_virtual_time(async {
        expect_failure(watch).await;
        within(1, status_watch.until(|_| false)).await.unwrap().unwrap_err();
        let reason = member.handle().while_leading(|_| async { panic!("the node has stopped") });
        let reason = within(1, reason).await.unwrap();
        assert!(reason.message().contains("event loop has stopped"), "{reason}");
    });
}

#[test]
fn long_reads_leave_half_of_the_time_to_commands() {
    const READ_MS: u64 = 20;
    let (reads, writes) = in_virtual_time(async {
        let host = TestHost { runtime: blocking_runtime() };
        let service = host.builder("a:1", "a:1").start_app(Counter(0)).await.unwrap();
        let handle = service.handle();
        handle.propose(0).await.unwrap();
        let (reads, writes) = (AtomicU64::new(0), AtomicU64::new(0));
        let scan = |_: &Counter| block(sleep_ms(READ_MS));
        // A read that waits for its index runs on the FSM worker, which may block in this test.
        let first_scan = handle.read_after(handle.node().applied().next(), scan);
        let (first_scan, write) = tokio::join!(biased; first_scan, handle.propose(0));
        assert!(first_scan.is_ok() && write.is_ok());

        let read = async |_| loop {
            handle.read_local(scan).await.unwrap();
            reads.fetch_add(1, Ordering::Relaxed);
        };
        let write = async {
            loop {
                handle.propose(1).await.unwrap();
                writes.fetch_add(1, Ordering::Relaxed);
                sleep_ms(1).await;
            }
        };
        let readers = futures_util::future::join_all((0..4).map(read));
        within(2000, futures_util::future::join(readers, write)).await;
        host.runtime.shutdown().await.unwrap();
        (reads.into_inner(), writes.into_inner())
    });
    assert!((40..=55).contains(&reads) && writes > 8 * reads, "{reads} reads, {writes} writes");
}
