//! Replicas of a shard in one process.

use jraft_cluster::Sharded;
use jraft_core::admin::CliService;
use jraft_core::client::{Client, GroupClient};
use jraft_core::memory::Network;
use jraft_core::{RaftGroupService, Rejection, Runtime, StoredHandle, block_on};
use tokio::task::block_in_place;

use super::*;
use crate::api::{Answer, Query, ShardApi};
use crate::shard::Shard;

struct Replica {
    service: RaftGroupService<StoredHandle<Shard>>,
    /// Contacts only this replica.
    client: GroupClient<ShardApi>,
    _dir: TempDir,
}

impl Replica {
    async fn start(runtime: &Runtime, address: &str, members: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let builder = RaftGroupService::builder("shard", address).initial_conf(members);
        let builder = builder.runtime(runtime).in_memory().database_dir(dir.path());
        let builder = builder.configure(|options| options.raft.log_retention_bytes = 0);
        let service = builder.start_stored(Shard).await.unwrap();
        let replica = service.handle().clone();
        let answer = move |query| {
            let answer = Shard::query(replica.clone(), query);
            async { answer.await.map_err(|error| *error.downcast::<Rejection>().unwrap()) }
        };
        service.serve_async::<ShardApi, _>(Shard::allow, answer).unwrap();
        let client = Client::new(runtime, address).unwrap().discovery(false);
        Self { service, client: client.group("shard").unwrap(), _dir: dir }
    }

    async fn write(&self, lines: impl IntoIterator<Item = String>) {
        let batch: Vec<_> = lines.into_iter().map(|line| write(&line)).collect();
        assert_eq!(batch.len(), self.client.propose(Batch(batch, 0)).await.unwrap().unwrap().len());
    }

    async fn read(&self, read: Read) -> Reply {
        let answer = self.client.query(Query::Read(vec![read])).await.unwrap();
        let Answer::Read(mut replies) = answer else { panic!("{answer:?}") };
        replies.remove(0)
    }

    fn rows(&self) -> rows::View {
        block_in_place(|| block_on(self.service.handle().read_local(Clone::clone))).unwrap()
    }

    async fn add(&self, other: &Self) {
        self.service.node().add_peer(other.service.node().id().clone()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_gives_new_replica_equal_state() {
    let runtime = Runtime::builder().in_memory(&Network::new()).build().unwrap();
    let a = Replica::start(&runtime, "a:1", "a:1").await;
    // Several pages, and several batches of the load.
    a.write((0..3).map(|i| format!("setrange large{i} 600000 v"))).await;
    a.write((0..100).map(|i| format!("set k{i} v ex {}", 3600 + i))).await;
    a.service.node().snapshot().await.unwrap();
    block_in_place(|| wait_for(|| (a.service.node().metrics().log.first.0 > 2).then_some(())));
    let b = Replica::start(&runtime, "b:1", "").await;
    a.add(&b).await;
    assert_eq!(b.read(Read::Count).await, Reply::Integer(103));
    assert_eq!(checked_records(&b.rows()), checked_records(&a.rows()));

    // Expiry continues on both, in several batches, and without any further command.
    for part in 0..3 {
        a.write((0..500).map(|i| format!("set short{part}-{i} v px {}", 300 - 100 * part))).await;
    }
    a.write(["pexpire k0 1".into()]).await;
    b.read(Read::Count).await;
    for replica in [&a, &b] {
        let count = || header(&replica.rows()).count;
        block_in_place(|| wait_for(|| (count() == 102).then_some(())));
    }
    let (cli, status) = (CliService::new(&runtime), a.service.node().status());
    let check = cli.check_hash(&status.group, &status.conf).await.unwrap();
    assert!(check.is_consistent() && check.members.len() == 2, "{check:?}");
    runtime.shutdown().await.unwrap();
}

/// A key cannot reappear if the log has passed its deadline before any read misses it.
#[tokio::test(flavor = "multi_thread")]
async fn read_misses_key_from_its_deadline_and_only_once_log_has_passed_it() {
    let runtime = Runtime::builder().in_memory(&Network::new()).build().unwrap();
    let a = Replica::start(&runtime, "a:1", "a:1").await;
    let b = Replica::start(&runtime, "b:1", "").await;
    a.write(["set permanent v".into()]).await;
    a.add(&b).await;
    for round in 0..40 {
        a.write(["set k v px 10".into()]).await;
        let page = checked_records(&a.rows());
        let Some(expiry) = page.iter().find_map(|it| it.2) else { continue };
        let (replica, other) = if round % 2 == 0 { (&a, &b) } else { (&b, &a) };
        loop {
            // Only the leader's estimate decides the next timestamp.
            let now = [&a, replica].map(|it| it.service.node().group_time().map_or(0, |it| it.0));
            if replica.read(read("get k")).await == Reply::Null {
                break;
            }
            assert!(now[0].min(now[1]) <= expiry.deadline, "read a key that had expired");
        }
        assert!(header(&replica.rows()).time >= expiry.deadline);
        assert_eq!(other.read(read("get k")).await, Reply::Null);
    }
    runtime.shutdown().await.unwrap();
}
