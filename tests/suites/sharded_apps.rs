//! Upgrades, errors and queries of sharded applications, in virtual time.

mod health;
mod identity;
mod long_elections;
mod values;

use std::future::pending;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, try_join_all};
use jraft_cluster::admin::{Admin, ClusterStatus, InitOptions, RestoreOptions};
use jraft_cluster::{BoxError, Cluster, ClusterClient, InDatabase, InMemory, Replica, Sharded};
use jraft_core::client::Api;
use jraft_core::members::Endpoint;
use jraft_core::{
    App, ApplyContext, ApplyError, Error, NodeOptions, Rejection, Runtime, StoredApp,
};
use jraft_db::rows::{Rows, Transaction};
use jraft_tests::world::World;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

/// Longer than any step of an upgrade that is not held back.
const UPGRADE_TIME: Duration = Duration::from_secs(4);
/// The key that makes the migration to version 2 fail.
const OBSTACLE: &str = "obstacle";
/// The keys that make the replicas of `Memory` panic, and differ.
const HALT: &str = "halt";
const DIVERGE: &str = "diverge";
const TOO_OLD: &str = "the cluster runs version 2 of the application, but this binary is version 1";

static FAILED_COMMANDS: AtomicUsize = AtomicUsize::new(0);
static IO_ERRORS: AtomicUsize = AtomicUsize::new(0);
static ENDLESS_QUERIES: AtomicUsize = AtomicUsize::new(0);

/// A command is a key to store. An answer is the version of the shard.
struct Keys;

#[derive(Serialize, Deserialize)]
enum Query {
    Version,
    Mistake,
    /// Fails with an I/O error the first time.
    UnreliableDisk,
    Endless,
}

impl Api for Keys {
    type Command = String;
    type Reply = ();
    type Query = Query;
    type Answer = u32;
}

#[derive(Default, Serialize, Deserialize)]
struct Memory<const VERSION: u32> {
    noise: usize,
}

impl<const VERSION: u32> App for Memory<VERSION> {
    type Command = String;
    type Reply = ();
    const VERSION: u32 = VERSION;

    fn apply(&mut self, key: String) {
        static NOISE: AtomicUsize = AtomicUsize::new(0);
        assert!(key != HALT, "injected panic");
        if key == DIVERGE {
            self.noise = NOISE.fetch_add(1, Relaxed);
        }
    }
}

impl<const VERSION: u32> Sharded for Memory<VERSION> {
    type State = InMemory;
    type Api = Keys;

    async fn query(replica: Replica<Self>, query: Query) -> Result<u32, BoxError> {
        match query {
            Query::Mistake => return Err("no such column".into()),
            Query::UnreliableDisk if IO_ERRORS.fetch_add(1, Relaxed) == 0 => {
                return Err(io::Error::other("bad sector").into());
            }
            Query::Endless => {
                let _running = EndlessQuery::start();
                pending::<()>().await;
            }
            Query::Version | Query::UnreliableDisk => {}
        }
        Ok(replica.common_version())
    }
}

/// Counts in [`ENDLESS_QUERIES`] until it is dropped.
struct EndlessQuery;

impl EndlessQuery {
    fn start() -> Self {
        ENDLESS_QUERIES.fetch_add(1, Relaxed);
        Self
    }
}

impl Drop for EndlessQuery {
    fn drop(&mut self) {
        ENDLESS_QUERIES.fetch_sub(1, Relaxed);
    }
}

#[derive(Default)]
struct Database<const VERSION: u32>;

impl<const VERSION: u32> StoredApp for Database<VERSION> {
    type Store = Rows;
    type Command = String;
    type Reply = ();
    const VERSION: u32 = VERSION;

    fn migrate(&self, db: &Transaction, version: u32) -> Result<(), ApplyError> {
        if version == 3 {
            return Err("it always fails".into());
        }
        if version == 2 && db.get(OBSTACLE)?.is_some() {
            return Err("there is an obstacle".into());
        }
        Ok(())
    }

    fn apply(&self, db: &Transaction, _: &ApplyContext, key: String) -> Result<(), ApplyError> {
        if key.is_empty() {
            FAILED_COMMANDS.fetch_add(1, Relaxed);
            return Err("the key is empty".into());
        }
        db.put(key, "value");
        Ok(())
    }
}

impl<const VERSION: u32> Sharded for Database<VERSION> {
    type State = InDatabase;
    type Api = Keys;

    async fn query(replica: Replica<Self>, _: Query) -> Result<u32, BoxError> {
        replica.read_local(|db| db.get(OBSTACLE)).await??;
        Ok(replica.common_version())
    }
}

type Starting = LocalBoxFuture<'static, jraft_cluster::Result<Cluster<Keys>>>;

/// The machines of one cluster.
struct Site {
    machines: [Option<Cluster<Keys>>; 4],
    options: NodeOptions,
    world: World,
    dir: TempDir,
}

fn upgrade(status: &ClusterStatus) -> (u32, Option<bool>) {
    let versions = status.app_versions.as_ref().unwrap();
    (versions.active, versions.can_roll_back)
}

fn has_only_problem(status: &ClusterStatus, text: &str) -> bool {
    matches!(&status.problems[..], [only] if only.to_string().contains(text))
}

fn address(machine: usize) -> String {
    format!("127.0.0.1:808{machine}")
}

fn seeds() -> String {
    [0, 1, 2].map(address).join(",")
}

impl Site {
    fn new() -> Self {
        let world = World::with_virtual_time();
        Self {
            machines: Default::default(),
            options: NodeOptions::default(),
            world,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Creates a cluster of three or four machines.
    fn create<S: Sharded<Api = Keys>>(machines: usize, shards: usize) -> Self {
        Self::new().with_machines::<S>(machines, shards)
    }

    fn with_machines<S: Sharded<Api = Keys>>(mut self, machines: usize, shards: usize) -> Self {
        let mut options = InitOptions::default();
        options.min_machines = Some(machines);
        let admin = self.admin();
        let starts = try_join_all((0..machines).map(|machine| self.starting::<S>(machine)));
        let both = async { tokio::try_join!(starts, admin.init(shards, options)) };
        let (started, ()) = self.world.block_on(both).unwrap();
        for (slot, cluster) in self.machines.iter_mut().zip(started) {
            *slot = Some(cluster);
        }
        self
    }

    fn runtime(&self) -> Runtime {
        self.world.runtime().build().unwrap()
    }

    fn admin(&self) -> Admin {
        Admin::new(&self.runtime(), &seeds()).unwrap()
    }

    fn connect(&self, runtime: &Runtime) -> ClusterClient<Keys> {
        self.world.block_on(ClusterClient::connect_with(runtime, &seeds())).unwrap()
    }

    fn local_client(&self) -> ClusterClient<Keys> {
        self.machines.iter().flatten().next().unwrap().client()
    }

    fn starting<S: Sharded<Api = Keys>>(&self, machine: usize) -> Starting {
        let builder = Cluster::builder("keys", &address(machine))
            .seeds(&seeds())
            .options(self.options.clone())
            .runtime(&self.runtime())
            .data_dir(self.dir.path().join(machine.to_string()));
        Box::pin(builder.start::<S>())
    }

    fn stop(&mut self, machine: usize) {
        if let Some(cluster) = self.machines[machine].take() {
            self.world.block_on(cluster.shutdown()).unwrap();
        }
    }

    /// Restarts `machines` with the binary `S`, one at a time.
    fn deploy<S: Sharded<Api = Keys>>(&mut self, machines: &[usize]) {
        for &machine in machines {
            self.stop(machine);
            let cluster = self.world.block_on(self.starting::<S>(machine)).unwrap();
            self.world.until("the machine is ready", || cluster.startup_problems().is_empty());
            self.machines[machine] = Some(cluster);
        }
    }

    fn assert_refused<S: Sharded<Api = Keys>>(&mut self, machine: usize) {
        self.stop(machine);
        let error = self.world.block_on(self.starting::<S>(machine)).unwrap_err();
        assert!(error.to_string().contains(TOO_OLD), "{error}");
    }

    fn put(&self, shard: usize, key: &str) {
        self.world.block_on(self.local_client().shard(shard).propose(key.into())).unwrap();
    }

    fn shard_versions(&self) -> Vec<u32> {
        let shards = self.local_client().shards();
        let queries = shards.iter().map(|shard| shard.query(Query::Version));
        self.world.block_on(try_join_all(queries)).unwrap()
    }

    fn wait_for_status(&self, condition: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
        let admin = self.admin();
        self.world.until_some("the status is as expected", || {
            self.world.wait(Duration::from_millis(250));
            self.world.block_on(admin.status()).ok().filter(&condition)
        })
    }

    /// Waits until every running machine knows that `version` is active.
    fn wait_until_active(&self, version: u32) {
        let active = |cluster: &Cluster<Keys>| cluster.topology().placement.app_versions.active;
        self.world.until("the version is active", || {
            self.machines.iter().flatten().all(|cluster| active(cluster) == version)
        });
    }
}

fn check_upgrade<Old: Sharded<Api = Keys>, New: Sharded<Api = Keys>>() {
    let mut site = Site::create::<Old>(/* machines */ 4, /* shards */ 4);
    let placement = site.local_client().topology().placement;
    let last: Endpoint = address(3).parse().unwrap();
    assert!(placement.shards.iter().any(|shard| !shard.replicas.contains(&last)));

    site.deploy::<New>(&[0, 1, 2]);
    site.world.wait(UPGRADE_TIME);
    assert_eq!(site.shard_versions(), [1; 4]);
    let status = site.wait_for_status(ClusterStatus::is_healthy);
    let versions: Vec<_> = status.machines.iter().map(|machine| machine.app_version).collect();
    assert_eq!(versions, [2, 2, 2, 1].map(Some));
    assert_eq!(upgrade(&status), (1, Some(true)), "{status:?}");
    assert!(status.describe_versions()[0].ends_with("waits for 127.0.0.1:8083."), "{status:?}");

    // The first machine is down for its rollback while the last one is upgraded.
    site.stop(3);
    site.stop(0);
    site.machines[3] = Some(site.world.block_on(site.starting::<New>(3)).unwrap());
    site.world.wait(UPGRADE_TIME);
    site.deploy::<Old>(&[0]);
    assert_eq!(site.shard_versions(), [1; 4]);

    site.deploy::<New>(&[0]);
    let status = site.wait_for_status(ClusterStatus::is_healthy);
    assert_eq!(upgrade(&status).1, Some(false), "{status:?}");
    site.wait_until_active(2);
    site.world.until("all shards have migrated", || site.shard_versions() == [2; 4]);
    assert_eq!(upgrade(&site.wait_for_status(ClusterStatus::is_healthy)).1, Some(false));
    site.assert_refused::<Old>(0);
}

#[test]
fn no_shard_of_app_raises_its_version_until_every_machine_is_upgraded() {
    check_upgrade::<Memory<1>, Memory<2>>();
}

#[test]
#[ignore = "slow"]
fn no_shard_of_stored_app_migrates_until_every_machine_is_upgraded() {
    check_upgrade::<Database<1>, Database<2>>();
}

#[test]
fn new_cluster_serves_newest_schema_and_refuses_older_machine() {
    let mut site = Site::create::<Database<2>>(/* machines */ 3, /* shards */ 2);
    assert_eq!(site.shard_versions(), [2; 2]);
    site.wait_until_active(2);
    site.assert_refused::<Database<1>>(3);
    assert_eq!(site.wait_for_status(ClusterStatus::is_healthy).machines.len(), 3);
}

#[test]
fn machine_refuses_data_directory_of_single_group() {
    let site = Site::new();
    let builder = jraft_core::RaftGroupService::builder("keys", address(0).as_str())
        .runtime(&site.runtime())
        .data_dir(site.dir.path().join("0"));
    let group = site.world.block_on(builder.start_stored(Database::<1>)).unwrap();
    site.world.block_on(group.shutdown()).unwrap();
    let error = site.world.block_on(site.starting::<Database<1>>(0)).unwrap_err();
    assert!(error.to_string().contains("data directory of a single group"), "{error}");
}

#[test]
fn single_group_refuses_data_directory_of_machine() {
    let mut site = Site::create::<Database<1>>(/* machines */ 3, /* shards */ 1);
    site.stop(0);
    let dir = site.dir.path().join("0");
    let builder = jraft_core::RaftGroupService::builder("keys", address(0).as_str())
        .runtime(&site.runtime())
        .data_dir(&dir);
    let error = site.world.block_on(builder.start_stored(Database::<1>)).unwrap_err();
    assert!(error.to_string().contains("data directory of a cluster's machine"), "{error}");
    assert!(!dir.join("FORMAT").exists() && !dir.join("database").exists());
}

#[test]
fn init_fails_if_first_migration_does() {
    let site = Site::new();
    let admin = site.admin();
    let starts = try_join_all((0..3).map(|machine| site.starting::<Database<3>>(machine)));
    let both = async {
        tokio::join!(starts, admin.init(/* shards */ 1, InitOptions::default()))
    };
    let (_machines, result) = site.world.block_on(both);
    let error = result.unwrap_err();
    assert!(error.to_string().contains("version 3 failed: it always fails"), "{error}");
}

#[test]
fn drain_of_machine_that_is_down_lets_upgrade_continue() {
    let mut site = Site::create::<Memory<1>>(/* machines */ 4, /* shards */ 1);
    site.deploy::<Memory<2>>(&[0, 1, 2]);
    site.stop(3);
    site.world.block_on(site.admin().drain(&[address(3).parse().unwrap()])).unwrap();
    site.wait_until_active(2);
}

#[test]
#[ignore = "slow"]
fn old_binary_returns_after_migration_has_failed_in_every_shard() {
    let mut site = Site::create::<Database<1>>(/* machines */ 3, /* shards */ 2);
    site.put(0, OBSTACLE);
    site.put(1, OBSTACLE);
    site.deploy::<Database<2>>(&[0, 1, 2]);
    let status =
        site.wait_for_status(|status| has_only_problem(status, "shards 0-1: the migration"));
    assert_eq!(upgrade(&status), (1, Some(true)), "{status:?}");

    site.deploy::<Database<1>>(&[0, 1, 2]);
    site.wait_for_status(ClusterStatus::is_healthy);
    assert_eq!(site.shard_versions(), [1; 2]);
}

#[test]
#[ignore = "slow"]
fn old_binary_is_refused_after_migration_has_failed_in_one_shard() {
    let mut site = Site::create::<Database<1>>(/* machines */ 3, /* shards */ 2);
    site.put(1, OBSTACLE);
    site.deploy::<Database<2>>(&[0, 1, 2]);
    site.wait_until_active(2);
    let status = site.wait_for_status(|status| has_only_problem(status, "there is an obstacle"));
    assert_eq!(upgrade(&status).1, Some(false), "{status:?}");
    assert_eq!(status.shards()[1].app_version, Some(1), "{status:?}");
    assert_eq!(site.shard_versions(), [2, 1]);
    site.assert_refused::<Database<1>>(0);
}

#[test]
fn older_binary_cannot_restore_backup() {
    let source = Site::create::<Memory<2>>(/* machines */ 3, /* shards */ 1);
    source.wait_until_active(2);
    let backup = source.dir.path().join("backup");
    source.world.block_on(source.admin().backup(&backup)).unwrap();

    let target = Site::new();
    let admin = target.admin();
    let starts = try_join_all([0, 1, 2].map(|machine| target.starting::<Memory<1>>(machine)));
    let both =
        async { tokio::try_join!(starts, admin.restore(&backup, RestoreOptions::default())) };
    let error = target.world.block_on(both).unwrap_err();
    assert!(error.to_string().starts_with("the backup has version 2"), "{error}");
}

#[test]
fn error_of_command_reaches_caller_and_is_not_retried() {
    let site = Site::create::<Database<1>>(/* machines */ 3, /* shards */ 1);
    site.put(0, "first");
    for client in [site.local_client(), site.connect(&site.runtime())] {
        let result = site.world.block_on(client.shard(0).propose(String::new()));
        let Err(Error::Command(error)) = &result else { panic!("{result:?}") };
        assert_eq!(error.message(), "the key is empty");
        assert_eq!(FAILED_COMMANDS.swap(0, Relaxed), 1);
    }
}

#[test]
fn call_to_halted_shard_fails_with_one_sentence() {
    let site = Site::create::<Memory<1>>(/* machines */ 3, /* shards */ 1);
    let shard = site.connect(&site.runtime()).shard(0);
    for key in [HALT, "next", "later"] {
        let message = site.world.block_on(shard.propose(key.into())).unwrap_err().to_string();
        assert_eq!(message.matches("halted").count(), 1, "{message}");
        assert!(message.len() < 250 && !message.contains(". "), "{message}");
    }
}

#[test]
fn recovery_reports_halted_shard() {
    let mut site = Site::create::<Memory<1>>(/* machines */ 3, /* shards */ 1);
    site.world.block_on(site.local_client().shard(0).propose(HALT.into())).unwrap_err();
    site.stop(1);
    site.stop(2);
    let admin = site.admin().timeout(Duration::from_secs(20));
    let lost = [1, 2].map(|machine| address(machine).parse().unwrap());
    // The second recovery has nothing left to change.
    for _ in 0..2 {
        let plan = site.world.block_on(admin.plan_recovery(&lost)).unwrap();
        let error = site.world.block_on(admin.recover(&plan)).unwrap_err();
        assert!(error.to_string().contains("halted in shard 0"), "{error}");
    }
}

#[test]
fn development_cluster_refuses_another_number_of_shards() {
    let site = Site::new();
    let start = |shards| {
        let builder = Cluster::builder("keys", &address(0))
            .runtime(&site.runtime())
            .data_dir(site.dir.path());
        site.world.block_on(builder.create_for_development(shards).start::<Memory<1>>())
    };
    site.world.block_on(start(4).unwrap().shutdown()).unwrap();
    let error = start(8).unwrap_err();
    assert!(error.to_string().starts_with("the cluster has 4 shards, not 8"), "{error}");
    assert_eq!(start(4).unwrap().shards().len(), 4);
}

#[test]
fn query_is_retried_only_after_io_error() {
    let site = Site::create::<Memory<1>>(/* machines */ 3, /* shards */ 1);
    let shard = site.local_client().shard(0);
    let result = site.world.block_on(shard.query(Query::Mistake));
    let Err(Rejection::Invalid(status)) = &result else { panic!("{result:?}") };
    assert_eq!(status.message(), "the query failed: no such column");

    assert_eq!(site.world.block_on(shard.query(Query::UnreliableDisk)).unwrap(), 1);
    assert_eq!(IO_ERRORS.load(Relaxed), 2);
}

#[test]
fn query_ends_with_timeout_or_connection_of_its_caller() {
    let site = Site::create::<Memory<1>>(/* machines */ 3, /* shards */ 1);
    let is_running = || ENDLESS_QUERIES.load(Relaxed) > 0;
    let start_query = |client: &ClusterClient<Keys>| {
        let shard = client.shard(0);
        site.world.block_on(shard.query(Query::Version)).unwrap();
        let result = site.world.timeout(Duration::from_secs(1), shard.query(Query::Endless));
        assert!(result.is_none() && is_running());
    };

    let runtime = site.runtime();
    let remote = site.connect(&runtime);
    for client in [&site.local_client(), &remote] {
        start_query(client);
        site.world.until("the query ends at its timeout", || !is_running());
    }

    let slow = remote.with_timeout(Duration::from_secs(3600));
    start_query(&slow);
    site.world.block_on(async move {
        runtime.shutdown().await.unwrap();
        drop((slow, remote, runtime));
    });
    site.world.until("the query ends with its connection", || !is_running());
}
