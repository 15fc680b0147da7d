//! Backups of shards whose writes depend on each other.

use jraft_core::Runtime;

use super::*;

/// Each client writes a value to one shard after the other. At any instant, a shard therefore has
/// all values of the next.
fn run_chain(script: fn(&mut World<Ledger>) -> Check) {
    let sim = ClusterSim::<Ledger>::new(async |cluster, mut rng| {
        let value = rng.below(u64::MAX);
        for shard in cluster.shards() {
            if shard.propose(value).await.is_err() {
                return;
            }
        }
    });
    let sim = sim.invariant("one_instant", async |cluster| {
        let mut values = Vec::new();
        for shard in cluster.shards() {
            values.push(shard.query(()).await?);
        }
        Ok(values.is_sorted_by(BTreeSet::is_superset) && !values[0].is_empty())
    });
    sim.run_script(1, script);
}

fn count_open_exports(world: &World<Ledger>) -> usize {
    let runtimes = world.machines.iter().flat_map(|machine| &machine.runtime);
    runtimes.flat_map(Runtime::nodes).map(|node| node.report().open_exports).sum()
}

/// Returns the machine that leads the last shard, and not the first.
fn leader_of_last_shard(world: &mut World<Ledger>) -> Check<usize> {
    let groups = world.status()?.groups;
    let leader = &groups[groups.len() - 1].leader;
    assert_ne!(*leader, groups[1].leader);
    Ok((0..3).find(|node| Some(address(*node)) == *leader).unwrap())
}

#[test]
fn backup_is_one_instant_although_a_hold_expires() {
    run_chain(|world| {
        world.create(3, 2)?;
        let slow = leader_of_last_shard(world)?;
        world.delay_backups_on(slow);
        let backup = world.back_up()?;
        world.replace_cluster(&backup)?;
        world.converge()
    });
}

#[test]
fn abandoned_backup_leaves_no_hold_and_no_export() {
    run_chain(|world| {
        world.create(3, 2)?;
        let slow = leader_of_last_shard(world)?;
        world.delay_backups_on(slow);
        let env = world.operator().env();
        let abandon = async move |admin: jraft_cluster::admin::Admin| {
            env.timeout(Duration::from_secs(1), admin.backup("/backup")).await
        };
        assert!(world.admin(abandon)?.is_none());
        assert!(count_open_exports(world) > 0);

        let shard = world.client().shard(0);
        world.block_on(async move { shard.propose(1).await })?.unwrap();
        world.sleep_ms(12_000, 12_000)?;
        assert_eq!(count_open_exports(world), 0);

        let verify =
            async |admin: jraft_cluster::admin::Admin| admin.verify_backup("/backup").await;
        assert!(world.admin(verify)?.unwrap_err().to_string().contains("not a complete backup"));
        world.admin(async |admin| admin.backup("/backup").await)?.unwrap();
        assert_eq!(world.admin(verify)?.unwrap().shards, 2);
        Ok(())
    });
}
