//! Tests of a member's command queue: order, batching, backpressure and failures.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use jraft_consensus::Rejection;
use jraft_consensus::admission::batch::{BatchHeader, BatchOutcome};
use jraft_spi::rpc::UserMessage;
use jraft_spi::{ApplyTaskMode, RaftError, Status};

use super::faults::{Fault, Group, Link, lossy};
use super::{Journal, start_three};
use crate::app::tests::{TestHost, in_virtual_time};
use crate::command::RequestId;
use crate::command::forward::batch::{self, BatchCommand, BatchResponse};
use crate::error::Error;
use crate::support::network;
use crate::support::sleep_ms;

fn is_busy<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Rejected(Rejection::Busy(_))))
}

#[test]
fn commands_apply_once_and_in_call_order_despite_lost_requests_and_transfers() {
    const COMMANDS: u64 = 1500;
    in_virtual_time(async {
        let group = Group::start_three(|options| options.raft.max_body_size = 64).await;
        group.transport.set_faults(lossy());
        let (mut proposals, mut transfers) = (Vec::new(), Vec::new());
        for number in 0..COMMANDS {
            let member = group.handle(number as usize % 3);
            if member.node().is_leader() && number % 90 < 3 {
                let transfer = member.node().transfer_leadership(None, Duration::from_secs(1));
                transfers.push(Box::pin(transfer.map(|result| result.is_ok())).shared());
                // Start the transfer without waiting for it.
                transfers.last().cloned().unwrap().now_or_never();
            }
            proposals.push(member.propose(number));
            if number % 18 == 0 {
                sleep_ms(20).await;
            }
        }
        let (results, transfers) = (join_all(proposals).await, join_all(transfers).await);
        assert!(transfers.iter().filter(|has_moved| **has_moved).count() > 5, "{transfers:?}");
        let applied = group.applied().await;
        for (number, result) in (0..).zip(results) {
            assert_eq!(applied[result.unwrap() - 1], number, "the reply must be the command's own");
        }
        for member in 0..3 {
            let own = applied.iter().copied().filter(|number| number % 3 == member);
            assert_eq!(Vec::from_iter(own), Vec::from_iter((member..COMMANDS).step_by(3)));
        }
    });
}

#[test]
fn lost_and_rejected_batches_are_resent_in_order() {
    in_virtual_time(async {
        // Each command is a batch of its own.
        let group = Group::start_three(|options| options.raft.max_body_size = 1).await;
        let mut faults =
            [Fault::DeliverLateMs(500), Fault::Refuse, Fault::DeliverLateMs(500)].into_iter();
        group.transport.set_faults(move |_| faults.next().unwrap_or(Fault::None));
        let results = join_all((0..6).map(|number| group.follower().propose(number))).await;
        assert!(results.into_iter().map(Result::unwrap).eq(1..=6));
        sleep_ms(1000).await;
        assert_eq!(group.applied().await, [0, 1, 2, 3, 4, 5]);
    });
}

#[test]
fn batch_rejected_by_busy_server_is_resent_in_order_without_fence() {
    in_virtual_time(async {
        let group = Group::start_three(|options| options.raft.max_body_size = 1).await;
        // The third batch reaches the leader, although the second does not.
        let mut faults = [Fault::None, Fault::Fail(Status::new(RaftError::EBUSY, ""))].into_iter();
        group.transport.set_faults(move |_| faults.next().unwrap_or(Fault::None));
        let last_index = || group.handle(0).node().status().last_log.index.0;
        let start = last_index();
        let results = join_all((0..6).map(|number| group.follower().propose(number))).await;
        assert!(results.into_iter().map(Result::unwrap).eq(1..=6));
        assert_eq!(group.applied().await, [0, 1, 2, 3, 4, 5]);
        assert_eq!(last_index() - start, 6, "a rejection needs no fence");
    });
}

/// Another process can briefly receive the requests for the leader, for example through a stale DNS
/// record.
#[test]
fn batch_that_reaches_another_process_is_resent_in_order() {
    in_virtual_time(async {
        let group = Group::start_three(|_| {}).await;
        let mut faults =
            [Fault::Fail(Status::new(RaftError::ENOENT, "")), Fault::Refuse].into_iter();
        group.transport.set_faults(move |_| faults.next().unwrap_or(Fault::None));
        let results = join_all((0..4).map(|number| group.follower().propose(number))).await;
        assert!(results.into_iter().map(Result::unwrap).eq(1..=4));
    });
}

/// Further fences would compete with the entries that the follower is waiting for.
#[test]
fn one_fence_covers_all_earlier_commands() {
    in_virtual_time(async {
        let group = Group::start_three(|options| options.raft.max_body_size = 1).await;
        group.set_follower_link(Link::OnlyHeartbeats);
        let mut faults = std::iter::repeat_n(Fault::DeliverLateMs(60_000), 3);
        group.transport.set_faults(move |_| faults.next().unwrap_or(Fault::None));
        let proposals = join_all((0..3).map(|number| group.follower().propose(number)));
        sleep_ms(900).await;
        assert_eq!(group.request_count("jraft.Batch"), 3 + 1, "three batches and one fence");
        group.set_follower_link(Link::Up);
        assert!(proposals.await.into_iter().map(Result::unwrap).eq(1..=3));
    });
}

#[test]
fn follower_sends_one_batch_and_applies_it_without_waiting_for_a_timer() {
    in_virtual_time(async {
        let group = Group::start_three(|_| {}).await;
        let clock = group.runtime.env().clock;
        let started = clock.now();
        let results = join_all((0..1000).map(|number| group.follower().propose(number))).await;
        assert!(results.into_iter().map(Result::unwrap).eq(1..=1000));
        assert_eq!((group.request_count("jraft.Batch"), clock.now()), (1, started));
    });
}

#[test]
fn full_queue_rejects_commands_until_results_arrive() {
    in_virtual_time(async {
        let group = Group::start_three(|options| options.raft.disruptor_buffer_size = 8).await;
        for member in [group.handle(0), group.follower()] {
            // Commands count even if their futures are dropped.
            (0..7).for_each(|number| drop(member.propose(number)));
            let last = member.propose(7);
            assert!(is_busy(&member.propose(8).now_or_never().unwrap()));
            assert_eq!(member.node().metrics().proposals.queued, 8);
            last.await.unwrap();
            member.propose(9).await.unwrap();
        }
        // The leader has also proposed the entry that records the protocol version.
        for (member, committed) in [(group.handle(0), 10), (group.follower(), 9)] {
            let report = member.node().metrics().proposals;
            assert_eq!(
                (report.committed, report.rejected["busy"], report.queued),
                (committed, 1, 0)
            );
        }
        assert_eq!(group.applied().await, [0, 1, 2, 3, 4, 5, 6, 7, 9].repeat(2));
    });
}

#[test]
fn queue_is_bounded_in_bytes() {
    in_virtual_time(async {
        let host = TestHost::new();
        let builder = host.builder("a:1", "a:1,missing:1");
        let member = builder.start_raw(Journal::default()).await.unwrap();
        let command = vec![0; 16 << 20];
        let result = || member.handle().propose(&command).now_or_never();
        assert!((0..4).all(|_| result().is_none()));
        assert!(is_busy(&result().unwrap()));
    });
}

#[test]
fn blocked_commands_keep_their_order_unless_their_futures_are_dropped() {
    in_virtual_time(async {
        let group = Group::start_three(|options| {
            options.raft.disruptor_buffer_size = 2;
            options.apply_task_mode = ApplyTaskMode::Blocking;
        })
        .await;
        let mut proposals: Vec<_> = (0..8).map(|number| group.follower().propose(number)).collect();
        // Command 1 is queued, and command 4 is blocked.
        drop((proposals.remove(4), proposals.remove(1)));
        for proposal in proposals.into_iter().rev() {
            proposal.await.unwrap();
        }
        assert_eq!(group.applied().await, [0, 1, 2, 3, 5, 6, 7]);
    });
}

#[test]
fn invalid_commands_do_not_fail_or_delay_their_batch() {
    in_virtual_time(async {
        let group = Group::start_three(|_| {}).await;
        let future_id: RequestId = "7fffffff-ffff-7000-8000-000000000000".parse().unwrap();
        let clock = group.runtime.env().clock;
        let started = clock.now();
        for member in [group.handle(0), group.follower()] {
            let propose = |number| match number % 2 {
                0 => member.propose(number),
                _ => member.propose_once(future_id, number),
            };
            for (number, result) in join_all((0..6).map(propose)).await.iter().enumerate() {
                let is_invalid = matches!(result, Err(Error::Rejected(Rejection::Invalid(_))));
                assert_eq!((result.is_ok(), is_invalid), (number % 2 == 0, number % 2 == 1));
            }
        }
        assert_eq!(clock.now(), started);
        assert_eq!(group.applied().await, [0, 2, 4, 0, 2, 4]);
    });
}

#[test]
fn timeout_distinguishes_unsent_commands_from_those_in_flight() {
    in_virtual_time(async {
        let group = Group::start_three(|_| {}).await;
        group.transport.set_faults(|_| Fault::Refuse);
        assert!(group.follower().propose(1).await.unwrap_err().is_rejected());
        group.transport.set_faults(|_| Fault::DeliverLateMs(6000));
        let in_flight = group.follower().propose(2);
        sleep_ms(100).await;
        assert!(group.follower().propose(3).await.unwrap_err().is_rejected());
        assert!(matches!(in_flight.await, Err(Error::Unknown(_))));
        let report = group.follower().node().metrics().proposals;
        assert_eq!((report.rejected.values().sum::<u64>(), report.unknown), (2, 1));
        group.transport.set_faults(|_| Fault::None);
        group.follower().propose(4).await.unwrap();
        sleep_ms(10_000).await;
        assert_eq!(group.applied().await, [4], "command 2 must not be applied after command 4");
    });
}

#[test]
fn graceful_shutdown_completes_pending_commands() {
    for position in [0, 1] {
        in_virtual_time(async {
            let mut group = Group::start_three(|options| options.raft.max_body_size = 64).await;
            group.transport.set_faults(lossy());
            let member = group.take(position);
            let handle = member.handle().clone();
            let proposals: Vec<_> = (0..50).map(|number| handle.propose(number)).collect();
            member.shutdown().await.unwrap();
            assert!(join_all(proposals).await.into_iter().map(Result::unwrap).eq(1..=50));
            let late = handle.propose(50).await;
            assert!(matches!(late, Err(Error::Rejected(Rejection::ShuttingDown(_)))));
        });
    }
}

#[test]
fn only_idempotent_commands_are_resent_after_snapshot() {
    in_virtual_time(async {
        let group = Group::start_three(|options| {
            (options.raft.log_retention_bytes, options.request_timeout_ms) = (0, 20_000);
        })
        .await;
        group.set_follower_link(Link::Down);
        let follower = group.follower();
        let (plain, once) =
            (follower.propose(1), follower.propose_once(follower.new_request_id(), 2));
        group.compact_leader_log().await;
        group.set_follower_link(Link::Up);
        assert!(matches!(plain.await, Err(Error::Unknown(_))));
        assert_eq!(once.await.unwrap(), 2);
        assert_eq!(group.applied().await, [1, 2]);
    });
}

#[test]
fn member_that_needs_snapshot_rejects_commands() {
    in_virtual_time(async {
        let group = Group::start_three(|options| options.raft.log_retention_bytes = 0).await;
        group.set_follower_link(Link::Down);
        group.handle(0).propose(1).await.unwrap();
        group.compact_leader_log().await;
        group.set_follower_link(Link::OnlyHeartbeats);
        let result = group.follower().propose(2).await;
        assert!(is_busy(&result) && format!("{result:?}").contains("catching up"), "{result:?}");
        assert_eq!(group.applied().await, [1]);
    });
}

#[test]
fn leader_rejects_batches_of_non_members_and_other_terms_and_malformed_commands() {
    in_virtual_time(async {
        let host = TestHost::new();
        let mut members = start_three(&host).await;
        members[0].handle().propose("one").await.unwrap();
        members.sort_by_key(|member| !member.node().is_leader());
        let (leader, status) = (members[0].node(), members[0].node().status());
        let client = network().factory(&host.runtime.env()).client();
        let send = async |body: Vec<u8>| {
            let request = UserMessage::new(batch::request_name(leader.group(), leader.id()), body);
            let response = client.invoke(leader.id().endpoint(), request, Duration::from_secs(9));
            BatchResponse::decode(&response.await.unwrap().body).unwrap()
        };
        let (term, history_id, sender) = (status.term, status.history_id, members[1].node().id());
        let valid = BatchHeader {
            term,
            history_id,
            sender: sender.clone(),
            origin: 2,
            epoch: 1,
            sequence: 0,
        };
        let encode = |header: &BatchHeader, envelope| {
            batch::encode_request(
                header,
                &[BatchCommand { number: 1, age_ms: 0, envelope, requirements: None }],
            )
        };
        for header in [
            BatchHeader { sender: "d:1".parse().unwrap(), ..valid.clone() },
            BatchHeader { term: term.next(), ..valid.clone() },
        ] {
            let response = send(encode(&header, b"\x01\x00two")).await;
            assert!(matches!(response, BatchResponse::Outcome(BatchOutcome::Rejected(_))));
        }
        // Empty, a control entry, a timestamp, a forward ID, and a fence.
        let with_fields = |flags| [&[1, flags][..], &[0; 16]].concat();
        let envelopes =
            [vec![], vec![1, 0x80, 0], with_fields(4), with_fields(1), with_fields(0x40)];
        for envelope in &envelopes {
            let response = send(encode(&valid, envelope)).await;
            assert!(
                matches!(&response, BatchResponse::Invalid(invalid) if invalid[0].status.is(RaftError::EINVAL))
            );
        }
        assert_eq!(leader.status().last_log, status.last_log);
        let response = send(encode(&valid, b"\x01\x00two")).await;
        assert!(matches!(response, BatchResponse::Outcome(BatchOutcome::Committed(_))));
    });
}
