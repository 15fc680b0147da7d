//! A member halts its state machine if it cannot apply a committed command. It keeps storing
//! entries and voting.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::status_watch::LogLines;
use crate::support::{
    Cluster, FAIL, PEERS, Sum, TEST_TIMEOUT, encode_number, in_virtual_time, runtime, sleep_ms,
    test_options,
};
use jraft_core::snapshot::{OpenedSnapshot, SnapshotDraft, SnapshotFiles, SnapshotStorage};
use jraft_core::status::{NodeStatus, Role};
use jraft_core::storage::StorageError;
use jraft_core::{
    App, AppHandle, ApplyContext, ApplyError, Entries, Error, GroupTime, LogIndex, Node,
    NodeOptions, PeerId, RaftGroupBuilder, RaftGroupService, Rejection, StateMachine,
};
use serde::{Deserialize, Serialize};

/// The application before the upgrade.
#[derive(Default, Serialize, Deserialize)]
struct OldApp(i64);

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(i64),
}

impl App for OldApp {
    type Command = OldCommand;
    type Reply = i64;

    fn apply(&mut self, OldCommand::Add(amount): OldCommand) -> i64 {
        self.0 += amount;
        self.0
    }
}

/// The application after the upgrade.
#[derive(Default, Serialize, Deserialize)]
struct NewApp(i64);

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add(i64),
    Double,
}

impl App for NewApp {
    type Command = NewCommand;
    type Reply = i64;

    fn apply(&mut self, command: NewCommand) -> i64 {
        match command {
            NewCommand::Add(amount) => self.0 += amount,
            NewCommand::Double => self.0 *= 2,
        }
        self.0
    }
}

/// Builds members whose logs and metadata survive a restart. The tests own the members.
pub(crate) type TestHost = Cluster<Sum>;

impl TestHost {
    pub(crate) fn with_short_timeout() -> Self {
        let mut host = Self::new();
        host.options = short_timeout_options();
        host
    }

    /// Returns a builder for a node with new, empty storage.
    fn builder_with_empty_storage(&self, address: &str, conf: &str) -> RaftGroupBuilder {
        self.builder_without_storage("g", address, conf).in_memory()
    }

    async fn start_new_app(&self, i: usize) -> RaftGroupService<AppHandle<NewApp>> {
        self.builder(i).start_app(NewApp::default()).await.unwrap()
    }
}

/// Transfers leadership to `node` from whichever of `nodes` is the leader.
pub(crate) async fn transfer_leadership_to(node: &Node, nodes: &[&Node]) {
    loop {
        match nodes.iter().find(|other| other.is_leader()) {
            Some(leader) if leader.id() == node.id() => return,
            // Ignore errors: the loop retries a failed transfer.
            Some(leader) => {
                drop(leader.transfer_leadership(Some(node.id().clone()), TEST_TIMEOUT).await)
            }
            None => {}
        }
        sleep_ms(10).await;
    }
}

/// Fails to save snapshots for lack of space.
struct OutOfSpace;

impl SnapshotStorage for OutOfSpace {
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        Ok(OpenedSnapshot::default())
    }

    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        Err(StorageError::Other("no space left".to_owned()))
    }

    fn publish(
        &mut self,
        _: Box<dyn SnapshotDraft>,
        _: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
        unreachable!("`create` never returns a draft")
    }

    fn finish_install(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn prune(&mut self, _: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError> {
        Ok(())
    }
}

fn short_timeout_options() -> NodeOptions {
    let mut options = test_options();
    options.election_timeout_ms = 300;
    options
}

async fn wait_for_status(node: &Node, predicate: impl FnMut(&NodeStatus) -> bool) -> NodeStatus {
    node.watch().until(predicate).await.unwrap()
}

/// Asserts that `call` is rejected immediately, with an error which reports that the member halted
/// at `halt_index` because it cannot decode `NewCommand::Double`.
async fn assert_rejected_as_halted<T>(
    call: impl Future<Output = Result<T, impl Into<Error>>>,
    halt_index: LogIndex,
) {
    let reason = tokio::select! {
        biased;
        response = call => response.err().expect("the call must be rejected"),
        () = sleep_ms(2000) => panic!("the call must be rejected immediately"),
    };
    let reason: Error = reason.into();
    let message = reason.to_string();
    assert!(message.contains(&format!("halted at entry {halt_index}: ")), "{message}");
    assert!(message.contains("unknown variant `Double`"), "{message}");
    assert!(matches!(reason, Error::Rejected(Rejection::Failed(_))), "{message}");
}

#[test]
fn outdated_member_halts_until_upgraded() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let old = host.builder(0).start_app(OldApp::default()).await.unwrap();
        let [leader, other] = [host.start_new_app(1).await, host.start_new_app(2).await];
        transfer_leadership_to(leader.node(), &[old.node(), leader.node(), other.node()]).await;
        assert_eq!(leader.handle().propose(NewCommand::Add(5)).await.unwrap(), 5);
        assert_eq!(leader.handle().propose(NewCommand::Double).await.unwrap(), 10);

        let halted = wait_for_status(old.node(), |status| status.halted.is_some()).await;
        let halt_index = halted.halted.unwrap().index;
        assert_eq!((halted.role, halted.applied.next()), (Role::Follower, halt_index));
        assert_rejected_as_halted(old.handle().read(|state| state.0), halt_index).await;
        assert_rejected_as_halted(old.handle().read_local(|state| state.0), halt_index).await;
        assert_rejected_as_halted(old.node().read_index(), halt_index).await;
        assert_rejected_as_halted(old.node().snapshot(), halt_index).await;
        let error = old.handle().propose(OldCommand::Add(1)).await.unwrap_err();
        assert!(error.is_rejected() && error.to_string().contains("has halted"), "{error}");

        // Once the leader is gone, `other` needs the halted member for a quorum: first to be
        // elected, and then to commit.
        leader.shutdown().await.unwrap();
        assert_eq!(other.handle().propose(NewCommand::Add(2)).await.unwrap(), 12);
        assert_eq!(
            wait_for_status(old.node(), |_| true).await.halted.map(|halted| halted.index),
            Some(halt_index)
        );
        old.shutdown().await.unwrap();
        let upgraded = host.start_new_app(0).await;
        assert_eq!(upgraded.handle().read(|state| state.0).await.unwrap(), 12);
        assert_eq!(upgraded.node().status().halted, None);
    });
}

/// Adds numbers. Panics on [`POISON`] unless `is_fixed` is set, which simulates a binary with the
/// bug fixed.
#[derive(Default, Serialize, Deserialize)]
struct BuggyCounter {
    total: i64,
    #[serde(skip)]
    is_fixed: bool,
}

const POISON: i64 = 13;

impl App for BuggyCounter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        assert!(amount != POISON || self.is_fixed, "injected panic");
        self.total += amount;
        self.total
    }

    fn on_restored(&mut self, old: Self) {
        self.is_fixed = old.is_fixed;
    }
}

type Member = RaftGroupService<AppHandle<BuggyCounter>>;

/// The values of the `is_fixed` argument of [`start`].
const WITH_FIX: bool = true;
const WITH_BUG: bool = false;

async fn start(builder: RaftGroupBuilder, is_fixed: bool) -> Member {
    builder.start_app(BuggyCounter { total: 0, is_fixed }).await.unwrap()
}

/// Starts three members, and returns the leader, a healthy follower and a halted follower. The
/// committed commands are 5 and [`POISON`], so the total is 18. Only the leader has a snapshot,
/// which ends before the entry that caused the halt.
async fn start_with_halted_follower(builder: impl Fn(usize) -> RaftGroupBuilder) -> [Member; 3] {
    let a = start(builder(0), WITH_FIX).await;
    let b = start(builder(1), WITH_FIX).await;
    let c = start(builder(2), WITH_BUG).await;
    transfer_leadership_to(a.node(), &[a.node(), b.node(), c.node()]).await;
    a.handle().propose(5).await.unwrap();
    a.node().snapshot().await.unwrap();
    assert_eq!(a.handle().propose(POISON).await.unwrap(), 18);
    wait_for_status(c.node(), |status| status.halted.is_some()).await;
    [a, b, c]
}

/// Retries a read until the member has caught up, and returns the total. Panics if the member
/// halts.
async fn read_total(member: &Member) -> i64 {
    loop {
        match member.handle().read(|state| state.total).await {
            Ok(total) => return total,
            Err(_) => assert_eq!(member.node().status().halted, None),
        }
        sleep_ms(10).await;
    }
}

#[test]
fn halted_member_receives_no_snapshot_until_restart() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let [a, _b, c] = start_with_halted_follower(|i| host.builder(i)).await;
        let halted = c.node().status().halted;
        let snapshot = a.node().status().snapshot;
        sleep_ms(20_000).await;
        assert_eq!(
            a.node().status().snapshot,
            snapshot,
            "the leader must not save a snapshot for a halted member"
        );
        a.node().snapshot().await.unwrap();
        assert_eq!(a.handle().propose(1).await.unwrap(), 19);
        sleep_ms(20_000).await;
        let status = c.node().status();
        assert_eq!((status.halted, status.snapshot.index), (halted, LogIndex::ZERO));
        assert_eq!(status.last_log, a.node().status().last_log);

        c.shutdown().await.unwrap();
        assert_eq!(read_total(&start(host.builder(2), WITH_FIX).await).await, 19);
    });
}

/// The leader sends the wiped member a new snapshot that includes the [`POISON`] entry, so the
/// member never applies that entry itself.
#[test]
fn wiped_member_skips_entry_that_halted_it() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let [_a, _b, c] = start_with_halted_follower(|i| host.builder(i)).await;
        c.shutdown().await.unwrap();
        let c = start(host.builder_with_empty_storage(PEERS[2], &PEERS.join(",")), WITH_BUG).await;
        assert_eq!(read_total(&c).await, 18);
    });
}

/// The new leader has never replicated to the member, so it cannot notice that the member's log
/// became shorter. It detects the wipe from the changed incarnation of the member's data directory.
#[cfg(all(feature = "wal", feature = "bolt"))]
#[test]
fn wiped_member_skips_halting_entry_after_leader_change() {
    in_virtual_time(async {
        let dirs = tempfile::tempdir().unwrap();
        let net = jraft_rpc::internal::PipeNet::new();
        let builder = |i: usize| {
            let dir = dirs.path().join(i.to_string());
            crate::recovery::builder(&net, PEERS[i], &PEERS.join(","), &dir)
        };
        let [a, b, c] = start_with_halted_follower(builder).await;
        c.shutdown().await.unwrap();
        transfer_leadership_to(b.node(), &[a.node(), b.node()]).await;
        std::fs::remove_dir_all(dirs.path().join("2")).unwrap();
        assert_eq!(read_total(&start(builder(2), WITH_BUG).await).await, 18);
    });
}

#[test]
fn wiped_learner_skips_entry_that_halted_it() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let leader =
            start(host.builder_with_empty_storage("a:1", "a:1,b:1/learner"), WITH_FIX).await;
        // With the initial configuration "-", a node waits for a leader to contact it.
        let learner = start(host.builder_with_empty_storage("b:1", "-"), WITH_BUG).await;
        assert_eq!(read_total(&learner).await, 0);
        leader.handle().propose(POISON).await.unwrap();
        wait_for_status(learner.node(), |status| status.halted.is_some()).await;
        learner.shutdown().await.unwrap();
        let learner = start(host.builder_with_empty_storage("b:1", "-"), WITH_BUG).await;
        assert_eq!(read_total(&learner).await, POISON);
    });
}

#[test]
fn wiped_member_replays_log_if_snapshot_fails() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let mut members = Vec::new();
        for i in 0..3 {
            members.push(start(host.builder(i).snapshot_storage(OutOfSpace), WITH_FIX).await);
        }
        let nodes: Vec<_> = members.iter().map(Member::node).collect();
        transfer_leadership_to(nodes[0], &nodes).await;
        members[0].handle().propose(5).await.unwrap();
        assert_eq!(read_total(&members[2]).await, 5);
        members.pop().unwrap().shutdown().await.unwrap();
        let empty_member =
            start(host.builder_with_empty_storage(PEERS[2], &PEERS.join(",")), WITH_FIX).await;
        assert_eq!(read_total(&empty_member).await, 5);
    });
}

/// Panics in `on_apply` while the flag is set.
struct PanicsOnFlag(Sum, Arc<AtomicBool>);

impl StateMachine for PanicsOnFlag {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        assert!(!self.1.load(Ordering::SeqCst), "injected panic");
        self.0.on_apply(entries)
    }
}

#[test]
fn halted_leader_transfers_leadership() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let (mut nodes, mut should_panic) = (Vec::new(), Vec::new());
        for i in 0..3 {
            should_panic.push(Arc::new(AtomicBool::new(false)));
            let machine = PanicsOnFlag(Sum::default(), Arc::clone(&should_panic[i]));
            nodes.push(host.builder(i).start(machine).await.unwrap());
        }
        let leader = nodes[0].node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
        let leader_position = PEERS.iter().position(|peer| *peer == leader.to_string()).unwrap();
        // The member after the leader in `PEERS` halts too, so only the third member can take over.
        should_panic[leader_position].store(true, Ordering::SeqCst);
        should_panic[(leader_position + 1) % 3].store(true, Ordering::SeqCst);
        let error =
            nodes[leader_position].node().propose::<i64>(encode_number(5)).await.unwrap_err();
        let Error::Unknown(status) = error else { panic!("{error}") };
        assert!(status.message().contains("injected panic"), "{status}");
        let successor = nodes[(leader_position + 2) % 3].node();
        wait_for_status(successor, |status| status.role == Role::Leader).await;
        assert_eq!(
            successor.propose::<i64>(encode_number(1)).await.unwrap(),
            6,
            "the command that caused the halt must be committed"
        );
        let status =
            wait_for_status(nodes[leader_position].node(), |status| status.leader.is_some()).await;
        assert!(status.halted.is_some() && status.role == Role::Follower, "{status:?}");
    });
}

/// Panics on every command.
#[derive(Serialize, Deserialize)]
struct AlwaysPanics;

impl App for AlwaysPanics {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {
        panic!("injected panic");
    }
}

#[test]
fn halt_cancels_leader_only_task() {
    in_virtual_time(async {
        let builder = RaftGroupService::builder("g", "a:1")
            .initial_conf("a:1")
            .options(short_timeout_options());
        let builder = builder.runtime(&runtime()).in_memory();
        let service = builder.start_app(AlwaysPanics).await.unwrap();
        // The leader-only task holds a clone of `guard`, so the count shows whether the task runs.
        let guard = Arc::new(());
        let handle = service.handle().clone();
        let leader_task = handle.while_leading(|_| {
            let guard = Arc::clone(&guard);
            async move {
                let _guard = guard;
                std::future::pending().await
            }
        });
        let halt = async {
            while Arc::strong_count(&guard) == 1 {
                sleep_ms(10).await;
            }
            handle.propose(()).await.unwrap_err();
            while Arc::strong_count(&guard) > 1 {
                sleep_ms(10).await;
            }
            assert!(service.node().is_leader());
            service.node().shutdown().await.unwrap();
        };
        tokio::join!(leader_task, halt);
    });
}

#[test]
fn halt_logs_index_and_cause_and_remedy() {
    in_virtual_time(async {
        let lines = LogLines::default();
        let log = slog::Logger::root(slog::Drain::fuse(lines.clone()), slog::o!());
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").logger(log);
        let builder = builder.runtime(&runtime()).in_memory().options(short_timeout_options());
        let service = builder.start(Sum::default()).await.unwrap();
        wait_for_status(service.node(), |status| status.role == Role::Leader).await;
        // The state machine `Sum` returns an error when it applies the number `FAIL`.
        service.node().propose::<i64>(encode_number(FAIL)).await.unwrap_err();
        let line = "the state machine has halted at entry 2: injected failure. Restart it with \
                    a fixed binary.";
        lines.wait_for(line).await;
        service.shutdown().await.unwrap();
    });
}

#[test]
fn fully_halted_group_elects_leader_and_rejects_tasks() {
    in_virtual_time(async {
        let mut cluster = Cluster::summing(short_timeout_options()).await;
        let node = cluster.leader_node().await;
        node.propose::<i64>(encode_number(FAIL)).await.unwrap_err();
        for node in cluster.nodes() {
            wait_for_status(node, |status| status.halted.is_some()).await;
        }
        let leader = cluster.leader().await;
        cluster.stop(leader).await;
        // Halted members campaign only after ten election timeouts. The new leader is halted too,
        // so it tries to transfer leadership, and may give the transfer as its reason for rejecting
        // a proposal. Retry until the halt is given as the reason.
        loop {
            let node = cluster.leader_node().await;
            let error = node.propose::<i64>(encode_number(1)).await.unwrap_err();
            assert!(error.is_rejected(), "{error}");
            if error.to_string().contains("halted at entry 2: injected failure") {
                break;
            }
            sleep_ms(20).await;
        }
        // Administrative operations still work.
        let is_running = |peer: &PeerId| cluster.nodes().any(|node| node.id() == peer);
        let mut peers = PEERS.iter().map(|peer| peer.parse().unwrap());
        let stopped_peer = peers.find(|peer| !is_running(peer)).unwrap();
        while cluster.leader_node().await.remove_peer(stopped_peer.clone()).await.is_err() {
            sleep_ms(20).await;
        }
    });
}

/// A command sets a deadline, which `wake_at` asks the library to wait for. When the deadline is
/// reached, the library calls `on_time`, which panics.
#[derive(Default, Serialize, Deserialize)]
struct Timer {
    now: GroupTime,
    deadline: Option<GroupTime>,
}

impl App for Timer {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {
        self.deadline = Some(self.now + Duration::from_secs(1));
    }

    fn on_time(&mut self, context: &ApplyContext) {
        assert!(self.deadline.is_none_or(|deadline| context.time < deadline), "injected panic");
        self.now = context.time;
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.deadline
    }
}

#[test]
fn on_time_panic_halts_at_timestamp_entry() {
    in_virtual_time(async {
        let host = TestHost::with_short_timeout();
        let start = || host.builder(0).initial_conf(PEERS[0]).start_app(Timer::default());
        let member = start().await.unwrap();
        let ((), command_index) = member.handle().propose(()).with_index().await.unwrap();
        let before_restart = wait_for_status(member.node(), |status| status.halted.is_some()).await;
        member.shutdown().await.unwrap();
        // The leader triggered `on_time` by appending an entry that holds only a timestamp. After
        // the restart, that entry is replayed in the same batch as the command.
        let member = start().await.unwrap();
        let after_restart = wait_for_status(member.node(), |status| status.halted.is_some()).await;
        for status in [&before_restart, &after_restart] {
            let halted = status.halted.as_ref().unwrap();
            assert!(
                halted.index > command_index && halted.index == before_restart.last_log.index,
                "{status:?}"
            );
            assert_eq!(status.applied.next(), halted.index);
            let reason = halted.reason.message();
            assert!(reason.contains("the time callback panicked: injected panic"), "{reason}");
        }
    });
}
