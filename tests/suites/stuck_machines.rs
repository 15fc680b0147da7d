//! Tests that blocked state machines do not disturb the other groups of their process. Uses the
//! production threads, TCP and files, because the worker pool and the shared log are under test.

use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use jraft_core::{App, AppHandle, RaftGroupService, Runtime, block_on};
use jraft_tests::programs::free_addresses;
use jraft_tests::{until, until_some};
use serde::{Deserialize, Serialize};

const GROUPS: usize = 100;
/// More than the worker pool starts without a delay.
const STUCK_GROUPS: usize = 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// State machines block while the test holds the write lock.
static GATE: RwLock<()> = RwLock::new(());
static BLOCKED: AtomicUsize = AtomicUsize::new(0);

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[derive(Serialize, Deserialize)]
enum Command {
    Increment { padding: String },
    Block,
}

impl App for Counter {
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command) -> u64 {
        if matches!(command, Command::Block) {
            BLOCKED.fetch_add(1, SeqCst);
            drop(GATE.read());
        }
        self.0 += 1;
        self.0
    }
}

#[test]
#[ignore = "takes several seconds"]
fn stuck_state_machines_disturb_no_other_group() {
    let dir = tempfile::tempdir().unwrap();
    let addresses: [String; 3] = free_addresses();
    let runtimes = [(); 3].map(|()| {
        Runtime::builder()
            .options(jraft_tests::cluster::runtime_options())
            .log_memory_bytes(1 << 20)
            .build()
            .unwrap()
    });
    let start = |group: usize, process: usize| {
        RaftGroupService::builder(format!("g{group}"), addresses[process].as_str())
            .initial_conf(addresses.join(","))
            .runtime(&runtimes[process])
            .shared_data_dir(dir.path().join(process.to_string()))
            .configure(|options| {
                // The load of a busy machine must cause neither an election nor a timeout.
                options.election_timeout_ms = 10_000;
                options.request_timeout_ms = 60_000;
            })
            .start_app(Counter::default())
    };
    let starts =
        (0..GROUPS).map(|group| try_join_all((0..3).map(move |process| start(group, process))));
    let groups = block_on(try_join_all(starts)).unwrap();
    let (stuck, healthy) = groups.split_at(STUCK_GROUPS);
    increment(&groups, /* process */ 0, /* expected */ 1);
    let terms = || Vec::from_iter(groups.iter().map(|members| members[0].node().status().term));
    let initial_terms = terms();

    let gate = GATE.write().unwrap();
    let propose = |command: fn() -> Command| {
        Vec::from_iter(stuck.iter().map(|members| members[0].handle().propose(command())))
    };
    let mut pending = vec![propose(|| Command::Block)];
    until("all members block", TIMEOUT, || BLOCKED.load(SeqCst) == 3 * STUCK_GROUPS);
    // This backlog is twice the memory limit of a runtime.
    pending.extend((0..100).map(|_| propose(|| Command::Increment { padding: "x".repeat(1024) })));
    for round in 0..9 {
        increment(healthy, round % 3, 2 + round as u64);
    }
    for members in healthy {
        assert_eq!(block_on(members[1].handle().read(|counter| counter.0)).unwrap(), 10);
    }
    block_on(try_join_all(healthy[..3].iter().map(|members| members[2].node().snapshot())))
        .unwrap();
    assert_eq!(terms()[STUCK_GROUPS..], initial_terms[STUCK_GROUPS..]);

    drop(gate);
    let results = Vec::from_iter(pending.into_iter().map(|round| block_on(join_all(round))));
    assert!(results.iter().flatten().any(Result::is_err), "the memory limit must be reached");
    for group in 0..STUCK_GROUPS {
        let accepted = results.iter().filter(|round| round[group].is_ok()).count() as u64;
        increment(&stuck[group..=group], /* process */ 2, /* expected */ 2 + accepted);
    }
    block_on(join_all(runtimes.iter().map(Runtime::shutdown)));
}

/// Increments the counter of each group through its member in `process`.
fn increment(groups: &[Vec<RaftGroupService<AppHandle<Counter>>>], process: usize, expected: u64) {
    let proposals = groups.iter().map(|members| {
        members[process].handle().propose(Command::Increment { padding: String::new() })
    });
    let mut values = Box::pin(try_join_all(proposals));
    // A committed command waits for its state machine without a timeout.
    let values = until_some("all groups apply a command", TIMEOUT, || (&mut values).now_or_never());
    assert_eq!(values.unwrap(), vec![expected; groups.len()]);
}
