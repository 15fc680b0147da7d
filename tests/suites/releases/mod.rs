//! Checks this build against the data and the frames of each release in `tests/releases`.
//!
//! A failure means that users of that release could not upgrade. Never record a release again.

mod apps;
mod frames;
mod replication;

use std::fs;
use std::path::Path;
use std::process::Command;

use jraft_cluster::admin::{Admin, RestoreOptions};
use jraft_cluster::{Cluster, ClusterBuilder, ClusterClient, Sharded};
use jraft_test_support::process;
use jraft_tests::programs::root;
use jraft_tests::world::World;

use self::apps::{InMemory, InRows, InSqlite, Sum};
use self::frames::Recording;
use self::replication::{follow, record_frames};

const FIRST: &str = "127.0.0.1:8081";
const SECOND: &str = "127.0.0.1:8082";
/// The addresses on which these two listen while their frames are recorded.
const BEHIND_FIRST: &str = "127.0.0.1:9081";
const BEHIND_SECOND: &str = "127.0.0.1:9082";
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
    for_each_release(|dir| {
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
    for_each_release(|dir| {
        for_each_store(dir, [check::<InMemory>, check::<InRows>, check::<InSqlite>])
    });
}

#[test]
fn serves_recorded_client() {
    for_each_release(|dir| {
        let world = World::with_virtual_time();
        let cluster = restart(&world, dir, FIRST);
        Recording::load(&dir.join("client")).replay_requests(&world, FIRST);
        world.block_on(check_and_stop(cluster, &dir.join("client.json")));
    });
}

#[test]
fn calls_recorded_machine() {
    for_each_release(|dir| {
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
    for_each_release(|dir| {
        for_each_store(dir, [follow::<InMemory>, follow::<InRows>, follow::<InSqlite>])
    });
}

/// With `JRAFT_RECORD_RELEASE=1`, this saves its recording as that of the current version.
#[test]
fn current_version_is_recorded() {
    let temp = tempfile::tempdir().unwrap();
    let dir = &temp.path().join("release");
    for_each_store(dir, [record_data::<InMemory>, record_data::<InRows>, record_data::<InSqlite>]);
    record_client(dir, &temp.path().join("copy"));
    for_each_store(
        dir,
        [record_frames::<InMemory>, record_frames::<InRows>, record_frames::<InSqlite>],
    );
    let archive = root().join(concat!("tests/releases/", env!("CARGO_PKG_VERSION"), ".tar.gz"));
    if jraft_tests::env_setting("JRAFT_RECORD_RELEASE").is_some() && !archive.exists() {
        run(Command::new("tar")
            .arg("-czf")
            .arg(&archive)
            .args(["--exclude=BALLAST", "."])
            .current_dir(dir));
    }
    assert!(archive.exists(), "run this test with JRAFT_RECORD_RELEASE=1 to create {archive:?}");
}

/// Leaves a backup, and a data directory with snapshots and later entries.
fn record_data<S: Sharded<Api = Sum>>(dir: &Path) {
    let world = World::with_virtual_time();
    world.block_on(async {
        let builder = machine(&world, &dir.join("machine")).create_for_development(3);
        let cluster = builder.start::<S>().await.unwrap();
        let id = cluster.shard(0).new_request_id().await.unwrap();
        let reply = cluster.shard(0).propose_once(id, 1000).await.unwrap();
        write_json(&dir.join("request.json"), (id, reply));
        write_json(&dir.join("backup.json"), add_to_all(&cluster).await);
        cluster.admin().backup(dir.join("backup")).await.unwrap();
        write_json(&dir.join("machine.json"), add_to_all(&cluster).await);
        cluster.shutdown().await.unwrap();
    });
}

fn record_client(dir: &Path, copy: &Path) {
    jraft_test_support::files::copy_dir(dir, copy);
    let world = World::with_virtual_time();
    let _cluster = restart(&world, copy, BEHIND_FIRST);
    let recording = Recording::start(&world, FIRST, BEHIND_FIRST);
    write_json(&dir.join("client.json"), world.block_on(run_client(&world)));
    recording.save(&dir.join("client"));
}

fn machine(world: &World, data: &Path) -> ClusterBuilder {
    Cluster::builder("sums", FIRST).runtime(&world.runtime().build().unwrap()).data_dir(data)
}

fn restart(world: &World, release: &Path, listen: &str) -> Cluster<Sum> {
    let builder = machine(world, &release.join("memory/machine")).listen(listen);
    let cluster = world.block_on(builder.start::<InMemory>()).unwrap();
    world.until("the machine is ready", || cluster.startup_problems().is_empty());
    cluster
}

async fn run_client(world: &World) -> Vec<i64> {
    let runtime = world.runtime().build().unwrap();
    let sums = add_to_all(&ClusterClient::connect_with(&runtime, FIRST).await.unwrap()).await;
    let status = Admin::new(&runtime, FIRST).unwrap().status().await.unwrap();
    assert_eq!(status.groups.iter().filter(|it| it.leader.is_some()).count(), 4);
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

fn for_each_release(check: impl Fn(&Path)) {
    for archive in fs::read_dir(root().join("tests/releases")).unwrap() {
        let dir = tempfile::tempdir().unwrap();
        run(Command::new("tar").arg("-xzf").arg(archive.unwrap().path()).current_dir(&dir));
        check(dir.path());
    }
}

fn for_each_store(release: &Path, functions: [fn(&Path); 3]) {
    for (name, function) in ["memory", "rows", "sqlite"].into_iter().zip(functions) {
        function(&release.join(name));
    }
}

fn run(command: &mut Command) {
    let output = process::run(command);
    assert!(output.status.success(), "{command:?}: {output:?}");
}

fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> T {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

fn write_json(path: &Path, value: impl serde::Serialize) {
    fs::write(path, serde_json::to_vec(&value).unwrap()).unwrap();
}
