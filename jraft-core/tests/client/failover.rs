//! Routing, retries and timeouts.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use jraft_core::client::Client;
use jraft_core::env::{BoxFuture, Clock, MonoTime};
use jraft_core::internal::ClientExt;
use jraft_core::{Error, RaftError, Rejection, Status};
use tokio::time::Instant;

use super::fixture::{ClientTransport, Command, Counter, Fault, Group, Query, add, total};
use crate::support::cluster::Members;
use crate::support::{in_virtual_time, runtime, runtime_builder, sleep_ms, wait_until};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn finds_leader_and_follows_leader_changes() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let client = group.client(&format!("down:1,{}", group.follower()));
        for round in 0..3 {
            add(&client, 1).await.unwrap();
            sleep_ms(200).await;
            group.transport.take_requests();
            assert_eq!(add(&client, 1).await.unwrap(), 2 * round + 2);
            assert_eq!(group.transport.take_targets(), [group.leader_address()]);
            let leader = group.node(&group.leader_address());
            leader.transfer_leadership(None, SECOND).await.unwrap();
        }
    });
}

#[test]
fn client_without_discovery_contacts_only_its_addresses() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let follower = group.follower();
        let client = group.connect(&follower).discovery(false).group("g").unwrap();
        assert_eq!(add(&client, 1).await.unwrap(), 1);
        group.stop(&follower).await;
        add(&client, 1).await.unwrap_err();
        assert!(group.transport.take_requests().iter().all(|sent| sent.to == follower));
    });
}

#[test]
fn unreachable_leader_delays_no_call() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let leader = group.leader_address();
        group.transport.set_faults(move |sent| {
            if sent.to == leader { Fault::LoseRequest } else { Fault::None }
        });
        let client = group.client(&group.follower());
        for expected in 1..=50 {
            let started = Instant::now();
            assert_eq!(add(&client, 1).await.unwrap(), expected);
            assert_eq!(total(&client).await, expected);
            assert!(started.elapsed() < SECOND / 10, "{:?}", started.elapsed());
            sleep_ms(100).await;
        }
        assert!(
            group.transport.take_requests().iter().any(|sent| sent.to == group.leader_address())
        );
    });
}

#[test]
fn lost_response_is_retried_on_another_member_and_applied_once() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let client = group.client(&group.leader_address());
        group.transport.fail_next_call(Fault::LoseResponse, Fault::None);
        let (first, second) = tokio::join!(add(&client, 5), async {
            sleep_ms(500).await;
            add(&client, 100).await
        });
        assert_eq!((first.unwrap(), second.unwrap(), group.total().await), (5, 105, 105));
        let targets = group.transport.take_targets();
        assert!(targets.len() == 3 && targets[0] != targets[2], "{targets:?}");
    });
}

/// Adds 5 to a total of 0, and loses the response. The client reaches no member until `meanwhile`
/// has returned the address at which to retry. Returns the reply.
async fn retry_after(group: &mut Group, meanwhile: impl AsyncFnOnce(&mut Group) -> String) -> i64 {
    let client = group.connect(&group.leader_address()).timeout(100 * SECOND).group("g").unwrap();
    group.transport.fail_next_call(Fault::LoseResponse, Fault::Refuse);
    let (reply, ()) = tokio::join!(add(&client, 5), async {
        sleep_ms(100).await;
        assert_eq!(group.total().await, 5);
        let address = meanwhile(group).await;
        group.transport.allow_only(&address);
    });
    reply.unwrap()
}

#[test]
fn retry_returns_original_reply_after_snapshot_install_and_restart() {
    for restarts in [false, true] {
        in_virtual_time(async {
            let mut group = Group::start_three().await;
            let follower = group.follower();
            group.stop(&follower).await;
            let reply = retry_after(&mut group, async |group| {
                let leader = group.handle(&group.leader_address()).clone();
                // The log is compacted up to the previous snapshot.
                for _ in 0..2 {
                    leader.propose(Command::Add(50)).await.unwrap();
                    leader.node().snapshot().await.unwrap();
                }
                let snapshot = leader.node().status().snapshot;
                group.start_with_conf(&follower, "").await;
                wait_until(|| group.node(&follower).status().snapshot == snapshot).await;
                if restarts {
                    group.stop(&follower).await;
                    group.start_with_conf(&follower, "").await;
                }
                follower.clone()
            });
            assert_eq!(reply.await, 5);
            assert_eq!(group.total().await, 105);
        });
    }
}

#[test]
#[ignore = "applies 270,000 commands"]
fn retry_is_exact_after_dedup_table_has_overflowed() {
    in_virtual_time(async {
        let mut group = Group::with_members("a:1").await;
        let reply = retry_after(&mut group, async |group| {
            let member = group.handle("a:1");
            let first_id = member.new_request_id();
            for _ in 0..27 {
                // A member generates at most 65,536 distinct IDs per millisecond.
                sleep_ms(1).await;
                let propose = |_| member.propose_once(member.new_request_id(), Command::Add(1));
                for proposal in Vec::from_iter((0..10_000).map(propose)) {
                    proposal.await.unwrap();
                }
            }
            let error = member.propose_once(first_id, Command::Add(1)).await.unwrap_err();
            assert!(Status::from(error).is(RaftError::ESTALE), "the table must have overflowed");
            "a:1".to_owned()
        });
        assert_eq!(reply.await, 5);
        assert_eq!(group.total().await, 270_005);
    });
}

#[test]
fn call_is_never_rejected_after_attempt_with_unknown_outcome() {
    let fail = |code| Fault::Fail(Status::new(code, "injected"));
    let rejections = [RaftError::EBUSY, RaftError::EACCES, RaftError::EINVAL, RaftError::ENOENT];
    for rejection in rejections.map(fail).into_iter().chain([Fault::Refuse]) {
        in_virtual_time(async {
            let group = Group::with_members("a:1").await;
            let client = group.client("a:1");
            group.transport.fail_next_call(rejection.clone(), rejection.clone());
            assert!(add(&client, 1).await.unwrap_err().is_rejected());
            group.transport.fail_next_call(Fault::LoseResponse, rejection);
            let error = add(&client, 5).await.unwrap_err();
            assert!(matches!(error, Error::Unknown(_)), "{error}");
            assert_eq!(group.total().await, 5);
        });
    }
}

/// Replaces the members one by one. The removed members keep running if `stops` is `false`.
async fn replace_all_members(group: &mut Group, stops: bool) {
    for (old, new) in [("a:1", "d:1"), ("b:1", "e:1"), ("c:1", "f:1")] {
        group.start_with_conf(new, "").await;
        let leader = group.node(&group.leader_address()).clone();
        leader.add_peer(new.parse().unwrap()).await.unwrap();
        leader.remove_peer(old.parse().unwrap()).await.unwrap();
        if stops {
            group.stop(old).await;
        }
        sleep_ms(1500).await;
    }
}

#[test]
fn busy_client_survives_replacement_of_all_members() {
    for stops in [false, true] {
        in_virtual_time(async {
            let mut group = Group::start_three().await;
            let (client, is_done) = (group.client("a:1"), Cell::new(false));
            let worker = async |_| {
                let mut totals = Vec::new();
                while !is_done.get() {
                    totals.push(add(&client, 1).await.unwrap());
                    sleep_ms(20).await;
                }
                totals
            };
            let (totals, ()) = tokio::join!(join_all((0..4).map(worker)), async {
                sleep_ms(100).await;
                replace_all_members(&mut group, stops).await;
                is_done.set(true);
            });
            let mut totals = totals.concat();
            totals.sort_unstable();
            assert_eq!(totals, Vec::from_iter(1..=total(&client).await));
        });
    }
}

#[test]
fn idle_client_survives_replacement_of_all_members() {
    for stops in [false, true] {
        in_virtual_time(async {
            let mut group = Group::start_three().await;
            let client = group.client("a:1");
            add(&client, 1).await.unwrap();
            // Otherwise the client would learn the first new member from its initial requests.
            sleep_ms(500).await;
            replace_all_members(&mut group, stops).await;
            assert_eq!(add(&client, 1).await.unwrap(), 2);
        });
    }
}

#[test]
fn new_client_finds_group_through_removed_member() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let (leader, removed) = (group.leader_address(), group.follower());
        group.node(&leader).remove_peer(removed.parse().unwrap()).await.unwrap();
        sleep_ms(5000).await;
        assert_eq!(group.node(&removed).leader(), None);
        assert_eq!(add(&group.client(&removed), 1).await.unwrap(), 1);
    });
}

/// A clock whose wall-clock time is converted by a function.
struct WrongClock(Arc<dyn Clock>, fn(SystemTime) -> SystemTime);

impl Clock for WrongClock {
    fn now(&self) -> MonoTime {
        self.0.now()
    }

    fn wall(&self) -> SystemTime {
        self.1(self.0.wall())
    }

    fn sleep_until(&self, at: MonoTime) -> BoxFuture<'static, ()> {
        self.0.sleep_until(at)
    }
}

#[test]
fn client_does_not_depend_on_its_wall_clock() {
    let skews: [fn(SystemTime) -> SystemTime; 2] =
        [|time| time + 3600 * SECOND, |time| time - 3600 * SECOND];
    for skew in skews {
        in_virtual_time(async {
            let group = Group::start_three().await;
            let mut env = runtime().env();
            env.clock = Arc::new(WrongClock(env.clock, skew));
            let runtime = runtime_builder().env(env).build().unwrap();
            let client =
                Client::with_rpc_client(&runtime, Arc::clone(&group.transport) as _, "a:1");
            let client = client.unwrap().group::<Counter>("g").unwrap();
            group.transport.fail_next_call(Fault::LoseResponse, Fault::None);
            assert_eq!(add(&client, 1).await.unwrap(), 1);
            let id = client.new_request_id().await.unwrap();
            let group_time = group.handle("a:1").new_request_id().created_at();
            assert!(id.created_at().0.abs_diff(group_time.0) < 1000);
            for _ in 0..2 {
                assert_eq!(client.propose_once(id, Command::Add(1)).await.unwrap().0, 2);
            }
            let error = client.propose_once(id, Command::Add(7)).await.unwrap_err();
            assert!(matches!(error, Error::Rejected(Rejection::RequestIdReused { .. })), "{error}");
        });
    }
}

#[test]
fn calls_end_at_their_timeout() {
    let busy = Fault::Fail(Status::new(RaftError::EBUSY, "injected"));
    for fault in [Fault::LoseRequest, Fault::Refuse, busy] {
        in_virtual_time(async {
            let group = Group::with_members("a:1").await;
            let client = group.connect("a:1").timeout(2 * SECOND).group::<Counter>("g").unwrap();
            group.transport.fail_next_call(fault.clone(), fault);
            // More calls than fit into the client's queue, made at different times.
            let call = async |number: u64| {
                sleep_ms(number / 1000 * 100).await;
                let started = Instant::now();
                if number.is_multiple_of(2) {
                    add(&client, 1).await.unwrap_err();
                } else {
                    let error = client.query(Query::Text(0)).await.unwrap_err();
                    assert!(matches!(error, Rejection::Timeout(_)), "{error}");
                }
                started.elapsed()
            };
            for elapsed in join_all((0..6000).map(call)).await {
                assert!(elapsed.abs_diff(2 * SECOND) <= SECOND / 100, "{elapsed:?}");
            }
        });
    }
}

#[test]
fn call_succeeds_if_every_response_takes_longer_than_first_attempt() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        group.transport.set_faults(|_| Fault::DelayResponseMs(2000));
        assert_eq!(add(&group.client("a:1"), 5).await.unwrap(), 5);
        assert_eq!(group.total().await, 5);
    });
}

#[test]
fn client_backs_off_if_probes_are_rejected() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        group.transport.set_faults(|_| Fault::Fail(Status::new(RaftError::EINVAL, "injected")));
        let error = add(&group.client("a:1"), 1).await.unwrap_err();
        assert!(error.is_rejected() && error.to_string().contains("injected"), "{error}");
        assert!(group.transport.take_requests().len() < 500);
    });
}

#[test]
fn dropping_all_handles_ends_client_task() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        let client = group.client("a:1");
        let clone = client.clone();
        drop(client);
        assert_eq!(add(&clone, 1).await.unwrap(), 1);
        group.transport.set_faults(|_| Fault::LoseRequest);
        tokio::time::timeout(SECOND, add(&clone, 1)).await.unwrap_err();
        assert_eq!(Arc::strong_count(&group.transport), 2);
        drop(clone);
        sleep_ms(1).await;
        assert_eq!(Arc::strong_count(&group.transport), 1);
    });
}

#[test]
fn client_calls_member_in_own_runtime_without_rpc_until_it_stops() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let (leader, follower) = (group.leader_address(), group.follower());
        group.stop(&follower).await;
        let runtime = group.runtime_of(&follower);
        group.hosts[follower.index()].runtime = Some(runtime.clone());
        group.start(&follower).await;
        group.wait_until_ready().await;
        let client = Client::new(&runtime, &leader).unwrap();
        let client = client.group::<Counter>("g").unwrap();
        // The client learns the members from the leader, and then moves to the local one.
        add(&client, 1).await.unwrap();
        sleep_ms(500).await;
        let applied_for_callers =
            |group: &Group| group.node(&follower).metrics().proposals.committed;
        for total in 2..=10 {
            assert_eq!(add(&client, 1).await.unwrap(), total);
        }
        assert_eq!(applied_for_callers(&group), 9);
        let metrics = runtime.prometheus_text();
        let clients = metrics.lines().filter(|line| line.contains("kind=\"client\""));
        assert!(clients.clone().count() > 0 && clients.clone().all(|line| line.ends_with(" 0")));
        group.stop(&follower).await;
        assert_eq!(add(&client, 1).await.unwrap(), 11);
    });
}
