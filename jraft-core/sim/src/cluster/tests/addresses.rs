//! Restarts clusters at other addresses. Each run checks that no acknowledged write is lost.

use jraft_cluster::admin::Admin;

use super::Ledger;
use crate::cluster::world::{Check, Machine, World, address};

fn run(script: fn(&mut World<Ledger>) -> Check) {
    for seed in crate::settings::seeds().unwrap_or(1..2) {
        super::run(seed, script);
    }
}

/// Stops all machines, and moves the disk of each to the host `hosts[machine]`.
fn move_disks(world: &mut World<Ledger>, hosts: &[usize]) {
    let disks: Vec<Machine> = (0..hosts.len()).map(|node| world.wipe(node)).collect();
    for (host, disk) in hosts.iter().zip(disks) {
        world.machines[*host] = disk;
    }
    world.members = hosts.to_vec();
}

/// Maps each machine to `hosts[machine]` in the directory on `node`, and restarts that machine.
fn readdress(world: &mut World<Ledger>, node: usize, hosts: &[usize]) -> Check {
    world.crash(node);
    let admin = Admin::new(&world.start_runtime(node), "").unwrap();
    let dir = world.machines[node].dir.path().to_owned();
    let mapping: Vec<_> = (0..).map(address).zip(hosts.iter().copied().map(address)).collect();
    let result = world.block_on(async move { admin.readdress(dir, &mapping).await })?;
    assert_eq!(result, Ok(address(node)));
    world.crash(node);
    world.start(node);
    Ok(())
}

fn assert_incomplete(world: &mut World<Ledger>, reason: &str) -> Check {
    world.sleep_ms(4000, 4000)?;
    let problems = format!("{:?}", world.status()?.problems);
    assert!(problems.contains("the address change is incomplete"), "{problems}");
    assert!(problems.contains(reason), "{problems}");
    Ok(())
}

/// Creates a cluster of three machines, in which machine 0 lacks the latest writes.
fn create_with_lagging_machine(world: &mut World<Ledger>) -> Check {
    world.create(3, 2)?;
    world.crash(0);
    world.sleep_ms(5000, 5000)
}

#[test]
fn swap_waits_for_forgotten_machine_and_can_be_repeated() {
    run(|world| {
        create_with_lagging_machine(world)?;
        let hosts = &[1, 0, 2];
        move_disks(world, hosts);
        for node in [0, 0, 1] {
            readdress(world, node, hosts)?;
        }
        assert_incomplete(world, "waits for m2:1")?;
        world.start(2);
        assert_incomplete(world, "m2:1 is starting, has another mapping, or has none")?;
        readdress(world, 2, hosts)?;
        world.converge()
    });
}

#[test]
#[ignore = "takes several seconds"]
fn forgotten_quorum_keeps_its_writes_and_its_new_machine() {
    run(|world| {
        create_with_lagging_machine(world)?;
        let hosts = &[4, 1, 2, 3];
        world.machines.swap(0, 4);
        world.members = vec![4, 1, 2];
        readdress(world, 4, hosts)?;
        world.members.push(3);
        world.start(3);
        assert_incomplete(world, "or has none")?;
        for node in [1, 2, 3] {
            readdress(world, node, hosts)?;
        }
        world.converge()
    });
}

#[test]
#[ignore = "takes several seconds"]
fn change_waits_for_original_disks_and_equal_mappings() {
    run(|world| {
        create_with_lagging_machine(world)?;
        let hosts = &[1, 3, 4];
        move_disks(world, hosts);
        readdress(world, 1, hosts)?;
        let disks = [3, 4].map(|node| (node, world.wipe(node)));
        world.start(3);
        world.start(4);
        assert_incomplete(world, "or has none")?;

        for (node, disk) in disks {
            world.crash(node);
            world.machines[node] = disk;
        }
        readdress(world, 3, hosts)?;
        readdress(world, 4, &[3, 1, 4])?;
        assert_incomplete(world, "has another mapping")?;
        readdress(world, 4, hosts)?;
        world.converge()
    });
}

#[test]
#[ignore = "takes several seconds"]
fn recovery_completes_change_without_lost_machine() {
    run(|world| {
        create_with_lagging_machine(world)?;
        let hosts = &[1, 3, 4];
        move_disks(world, hosts);
        world.lose(&[4]);
        readdress(world, 1, hosts)?;
        readdress(world, 3, hosts)?;
        world.recover(&[4])?;
        world.converge()
    });
}

#[test]
#[ignore = "takes several seconds"]
fn random_mapping_during_moves_and_faults() {
    run(|world| {
        world.settings.replicas = world.rng.choose(&[3, 3, 5]);
        world.create(world.settings.replicas, 6)?;
        world.sleep_ms(3000, 3000)?;
        world.join();
        world.sleep_ms(1500, 3000)?;

        let count = world.members.len();
        let mut hosts: Vec<_> = (0..count + 2).collect();
        for _ in 0..world.rng.within(1, 6) {
            hosts.swap(world.rng.index(count), world.rng.index(count + 2));
        }
        hosts.truncate(count);
        move_disks(world, &hosts);
        for node in &hosts {
            readdress(world, *node, &hosts)?;
            world.sleep_ms(0, 3000)?;
        }
        world.inject_faults();
        world.converge()
    });
}
