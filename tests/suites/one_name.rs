//! Groups and clusters whose only seed is a DNS name, over the real transport.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use jraft_cluster::Cluster;
use jraft_cluster::admin::{Admin, InitOptions};
use jraft_core::admin::CliService;
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::Inventory;
use jraft_core::{
    AppHandle, Configuration, RaftError, RaftGroupBuilder, RaftGroupService, Runtime, TlsFiles,
};
use jraft_test_support::certificates::Authority;
use jraft_test_support::logs::Messages;
use jraft_tests::apps::Nothing;
use jraft_tests::dns::Dns;
use jraft_tests::world::World;
use tempfile::TempDir;

const MEMBERS: &str = "10.0.0.1:1,10.0.0.2:1,10.0.0.3:1";

type Member = RaftGroupService<AppHandle<Nothing>>;

struct Site {
    world: World,
    dns: Arc<Dns>,
    dir: TempDir,
}

fn name() -> Configuration {
    "all.test:1".parse().unwrap()
}

impl Site {
    fn new() -> Self {
        let world = World::with_virtual_time();
        Self { dns: Dns::new(&world), world, dir: tempfile::tempdir().unwrap() }
    }

    fn runtime(&self) -> Runtime {
        self.dns.runtime(&self.world).build().unwrap()
    }

    fn start(&self, builder: RaftGroupBuilder, runtime: &Runtime) -> Member {
        let dir = tempfile::tempdir_in(&self.dir).unwrap().keep();
        let builder = builder.seeds(name()).runtime(runtime).data_dir(dir);
        self.world.block_on(builder.start_app(Nothing {})).unwrap()
    }

    fn start_member(&self, host: u8, runtime: &Runtime) -> Member {
        self.start(RaftGroupService::builder("g", format!("10.0.0.{host}:1")), runtime)
    }

    fn start_machine(
        &self,
        host: u8,
        seeds: &str,
        runtime: &Runtime,
    ) -> impl Future<Output = Result<Cluster<Nothing>, jraft_cluster::Error>> + use<> {
        let builder = Cluster::builder("c", &format!("10.0.0.{host}:1")).seeds(seeds);
        builder.runtime(runtime).data_dir(self.dir.path().join(host.to_string())).start::<Nothing>()
    }

    /// Creates a cluster of `hosts`, which `name` lists one after the other.
    fn create_cluster(&self, name: &str, hosts: [u8; 3]) -> Vec<Cluster<Nothing>> {
        let seed = format!("{name}:1");
        let admin = Admin::new(&self.runtime(), &seed).unwrap();
        let starts = hosts.map(|host| self.start_machine(host, &seed, &self.runtime()));
        let update_dns = async {
            for count in 2..=3 {
                self.world.env().sleep(Duration::from_secs(3)).await;
                self.dns.set(name, &hosts[..count]);
            }
            Ok(())
        };
        let init = async {
            let mut options = InitOptions::default();
            let error = admin.init(1, options).await.unwrap_err().to_string();
            assert!(error.contains("as in `--machines 3`"), "{error}");
            options.min_machines = Some(3);
            admin.init(1, options).await
        };
        self.dns.set(name, &hosts[..1]);
        let all = async { tokio::try_join!(try_join_all(starts), update_dns, init) };
        self.world.block_on(all).unwrap().0
    }
}

#[test]
fn tools_reach_every_member_behind_name_with_both_ip_versions() {
    let site = Site::new();
    let _members = [1, 2, 3].map(|host| site.start_member(host, &site.runtime()));
    let (cli, group) = (CliService::new(&site.runtime()), "g".parse().unwrap());

    // An address without a process may be a member that has the group.
    site.dns.set("all.test", &[1, 2, 3, 9]);
    let error = site
        .world
        .timeout(Duration::from_secs(70), cli.init_members(&group, &name(), 3))
        .unwrap()
        .unwrap_err();
    assert!(error.to_string().contains("all.test@10.0.0.9:1"), "{error}");

    site.dns.set("all.test", &[1, 2, 3]);
    site.dns.add("all.test", "[fd00::1]:1");
    let timeout = Duration::from_secs(2);
    let inventory =
        site.world.block_on(cli.discover(Inventory::new(None), name().peers(), timeout));
    assert_eq!(inventory.groups[&group].nodes.len(), 3);
    assert!(inventory.is_seed(&"10.0.0.3:1".parse().unwrap()));
    let members = site.world.block_on(cli.init_members(&group, &name(), 3)).unwrap();
    assert_eq!(members.to_string(), MEMBERS);
    assert_eq!(site.world.block_on(cli.members(&group, &name())).unwrap(), members);
}

#[test]
fn certificate_of_each_address_is_verified_against_name() {
    let (site, ca) = (Site::new(), Authority::new("corp"));
    let runtime = |names: &[&str]| {
        let dir = tempfile::tempdir_in(&site.dir).unwrap().keep();
        let files = ca.issue_certificate(&dir, names).convert(TlsFiles::new);
        site.dns.runtime(&site.world).tls(files.trust_every_certificate()).build().unwrap()
    };
    site.dns.set("all.test", &[1, 2]);
    let first = site.start_member(1, &runtime(&["10.0.0.1", "all.test"]));
    let second = site.start_member(2, &runtime(&["10.0.0.2"]));
    let error = site.world.block_on(first.init_members(2)).unwrap_err();
    assert!(error.status().is(RaftError::EACCES), "{error}");
    assert!(error.to_string().contains("all.test@10.0.0.2:1"), "{error}");

    site.world.block_on(second.shutdown()).unwrap();
    let _second = site.start_member(2, &runtime(&["10.0.0.2", "all.test"]));
    site.world.wait(Duration::from_secs(10));
    site.world.block_on(first.init_members(2)).unwrap();
}

#[test]
fn init_refuses_processes_that_all_run_under_shared_name() {
    let site = Site::new();
    site.dns.set("all.test", &[1, 2, 3]);
    let members = [1, 2, 3].map(|host| {
        let builder = RaftGroupService::builder("g", "all.test:1");
        site.start(builder.listen(format!("10.0.0.{host}:1")), &site.runtime())
    });
    let error = site.world.block_on(members[0].init()).unwrap_err().to_string();
    assert!(error.contains("several processes run as all.test:1"), "{error}");
}

#[test]
fn machine_joins_through_name_unless_it_has_seen_two_clusters() {
    let site = Site::new();
    let _production = site.create_cluster("all.test", [1, 2, 3]);
    let _staging = site.create_cluster("staging.test", [11, 12, 13]);
    let joined = site.world.block_on(site.start_machine(4, "all.test:1", &site.runtime())).unwrap();
    assert_eq!(joined.topology().placement.machines.len(), 4);

    let log = Messages::default();
    let mut env = site.world.env().clone();
    env.log = log.logger();
    let runtime = site.dns.runtime(&site.world).env(env).build().unwrap();
    site.dns.set("all.test", &[11, 1, 2, 3]);
    let hide_production = async {
        site.world.env().sleep(Duration::from_secs(5)).await;
        site.dns.set("all.test", &[11]);
    };
    let start =
        async { tokio::join!(site.start_machine(5, "all.test:1", &runtime), hide_production) };
    assert!(site.world.timeout(Duration::from_secs(20), start).is_none());
    assert!(!log.containing("has seen two clusters with its name").is_empty());
}
