//! Machines with host names, whose DNS records are stale or differ between hosts.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use jraft_cluster::Cluster;
use jraft_cluster::admin::{Admin, ClusterStatus, InitOptions};
use jraft_core::Runtime;
use jraft_tests::dns::Dns;

use super::{Keys, Memory, Site, Starting};

const SEEDS: &str = "a:1,b:1,c:1";

/// The DNS records that some hosts see.
struct View(Arc<Dns>);

impl View {
    fn new(site: &Site, hosts: [u8; 4]) -> Self {
        let view = Self(Dns::new(&site.world));
        view.set(hosts);
        view
    }

    /// Sets the records of `a` to `d`.
    fn set(&self, hosts: [u8; 4]) {
        for (name, host) in ["a", "b", "c", "d"].into_iter().zip(hosts) {
            self.0.set(name, &[host]);
        }
    }

    fn runtime(&self, site: &Site) -> Runtime {
        self.0.runtime(&site.world).build().unwrap()
    }

    fn starting(&self, site: &Site, name: &str, host: u8, dir: &str) -> Starting {
        let builder = Cluster::builder("keys", &format!("{name}:1"))
            .listen(&format!("10.0.0.{host}:1"))
            .seeds(SEEDS)
            .runtime(&self.runtime(site))
            .data_dir(site.dir.path().join(dir));
        Box::pin(builder.start::<Memory<1>>())
    }

    fn create(&self, site: &Site) -> Vec<Cluster<Keys>> {
        let admin = Admin::new(&self.runtime(site), SEEDS).unwrap();
        let starts = [("a", 1), ("b", 2), ("c", 3)]
            .map(|(name, host)| self.starting(site, name, host, name));
        let both =
            async { tokio::try_join!(try_join_all(starts), admin.init(4, InitOptions::default())) };
        site.world.block_on(both).unwrap().0
    }

    fn wait_for_status(&self, site: &Site, condition: impl Fn(&ClusterStatus) -> bool) {
        let admin = Admin::new(&self.runtime(site), SEEDS).unwrap();
        site.world.until("the status is as expected", || {
            site.world.wait(Duration::from_millis(500));
            site.world.block_on(admin.status()).is_ok_and(|status| condition(&status))
        });
    }
}

#[test]
fn machines_that_swap_ip_addresses_find_each_other() {
    let site = Site::new();
    let dns = View::new(&site, [1, 2, 3, 4]);
    for machine in dns.create(&site) {
        site.world.block_on(machine.shutdown()).unwrap();
    }
    let starts =
        [("a", 2), ("b", 3), ("c", 1)].map(|(name, host)| dns.starting(&site, name, host, name));
    let machines = site.world.block_on(try_join_all(starts)).unwrap();
    site.world.wait(Duration::from_secs(5));

    dns.set([2, 3, 1, 4]);
    site.world.until("all machines reach each other", || {
        machines.iter().all(|machine| machine.topology().down.is_empty())
    });
    let _new = site.world.block_on(dns.starting(&site, "d", 4, "d")).unwrap();
    dns.wait_for_status(&site, |status| status.is_healthy() && status.machines[3].shards == 3);
}

#[test]
fn clone_that_resolves_its_name_to_itself_is_refused() {
    let site = Site::new();
    let dns = View::new(&site, [1, 2, 3, 4]);
    let _machines = dns.create(&site);
    let dir = site.dir.path();
    fs::create_dir(dir.join("clone")).unwrap();
    fs::copy(dir.join("c/machine.json"), dir.join("clone/machine.json")).unwrap();

    let own_dns = View::new(&site, [1, 2, 9, 4]);
    let error = site.world.block_on(own_dns.starting(&site, "c", 9, "clone")).unwrap_err();
    assert!(
        error.to_string().starts_with("another process runs as c:1, according to a:1, b:1"),
        "{error}"
    );

    // A clone that starts in isolation stops once it reaches the others.
    own_dns.set([7, 8, 9, 4]);
    let clone = site.world.block_on(own_dns.starting(&site, "c", 9, "clone")).unwrap();
    own_dns.set([1, 2, 9, 4]);
    let error = site.world.block_on(clone.stopped());
    assert!(error.to_string().starts_with("another process runs as c:1"), "{error}");
    dns.wait_for_status(&site, ClusterStatus::is_healthy);
}
