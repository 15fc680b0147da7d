//! Clients, tools and probes outlast an election with ten times the default timeout.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join4, try_join_all};
use jraft_core::admin::CliService;
use jraft_core::backup::Target;
use jraft_core::internal::CliServiceExt;
use jraft_core::{Configuration, GroupId, Rejection};

use super::{Database, Query, Site, seeds};

/// Longer than any of the waits with the default timeout.
const OUTAGE: Duration = Duration::from_secs(25);

/// Returns a cluster with one shard, of whose three machines only the first runs.
fn site_without_quorum() -> Site {
    let mut site = Site::new();
    site.options.election_timeout_ms = 10_000;
    let mut site = site.with_machines::<Database<1>>(/* machines */ 3, /* shards */ 1);
    site.put(0, "before");
    site.stop(1);
    site.stop(2);
    site
}

/// Runs `calls` during an outage, and until they have completed after its end.
fn outlast_outage<T>(site: &mut Site, calls: impl Future<Output = T>) -> T {
    let mut calls = pin!(calls);
    assert!(site.world.timeout(OUTAGE, &mut calls).is_none());
    let starts = try_join_all([1, 2].map(|machine| site.starting::<Database<1>>(machine)));
    let (started, results) = site.world.block_on(async { tokio::join!(starts, calls) });
    for (slot, cluster) in site.machines[1..].iter_mut().zip(started.unwrap()) {
        *slot = Some(cluster);
    }
    results
}

#[test]
fn calls_and_tools_of_cluster_wait_for_election() {
    let mut site = site_without_quorum();
    let remote = site.connect(&site.runtime()).shard(0);
    let local = site.local_client().shard(0);
    let admin = site.admin();
    let backup_dir = site.dir.path().join("backup");

    let (remote, local, query, backup) = outlast_outage(
        &mut site,
        join4(
            remote.propose("remote".into()),
            local.propose("local".into()),
            remote.query(Query::Version),
            admin.backup(backup_dir),
        ),
    );
    remote.unwrap();
    local.unwrap();
    query.unwrap();
    backup.unwrap();
}

#[test]
fn tools_of_group_wait_for_election() {
    let mut site = site_without_quorum();
    let runtime = site.runtime();
    let cli = CliService::new(&runtime);
    let placement = site.local_client().topology().placement;
    let group: GroupId = placement.group_name(jraft_cluster::placement::Group::Shard(0));
    let members: Configuration = seeds().parse().unwrap();
    let target = site.world.block_on(Target::create(&runtime, site.dir.path().join("backup")));
    let target = target.unwrap();
    // The leader steps down after an election timeout.
    site.world.wait(Duration::from_secs(15));

    let (leader, sql, backup) = outlast_outage(&mut site, async {
        tokio::join!(
            cli.wait_for_election(&group, &members),
            cli.query_sql(&group, &members, "SELECT 1", Duration::from_secs(1)),
            target.download_group(&group, &members),
        )
    });
    leader.unwrap();
    assert!(matches!(sql, Err(Rejection::Query(_))), "only the leader knows its store: {sql:?}");
    backup.unwrap();
}

#[test]
fn machine_stays_ready_during_election() {
    let site = site_without_quorum();
    let machine = site.machines[0].as_ref().unwrap();
    site.world.wait(OUTAGE);
    assert_eq!(machine.readiness_problem(), None);
    site.world.wait(2 * OUTAGE);
    assert!(machine.readiness_problem().is_some());
}
