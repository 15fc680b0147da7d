//! Backups of the bank while money moves between its shards, and of its stopped machines.

use super::*;

const ZONES: [&str; 3] = ["a", "b", "c"];

/// Restores `backup` on one machine, and returns how much it has paid. Fails unless the balances
/// add up to zero once the outboxes are delivered.
fn restore_and_check(backup: &str) -> i64 {
    assert!(run("jraft-admin", &["verify-backup", backup]).status.success());
    let site = Site::new(&["a"]);
    site.admin(&format!("restore {backup} --machines=1"));
    let bank = site.connect(0);
    let paid = -sum(&bank, "cash");
    // These follow all earlier credits from `cash`, whatever their shard.
    for shard in bank.shards() {
        let mut names = (0..).map(|number| format!("last{number}"));
        let name = names.find(|name| bank.shard_for(name).number() == shard.number()).unwrap();
        block_on(transfer(&bank, "cash", &name, 1)).unwrap();
    }
    until("the outbox is delivered", TIMEOUT, || sum(&bank, "last*") == bank.shards().len() as i64);
    assert_eq!(sum(&bank, "account*"), paid, "{backup}");
    paid
}

#[test]
#[ignore = "starts real processes"]
fn twenty_backups_under_load_restore_to_exact_sum() {
    let mut site = Site::new(&ZONES);
    site.admin("init --shards=8");
    let load = Load::start(site.connect(0));
    let mut backups = Vec::new();
    for round in 0..20 {
        let backup = site.path(format!("backup{round}"));
        if round % 10 == 5 {
            site.add_blocked(ZONES[round / 10]);
            site.wait_for_status(is_moving);
            site.unblock(site.machines.len() - 1);
        }
        // Each thread has at most one transfer in flight.
        let acknowledged = load.state.1.load(Relaxed) - load.threads.len() as i64;
        let mut command = Command::new(program("jraft-admin"));
        command.args([&site.seeds(), "backup", &backup]);
        let mut admin = Process::start_with_log(&mut command, format!("{backup}.log").as_ref());

        let victim = (round % 3 == 1).then_some(round / 3 % 3);
        if let Some(victim) = victim {
            // The delays spread the failovers over the steps of a backup.
            thread::sleep(Duration::from_millis(5 * round as u64));
            site.kill(victim);
        }
        assert!(admin.wait().success(), "{}", admin.stdout());
        if let Some(victim) = victim {
            site.start(victim);
            site.wait_until_balanced(site.machines.len());
        }
        backups.push((backup, acknowledged));
    }
    load.finish();
    for (backup, acknowledged) in backups {
        assert!(restore_and_check(&backup) >= acknowledged, "{backup}");
    }
}

#[test]
#[ignore = "starts real processes"]
fn directories_of_killed_machines_restore_with_every_acknowledged_write() {
    let mut site = Site::new(&["a", "b", "c", "d"]);
    site.admin("init --shards=4");
    let paid = Load::start(site.connect(0)).finish();
    let backup = site.path("backup");
    let dirs = [0, 1, 2].map(|index| format!("--from={}", site.path(index)));
    let back_up = |dirs: &[String]| {
        let dirs = dirs.iter().map(String::as_str);
        let output =
            run("jraft-admin", &Vec::from_iter(["backup", &backup].into_iter().chain(dirs)));
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };

    let (code, error) = back_up(&dirs);
    assert!(code == Some(1) && error.contains("is in use"), "{error}");
    (0..4).for_each(|index| site.kill(index));
    let (code, error) = back_up(&dirs[..1]);
    assert!(code == Some(1) && error.contains("there is no copy of shard"), "{error}");
    let (code, error) = back_up(&dirs);
    assert_eq!(code, Some(0), "{error}");
    assert_eq!(restore_and_check(&backup), paid);
}

#[test]
#[ignore = "starts real processes"]
fn shard_is_restored_although_its_survivors_have_logs_without_databases() {
    let mut site = Site::new(&ZONES);
    site.admin("init --shards=1");
    let paid = Load::start(site.connect(0)).finish();
    let backup = site.path("backup");
    let shard =
        site.wait_until_balanced(3)["cluster"]["groups"][1]["name"].as_str().unwrap().to_owned();
    let output = run("jraft-admin", &[&site.seeds(), "--group", &shard, "backup", &backup]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("omit `--group`"), "{output:?}");
    site.admin(&format!("backup {backup}"));
    block_on(transfer(&site.connect(0), "cash", "after the backup", 1)).unwrap();

    (0..3).for_each(|index| site.stop_and_delete_databases(index));
    (0..3).for_each(|index| site.start(index));
    site.wait_for_status(|status| {
        let machines = list(&status["cluster"]["machines"]);
        machines.iter().all(|machine| machine["is_up"] == true)
    });
    site.assert_rejected("recover --yes", r#""missing":[{"shard""#);
    site.admin(&format!("restore {backup}"));
    site.wait_until_balanced(3);
    assert_eq!(sum(&site.connect(0), "cash"), -paid);
}

#[test]
#[ignore = "starts real processes"]
fn database_that_is_newer_than_all_logs_is_restored_rather_than_recovered() {
    let mut site = Site::new(&[""]);
    site.admin("init --shards=1 --machines=1");
    let paid = Load::start(site.connect(0)).finish();
    site.kill(0);
    let segment = site.path("0/raft/log/00000000000000000001.wal");
    let mut log = fs::read(&segment).unwrap();
    let first_payment = log.windows(4).position(|bytes| bytes == b"cash").unwrap();
    log[first_payment] ^= 1;
    fs::write(&segment, log).unwrap();

    site.start(0);
    site.wait_for_status(|status| status["cluster"]["machines"][0]["is_up"] == true);
    site.assert_rejected("recover --yes", "writes that no surviving log has");

    site.kill(0);
    let backup = site.path("backup");
    let output = run("jraft-admin", &["backup", &backup, "--from", &site.path(0)]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(restore_and_check(&backup), paid);
}
