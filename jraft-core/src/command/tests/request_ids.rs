//! Tests of the guarantees of request IDs. In tests, the dedup table holds 200 IDs and 4 MiB of
//! replies.

use std::path::Path;

use jraft_spi::RaftError;

use super::Journal;
use crate::app::tests::{Counter, faulty_cluster, in_virtual_time};
use crate::command::{RawHandle, RequestId};
use crate::error::Error;
use crate::service::RaftGroupService;
use crate::state_machine::GroupTime;
use crate::support::cluster::{Cluster, Typed};
use crate::support::sleep_ms;

type Faulty = Cluster<Typed<Counter>>;
type Service = RaftGroupService<RawHandle>;

const MINUTE_MS: i64 = 60_000;

async fn start(faulty: &Faulty, address: &str, conf: &str) -> Service {
    let builder = faulty.builder_without_storage("g", address, conf).in_memory();
    builder.start_raw(Journal::default()).await.unwrap()
}

/// Starts a group with a single member that keeps its data in `dir`, and waits until it serves.
async fn start_durable(faulty: &Faulty, dir: &Path) -> Service {
    let builder = faulty.builder_without_storage("g", "a:1", "a:1").data_dir(dir);
    let service = builder.start_raw(Journal::default()).await.unwrap();
    sleep_ms(500).await;
    service
}

/// Returns an ID from a client whose clock is `offset_ms` ahead of the group time.
fn id_with_offset(member: &Service, offset_ms: i64, number: u16) -> RequestId {
    let now = member.handle().new_request_id().created_at();
    RequestId::new(GroupTime(now.0.saturating_add_signed(offset_ms)), /* origin */ 7, number)
}

/// Proposes `command` with 250 IDs that are `offset_ms` ahead, and returns how many were applied.
async fn flood(member: &Service, offset_ms: i64, command: &str) -> usize {
    let mut applied = 0;
    for number in 0..250 {
        match member.handle().propose_once(id_with_offset(member, offset_ms, number), command).await
        {
            Ok(_) => applied += 1,
            Err(error) => {
                assert_eq!(error.http_status(), 400, "{error}");
                assert!(error.to_string().contains("ahead of the group time"), "{error}");
            }
        }
    }
    applied
}

/// Checks that a request with a new ID is applied, and that its retry gets the same reply.
async fn assert_serves_new_request(member: &Service) {
    let id = member.handle().new_request_id();
    let reply = member.handle().propose_once(id, "x".repeat(65_000)).await.unwrap();
    assert!(member.handle().propose_once(id, "x".repeat(65_000)).await.unwrap() == reply);
}

fn is_stale<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Unknown(status)) if status.is(RaftError::ESTALE))
}

#[test]
fn future_ids_do_not_lock_out_other_clients() {
    in_virtual_time(async {
        let (faulty, dir) = (faulty_cluster::<Typed<Counter>>(), tempfile::tempdir().unwrap());
        let member = start_durable(&faulty, dir.path()).await;
        let applied = flood(&member, 9 * MINUTE_MS, "flood").await;
        assert_serves_new_request(&member).await;
        assert_eq!(applied, 50, "future IDs may fill a quarter of the table");
        // The limit also holds after a restart, first from the log and then from a snapshot.
        let mut member = member;
        for _ in 0..2 {
            member.shutdown().await.unwrap();
            member = start_durable(&faulty, dir.path()).await;
            assert_eq!(flood(&member, 9 * MINUTE_MS, "flood").await, 0);
            assert_serves_new_request(&member).await;
            member.node().snapshot().await.unwrap();
        }
        member.shutdown().await.unwrap();
    });
}

#[test]
fn lockout_ends_5_seconds_after_flood() {
    in_virtual_time(async {
        let faulty = faulty_cluster::<Typed<Counter>>();
        let member = start(&faulty, "a:1", "a:1").await;
        sleep_ms(500).await;
        assert_eq!(flood(&member, 4_800, "flood").await, 250);
        let result = member.handle().propose_once(member.handle().new_request_id(), "buy").await;
        assert!(is_stale(&result), "{result:?}");
        assert!(result.unwrap_err().to_string().contains("the group time is"));
        sleep_ms(5_000).await;
        assert_serves_new_request(&member).await;
        member.shutdown().await.unwrap();
    });
}

#[test]
fn future_ids_do_not_evict_replies_of_other_clients() {
    in_virtual_time(async {
        let faulty = faulty_cluster::<Typed<Counter>>();
        let member = start(&faulty, "a:1", "a:1").await;
        sleep_ms(500).await;
        // These 90 replies exceed the limit of 4 MiB. They are sent in two halves, each of which
        // fits into a quarter of the table.
        for offset_ms in [6_000, 9 * MINUTE_MS] {
            for number in 0..45 {
                let id = id_with_offset(&member, offset_ms, number);
                member.handle().propose_once(id, "x".repeat(65_000)).await.unwrap();
            }
            sleep_ms(1_500).await;
        }
        assert_serves_new_request(&member).await;
        member.shutdown().await.unwrap();
    });
}

#[test]
fn reused_id_is_detected_also_after_snapshot() {
    in_virtual_time(async {
        let (faulty, dir) = (faulty_cluster::<Typed<Counter>>(), tempfile::tempdir().unwrap());
        let mut member = start_durable(&faulty, dir.path()).await;
        let id = member.handle().new_request_id();
        for _ in 0..2 {
            assert_eq!(member.handle().propose_once(id, "seat12").await.unwrap(), "1 seat12");
            for command in ["seat21", "seat13"] {
                let result = member.handle().propose_once(id, command).await;
                assert!(
                    matches!(
                        result,
                        Err(Error::Rejected(crate::Rejection::RequestIdReused { .. }))
                    ),
                    "{result:?}"
                );
            }
            member.node().snapshot().await.unwrap();
            member.shutdown().await.unwrap();
            member = start_durable(&faulty, dir.path()).await;
        }
        member.shutdown().await.unwrap();
    });
}

#[test]
fn idle_group_forgets_old_ids() {
    in_virtual_time(async {
        let (faulty, dir) = (faulty_cluster::<Typed<Counter>>(), tempfile::tempdir().unwrap());
        let member = start_durable(&faulty, dir.path()).await;
        let table_file_len = async || {
            let index = member.node().snapshot().await.unwrap().index;
            let path = dir.path().join(format!("snapshot/1-g/snapshot_{index}/jraft.app"));
            (index, std::fs::metadata(path).unwrap().len())
        };
        let recent = id_with_offset(&member, -8 * MINUTE_MS, 0);
        member.handle().propose_once(recent, "recent").await.unwrap();
        let (_, len_without_old) = table_file_len().await;
        let old = id_with_offset(&member, -10 * MINUTE_MS + 1000, 0);
        member.handle().propose_once(old, "old").await.unwrap();
        let (index, len_with_old) = table_file_len().await;
        assert!(len_with_old > len_without_old);
        sleep_ms(62_000).await;
        assert_eq!(table_file_len().await, (index.next(), len_without_old));
        assert!(is_stale(&member.handle().propose_once(old, "old").await));
        assert_eq!(member.handle().propose_once(recent, "recent").await.unwrap(), "1 recent");
        member.shutdown().await.unwrap();
    });
}
