//! The client together with a second fault.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use jraft_core::RaftGroupService;
use jraft_core::client::GroupClient;
use jraft_core::env::{BoxFuture, Clock, MonoTime};
use jraft_spi::rpc::{RaftClientService, UserMessage};
use jraft_storage::sim_disk::SimDisk;
use jraft_test_support::files::member_dir;
use tokio::time::Instant;

use super::fixture::{ClientTransport, Command, Counter, Fault, Group, add, is_probe, total};
use crate::support::{in_virtual_time, runtime, sleep_ms};

/// Makes calls at a fixed rate, and returns how many of those that start after an outage fail.
async fn failures_after_outage() -> usize {
    let (timeout_ms, gap_ms, rtt_ms, outage_ms) = (1000, 2, 5, 1500);
    let group = Group::with_members("a:1").await;
    let client = group.connect("a:1").timeout(Duration::from_millis(timeout_ms));
    let client = client.group::<Counter>("g").unwrap();
    let start = Instant::now();
    let end = 1000 + outage_ms;
    group.transport.set_faults(move |_| match start.elapsed().as_millis() as u64 {
        ms if (1000..end).contains(&ms) => Fault::Refuse,
        _ => Fault::DelayResponseMs(rtt_ms),
    });
    let call = async |number: u64| {
        sleep_ms(number * gap_ms).await;
        group.transport.take_requests();
        (number * gap_ms, add(&client, 1).await.is_ok())
    };
    let results = join_all((0..(end + 6 * timeout_ms) / gap_ms).map(call)).await;
    results.iter().filter(|(made_at, is_ok)| *made_at > end && !is_ok).count()
}

#[test]
#[ignore = "takes several seconds"]
fn steady_client_recovers_after_outage_longer_than_timeout() {
    assert_eq!(in_virtual_time(failures_after_outage()), 0);
}

#[test]
fn call_without_quorum_names_the_reason() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let client = group.client("a:1,b:1,c:1");
        add(&client, 1).await.unwrap();
        for _ in 0..2 {
            group.stop(&group.follower()).await;
        }
        sleep_ms(3000).await;
        let error = add(&client, 1).await.unwrap_err();
        assert!(error.is_rejected() && error.to_string().contains("leader"), "{error}");
    });
}

#[test]
fn call_to_halted_group_names_the_reason() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let client = group.client("a:1,b:1,c:1");
        client.propose(Command::PanicInApply).await.unwrap_err();
        // The group has no leader in the last round. A new client then gets no session.
        for member in group.addresses() {
            for client in [&client, &group.client("a:1,b:1,c:1")] {
                let error = add(client, 1).await.unwrap_err();
                assert!(error.is_rejected() && error.to_string().contains("has halted"), "{error}");
            }
            group.stop(&member).await;
        }
    });
}

#[test]
fn command_moves_to_new_session_only_if_no_attempt_can_have_applied_it() {
    in_virtual_time(async {
        let mut group = Group::with_members("").await;
        let host = group.runtime_builder().log_memory_bytes(1 << 20).build().unwrap();
        group.try_start("a:1", group.builder_with_conf("a:1", "a:1").runtime(&host)).await.unwrap();
        let idle = RaftGroupService::builder("idle", "a:2").runtime(&host).initial_conf("a:2");
        let _idle = idle.in_memory().start_app(Counter::default()).await.unwrap();
        let evict_sessions = async || {
            for _ in 0..100 {
                sleep_ms(4).await;
                let other = group.client("a:1");
                join_all((0..256).map(|_| add(&other, 0))).await;
            }
        };

        let client = group.client("a:1");
        add(&client, 1).await.unwrap();
        evict_sessions().await;
        assert_eq!(add(&client, 1).await.unwrap(), 2);

        group.transport.fail_next_call(Fault::LoseResponse, Fault::None);
        let (result, ()) = tokio::join!(add(&client, 1), evict_sessions());
        assert!(!result.unwrap_err().is_rejected());
        assert_eq!(total(&client).await, 3);
    });
}

/// The IDs exceed the budget of the process while the client waits for a lost response.
#[test]
fn flood_of_request_ids_does_not_evict_session() {
    in_virtual_time(async {
        let mut group = Group::with_members("").await;
        let host = group.runtime_builder().log_memory_bytes(1 << 20);
        let host = host.build().unwrap();
        group.try_start("a:1", group.builder_with_conf("a:1", "a:1").runtime(&host)).await.unwrap();
        let idle = RaftGroupService::builder("idle", "a:2").runtime(&host).initial_conf("a:2");
        let _idle = idle.in_memory().start_app(Counter::default()).await.unwrap();
        let client = group.client("a:1");
        add(&client, 1).await.unwrap();
        group.transport.fail_next_call(Fault::LoseResponse, Fault::None);
        let handle = group.handle("a:1");
        let flood = async {
            let first = handle.new_request_id();
            handle.propose_once(first, Command::Add(0)).await.unwrap();
            for _ in 0..100 {
                let propose = |_| handle.propose_once(handle.new_request_id(), Command::Add(0));
                join_all((0..100).map(propose)).await;
                sleep_ms(2).await;
            }
            assert!(handle.propose_once(first, Command::Add(0)).await.is_err());
        };
        assert_eq!(tokio::join!(add(&client, 1), flood).0.unwrap(), 2);
    });
}

const ADDRESSES: [&str; 3] = ["a:1", "b:1", "c:1"];

async fn start_on_disk(group: &mut Group, address: &str, disk: &SimDisk) {
    let host = group.runtime_builder().disk(Arc::new(disk.clone()));
    let builder = group.builder_with_conf(address, "a:1,b:1,c:1").runtime(&host.build().unwrap());
    group.try_start(address, builder.data_dir("/data")).await.unwrap();
}

/// Returns a group with the total 1, whose disks have no room for another log segment.
async fn start_and_fill_disks() -> (Group, [SimDisk; 3], GroupClient<Counter>) {
    let (mut group, disks) = (Group::with_members("").await, [1, 2, 3].map(SimDisk::new));
    group.options.raft.log_retention_for_peer_bytes = 1 << 30;
    for (address, disk) in ADDRESSES.into_iter().zip(&disks) {
        start_on_disk(&mut group, address, disk).await;
    }
    let client = group.client("a:1,b:1,c:1");
    add(&client, 1).await.unwrap();
    for disk in &disks {
        disk.set_capacity(Some(disk.files().iter().map(|(_, len)| len).sum()));
    }
    (group, disks, client)
}

#[test]
fn full_disks_leave_room_to_elect_a_leader() {
    in_virtual_time(async {
        let (mut group, disks, client) = start_and_fill_disks().await;
        let error = loop {
            sleep_ms(50).await;
            if let Err(error) = client.propose(Command::Ignore("x".repeat(200))).await {
                break error;
            }
        };
        assert!(error.is_rejected() && error.to_string().contains("space"), "{error}");

        for _ in 0..3 {
            let leader = group.leader_address();
            let position = ADDRESSES.iter().position(|address| *address == leader).unwrap();
            group.stop(leader.as_str()).await;
            start_on_disk(&mut group, &leader, &disks[position]).await;
            assert_eq!(total(&client).await, 1);
        }
        disks.iter().for_each(|disk| disk.set_capacity(None));
        sleep_ms(2000).await;
        assert_eq!(add(&client, 1).await.unwrap(), 2);
    });
}

#[test]
fn leader_compacts_its_log_although_a_follower_has_a_full_disk() {
    in_virtual_time(async {
        let (group, disks, client) = start_and_fill_disks().await;
        let full = group.follower();
        for (_, disk) in ADDRESSES.iter().zip(&disks).filter(|(address, _)| **address != full) {
            disk.set_capacity(None);
        }
        while !group.node(&full).metrics().log.is_low_on_space {
            client.propose(Command::Ignore("x".repeat(200))).await.unwrap();
        }
        let leader = group.leader_address();
        for _ in 0..200 {
            group.handle(&leader).propose(Command::Ignore("x".repeat(200_000))).await.unwrap();
        }
        sleep_ms(500).await;
        let snapshot = group.node(&leader).snapshot().await.unwrap();
        sleep_ms(500).await;
        assert!(group.node(&leader).metrics().log.first > snapshot.index);
    });
}

#[test]
fn full_disks_reject_commands_promptly_while_queries_continue() {
    in_virtual_time(async {
        let (group, disks, client) = start_and_fill_disks().await;
        // This command needs a new segment file.
        let leader = group.handle(&group.leader_address());
        drop(leader.propose(Command::Ignore("x".repeat(200_000))));
        sleep_ms(100).await;

        let started = Instant::now();
        let write = async |_| {
            let error = add(&client, 1).await.unwrap_err();
            assert!(error.is_rejected() && error.to_string().contains("space"), "{error}");
            assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
        };
        let read = async {
            for _ in 0..100 {
                assert_eq!(total(&client).await, 1);
                sleep_ms(10).await;
            }
            assert!(started.elapsed() < Duration::from_millis(1500), "{:?}", started.elapsed());
        };
        tokio::join!(join_all((0..16).map(write)), read);
        // A follower must stop retrying before its client stops waiting.
        let impatient = group.connect(&group.follower()).timeout(Duration::from_millis(300));
        let error = add(&impatient.discovery(false).group("g").unwrap(), 1).await.unwrap_err();
        assert!(error.is_rejected() && error.to_string().contains("space"), "{error}");

        disks.iter().for_each(|disk| disk.set_capacity(None));
        assert_eq!(add(&client, 1).await.unwrap(), 2);
    });
}

#[test]
fn queries_do_not_wait_for_commands() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        let client = group.client("a:1");
        add(&client, 1).await.unwrap();
        let started = Instant::now();
        group.transport.set_faults(move |_| match started.elapsed().as_millis() {
            ..100 => Fault::DelayResponseMs(1000),
            _ => Fault::None,
        });
        // These fill the requests in flight and the queue.
        let writes = join_all((0..10_000).map(|_| add(&client, 0)));
        tokio::join!(writes, async {
            sleep_ms(200).await;
            assert_eq!(total(&client).await, 1);
            assert!(started.elapsed() < Duration::from_millis(300), "{:?}", started.elapsed());
        });
    });
}

#[test]
fn client_ignores_initial_list_of_member_without_history() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        for address in ["d:1", "e:1"] {
            group.start_with_conf(address, "d:1,e:1,c:1").await;
        }
        assert!(add(&group.client("d:1,e:1"), 1000).await.unwrap_err().is_rejected());
        assert_eq!(group.total().await, 0);
    });
}

#[test]
fn removed_member_does_not_lead_client_to_other_history() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let (leader, removed) = (group.leader_address(), group.follower());
        group.node(&leader).remove_peer(removed.parse().unwrap()).await.unwrap();
        let others = Vec::from_iter(group.addresses().iter().filter(|it| **it != removed).cloned());
        for address in &others {
            group.stop(address).await;
            std::fs::remove_dir_all(member_dir(group.root(), address)).unwrap();
        }
        group.start_with_conf(&leader, &leader).await;
        sleep_ms(5000).await;
        assert!(add(&group.client(&removed), 1000).await.unwrap_err().is_rejected());
        assert_eq!(group.total().await, 0);
    });
}

#[test]
fn small_commands_pass_small_frames() {
    in_virtual_time(async {
        let group = Group::with_members("").await;
        let builder = group.builder_with_conf("a:1", "a:1").configure(|options| {
            (options.raft.max_body_size, options.raft.max_byte_count_per_rpc) = (32768, 32768);
        });
        let mut options = jraft_core::option::RuntimeOptions::default();
        options.max_frame_bytes = 131_072;
        let runtime = group.runtime_builder().options(options).build().unwrap();
        let service = builder.runtime(&runtime).start_app(Counter::default()).await.unwrap();
        service.serve::<Counter>(|_, _| true, |_, _| (0, String::new())).unwrap();
        let client = group.client("a:1");
        add(&client, 1).await.unwrap();
        let results =
            join_all((0..200).map(|_| client.propose(Command::Ignore("x".repeat(1000))))).await;
        let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        assert!(errors.is_empty(), "{} errors: {}", errors.len(), errors[0]);
        let error = client.propose(Command::Ignore("x".repeat(200_000))).await.unwrap_err();
        assert!(error.is_rejected() && error.to_string().contains("too large"), "{error}");
    });
}

/// A clock whose wall-clock time is an hour behind.
struct Behind(Arc<dyn Clock>);

impl Clock for Behind {
    fn now(&self) -> MonoTime {
        self.0.now()
    }
    fn wall(&self) -> SystemTime {
        self.0.wall() - Duration::from_secs(3600)
    }
    fn sleep_until(&self, at: MonoTime) -> BoxFuture<'static, ()> {
        self.0.sleep_until(at)
    }
}

#[test]
fn client_survives_restart_with_clock_behind() {
    in_virtual_time(async {
        let mut group = Group::with_members("a:1").await;
        let client = group.client("a:1");
        add(&client, 1).await.unwrap();
        sleep_ms(30_000).await;
        group.stop("a:1").await;
        let mut env = runtime().env();
        env.clock = Arc::new(Behind(env.clock));
        let skewed = group.runtime_builder().env(env).build().unwrap();
        let service = group.builder_with_conf("a:1", "a:1").runtime(&skewed);
        let service = service.start_app(Counter::default()).await.unwrap();
        service.serve::<Counter>(|_, _| true, |_, _| (0, String::new())).unwrap();
        sleep_ms(500).await;
        assert_eq!(add(&client, 1).await.unwrap(), 2);
    });
}

#[test]
fn client_does_not_move_to_other_group_of_same_name() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let old = group.follower();
        let client = group.client(&format!("{old},a:1,b:1,c:1"));
        add(&client, 100).await.unwrap();
        let leader = group.node(&group.leader_address()).clone();
        leader.remove_peer(old.parse().unwrap()).await.unwrap();
        group.stop(&old).await;
        sleep_ms(3000).await;
        // The removed member is wiped, and bootstraps a group of its own.
        std::fs::remove_dir_all(member_dir(group.root(), &old)).unwrap();
        group.start_with_conf(&old, &old).await;
        sleep_ms(3000).await;
        assert_eq!(add(&client, 1).await.unwrap(), 101);
        group.transport.allow_only(&old);
        let during = add(&client, 1).await;
        group.transport.set_faults(|_| Fault::None);
        sleep_ms(30_000).await;
        assert!(during.is_err_and(|error| error.to_string().contains("another group")));
        assert_eq!(add(&client, 1).await.unwrap(), 102);
    });
}

#[test]
fn client_follows_group_through_forced_configuration() {
    in_virtual_time(async {
        let mut group = Group::start_three().await;
        let (client, survivor) = (group.client("a:1,b:1,c:1"), group.leader_address());
        add(&client, 1).await.unwrap();
        let node = group.node(&survivor).clone();
        let old_id = node.status().history_id;
        for _ in 0..2 {
            let other =
                group.addresses().iter().find(|member| **member != survivor).unwrap().clone();
            group.stop(&other).await;
        }
        sleep_ms(5000).await;
        node.reset_peers(survivor.parse().unwrap()).await.unwrap();
        assert_eq!(add(&client, 1).await.unwrap(), 2);
        assert_eq!(add(&client, 1).await.unwrap(), 3);
        assert!(node.status().history_id.conflicts_with(old_id));
    });
}

#[test]
fn member_without_history_id_rejects_client_that_has_one() {
    in_virtual_time(async {
        let mut group = Group::with_members("a:1").await;
        group.start_with_conf("b:1", "").await;
        // The encoding version, a history ID and no wait, without calls.
        let probe = UserMessage::new("jraft.Client/g", &b"\x01\0\0\0\0\0\0\0\x07\0"[..]);
        let response =
            group.transport.invoke(&"b:1".parse().unwrap(), probe, Duration::from_secs(1));
        assert!(response.await.unwrap_err().to_string().contains("has not received the log"));
    });
}

#[test]
fn longest_timeout_is_usable() {
    in_virtual_time(async {
        let group = Group::with_members("a:1").await;
        let client = group.connect("a:1").timeout(Duration::MAX).group("g").unwrap();
        assert_eq!(add(&client, 1).await.unwrap(), 1);
    });
}

#[test]
fn client_stays_away_from_leader_that_only_answers_probes() {
    in_virtual_time(async {
        let group = Group::start_three().await;
        let leader = group.leader_address();
        group.transport.set_faults(move |sent| {
            if sent.to == leader && !is_probe(sent) { Fault::LoseRequest } else { Fault::None }
        });
        let (client, started) = (group.client(&group.follower()), Instant::now());
        for _ in 0..50 {
            add(&client, 1).await.unwrap();
            sleep_ms(100).await;
        }
        assert!(started.elapsed() < Duration::from_secs(15), "{:?}", started.elapsed());
    });
}
