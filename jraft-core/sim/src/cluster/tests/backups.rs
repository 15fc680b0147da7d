//! Backups of shards whose writes depend on each other.

use jraft_core::Runtime;
use jraft_core::backup::BackupKind;
use jraft_core::status::TransferKind;
use jraft_core::storage::Disk;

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

fn count_transfers(world: &World<Ledger>) -> usize {
    let runtimes = world.machines.iter().flat_map(|machine| &machine.runtime);
    runtimes.flat_map(Runtime::nodes).map(|node| node.report().transfers.len()).sum()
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
        let listed = world.status()?.groups.into_iter().flat_map(|group| group.transfers);
        assert_eq!(listed.map(|transfer| transfer.kind).max(), Some(TransferKind::Backup));

        let shard = world.client().shard(0);
        world.block_on(async move { shard.propose(1).await })?.unwrap();
        world.sleep_ms(32_000, 32_000)?;
        assert_eq!(count_transfers(world), 0);

        let verify =
            async |admin: jraft_cluster::admin::Admin| admin.verify_backup("/backup").await;
        assert!(world.admin(verify)?.unwrap_err().to_string().contains("not a complete backup"));
        world.admin(async |admin| admin.backup("/backup").await)?.unwrap();
        assert_eq!(world.admin(verify)?.unwrap().shards, 2);
        Ok(())
    });
}

#[test]
fn shards_without_quorum_are_saved_only_on_request() {
    run(1, |world| {
        world.create(3, 2)?;
        let paused = world.block_on(Arc::clone(&world.clients).write_owned())?;
        world.sleep_ms(1000, 1000)?;
        world.crash(1);
        world.crash(2);
        world.sleep_ms(5000, 5000)?;
        let error = world.admin(async |admin| admin.backup("/backup").await)?.unwrap_err();
        assert!(error.to_string().contains("--without-quorum"), "{error}");

        world.admin(async |admin| admin.backup_without_quorum("/backup").await)?.unwrap();
        let info = world.admin(async |admin| admin.verify_backup("/backup").await)?.unwrap();
        assert_eq!(info.description.kind, BackupKind::WithoutQuorum);
        assert_eq!(info.description.without_quorum, ["shard-0", "shard-1"]);
        // No loss is recorded, so every write must be in the restored cluster.
        world.replace_cluster("/backup")?;
        drop(paused);
        world.converge()
    });
}

#[test]
fn machine_deletes_no_directory_of_the_operator() {
    run(1, |world| {
        world.create(3, 1)?;
        let disk = world.machines[0].disk.clone();
        let dirs = ["restore", "deleted"].map(|name| world.machines[0].dir.path().join(name));
        for dir in &dirs {
            disk.create_dir_all(&dir.join("shard-0")).unwrap();
        }
        world.join();
        world.converge()?;
        assert!(dirs.iter().all(|dir| disk.exists(dir).unwrap()));
        Ok(())
    });
}
