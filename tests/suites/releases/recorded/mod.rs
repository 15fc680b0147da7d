//! Checks this build against `tests/releases/0.1.0.tar.gz`. Besides the data of a small cluster, it
//! has frames in the layout of 00c3e06d: those of a leader, a client and a machine.

mod apps;
mod frames;
mod replication;

use std::path::Path;
use std::time::Duration;

use jraft_cluster::admin::{Admin, RestoreOptions};
use jraft_cluster::{Cluster, ClusterBuilder, ClusterClient, Sharded};
use jraft_core::{Error, client::Client};
use jraft_tests::world::World;

use self::apps::{InMemory, InRows, InSqlite, Sum};
use self::frames::Recording;
use self::replication::follow;
use super::{read_json, unpack};

const FIRST: &str = "127.0.0.1:8081";
const SECOND: &str = "127.0.0.1:8082";
/// The counters of these keys show that each still belongs to the same shard.
const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

#[test]
fn restarts_with_data_directory() {
    fn check<S: Sharded<Api = Sum>>(dir: &Path) {
        let world = World::with_virtual_time();
        world.block_on(async {
            let cluster = machine(&world, &dir.join("machine")).start::<S>().await.unwrap();
            let (id, reply) = read_json(&dir.join("request.json"));
            assert_eq!(cluster.shard(0).propose_once(id, 1000).await.ok(), Some(reply));
            check_and_stop(cluster, &dir.join("machine.json")).await;
        });
    }
    with_archive(|dir| {
        for_each_store(dir, [check::<InMemory>, check::<InRows>, check::<InSqlite>])
    });
}

#[test]
fn restores_backup() {
    fn check<S: Sharded<Api = Sum>>(dir: &Path) {
        let (world, mut options) = (World::with_virtual_time(), RestoreOptions::default());
        options.min_machines = Some(1);
        let admin = Admin::new(&world.runtime().build().unwrap(), FIRST).unwrap();
        world.block_on(async {
            let start = machine(&world, &dir.join("new")).start::<S>();
            let restore = admin.restore(dir.join("backup"), options);
            let (cluster, _) = tokio::try_join!(start, restore).unwrap();
            check_and_stop(cluster, &dir.join("backup.json")).await;
        });
    }
    with_archive(|dir| {
        for_each_store(dir, [check::<InMemory>, check::<InRows>, check::<InSqlite>])
    });
}

#[test]
fn serves_recorded_client() {
    with_archive(|dir| {
        let world = World::with_virtual_time();
        let cluster = restart(&world, dir);
        Recording::load(&dir.join("client")).replay_requests(&world, FIRST);
        world.block_on(check_and_stop(cluster, &dir.join("client.json")));
    });
}

#[test]
fn client_with_higher_version_is_refused_at_once() {
    with_archive(|dir| {
        let world = World::with_virtual_time();
        let cluster = restart(&world, dir);
        let shard = world.block_on(cluster.admin().status()).unwrap().groups.pop().unwrap().name;
        frames::relay(&world, SECOND, FIRST, |request| {
            request.content = [&[2], &request.content[1..]].concat().into();
        });
        let client = Client::new(&world.runtime().build().unwrap(), SECOND).unwrap();
        let group = client.group::<Sum>(shard.as_str()).unwrap();

        let at_once = Duration::from_millis(10);
        let command = world.timeout(at_once, group.propose(1)).unwrap().unwrap_err();
        assert!(matches!(command, Error::Rejected(_)), "{command:?}");
        let query = world.timeout(10 * at_once, group.query(())).unwrap().unwrap_err();
        for message in [command.to_string(), query.to_string()] {
            assert!(message.contains("the client message has format 2"), "{message}");
        }
    });
}

#[test]
fn calls_recorded_machine() {
    with_archive(|dir| {
        let world = World::with_virtual_time();
        Recording::load(&dir.join("client")).replay_responses(&world, FIRST);
        assert_eq!(
            world.block_on(run_client(&world)),
            read_json::<Vec<i64>>(&dir.join("client.json"))
        );
    });
}

#[test]
fn installs_snapshot_and_entries_of_recorded_leader() {
    with_archive(|dir| {
        for_each_store(dir, [follow::<InMemory>, follow::<InRows>, follow::<InSqlite>])
    });
}

fn machine(world: &World, data: &Path) -> ClusterBuilder {
    Cluster::builder("sums", FIRST).runtime(&world.runtime().build().unwrap()).data_dir(data)
}

fn restart(world: &World, release: &Path) -> Cluster<Sum> {
    let builder = machine(world, &release.join("memory/machine"));
    let cluster = world.block_on(builder.start::<InMemory>()).unwrap();
    world.until("the machine is ready", || cluster.startup_problems().is_empty());
    cluster
}

async fn run_client(world: &World) -> Vec<i64> {
    let runtime = world.runtime().build().unwrap();
    let sums = add_to_all(&ClusterClient::connect_with(&runtime, FIRST).await.unwrap()).await;
    let status = Admin::new(&runtime, FIRST).unwrap().status().await.unwrap();
    let groups_with_leader = status.groups.iter().filter(|group| group.leader.is_some());
    assert_eq!(groups_with_leader.count(), 4);
    sums
}

/// Adds a different amount for each key, and returns the sums.
async fn add_to_all(cluster: &ClusterClient<Sum>) -> Vec<i64> {
    for (position, key) in KEYS.iter().enumerate() {
        cluster.shard_for(key).propose(1 << position).await.unwrap();
    }
    sums(cluster).await
}

async fn sums(cluster: &ClusterClient<Sum>) -> Vec<i64> {
    let mut sums = Vec::new();
    for key in KEYS {
        sums.push(cluster.shard_for(key).query(()).await.unwrap());
    }
    sums
}

async fn check_and_stop(cluster: Cluster<Sum>, expected: &Path) {
    let expected: Vec<i64> = read_json(expected);
    assert_eq!(sums(&cluster).await, expected);
    assert_eq!(cluster.shard_for(KEYS[0]).propose(1).await.unwrap(), expected[0] + 1);
    cluster.shutdown().await.unwrap();
}

fn with_archive(check: impl Fn(&Path)) {
    check(unpack("0.1.0.tar.gz", ".").path());
}

fn for_each_store(release: &Path, functions: [fn(&Path); 3]) {
    for (name, function) in ["memory", "rows", "sqlite"].into_iter().zip(functions) {
        function(&release.join(name));
    }
}
