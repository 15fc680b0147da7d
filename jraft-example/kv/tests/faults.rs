//! Processes stop and lose their disks while clients write.

use std::thread::sleep;
use std::time::Duration;

use jraft_test_support::process::Signal;

use crate::support::{Cluster, Load, SMALL_LOG};

/// Stops the machine that leads the most shards, while clients use the other two.
fn fail_over(signal: Signal) {
    let mut cluster = Cluster::start(3, &[]);
    let status = cluster.wait_until_balanced();
    let victim = cluster
        .index_of(&status.machines.iter().max_by_key(|it| it.leaders).unwrap().address.to_string());
    let mut load = Load::default();
    (0..3).filter(|index| *index != victim).for_each(|index| load.add_clients(&cluster[index]));
    load.wait_for_progress();

    cluster[victim].signal(signal);
    assert_eq!(cluster[victim].wait_for_exit().success(), signal == Signal::Terminate);
    load.wait_for_progress();

    cluster[victim].start();
    load.wait_for_progress();
    load.verify(&cluster[victim]);
}

#[test]
fn clients_of_other_machines_see_no_error_after_sigkill() {
    fail_over(Signal::Kill);
}

#[test]
fn clients_of_other_machines_see_no_error_after_sigterm() {
    fail_over(Signal::Terminate);
}

#[test]
fn killing_all_machines_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start(3, SMALL_LOG);
    let mut load = Load::default();
    for _ in 0..2 {
        cluster.machines.iter().for_each(|machine| load.add_clients(machine));
        load.wait_for_progress();
        cluster.machines.iter_mut().for_each(|machine| machine.signal(Signal::Kill));
        for machine in &mut cluster.machines {
            load.allow_errors(machine);
            machine.wait_for_exit();
        }
        cluster.start_all();
    }
    load.verify(&cluster[0]);
}

#[test]
fn machine_restarts_after_sigkill_while_it_creates_its_files() {
    let mut cluster = Cluster::new(1, 1, &[]);
    for delay_us in (0..6).map(|step| 800 * step * step) {
        let machine = &mut cluster[0];
        machine.spawn();
        // `wait_until` polls too seldom.
        while !machine.data.exists() && machine.exit_status().is_none() {
            sleep(Duration::from_micros(100));
        }
        sleep(Duration::from_micros(delay_us));
        machine.kill();
        cluster.start_all();
        cluster[0].kill();
        cluster[0].wipe();
    }
}

/// No original disk remains at the end, so each repair must have copied all data.
#[test]
#[ignore = "slow"]
fn repairs_each_wiped_machine_that_restarts_with_its_original_arguments() {
    let mut cluster = Cluster::start(3, &[SMALL_LOG, &["--log-level", "debug"]].concat());
    let mut load = Load::default();
    for index in 0..3 {
        load.add_clients(&cluster[(index + 1) % 3]);
        load.wait_for_progress();
        load.allow_errors(&cluster[index]);
        cluster[index].kill();
        cluster[index].wipe();
        cluster[index].start();
        cluster.wait_until_replicated();
    }
    load.wait_for_progress();
    load.verify(&cluster[2]);
    assert!(cluster.count_in_logs("installed snapshot") > 0);
}
