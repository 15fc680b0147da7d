//! Provokes each kind of error of `jraft-cluster` through its public API, in virtual time.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use jraft_cluster::admin::{Admin, InitOptions, RestoreOptions};
use jraft_cluster::{Cluster, ClusterBuilder, ClusterClient, Error};
use jraft_core::members::ParseError;
use jraft_core::rpc::RpcError;
use jraft_core::storage::StorageError;
use jraft_core::{Rejection, Runtime, TlsFiles};
use jraft_test_support::certificates::Authority;
use jraft_tests::apps::Nothing;
use jraft_tests::world::World;
use tempfile::TempDir;

const FIRST: &str = "127.0.0.1:8081";
const SECOND: &str = "127.0.0.1:8082";

/// Asserts that a result is the named variant of `Error`, and returns the error.
macro_rules! expect_error {
    ($result:expr, $variant:ident) => {
        match $result {
            Err(error @ Error::$variant(_)) => error,
            other => panic!("expected {}, got another result: {other:?}", stringify!($variant)),
        }
    };
}

/// The network and the files of one test.
struct Site {
    world: World,
    dir: TempDir,
}

impl Site {
    fn new() -> Self {
        Self { world: World::with_virtual_time(), dir: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn runtime(&self) -> Runtime {
        self.world.runtime().build().unwrap()
    }

    /// Returns a runtime whose certificate has `name`. Only `machine` is that of a member, and only
    /// `admin` that of an administrator.
    fn tls_runtime(&self, authority: &Authority, name: &str) -> Runtime {
        let dir = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
        let files = authority.issue_certificate(&dir, &[name, "127.0.0.1"]).convert(TlsFiles::new);
        self.world.runtime().tls(files.members(["machine"]).admins(["admin"])).build().unwrap()
    }

    fn admin(&self, seeds: &str) -> Admin {
        Admin::new(&self.runtime(), seeds).unwrap()
    }

    /// Returns the builder of a machine. Its data directory is named after its address.
    fn machine(&self, name: &str, address: &str) -> ClusterBuilder {
        Cluster::builder(name, address).runtime(&self.runtime()).data_dir(self.path(address))
    }

    /// Starts a cluster of one machine and one shard.
    fn start(&self, machine: ClusterBuilder) -> Result<Cluster<Nothing>, Error> {
        self.world.block_on(machine.create_for_development(1).start::<Nothing>())
    }
}

fn on_one_machine() -> InitOptions {
    let mut options = InitOptions::default();
    options.min_machines = Some(1);
    options
}

#[test]
fn invalid_argument_is_invalid_input() {
    let site = Site::new();
    let error = expect_error!(Admin::new(&site.runtime(), "no-port"), InvalidInput);
    assert_eq!(error.source_as::<ParseError>().unwrap().text(), "no-port");
    expect_error!(site.start(site.machine("a", "0.0.0.0:8081")), InvalidInput);
    expect_error!(site.world.block_on(site.admin(FIRST).init(0, on_one_machine())), InvalidInput);
}

#[test]
fn call_to_shard_that_does_not_exist_is_invalid() {
    let site = Site::new();
    let cluster = site.start(site.machine("a", FIRST)).unwrap();
    let error = site.world.block_on(cluster.client().shard(99).propose(())).unwrap_err();
    assert!(matches!(error, jraft_core::Error::Rejected(Rejection::Invalid(_))), "{error}");
}

#[test]
fn change_that_placement_group_rejects_is_invalid_input() {
    let site = Site::new();
    let _cluster = site.start(site.machine("a", FIRST)).unwrap();
    let result = site.world.block_on(site.admin(FIRST).drain(&[FIRST.parse().unwrap()]));
    let error = expect_error!(result, InvalidInput);
    assert!(error.to_string().starts_with("draining 127.0.0.1:8081 would leave 0"), "{error}");
}

#[test]
fn certificate_without_role_is_denied_access() {
    let site = Site::new();
    let authority = Authority::new("site");
    let runtime = |name| site.tls_runtime(&authority, name);
    let admin = |name| Admin::new(&runtime(name), FIRST).unwrap();
    let machine = site.machine("a", FIRST).runtime(&runtime("machine"));
    let create = async {
        // The transport denies this request of a member.
        expect_error!(admin("machine").init(1, on_one_machine()).await, AccessDenied);
        admin("admin").init(1, on_one_machine()).await
    };
    let both = async { tokio::try_join!(machine.start::<Nothing>(), create) };
    let (_cluster, ()) = site.world.block_on(both).unwrap();

    // The machine's handler denies the probes of anyone else.
    expect_error!(site.world.block_on(admin("other").status()), AccessDenied);
    let client = runtime("other");
    let connect = ClusterClient::<Nothing>::connect_with(&client, FIRST);
    expect_error!(site.world.block_on(connect), AccessDenied);

    let untrusted = site.tls_runtime(&Authority::new("untrusted"), "admin");
    let result = site.world.block_on(Admin::new(&untrusted, FIRST).unwrap().status());
    let error = expect_error!(result, AccessDenied);
    assert!(matches!(error.source_as(), Some(RpcError::Certificate { .. })), "{error}");
}

#[test]
fn machine_that_is_down_is_unavailable() {
    let site = Site::new();
    let admin = site.admin(FIRST);
    let error = expect_error!(site.world.block_on(admin.status()), Unavailable);
    assert!(matches!(error.source_as(), Some(RpcError::NotConnected { .. })), "{error}");
    expect_error!(site.world.block_on(admin.init(1, on_one_machine())), Unavailable);
}

#[test]
fn seeds_or_data_of_two_clusters_are_other_cluster() {
    let site = Site::new();
    let first = site.start(site.machine("a", FIRST)).unwrap();
    let _second = site.start(site.machine("a", SECOND)).unwrap();
    let admin = site.admin(&format!("{FIRST},{SECOND}"));
    expect_error!(site.world.block_on(admin.status()), OtherCluster);

    site.world.block_on(first.shutdown()).unwrap();
    expect_error!(site.start(site.machine("b", FIRST)), OtherCluster);
}

#[test]
fn locked_directory_is_storage_error() {
    let site = Site::new();
    let _cluster = site.start(site.machine("a", FIRST)).unwrap();
    let result = site.start(site.machine("a", SECOND).data_dir(site.path(FIRST)));
    let error = expect_error!(result, Storage);
    let source = error.source_as::<StorageError>().unwrap();
    assert!(matches!(source, StorageError::Locked { .. }), "{error}");
    assert_eq!(error.to_string(), source.to_string(), "the path must not be repeated");
}

#[test]
fn upload_that_machine_cannot_write_leaves_restore_incomplete() {
    let site = Site::new();
    let _cluster = site.start(site.machine("a", FIRST)).unwrap();
    site.world.block_on(site.admin(FIRST).backup(site.path("backup"))).unwrap();

    let uploads = site.path(SECOND).join("jraft-uploads");
    let admin = site.admin(SECOND).timeout(Duration::from_secs(5));
    let env = site.runtime().env();
    let restore = async {
        env.sleep(Duration::from_secs(1)).await;
        fs::write(uploads, "not a directory").unwrap();
        let mut options = RestoreOptions::default();
        options.min_machines = Some(1);
        admin.restore(site.path("backup"), options).await
    };
    let start = site.machine("a", SECOND).seeds(SECOND).start::<Nothing>();
    let result = site.world.block_on(async { tokio::try_join!(start, restore) });
    let error = expect_error!(result, Incomplete);
    assert!(matches!(error.source_as(), Some(RpcError::Remote(_))), "{error}");
}

#[test]
fn corrupt_backup_is_storage_error() {
    let site = Site::new();
    let manifest = site.path("manifest.json");
    fs::write(&manifest, "{").unwrap();
    let result =
        site.world.block_on(site.admin(FIRST).restore(site.dir.path(), RestoreOptions::default()));
    let error = expect_error!(result, Storage);
    assert!(error.to_string().contains(manifest.to_str().unwrap()), "{error}");
}

#[test]
fn impossible_number_of_shards_is_invalid_input() {
    let site = Site::new();
    let old = site.machine("a", FIRST).create_for_development(2).start::<Nothing>();
    let _old = site.world.block_on(old).unwrap();
    site.world.block_on(site.admin(FIRST).backup(site.path("backup"))).unwrap();

    let admin = site.admin(SECOND).timeout(Duration::from_secs(30));
    let restore = async {
        let mut options = RestoreOptions::default();
        options.min_machines = Some(1);
        for (shards, reason) in [
            (0, "a multiple of the 2 in the backup, but it is 0"),
            (1, "a multiple of the 2 in the backup, but it is 1"),
            (3, "a multiple of the 2 in the backup, but it is 3"),
            (2048, "1 to 1024 shards"),
            (4, "the application on 127.0.0.1:8082 does not implement `Sharded::prune`"),
        ] {
            options.shards = Some(shards);
            let result = admin.restore(site.path("backup"), options).await;
            let error = expect_error!(result, InvalidInput);
            assert!(error.to_string().contains(reason), "{error}");
        }
        // None of the attempts has created a cluster.
        options.shards = Some(2);
        admin.restore(site.path("backup"), options).await
    };
    let both = async { tokio::try_join!(site.machine("a", SECOND).start::<Nothing>(), restore) };
    let (_new, info) = site.world.block_on(both).unwrap();
    assert_eq!(info.shards, 2);
}

#[test]
fn invalid_address_mapping_changes_nothing() {
    let site = Site::new();
    let readdress = |dir, pairs: &[(&str, &str)]| {
        let pairs = pairs.iter().map(|(old, new)| (old.parse().unwrap(), new.parse().unwrap()));
        site.world.block_on(site.admin("").readdress(site.path(dir), &Vec::from_iter(pairs)))
    };
    let cluster = site.start(site.machine("a", FIRST)).unwrap();
    expect_error!(readdress(FIRST, &[(FIRST, SECOND)]), Storage);
    site.world.block_on(cluster.shutdown()).unwrap();

    let read_file = || fs::read(site.path(FIRST).join("machine.json")).unwrap();
    let before = read_file();
    for (dir, pairs, reason) in [
        (FIRST, &[("b:1", SECOND)][..], "lacks 127.0.0.1:8081"),
        (FIRST, &[(FIRST, SECOND), (FIRST, "b:1")], "lists 127.0.0.1:8081 twice"),
        (FIRST, &[(FIRST, SECOND), ("b:1", SECOND)], "gives 127.0.0.1:8082 to two machines"),
        (FIRST, &[(FIRST, "0.0.0.0:1")], "cannot connect to 0.0.0.0:1"),
        (SECOND, &[(FIRST, SECOND)], "is not the data directory of a machine"),
    ] {
        let error = expect_error!(readdress(dir, pairs), InvalidInput);
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert!(read_file() == before && !site.path(SECOND).exists());

    readdress(FIRST, &[(FIRST, SECOND)]).unwrap();
    let cluster = site.start(site.machine("a", SECOND).data_dir(site.path(FIRST))).unwrap();
    site.world.block_on(cluster.shard(0).propose(())).unwrap();
    site.world.block_on(cluster.shutdown()).unwrap();
    let completed = read_file();
    assert_eq!(readdress(FIRST, &[(FIRST, SECOND)]).unwrap().to_string(), SECOND);
    assert_eq!(read_file(), completed);
}
