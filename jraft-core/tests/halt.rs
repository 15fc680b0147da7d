//! Members that cannot apply a committed command halt, but keep storing entries and voting.
#![cfg(feature = "app")]

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::status_watch::Lines;
use crate::support::{FAIL, LIMIT, PEERS, Sum, TestCluster, number, quick, runtime, tick, within};
use jraft_core::memory::{MemoryLogEngine, MemoryMetaStorage, Network};
use jraft_core::snapshot::{OpenedSnapshot, SnapshotDraft, SnapshotFiles, SnapshotStorage};
use jraft_core::status::{NodeStatus, Role};
use jraft_core::storage::{LogIndex, SharedLogEngine, StorageError};
use jraft_core::{
    AdminError, App, AppHandle, ApplyContext, ApplyError, Entries, GroupTime, Node, NodeOptions,
    PeerId, ProposeError, RaftGroupBuilder, RaftGroupService, Rejection, Runtime, StateMachine,
};
use serde::{Deserialize, Serialize};

/// The application before the upgrade.
#[derive(Default, Serialize, Deserialize)]
struct Old(i64);

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(i64),
}

impl App for Old {
    type Cmd = OldCommand;
    type Out = i64;

    fn apply(&mut self, OldCommand::Add(by): OldCommand) -> i64 {
        self.0 += by;
        self.0
    }
}

/// The application after the upgrade.
#[derive(Default, Serialize, Deserialize)]
struct New(i64);

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Add(i64),
    Double,
}

impl App for New {
    type Cmd = NewCommand;
    type Out = i64;

    fn apply(&mut self, command: NewCommand) -> i64 {
        match command {
            NewCommand::Add(by) => self.0 += by,
            NewCommand::Double => self.0 *= 2,
        }
        self.0
    }
}

/// Storage for three members. Logs and metadata survive a restart; snapshots do not.
pub(crate) struct Places {
    runtime: Runtime,
    network: Network,
    disks: [(SharedLogEngine, MemoryMetaStorage); 3],
}

impl Places {
    pub(crate) fn new() -> Self {
        let disk = |_| (SharedLogEngine::new(MemoryLogEngine::new()), MemoryMetaStorage::new());
        Self { runtime: runtime(), network: Network::new(), disks: [0, 1, 2].map(disk) }
    }

    pub(crate) fn builder(&self, at: usize) -> RaftGroupBuilder {
        let (log, meta) = &self.disks[at];
        self.empty(PEERS[at], &PEERS.join(",")).log_engine(log).meta_storage(meta.clone())
    }

    /// Returns a builder for a node with an empty data directory.
    fn empty(&self, me: &str, conf: &str) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder("g", me).initial_conf(conf);
        builder.runtime(&self.runtime).in_memory(&self.network).options(short())
    }

    async fn start_new(&self, at: usize) -> RaftGroupService<AppHandle<New>> {
        self.builder(at).start_app(New::default()).await.unwrap()
    }
}

/// Transfers leadership to `node` from whichever of `all` is the leader.
pub(crate) async fn lead(node: &Node, all: &[&Node]) {
    loop {
        match all.iter().find(|other| other.is_leader()) {
            Some(leader) if leader.id() == node.id() => return,
            // Retry a rejected transfer.
            Some(leader) => drop(leader.transfer_leadership(Some(node.id().clone()), LIMIT).await),
            None => {}
        }
        tick(10).await;
    }
}

/// Fails to save snapshots for lack of space.
struct OutOfSpace;

impl SnapshotStorage for OutOfSpace {
    fn open(&mut self) -> Result<OpenedSnapshot, StorageError> {
        Ok(OpenedSnapshot::default())
    }

    fn create(&mut self) -> Result<Box<dyn SnapshotDraft>, StorageError> {
        Err(StorageError::Other("no room".to_owned()))
    }

    fn publish(
        &mut self,
        _: Box<dyn SnapshotDraft>,
        _: bool,
    ) -> Result<Arc<dyn SnapshotFiles>, StorageError> {
        unreachable!("there is no draft")
    }

    fn finish_install(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn prune(&mut self, _: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError> {
        Ok(())
    }
}

fn short() -> NodeOptions {
    let mut options = quick();
    options.election_timeout_ms = 300;
    options
}

async fn until(node: &Node, wanted: impl FnMut(&NodeStatus) -> bool) -> NodeStatus {
    node.watch().until(wanted).await
}

/// Asserts that a member halted on `Double` rejects `call` immediately and reports the halt.
async fn assert_rejected<T>(
    call: impl Future<Output = Result<T, impl Into<AdminError>>>,
    at: LogIndex,
) {
    let reason = tokio::select! {
        biased;
        response = call => response.err().expect("the call must be rejected"),
        () = tick(2000) => panic!("the call was not rejected immediately"),
    };
    let reason: AdminError = reason.into();
    let text = reason.to_string();
    assert!(text.contains(&format!("halted at entry {at}: ")), "{text}");
    assert!(text.contains("unknown variant `Double`"), "{text}");
    assert!(matches!(reason, AdminError::Rejected(Rejection::Failed(_))), "{text}");
}

#[test]
fn outdated_member_halts_until_upgraded() {
    within(async {
        let places = Places::new();
        let old = places.builder(0).start_app(Old::default()).await.unwrap();
        let [leader, other] = [places.start_new(1).await, places.start_new(2).await];
        lead(leader.node(), &[old.node(), leader.node(), other.node()]).await;
        assert_eq!(leader.handle().propose(NewCommand::Add(5)).await.unwrap(), 5);
        assert_eq!(leader.handle().propose(NewCommand::Double).await.unwrap(), 10);

        let halted = until(old.node(), |status| status.halted.is_some()).await;
        let at = halted.halted.unwrap().index;
        assert_eq!((halted.role, halted.applied.next()), (Role::Follower, at));
        assert_rejected(old.handle().read(|state| state.0), at).await;
        assert_rejected(old.handle().read_local(|state| state.0), at).await;
        assert_rejected(old.node().read_index(), at).await;
        assert_rejected(old.node().snapshot(), at).await;
        assert_eq!(
            old.handle().propose(OldCommand::Add(1)).await.unwrap(),
            11,
            "the leader supplies the reply"
        );

        // The remaining member needs the halted member's vote, and then its acknowledgements.
        leader.shutdown().await;
        assert_eq!(other.handle().propose(NewCommand::Add(1)).await.unwrap(), 12);
        assert_eq!(until(old.node(), |_| true).await.halted.map(|halted| halted.index), Some(at));
        old.shutdown().await;
        let upgraded = places.start_new(0).await;
        assert_eq!(upgraded.handle().read(|state| state.0).await.unwrap(), 12);
        assert_eq!(upgraded.node().status().halted, None);
    });
}

/// Adds numbers. Only a fixed binary can apply [`POISON`].
#[derive(Default, Serialize, Deserialize)]
struct Buggy {
    total: i64,
    #[serde(skip)]
    is_fixed: bool,
}

const POISON: i64 = 13;

impl App for Buggy {
    type Cmd = i64;
    type Out = i64;

    fn apply(&mut self, by: i64) -> i64 {
        assert!(by != POISON || self.is_fixed, "unlucky");
        self.total += by;
        self.total
    }

    fn on_restored(&mut self, old: Self) {
        self.is_fixed = old.is_fixed;
    }
}

type Member = RaftGroupService<AppHandle<Buggy>>;

async fn start(builder: RaftGroupBuilder, is_fixed: bool) -> Member {
    builder.start_app(Buggy { total: 0, is_fixed }).await.unwrap()
}

/// Returns the leader, a follower, and a follower that has halted. The total is 18. The only
/// snapshot is the leader's, and ends before the halt.
async fn with_one_halted(builder: impl Fn(usize) -> RaftGroupBuilder) -> [Member; 3] {
    let a = start(builder(0), true).await;
    let b = start(builder(1), true).await;
    let c = start(builder(2), false).await;
    lead(a.node(), &[a.node(), b.node(), c.node()]).await;
    a.handle().propose(5).await.unwrap();
    a.node().snapshot().await.unwrap();
    assert_eq!(a.handle().propose(POISON).await.unwrap(), 18);
    until(c.node(), |status| status.halted.is_some()).await;
    [a, b, c]
}

/// Returns the total of a member that is catching up. Panics if it halts.
async fn total(member: &Member) -> i64 {
    loop {
        match member.handle().read(|state| state.total).await {
            Ok(total) => return total,
            Err(_) => assert_eq!(member.node().status().halted, None),
        }
        tick(10).await;
    }
}

#[test]
fn a_halted_member_gets_no_snapshot_and_stays_halted_until_it_is_restarted() {
    within(async {
        let places = Places::new();
        let [a, _b, c] = with_one_halted(|at| places.builder(at)).await;
        let halted = c.node().status().halted;
        let saved = a.node().status().snapshot;
        tick(20_000).await;
        assert_eq!(a.node().status().snapshot, saved, "the leader saves none for it");
        a.node().snapshot().await.unwrap();
        assert_eq!(a.handle().propose(1).await.unwrap(), 19);
        tick(20_000).await;
        let status = c.node().status();
        assert_eq!((status.halted, status.snapshot.index), (halted, LogIndex::ZERO));
        assert_eq!(status.last_log, a.node().status().last_log);

        c.shutdown().await;
        assert_eq!(total(&start(places.builder(2), true).await).await, 19);
    });
}

#[test]
fn an_emptied_member_does_not_replay_the_entry_that_halted_it() {
    within(async {
        let places = Places::new();
        let [_a, _b, c] = with_one_halted(|at| places.builder(at)).await;
        c.shutdown().await;
        let c = start(places.empty(PEERS[2], &PEERS.join(",")), false).await;
        assert_eq!(total(&c).await, 18);
    });
}

/// Only the incarnation of its data directory tells the new leader that the member was emptied.
#[cfg(all(feature = "wal", feature = "bolt"))]
#[test]
fn an_emptied_member_does_not_replay_the_entry_after_a_leader_change() {
    within(async {
        let dirs = tempfile::tempdir().unwrap();
        let net = jraft_rpc::io::PipeNet::new();
        let builder = |at: usize| {
            let dir = dirs.path().join(at.to_string());
            crate::recovery::builder(&net, PEERS[at], &PEERS.join(","), &dir)
        };
        let [a, b, c] = with_one_halted(builder).await;
        c.shutdown().await;
        lead(b.node(), &[a.node(), b.node()]).await;
        std::fs::remove_dir_all(dirs.path().join("2")).unwrap();
        assert_eq!(total(&start(builder(2), false).await).await, 18);
    });
}

#[test]
fn an_emptied_learner_does_not_replay_the_entry_that_halted_it() {
    within(async {
        let places = Places::new();
        let leader = start(places.empty("a:1", "a:1,b:1/learner"), true).await;
        let learner = start(places.empty("b:1", "-"), false).await;
        leader.handle().propose(POISON).await.unwrap();
        until(learner.node(), |status| status.halted.is_some()).await;
        learner.shutdown().await;
        let learner = start(places.empty("b:1", "-"), false).await;
        assert_eq!(total(&learner).await, POISON);
    });
}

#[test]
fn an_emptied_member_gets_the_log_if_the_leader_cannot_save_a_snapshot() {
    within(async {
        let places = Places::new();
        let mut members = Vec::new();
        for at in 0..3 {
            members.push(start(places.builder(at).snapshot_storage(OutOfSpace), true).await);
        }
        let nodes: Vec<_> = members.iter().map(Member::node).collect();
        lead(nodes[0], &nodes).await;
        members[0].handle().propose(5).await.unwrap();
        assert_eq!(total(&members[2]).await, 5);
        members.pop().unwrap().shutdown().await;
        let emptied = start(places.empty(PEERS[2], &PEERS.join(",")), true).await;
        assert_eq!(total(&emptied).await, 5);
    });
}

/// Panics in `on_apply` while the flag is set.
struct FailsOnOneNode(Sum, Arc<AtomicBool>);

impl StateMachine for FailsOnOneNode {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        assert!(!self.1.load(Ordering::SeqCst), "told to panic");
        self.0.on_apply(entries)
    }
}

#[test]
fn halted_leader_transfers_leadership() {
    within(async {
        let places = Places::new();
        let (mut nodes, mut should_panic) = (Vec::new(), Vec::new());
        for at in 0..3 {
            should_panic.push(Arc::new(AtomicBool::new(false)));
            let machine = FailsOnOneNode(Sum::default(), Arc::clone(&should_panic[at]));
            nodes.push(places.builder(at).start(machine).await.unwrap());
        }
        let leader = nodes[0].node().wait_for_leader(LIMIT).await.unwrap();
        let at = PEERS.iter().position(|peer| *peer == leader.to_string()).unwrap();
        // The next member halts too, so it cannot become the leader.
        should_panic[at].store(true, Ordering::SeqCst);
        should_panic[(at + 1) % 3].store(true, Ordering::SeqCst);
        let lost = nodes[at].node().propose::<i64>(number(5)).await.unwrap_err();
        let ProposeError::Unknown { status } = lost else { panic!("{lost}") };
        assert!(status.message().contains("told to panic"), "{status}");
        let successor = nodes[(at + 2) % 3].node();
        until(successor, |status| status.role == Role::Leader).await;
        assert_eq!(successor.propose::<i64>(number(1)).await.unwrap(), 6, "it was committed");
        let status = until(nodes[at].node(), |status| status.leader.is_some()).await;
        assert!(status.halted.is_some() && status.role == Role::Follower, "{status:?}");
    });
}

/// Panics on every command.
#[derive(Serialize, Deserialize)]
struct Fragile;

impl App for Fragile {
    type Cmd = ();
    type Out = ();

    fn apply(&mut self, (): ()) {
        panic!("told to panic");
    }
}

#[test]
fn halt_calls_on_leader_stop() {
    within(async {
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").options(short());
        let builder = builder.runtime(&runtime()).in_memory(&Network::new());
        let service = builder.start_app(Fragile).await.unwrap();
        let runs = Arc::new(());
        let handle = service.handle().clone();
        let work = handle.while_leading(|_| {
            let runs = Arc::clone(&runs);
            async move {
                let _runs = runs;
                std::future::pending().await
            }
        });
        let halt = async {
            while Arc::strong_count(&runs) == 1 {
                tick(10).await;
            }
            handle.propose(()).await.unwrap_err();
            while Arc::strong_count(&runs) > 1 {
                tick(10).await;
            }
            assert!(service.node().is_leader());
            service.node().shutdown().await;
        };
        tokio::join!(work, halt);
    });
}

#[test]
fn halt_logs_entry_cause_and_remedy() {
    within(async {
        let lines = Lines::default();
        let log = slog::Logger::root(slog::Drain::fuse(lines.clone()), slog::o!());
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").logger(log);
        let builder = builder.runtime(&runtime()).in_memory(&Network::new()).options(short());
        let service = builder.start(Sum::default()).await.unwrap();
        until(service.node(), |status| status.role == Role::Leader).await;
        service.node().propose::<i64>(number(FAIL)).await.unwrap_err();
        let line = "the state machine has halted at entry 2: told to fail. Restart this member \
                    with a fixed binary or, if the leader runs the same binary, has applied the \
                    entry and has not halted, with an empty data directory";
        lines.until(line).await;
        service.shutdown().await;
    });
}

#[test]
fn fully_halted_group_elects_leader_and_rejects_tasks() {
    within(async {
        let mut cluster = TestCluster::start(short()).await;
        let node = cluster.leader_node().await;
        node.propose::<i64>(number(FAIL)).await.unwrap_err();
        for service in &cluster.services {
            until(service.node(), |status| status.halted.is_some()).await;
        }
        let leader = cluster.leader().await;
        cluster.services.remove(leader).shutdown().await;
        cluster.events.remove(leader);
        // No member campaigns for ten election timeouts. Then one is elected, and may be attempting
        // a transfer.
        loop {
            let node = cluster.leader_node().await;
            let error = node.propose::<i64>(number(1)).await.unwrap_err();
            assert!(error.is_rejected(), "{error}");
            if error.to_string().contains("halted at entry 2: told to fail") {
                break;
            }
            tick(20).await;
        }
        // Administrative operations still work.
        let is_here = |peer: &PeerId| cluster.services.iter().any(|one| one.node().id() == peer);
        let mut all = PEERS.iter().map(|peer| peer.parse().unwrap());
        let gone = all.find(|peer| !is_here(peer)).unwrap();
        while cluster.leader_node().await.remove_peer(gone.clone()).await.is_err() {
            tick(20).await;
        }
    });
}

/// A command sets a timer, whose callback panics.
#[derive(Default, Serialize, Deserialize)]
struct Timer {
    now: GroupTime,
    due: Option<GroupTime>,
}

impl App for Timer {
    type Cmd = ();
    type Out = ();

    fn apply(&mut self, (): ()) {
        self.due = Some(self.now + Duration::from_secs(1));
    }

    fn on_time(&mut self, now: &ApplyContext) {
        assert!(self.due.is_none_or(|due| now.time < due), "the timer is broken");
        self.now = now.time;
    }

    fn wake_at(&self) -> Option<GroupTime> {
        self.due
    }
}

#[test]
fn a_halt_in_a_time_callback_names_the_entry_that_carried_the_time() {
    within(async {
        let places = Places::new();
        let start = || places.builder(0).initial_conf(PEERS[0]).start_app(Timer::default());
        let member = start().await.unwrap();
        let ((), command) = member.handle().propose(()).with_index().await.unwrap();
        let before = until(member.node(), |status| status.halted.is_some()).await;
        member.shutdown().await;
        // Now the command and the time are replayed in one batch.
        let member = start().await.unwrap();
        let after = until(member.node(), |status| status.halted.is_some()).await;
        for status in [&before, &after] {
            let halted = status.halted.as_ref().unwrap();
            assert!(halted.index > command && halted.index == before.last_log.index, "{status:?}");
            assert_eq!(status.applied.next(), halted.index);
            let reason = halted.reason.message();
            assert!(reason.contains("the time callback panicked: the timer is broken"), "{reason}");
        }
    });
}
