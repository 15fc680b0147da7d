//! Machines join and leave while clients write.

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::{Cluster, Drain, Load, Machine, SMALL_LOG, block_on, wait_for, wait_until};

/// Kills the leader of the placement group while replicas move, and restarts it once the group has
/// another leader.
fn restart_placement_leader(cluster: &mut Cluster, load: &mut Load) {
    let status = cluster.wait_for_status("moving replicas", |status| {
        status.moving > 0 && status.placement_leader.is_some()
    });
    let leader = cluster.index_of(&status.placement_leader.unwrap());
    load.allow_errors(&cluster[leader]);
    cluster[leader].kill();
    let status = cluster.wait_for_status("any status", |_| true);
    assert!(!status.is_balanced, "the moves finished before the kill");
    cluster.wait_for_status("a new placement leader", |status| status.placement_leader.is_some());
    cluster[leader].spawn();
}

/// Returns the files below `path` that contain a value that a client wrote.
fn files_with_values(path: &Path) -> Vec<PathBuf> {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries.flat_map(|entry| files_with_values(&entry.unwrap().path())).collect();
    }
    let has_value = String::from_utf8_lossy(&fs::read(path).unwrap()).contains(Load::VALUE_PREFIX);
    Vec::from_iter(has_value.then(|| path.to_owned()))
}

fn assert_exits_without_data(machine: &mut Machine) {
    let status = machine.wait_for_exit();
    assert!(status.success(), "{}: {status}", machine.raft);
    assert_eq!(files_with_values(&machine.data), [] as [PathBuf; 0]);
}

#[test]
#[ignore = "slow"]
fn grows_to_five_machines_and_drains_to_three_while_placement_leader_restarts() {
    // With this many shards, the moves need several rounds, between which the leader is killed.
    let mut cluster = Cluster::new(3, 32, SMALL_LOG);
    cluster.start_all();
    cluster.wait_until_balanced();
    let mut load = Load::default();
    cluster.machines.iter().for_each(|machine| load.add_clients(machine));
    load.wait_for_progress();

    let added = [cluster.add_machine(), cluster.add_machine()];
    added.into_iter().for_each(|index| cluster[index].spawn());
    cluster.wait_for_status("five machines", |status| status.machines.len() == 5);
    restart_placement_leader(&mut cluster, &mut load);
    cluster.wait_until_replicated();
    load.add_clients(&cluster[added[1]]);
    load.wait_for_progress();

    // The original machine also stores the placement group.
    let drained = [0, added[0]];
    load.allow_errors(&cluster[0]);
    let drains = drained.map(|index| cluster.drain(index));
    cluster.wait_for_status("two draining machines", |status| {
        status.machines.iter().filter(|machine| machine.is_draining).count() == 2
    });
    restart_placement_leader(&mut cluster, &mut load);
    drains.into_iter().for_each(Drain::wait);
    drained.into_iter().for_each(|index| assert_exits_without_data(&mut cluster[index]));
    cluster.wait_until_replicated();
    load.wait_for_progress();
    load.verify(&cluster[added[1]]);
}

#[test]
#[ignore = "slow"]
fn dead_machine_that_was_drained_deletes_its_data_when_it_returns() {
    let mut cluster = Cluster::start(3, &[]);
    let mut load = Load::default();
    load.add_clients(&cluster[1]);
    load.wait_for_progress();
    cluster[0].kill();
    assert!(!files_with_values(&cluster[0].data.join("raft")).is_empty());

    let replacement = cluster.add_machine();
    cluster[replacement].start();
    cluster.drain(0).wait();
    cluster.wait_until_replicated();

    // The second start finds a data directory that is already drained.
    for _ in 0..2 {
        cluster[0].spawn();
        assert_exits_without_data(&mut cluster[0]);
    }
    cluster.wait_until_replicated();
    load.wait_for_progress();
    load.verify(&cluster[replacement]);
}

#[test]
#[ignore = "slow"]
fn survivor_of_two_lost_machines_is_replicated_again_after_reset_peers() {
    // With this many shards, both new machines reach their limit of incoming replicas.
    let mut cluster = Cluster::new(3, 12, &[]);
    cluster.start_all();
    cluster.wait_until_balanced();
    let mut load = Load::default();
    load.add_clients(&cluster[0]);
    load.wait_for_progress();
    load.stop();
    // Only the entries that the survivor has are kept.
    let runtime = jraft_core::Runtime::new().unwrap();
    let cli = jraft_core::admin::CliService::new(&runtime);
    let survivor: jraft_core::PeerId = cluster[0].raft.parse().unwrap();
    let groups = |index: usize| {
        block_on(cli.list_groups(&cluster[index].raft.parse().unwrap())).unwrap().into_iter()
    };
    wait_until("equal logs", || {
        (1..3).all(|i| {
            groups(i)
                .map(|it| it.status.last_log.index)
                .eq(groups(0).map(|it| it.status.last_log.index))
        })
    });
    let names: Vec<_> = groups(0).map(|it| it.status.group).collect();
    cluster[1].kill();
    cluster[2].kill();

    for name in &names {
        let members = [survivor.clone()];
        wait_for("reset-peers", || block_on(cli.reset_peer(name, &survivor, &members)));
    }
    let report = || String::from_utf8(cluster.admin(&["status"]).stderr).unwrap();
    wait_until("a warning", || report().contains("too few members: 13 groups"));

    let added = [cluster.add_machine(), cluster.add_machine()];
    added.into_iter().for_each(|index| cluster[index].start());
    // The moves of the first drain cannot finish before the second has started.
    let first = cluster.drain(1);
    cluster.wait_for_status("blocked moves", |status| status.moving >= 8);
    cluster.drain(2).wait();
    first.wait();
    cluster.wait_until_replicated();
    load.verify(&cluster[added[0]]);
}
