//! Checks that the histories of concurrent clients are linearizable under faults.
//!
//! | Variable | Meaning | Default |
//! | --- | --- | --- |
//! | `JRAFT_KV_SECONDS` | The minimum duration of the faults | 20 |
//! | `JRAFT_KV_SHARDS` | The number of shards | 8 |
//! | `JRAFT_KV_PAUSE_MS` | The average pause of a client between two commands | 80 |

mod clients;
mod history;
mod injector;
mod network;
mod styles;

use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::{Duration, Instant};

use self::clients::Clients;
use self::history::SUCCESSES;
use self::injector::{Fault, Injector};
use crate::support::{TIMEOUT, wait_until};

const CLIENTS: u32 = 16;
/// The time without a fault after each fault, and the commands that must succeed before the next.
const RECOVERY_TIME: Duration = Duration::from_secs(1);
const SUCCESSES_PER_FAULT: usize = 100;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect(name))
}

/// Stops the clients even if the test panics, because their scope waits for them.
struct StopOnDrop<'a>(&'a Clients);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, SeqCst);
    }
}

fn publish_addresses(injector: &Injector, clients: &Clients) {
    let cluster = &injector.cluster;
    let addresses = cluster.running().into_iter().map(|index| cluster[index].address.clone());
    *clients.addresses.lock() = addresses.collect();
}

/// Returns what the test has not exercised yet.
fn missing_coverage(injector: &Injector, clients: &Clients) -> Vec<String> {
    let history = clients.history.lock();
    let faults = Fault::ALL.iter().filter(|fault| !injector.faults.contains_key(fault));
    let outcomes = SUCCESSES.iter().chain(&styles::STYLES).chain(&["unknown"]);
    let outcomes = outcomes.filter(|outcome| !history.outcomes.contains_key(*outcome));
    let mut missing: Vec<_> = faults.map(|fault| format!("{fault:?}")).collect();
    missing.extend(outcomes.map(|outcome| (*outcome).to_owned()));
    missing.extend((injector.joins == 0).then(|| "a join, followed by a drain".to_owned()));
    missing
}

/// Injects faults for `duration`, and longer if the test has not exercised everything by then.
fn inject_faults(injector: &mut Injector, clients: &Clients, duration: Duration) {
    let (start, mut round) = (Instant::now(), Vec::new());
    loop {
        let missing = missing_coverage(injector, clients);
        if start.elapsed() >= duration && missing.is_empty() {
            return;
        }
        assert!(start.elapsed() < duration + 2 * TIMEOUT, "never happened: {missing:?}");
        if round.is_empty() {
            round.extend(Fault::ALL);
            fastrand::shuffle(&mut round);
        }
        injector.move_shards();
        publish_addresses(injector, clients);
        injector.inject(round.pop().unwrap());
        let target = clients.history.lock().successes() + SUCCESSES_PER_FAULT;
        thread::sleep(RECOVERY_TIME);
        wait_until("commands to succeed", || clients.history.lock().successes() >= target);
    }
}

#[test]
#[ignore = "slow"]
fn histories_are_linearizable_under_kills_pauses_partitions_and_shard_moves() {
    let duration = Duration::from_secs(setting("JRAFT_KV_SECONDS", 20));
    let pause = Duration::from_millis(setting("JRAFT_KV_PAUSE_MS", 80));
    let mut injector = Injector::start(setting("JRAFT_KV_SHARDS", 8) as usize);
    let (clients, start) = (&Clients::default(), Instant::now());
    publish_addresses(&injector, clients);
    thread::scope(|scope| {
        let _stop = StopOnDrop(clients);
        for client in 1..=CLIENTS {
            scope.spawn(move || clients.run(client, pause));
        }
        inject_faults(&mut injector, clients, duration);
        wait_until("the last drain", || injector.poll_drain());
    });
    let elapsed = start.elapsed();
    injector.cluster.running().into_iter().for_each(|it| injector.cluster[it].wait_until_ready());

    let Injector { cluster, faults, joins, drains, .. } = &injector;
    cluster.wait_until_replicated();
    clients.read_all_keys(&mut cluster[cluster.running()[0]].connect());
    let history = clients.history.lock();
    let moves = cluster.count_in_logs("This node was removed");
    let snapshots = cluster.count_in_logs("installed snapshot");
    println!("{elapsed:.0?}, {} successful commands: {:?}", history.successes(), history.outcomes);
    println!("{faults:?}, {joins} joins, {drains} drains, {moves} moves, {snapshots} snapshots");
    history.check().unwrap_or_else(|explanation| panic!("{explanation}"));
    assert!(*drains > 0 && moves > 0 && snapshots > 0);
    assert_eq!(cluster.count_in_logs("panicked"), 0);
}
