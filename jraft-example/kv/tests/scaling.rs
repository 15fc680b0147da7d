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

#[test]
fn machine_keeps_its_spelling_and_is_found_by_any() {
    let mut cluster = Cluster::new(1, 1, &[]);
    let name = cluster[0].raft.replace("127.0.0.1", "LocalHost");
    let typed = name.to_lowercase();
    cluster[0].raft.clone_from(&name);
    cluster[0].args = vec![format!("--seeds={typed},")];
    cluster.start_all();

    let other = cluster.add_machine();
    cluster[other].args = vec![format!("--seeds= {typed}")];
    cluster[other].start();
    let machines = [typed.parse().unwrap()];
    let admin = cluster.admin();
    for (error, expected) in [
        (block_on(admin.drain(&machines)).unwrap_err(), format!("draining {name} would leave")),
        (block_on(admin.cancel_drain(&machines)).unwrap_err(), format!("{name} is not draining")),
        (block_on(admin.plan_recovery(&machines)).unwrap_err(), format!("{name} is up")),
    ] {
        assert!(error.to_string().contains(&expected), "{error}");
    }

    cluster[0].kill();
    let mapping = [typed.as_str(), &cluster[other].raft]
        .map(|old| (old.parse().unwrap(), old.parse().unwrap()));
    let copy = block_on(admin.readdress(&cluster[0].data, &mapping)).unwrap();
    assert_eq!(copy.to_string(), name);

    cluster[0].wipe();
    cluster[0].raft = typed;
    cluster[0].args = vec![format!("--seeds={}", cluster[other].raft)];
    cluster[0].spawn();
    assert!(!cluster[0].wait_for_exit().success());
    assert!(cluster[0].log().contains(&format!("another spelling of the machine {name}")));
}
