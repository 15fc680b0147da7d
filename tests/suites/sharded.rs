//! The example `sharded_bank`: in the simulator, and as processes that `jraft-admin` operates.
#![allow(clippy::disallowed_methods, reason = "real processes run in real time")]

mod backups;
#[allow(dead_code, reason = "the tests do not use its `main`")]
#[path = "../../jraft-example/examples/sharded_bank.rs"]
mod bank;
mod more_shards;

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use jraft_cluster::ClusterClient;
use jraft_core::block_on;
use jraft_sim::ClusterSim;
use jraft_test_support::process::{Process, Signal};
use jraft_tests::programs::{free_addresses, program, run};
use jraft_tests::{poll_every, until};
use serde_json::Value;
use tempfile::TempDir;

use self::bank::{Bank, balance, transfer};

const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
#[ignore = "slow"]
fn simulated_bank_conserves_money() {
    let sim = ClusterSim::<Bank>::new(async |bank, mut rng| {
        let [from, to] = [(); 2].map(|()| rng.choose(&["cash", "ann", "bob", "eve"]));
        drop(transfer(&bank, from, to, rng.within(1, 9) as u32).await);
    });
    sim.invariant("money is conserved", async |bank| Ok(balance(&bank, "*").await? == 0))
        .seeds(1..2)
        .run();
}

struct Machine {
    raft: String,
    status: String,
    args: Vec<String>,
    process: Option<Process>,
}

/// The machines of a cluster. If the test fails, their logs are kept.
struct Site {
    machines: Vec<Machine>,
    dir: TempDir,
}

impl Site {
    /// Starts a machine in each of `zones`.
    fn new(zones: &[&str]) -> Self {
        let mut site = Self { machines: Vec::new(), dir: tempfile::tempdir().unwrap() };
        zones.iter().for_each(|zone| site.add(zone));
        site
    }

    fn add(&mut self, zone: &str) {
        let ([raft, status], data) = (free_addresses(), self.path(self.machines.len()));
        let args = format!(
            "serve --raft={raft} --status={status} --data={data} --zone={zone} --seeds={} --set=wal_segment_bytes=1048576",
            self.seeds()
        );
        self.machines.push(Machine {
            raft,
            status,
            args: args.split(' ').map(Into::into).collect(),
            process: None,
        });
        self.start(self.machines.len() - 1);
    }

    /// Adds a machine that cannot create databases, so that moves to it start but do not finish.
    fn add_blocked(&mut self, zone: &str) {
        let dir = self.path(format!("{}/raft/database", self.machines.len()));
        fs::create_dir_all(&dir).and_then(|()| fs::write(dir + "/groups", "")).unwrap();
        self.add(zone);
    }

    fn unblock(&self, index: usize) {
        fs::remove_file(self.path(format!("{index}/raft/database/groups"))).unwrap();
    }

    fn path(&self, name: impl ToString) -> String {
        self.dir.path().join(name.to_string()).display().to_string()
    }

    fn seeds(&self) -> String {
        let running = self.machines.iter().filter(|it| it.process.is_some());
        Vec::from_iter(running.map(|it| &*it.raft)).join(",")
    }

    fn addresses(&self, indexes: &[usize]) -> String {
        Vec::from_iter(indexes.iter().map(|it| &*self.machines[*it].raft)).join(",")
    }

    fn start(&mut self, index: usize) {
        let log = self.dir.path().join(format!("{index}.log"));
        let mut command = Command::new(program("examples/sharded_bank"));
        command.args(&self.machines[index].args);
        self.machines[index].process = Some(Process::start_with_log(&mut command, &log));
    }

    fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.machines[index].process.take() {
            process.kill();
        }
    }

    /// Leaves what an interrupted stream does. The shutdown saves the checkpoints.
    fn stop_and_delete_databases(&mut self, index: usize) {
        self.machines[index].process.as_mut().unwrap().signal(Signal::Terminate);
        let (is_success, log) = self.wait_for_exit(index);
        assert!(is_success, "{log}");
        fs::remove_dir_all(self.path(format!("{index}/raft/database"))).unwrap();
    }

    /// Returns whether the machine exits successfully, and the log of its last run.
    fn wait_for_exit(&mut self, index: usize) -> (bool, String) {
        let mut process = self.machines[index].process.take().unwrap();
        (process.wait().success(), process.stdout())
    }

    /// Runs `status` or a command of `jraft-admin cluster`. Returns its exit status and its JSON.
    fn try_admin(&self, command: &str) -> (i32, Value) {
        let prefix = if command == "status" { "" } else { " --wait=120 cluster" };
        let line = format!("{} --json{prefix} {command}", self.seeds());
        let output = run("jraft-admin", &Vec::from_iter(line.split(' ')));
        (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).unwrap())
    }

    #[track_caller]
    fn admin(&self, command: &str) -> Value {
        let (code, json) = self.try_admin(command);
        assert_eq!(code, 0, "{json}");
        json
    }

    #[track_caller]
    fn assert_rejected(&self, command: &str, reason: &str) {
        let (code, json) = self.try_admin(command);
        assert!(code == 1 && json.to_string().contains(reason), "{json}");
    }

    #[track_caller]
    fn wait_for_status(&self, condition: impl Fn(&Value) -> bool) -> Value {
        let mut printed = Value::Null;
        poll_every(Duration::from_millis(200), "the status matches", TIMEOUT, || {
            let (_, status) = self.try_admin("status");
            if status["problems"] != printed {
                printed = status["problems"].clone();
                println!("problems: {printed}");
            }
            Some(status)
                .filter(|status| status["cluster"]["machines"].is_array() && condition(status))
        })
    }

    #[track_caller]
    fn wait_until_balanced(&self, machines: usize) -> Value {
        self.wait_for_status(|it| {
            it["cluster"]["is_balanced"] == true
                && list(&it["problems"]).is_empty()
                && list(&it["cluster"]["machines"]).len() == machines
        })
    }

    fn get(&self, index: usize, path: &str) -> String {
        let mut response = String::new();
        if let Ok(mut stream) = TcpStream::connect(&self.machines[index].status) {
            write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
            stream.read_to_string(&mut response).unwrap();
        }
        response
    }

    fn connect(&self, index: usize) -> ClusterClient<Bank> {
        block_on(ClusterClient::connect(&self.machines[index].raft)).unwrap().with_timeout(TIMEOUT)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.dir.disable_cleanup(thread::panicking());
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn kinds(status: &Value) -> Vec<&str> {
    list(&status["problems"]).iter().map(|problem| problem["kind"].as_str().unwrap()).collect()
}

fn is_moving(status: &Value) -> bool {
    list(&status["cluster"]["groups"]).iter().any(|group| !list(&group["joining"]).is_empty())
}

/// Threads that pay 1 from `cash` to many accounts, and panic on any error.
struct Load {
    bank: ClusterClient<Bank>,
    /// Whether to stop, and the sum that was paid.
    state: Arc<(AtomicBool, AtomicI64)>,
    threads: [JoinHandle<()>; 2],
}

impl Load {
    fn start(bank: ClusterClient<Bank>) -> Self {
        let paid = -sum(&bank, "cash");
        let state = Arc::new((AtomicBool::new(false), AtomicI64::new(paid)));
        let threads = [(); 2].map(|()| {
            let (bank, state) = (bank.clone(), Arc::clone(&state));
            let pay = move || {
                while !state.0.load(Relaxed) {
                    let to = format!("account{}", state.1.fetch_add(1, Relaxed) % 100);
                    block_on(transfer(&bank, "cash", &to, 1)).unwrap();
                    block_on(bank.shard_for(&to).query(to)).unwrap();
                    thread::sleep(Duration::from_millis(20));
                }
            };
            thread::Builder::new().spawn(pay).unwrap()
        });
        until("each account is paid", TIMEOUT, || state.1.load(Relaxed) > paid + 100);
        Self { bank, state, threads }
    }

    /// Stops, checks the sums, and returns how much was paid.
    fn finish(self) -> i64 {
        self.state.0.store(true, Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        let paid = self.state.1.load(Relaxed);
        until("the outboxes are delivered", TIMEOUT, || sum(&self.bank, "account*") == paid);
        assert_eq!(sum(&self.bank, "cash"), -paid);
        paid
    }
}

fn sum(bank: &ClusterClient<Bank>, pattern: &str) -> i64 {
    block_on(balance(bank, pattern)).unwrap()
}

#[test]
#[ignore = "starts real processes"]
fn cluster_grows_loses_zone_and_shrinks_without_client_errors() {
    let mut site = Site::new(&["a", "b", "c"]);
    site.admin("init --shards=12");
    let load = Load::start(site.connect(0));
    ["a", "b", "c"].into_iter().for_each(|zone| site.add_blocked(zone));
    let status = site.wait_for_status(|status| {
        is_moving(status) && status["cluster"]["groups"][0]["leader"].is_string()
    });
    let leader = site
        .machines
        .iter()
        .position(|machine| status["cluster"]["groups"][0]["leader"] == machine.raft)
        .unwrap();
    site.kill(leader);
    (3..6).for_each(|index| site.unblock(index));
    site.wait_for_status(|it| it["cluster"]["groups"][0]["leader"].is_string());
    site.start(leader);
    assert_eq!(list(&site.wait_until_balanced(6)["warnings"]).len(), 0);

    // The zone includes the only machine that the client was given.
    site.kill(0);
    site.kill(3);
    site.wait_for_status(|status| kinds(status) == ["down"]);
    site.admin("replace-after 10s");
    site.wait_for_status(|status| {
        let emptied =
            list(&status["cluster"]["machines"]).iter().filter(|machine| machine["shards"] == 0);
        emptied.count() == 2 && kinds(status) == ["down", "quorum_in_zone"]
    });
    site.admin("replace-after never");
    site.admin(&format!("drain {}", site.addresses(&[0, 3])));
    site.add("d");
    site.wait_for_status(|it| list(&it["cluster"]["machines"]).len() == 5);
    site.admin(&format!("drain {}", site.addresses(&[1, 2])));
    site.start(0);
    for drained in 0..3 {
        assert!(
            site.wait_for_exit(drained).0
                && !fs::exists(site.path(format!("{drained}/raft"))).unwrap()
        );
    }
    assert_eq!(list(&site.wait_until_balanced(3)["warnings"]).len(), 0);
    site.assert_rejected(&format!("drain {}", site.addresses(&[4])), "would leave 2 machines");
    load.finish();
}

#[test]
#[ignore = "starts real processes"]
fn recovers_from_two_lost_machines_during_move_while_third_lags() {
    let mut site = Site::new(&[""; 4]);
    site.admin("init --shards=12 --machines=4");
    let before = site.wait_until_balanced(4);
    let bank = site.connect(3);
    Load::start(bank.clone()).finish();
    site.add_blocked("");
    site.wait_for_status(is_moving);
    site.kill(2);
    Load::start(bank.clone()).finish();
    // Of these shards, only machine 3 and a lost one have the writes of the second load.
    let has = |shard: usize, machine| {
        list(&before["cluster"]["groups"][shard + 1]["replicas"])
            .contains(&site.addresses(&[machine]).into())
    };
    let shards = Vec::from_iter((0..12).filter(|shard| has(*shard, 2) && has(*shard, 3)));
    let sums = || {
        Vec::from_iter(
            shards.iter().map(|it| block_on(bank.shard(*it).query("a*".into())).unwrap()),
        )
    };
    let acknowledged = sums();
    site.kill(0);
    site.kill(1);
    site.unblock(4);
    let recover = format!("recover {}", site.addresses(&[0, 1]));
    site.assert_rejected(&recover, "Start them, or name them as lost");
    site.start(2);
    site.wait_for_status(|it| {
        list(&it["cluster"]["machines"]).iter().filter(|it| it["is_up"] == true).count() == 3
    });
    site.assert_rejected(&recover, "not confirmed");
    assert!(!list(&site.admin(&format!("{recover} --yes"))["forced"]).is_empty());
    assert!(list(&site.admin(&format!("{recover} --yes"))["forced"]).is_empty());
    site.wait_until_balanced(3);
    // A lagging copy of `cash` delivers nothing that its receivers have not seen.
    assert!(!shards.is_empty() && sums() == acknowledged && sum(&bank, "account*") >= 100);
    for lost in 0..2 {
        site.start(lost);
        let (is_success, log) = site.wait_for_exit(lost);
        assert!(!is_success && log.contains("declared lost"), "{log}");
        assert!(fs::exists(site.path(format!("{lost}/raft"))).unwrap());
    }
}

#[test]
#[ignore = "starts real processes"]
fn restores_intact_backup_on_other_machines() {
    let mut old = Site::new(&[""]);
    old.admin("init --shards=4 --machines=1");
    let (paid, dir) = (Load::start(old.connect(0)).finish(), old.path("backup"));
    old.admin(&format!("backup {dir}"));
    old.assert_rejected(&format!("backup {dir}"), "not empty");
    old.kill(0);

    let (mut site, restore) = (Site::new(&[""; 4]), format!("restore {dir} --machines=4"));
    until("it is not ready", TIMEOUT, || site.get(0, "/readyz").contains(" 503 "));
    let shard_file =
        fs::read_dir(old.path("backup/shard-3")).unwrap().next().unwrap().unwrap().path();
    for (path, reason) in [
        (old.path("backup/manifest.json").into(), "not a complete backup"),
        (shard_file, "is corrupt"),
    ] {
        let original = fs::read(&path).unwrap();
        fs::write(&path, [&[!original[0]], &original[1..]].concat()).unwrap();
        site.assert_rejected(&restore, reason);
        fs::write(path, original).unwrap();
    }
    site.assert_rejected("status", "has not been created");
    site.admin(&restore);
    site.assert_rejected(&restore, "all its shards have data");
    assert_eq!(sum(&site.connect(0), "account*"), paid);

    // Three wiped machines start with their usual command, and take one shard's last copy with
    // them.
    site.wait_until_balanced(4);
    (0..3).for_each(|index| site.kill(index));
    for index in 0..3 {
        fs::remove_dir_all(site.path(index)).unwrap();
        site.start(index);
    }
    site.wait_for_status(|status| kinds(status) == ["no_leader", "no_data"]);
    site.assert_rejected("status", "no leader");
    site.assert_rejected("status", "lost for good");
    site.assert_rejected("init --shards=4", "exists already");
    site.assert_rejected("recover --yes", r#""missing":[{"shard""#);
    site.wait_for_status(|status| kinds(status) == ["missing"]);
    assert_eq!(site.admin(&restore)["shards"], 1);
    until("it is ready", TIMEOUT, || site.get(0, "/readyz").contains(" 200 "));
    assert_eq!(sum(&site.connect(0), "account*"), paid);
}

#[test]
#[ignore = "starts real processes"]
fn log_has_one_line_for_each_event() {
    let mut site = Site::new(&[""; 3]);
    site.admin("init --shards=24");
    let expect_line = |site: &mut Site, machine: usize, event: &str| {
        let text = format!("machine {} {event}", site.machines[machine].raft);
        site.machines[0].process.as_mut().unwrap().wait_for_line(|line| line.contains(&text));
    };
    expect_line(&mut site, 0, "is serving");
    site.kill(2);
    expect_line(&mut site, 2, "is unreachable");
    site.start(2);
    expect_line(&mut site, 2, "has returned");
    site.add("");
    expect_line(&mut site, 3, "has joined");
    site.admin(&format!("drain {}", site.addresses(&[1])));
    expect_line(&mut site, 1, "was drained");

    let log = site.machines[0].process.as_ref().unwrap().stdout();
    // On a busy host, the calls of the application are slow too, which is no event of the cluster.
    let is_event = |line: &&str| !line.contains("slow read") && !line.contains("slow command");
    assert!(log.lines().filter(is_event).count() < 24, "{log}");
    assert!(log.lines().all(|line| line.starts_with("20") && line.contains("Z jraft ")), "{log}");
}

#[test]
#[ignore = "starts real processes"]
fn second_process_cannot_take_address_or_directory_of_machine() {
    let site = Site::new(&[""]);
    site.admin("init --shards=1 --machines=1");
    let ([listen], me) = (free_addresses(), &site.machines[0].raft);
    for (data, reason) in [("0", "is in use"), ("other", "another process runs as")] {
        let args = ["serve", "--raft", me, "--raft-listen", &listen, "--data", &site.path(data)];
        let output = run("examples/sharded_bank", &args);
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}

#[test]
#[ignore = "starts real processes"]
fn clusters_that_share_address_stay_apart() {
    let (mut old, mut new) = (Site::new(&[""; 2]), Site::new(&[""]));
    old.admin("init --shards=1 --machines=2");
    new.admin("init --shards=1 --machines=1");
    let output = run("jraft-admin", &[&format!("{},{}", old.seeds(), new.seeds()), "status"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("different clusters"), "{output:?}");

    // The old cluster contacts an empty machine, whose own seed is down.
    old.kill(1);
    fs::remove_dir_all(old.path(1)).unwrap();
    let seeds = old.machines[1].args.iter_mut().find(|it| it.starts_with("--seeds")).unwrap();
    *seeds = format!("--seeds={}", new.seeds());
    new.kill(0);
    old.start(1);
    let process = old.machines[1].process.as_mut().unwrap();
    process.wait_for_line(|line| line.contains("waiting to join"));
    new.start(0);
    new.wait_for_status(|it| list(&it["cluster"]["machines"]).len() == 2);
}

#[test]
#[ignore = "starts real processes"]
fn recovery_needs_all_seeds_and_consent_to_discard_unreadable_copy() {
    let mut site = Site::new(&[""; 3]);
    site.admin("init --shards=1");
    let bank = site.connect(0);
    site.kill(2);
    block_on(transfer(&bank, "cash", "ann", 1)).unwrap();
    site.kill(0);
    site.kill(1);
    fs::remove_dir_all(site.path("1/raft/database/groups")).unwrap();
    fs::write(site.path("1/raft/database/groups"), "").unwrap();
    site.start(1);
    site.start(2);
    site.wait_for_status(|it| it.to_string().contains("cannot start its replica"));
    let ([unknown], lost) = (free_addresses(), site.addresses(&[0]));
    let output =
        run("jraft-admin", &[&format!("{},{unknown}", site.seeds()), "cluster", "recover", &lost]);
    assert!(
        String::from_utf8_lossy(&output.stderr).contains(&format!("down: {unknown}")),
        "{output:?}"
    );
    site.assert_rejected(&format!("recover {lost} --yes"), "Repair the machine first");
    let plan = site.admin(&format!("recover {lost} --yes --discard-unreadable"));
    assert!(plan["warnings"].to_string().contains("cannot read its copy of shard 0"), "{plan}");
    assert_eq!(sum(&site.connect(2), "cash"), 0);
}

#[test]
#[ignore = "starts real processes"]
fn all_machines_restart_at_other_addresses_with_every_write() {
    let mut site = Site::new(&[""; 4]);
    site.admin("init --shards=6 --machines=4");
    site.wait_until_balanced(4);
    // This machine misses all writes.
    site.stop_and_delete_databases(0);
    let paid = Load::start(site.connect(1)).finish();
    (1..4).for_each(|index| site.kill(index));

    // Two machines swap their addresses, and two get unused ones.
    let [third, fourth] = free_addresses();
    let addresses = [site.addresses(&[1]), site.addresses(&[0]), third, fourth];
    let mut pairs = Vec::new();
    for (machine, new) in site.machines.iter_mut().zip(&addresses) {
        pairs.push(format!("{}={new}", machine.raft));
        machine.raft.clone_from(new);
        machine.args.retain(|arg| !arg.starts_with("--raft=") && !arg.starts_with("--seeds="));
        machine.args.extend([format!("--raft={new}"), format!("--seeds={}", addresses.join(","))]);
    }
    site.start(0);
    let (is_success, log) = site.wait_for_exit(0);
    assert!(!is_success && log.contains("`jraft-admin cluster readdress`"), "{log}");

    for index in 0..4 {
        for (pairs, code) in [(&pairs[1..], 1), (&pairs[..], 0), (&pairs[..], 0)] {
            let args = ["cluster", "readdress", &site.path(index), &pairs.join(",")];
            let output = run("jraft-admin", &args);
            assert_eq!(output.status.code(), Some(code), "{output:?}");
        }
    }
    let dirs = [1, 2, 3].map(|index| format!("--from={}", site.path(index)));
    let output =
        run("jraft-admin", &["backup", &site.path("backup"), &dirs[0], &dirs[1], &dirs[2]]);
    assert!(output.status.success(), "{output:?}");

    (0..3).for_each(|index| site.start(index));
    let expected_problem = format!("waits for {}", addresses[3]);
    site.wait_for_status(|status| status.to_string().contains(&expected_problem));
    site.start(3);
    site.wait_until_balanced(4);
    let bank = site.connect(0);
    assert_eq!([sum(&bank, "account*"), sum(&bank, "cash")], [paid, -paid]);
    Load::start(bank).finish();
}
