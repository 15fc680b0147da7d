//! Machines join and leave while clients write.

use std::fs;
use std::path::{Path, PathBuf};

use jraft_core::block_on;

use crate::support::{Cluster, Load, Machine};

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
fn dead_machine_that_was_drained_deletes_its_data_when_it_returns() {
    let mut cluster = Cluster::start(3, &[]);
    let mut load = Load::default();
    load.add_clients(&cluster[1]);
    load.wait_for_progress();
    cluster[0].kill();
    assert!(!files_with_values(&cluster[0].data.join("raft")).is_empty());

    let replacement = cluster.add_machine();
    cluster[replacement].start();
    block_on(cluster.admin().drain(&[cluster[0].raft.parse().unwrap()])).unwrap();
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
