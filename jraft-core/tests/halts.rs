//! Members that cannot apply a committed command: they go on to store entries and to vote.
#![cfg(feature = "app")]

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::kit::{FAIL, LIMIT, PEERS, Sum, Trio, in_real_time as within, number, quick, tick};
use crate::watching::Lines;
use jraft_core::admin::CliService;
use jraft_core::memory::{MemoryLogEngine, MemoryMetaStorage, Network};
use jraft_core::snapshot::{OpenedSnapshot, SnapshotDraft, SnapshotFiles, SnapshotStorage};
use jraft_core::status::{NodeStatus, Role};
use jraft_core::storage::{LogIndex, SharedLogEngine, StorageError};
use jraft_core::{
    App, AppHandle, ApplyError, Entries, Node, NodeOptions, PeerId, ProposeError, RaftGroupBuilder,
    RaftGroupService, Refusal, Runtime, StateMachine, Status,
};
use serde::{Deserialize, Serialize};

/// The program before the upgrade.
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

/// The program after it.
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

/// Three places, whose disks outlive their members.
struct Places {
    runtime: Runtime,
    network: Network,
    disks: [(SharedLogEngine, MemoryMetaStorage); 3],
    /// Whether there is room for snapshots. They are gone when a member ends.
    has_room: bool,
}

impl Places {
    fn new() -> Self {
        let disk = |_| (SharedLogEngine::new(MemoryLogEngine::new()), MemoryMetaStorage::new());
        let disks = [0, 1, 2].map(disk);
        let runtime = Runtime::new().unwrap();
        Self { runtime, network: Network::new(), disks, has_room: false }
    }

    fn builder(&self, at: usize) -> RaftGroupBuilder {
        let (log, meta) = &self.disks[at];
        let builder = RaftGroupService::builder("g", PEERS[at]).initial_conf(PEERS.join(","));
        let builder = builder.runtime(&self.runtime).in_memory(&self.network).options(short());
        let builder = builder.log_engine(log).meta_storage(meta.clone());
        if self.has_room { builder } else { builder.snapshot_storage(NoRoom) }
    }

    async fn start_new(&self, at: usize) -> RaftGroupService<AppHandle<New>> {
        self.builder(at).start_app(New::default()).await.unwrap()
    }
}

/// Has no room for a snapshot: the leader cannot help a halted member.
struct NoRoom;

impl SnapshotStorage for NoRoom {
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

    fn settle(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn tidy(&mut self, _: &dyn Fn(usize) -> io::Result<()>) -> Result<(), StorageError> {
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

/// A member that cannot apply `Double` refuses this at once, and says so.
async fn is_refused<T>(call: impl Future<Output = Result<T, Refusal>>, at: LogIndex) {
    let why = tokio::select! {
        biased;
        answer = call => answer.err().expect("it is refused"),
        () = tick(2000) => panic!("it takes too long"),
    };
    let text = why.to_string();
    assert!(text.contains(&format!("halted at entry {at}: ")), "{text}");
    assert!(text.contains("unknown variant `Double`"), "{text}");
    assert!(matches!(why, Refusal::Failed(_)), "{text}");
}

#[test]
fn a_member_with_an_older_program_halts_and_stays_until_it_is_upgraded() {
    within(async {
        let places = Places::new();
        let old = places.builder(0).start_app(Old::default()).await.unwrap();
        let mut new = [places.start_new(1).await, places.start_new(2).await];
        if old.node().wait_for_leader(LIMIT).await.unwrap() == *old.node().id() {
            let to = Some(new[0].node().id().clone());
            old.node().transfer_leadership(to, LIMIT).await.unwrap();
        }
        if new[1].node().is_leader() {
            new.reverse();
        }
        let [leader, other] = new;
        assert_eq!(leader.handle().propose(NewCommand::Add(5)).await.unwrap(), 5);
        assert_eq!(leader.handle().propose(NewCommand::Double).await.unwrap(), 10);

        let halted = until(old.node(), |status| status.halted.is_some()).await;
        let at = halted.halted.unwrap().at;
        assert_eq!((halted.role, halted.applied.next()), (Role::Follower, at));
        is_refused(old.handle().read(|state| state.0), at).await;
        is_refused(old.handle().read_local(|state| state.0), at).await;
        is_refused(old.node().read_index(), at).await;
        is_refused(old.node().snapshot(), at).await;
        assert_eq!(old.handle().propose(OldCommand::Add(1)).await.unwrap(), 11, "the leader says");

        // The other one needs the vote of the halted member, then its disk.
        leader.shutdown().await;
        assert_eq!(other.handle().propose(NewCommand::Add(1)).await.unwrap(), 12);
        assert_eq!(until(old.node(), |_| true).await.halted.map(|halted| halted.at), Some(at));
        old.shutdown().await;
        let upgraded = places.start_new(0).await;
        assert_eq!(upgraded.handle().read(|state| state.0).await.unwrap(), 12);
        assert_eq!(upgraded.node().status().halted, None);
    });
}

/// Adds numbers. One member cannot, as if its machine had no memory left.
#[derive(Default, Serialize, Deserialize)]
struct Weak {
    total: i64,
    #[serde(skip)]
    is_weak: bool,
}

impl App for Weak {
    type Cmd = i64;
    type Out = i64;

    fn apply(&mut self, by: i64) -> i64 {
        assert!(!self.is_weak, "no memory");
        self.total += by;
        self.total
    }
}

#[test]
fn a_member_that_alone_cannot_apply_a_command_gets_a_snapshot_and_goes_on() {
    within(async {
        let network = Network::new();
        let runtime = Runtime::new().unwrap();
        let mut services = Vec::new();
        for (at, me) in PEERS.into_iter().enumerate() {
            let builder = RaftGroupService::builder("g", me).initial_conf(PEERS.join(","));
            let builder = builder.runtime(&runtime).in_memory(&network).options(short());
            let app = Weak { is_weak: at == 0, ..Weak::default() };
            services.push(builder.start_app(app).await.unwrap());
        }
        let [weak, strong, _] = &services[..] else { unreachable!() };
        if strong.node().wait_for_leader(LIMIT).await.unwrap() == *weak.node().id() {
            let to = Some(strong.node().id().clone());
            weak.node().transfer_leadership(to, LIMIT).await.unwrap();
        }
        strong.handle().propose(1).await.unwrap();
        let halted = until(weak.node(), |status| status.halted.is_some()).await;
        // Commands come all the time: some of them are behind the snapshot.
        let mut total = 1;
        while weak.node().status().halted.is_some() {
            total = strong.handle().propose(1).await.unwrap();
        }
        assert_eq!(weak.handle().read(|state| state.total).await.unwrap(), total);
        let status = weak.node().status();
        assert!(status.snapshot.index >= halted.halted.unwrap().at, "{status:?}");
        assert_eq!(weak.handle().propose(1).await.unwrap(), total + 1);
    });
}

/// Cannot apply what it is given while it is told so.
struct Picky(Sum, Arc<AtomicBool>);

impl StateMachine for Picky {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        assert!(!self.1.load(Ordering::SeqCst), "told to panic");
        self.0.on_apply(entries)
    }
}

#[test]
fn a_leader_that_halts_hands_over_to_a_member_that_goes_on() {
    within(async {
        let places = Places::new();
        let (mut nodes, mut told) = (Vec::new(), Vec::new());
        for at in 0..3 {
            told.push(Arc::new(AtomicBool::new(false)));
            let machine = Picky(Sum::default(), Arc::clone(&told[at]));
            nodes.push(places.builder(at).start(machine).await.unwrap());
        }
        let leader = nodes[0].node().wait_for_leader(LIMIT).await.unwrap();
        let at = PEERS.iter().position(|peer| *peer == leader.to_string()).unwrap();
        // The member behind it could not lead either.
        told[at].store(true, Ordering::SeqCst);
        told[(at + 1) % 3].store(true, Ordering::SeqCst);
        let lost = nodes[at].node().propose::<i64>(number(5)).await.unwrap_err();
        let ProposeError::Unknown { status } = lost else { panic!("{lost}") };
        assert!(status.message().contains("told to panic"), "{status}");
        let heir = nodes[(at + 2) % 3].node();
        until(heir, |status| status.role == Role::Leader).await;
        assert_eq!(heir.propose::<i64>(number(1)).await.unwrap(), 6, "it was committed");
        let status = until(nodes[at].node(), |status| status.leader.is_some()).await;
        assert!(status.halted.is_some() && status.role == Role::Follower, "{status:?}");
    });
}

/// Cannot apply a command.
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
fn what_only_the_leader_does_ends_when_its_state_halts() {
    within(async {
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").options(short());
        let service = builder.in_memory(&Network::new()).start_app(Fragile).await.unwrap();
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
fn the_log_names_the_entry_the_cause_and_the_way_out() {
    within(async {
        let lines = Lines::default();
        let log = slog::Logger::root(slog::Drain::fuse(lines.clone()), slog::o!());
        let builder = RaftGroupService::builder("g", "a:1").initial_conf("a:1").logger(log);
        let builder = builder.in_memory(&Network::new()).options(short());
        let service = builder.start(Sum::default()).await.unwrap();
        until(service.node(), |status| status.role == Role::Leader).await;
        service.node().propose::<i64>(number(FAIL)).await.unwrap_err();
        lines.until("the state machine has halted at entry 2: told to fail. This node").await;
        lines.until("start a program that can apply it").await;
        service.shutdown().await;
    });
}

#[test]
fn if_all_are_halted_one_leads_and_refuses_tasks() {
    within(async {
        let mut trio = Trio::start(short()).await;
        let node = trio.lead_node().await;
        node.propose::<i64>(number(FAIL)).await.unwrap_err();
        for service in &trio.services {
            until(service.node(), |status| status.halted.is_some()).await;
        }
        let leader = trio.leader().await;
        trio.services.remove(leader).shutdown().await;
        trio.heard.remove(leader);
        // Nobody wants to lead, for ten election timeouts. Then one leads, and may just try to hand over.
        loop {
            let node = trio.lead_node().await;
            let error = node.propose::<i64>(number(1)).await.unwrap_err();
            assert!(error.is_refused(), "{error}");
            if error.to_string().contains("halted at entry 2: told to fail") {
                break;
            }
            tick(20).await;
        }
        // An operator can act.
        let is_here = |peer: &PeerId| trio.services.iter().any(|one| one.node().id() == peer);
        let mut all = PEERS.iter().map(|peer| peer.parse().unwrap());
        let gone = all.find(|peer| !is_here(peer)).unwrap();
        while trio.lead_node().await.remove_peer(gone.clone()).await.is_err() {
            tick(20).await;
        }
    });
}

/// Adds numbers, and has a bug. Some members run a program without it.
#[derive(Default, Serialize, Deserialize)]
struct Buggy {
    total: i64,
    #[serde(skip)]
    is_repaired: bool,
}

const UNLUCKY: i64 = 13;

impl App for Buggy {
    type Cmd = i64;
    type Out = i64;

    fn apply(&mut self, by: i64) -> i64 {
        // Half done when it panics.
        self.total += by;
        assert!(by != UNLUCKY || self.is_repaired, "unlucky");
        self.total
    }
}

type Members = [RaftGroupService<AppHandle<Buggy>>; 3];

impl Places {
    /// The first `repaired` members can apply everything.
    async fn start_buggy(&self, repaired: usize) -> Members {
        let start = async |at| {
            let app = Buggy { is_repaired: at < repaired, ..Buggy::default() };
            self.builder(at).start_app(app).await.unwrap()
        };
        [start(0).await, start(1).await, start(2).await]
    }

    /// What `jraft-admin skip` does.
    async fn skip(&self, index: LogIndex) -> Result<(), Status> {
        let cli = CliService::in_memory(&self.runtime, &self.network);
        cli.skip(&"g".parse().unwrap(), &PEERS[1].parse().unwrap(), index).await
    }
}

/// The entry at which these have halted.
async fn halt(members: &[RaftGroupService<AppHandle<Buggy>>]) -> LogIndex {
    assert_eq!(members[0].handle().propose(5).await.unwrap(), 5);
    // Nobody may be able to tell how it ends.
    drop(members[0].handle().propose(UNLUCKY).await);
    let mut at = LogIndex::ZERO;
    for member in members {
        let status = until(member.node(), |status| status.halted.is_some()).await;
        at = status.halted.unwrap().at;
    }
    at
}

#[test]
fn a_command_that_panics_everywhere_is_skipped() {
    within(async {
        let places = Places { has_room: true, ..Places::new() };
        let members = places.start_buggy(0).await;
        let at = halt(&members).await;
        members[0].node().wait_for_leader(LIMIT).await.unwrap();
        let refused = places.skip(at.next()).await.unwrap_err();
        assert!(refused.message().contains(&format!("a:1 has halted before it, at entry {at}")));
        places.skip(at).await.unwrap();
        for member in &members {
            let ended = until(member.node(), |status| status.role == Role::Error).await;
            let text = format!("entry {at} is skipped from now on: start again");
            assert_eq!(ended.error.unwrap().message(), text);
        }
        places.skip(at).await.unwrap();
        for member in members {
            member.shutdown().await;
        }
        let members = places.start_buggy(0).await;
        assert_eq!(members[1].handle().propose(1).await.unwrap(), 6);
        for member in &members {
            assert_eq!(member.handle().read(|state| state.total).await.unwrap(), 6);
        }
        // A new member with a better program must not apply the entry either.
        let builder = RaftGroupService::builder("g", "d:1").initial_conf("-").options(short());
        let builder = builder.runtime(&places.runtime).in_memory(&places.network);
        let repaired = Buggy { is_repaired: true, ..Buggy::default() };
        let newcomer = builder.start_app(repaired).await.unwrap();
        let cli = CliService::in_memory(&places.runtime, &places.network);
        let conf = PEERS.join(",").parse().unwrap();
        cli.add_peer(&"g".parse().unwrap(), &conf, newcomer.node().id()).await.unwrap();
        assert_eq!(newcomer.handle().read(|state| state.total).await.unwrap(), 6);
    });
}

#[test]
fn without_snapshots_no_entry_is_skipped() {
    within(async {
        let places = Places { has_room: true, ..Places::new() };
        let start = async |at| places.builder(at).start(Sum::default()).await.unwrap();
        let members = [start(0).await, start(1).await, start(2).await];
        let leader = members[0].node().wait_for_leader(LIMIT).await.unwrap();
        let leader = members.iter().find(|member| *member.node().id() == leader).unwrap();
        leader.node().propose::<i64>(number(FAIL)).await.unwrap_err();
        let mut at = LogIndex::ZERO;
        for member in &members {
            at = until(member.node(), |status| status.halted.is_some()).await.halted.unwrap().at;
        }
        let refused = places.skip(at).await.unwrap_err();
        assert!(refused.message().contains("its state machine has no snapshots"), "{refused}");
        for member in &members {
            let status = member.node().status();
            assert!(status.role != Role::Error && status.skipped.is_empty(), "{status:?}");
        }
    });
}

#[test]
fn a_command_that_a_member_has_applied_is_not_skipped() {
    within(async {
        let places = Places::new();
        let members = places.start_buggy(1).await;
        let at = halt(&members[1..]).await;
        until(members[0].node(), |status| status.applied >= at).await;
        let refused = places.skip(at).await.unwrap_err();
        let text = "a:1 has applied it: let it lead, and the others will get its snapshot";
        assert!(refused.message().contains(text), "{refused}");
        let [first, second, third] = members;
        first.shutdown().await;
        let refused = places.skip(at).await.unwrap_err();
        let text = "a:1 does not answer: start it, or remove it first";
        assert!(refused.message().contains(text), "{refused}");
        drop((second, third));
    });
}
