//! Three nodes of one group in this process, with files and the bolt transport.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::status::NodeStatus;
use jraft_core::storage::LogIndex;
use jraft_core::{
    ApplyError, Entries, Node, NodeOptions, PeerId, ProposeError, RaftGroupService, Runtime,
    RuntimeBuilder, StartError, StateMachine,
};

use crate::world::World;

/// What a node has applied, in order.
#[derive(Clone, Default)]
pub struct History(Arc<Mutex<Vec<i64>>>);

impl History {
    /// A copy.
    pub fn numbers(&self) -> Vec<i64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Keeps the numbers, and replies with how many there are.
struct Keep {
    history: History,
    /// Not if the options want no snapshots.
    has_snapshots: bool,
}

impl StateMachine for Keep {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            let mut numbers = self.history.0.lock().unwrap_or_else(PoisonError::into_inner);
            numbers.push(i64::from_be_bytes(entry.data()[..].try_into()?));
            let count = numbers.len();
            drop(numbers);
            entry.reply(count);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let numbers: Vec<u8> =
            self.history.numbers().into_iter().flat_map(i64::to_be_bytes).collect();
        let save = SaveSnapshot::new(move |writer| Ok(writer.write("numbers", &numbers)?));
        Some(save).filter(|_| self.has_snapshots)
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let numbers = snapshot.read("numbers")?;
        let numbers = numbers.as_chunks().0.iter().map(|number| i64::from_be_bytes(*number));
        *self.history.0.lock().unwrap_or_else(PoisonError::into_inner) = numbers.collect();
        Ok(())
    }
}

/// Prepares a runtime with production threads and the real clock that discards its log lines.
pub fn silent_runtime() -> RuntimeBuilder {
    Runtime::builder().logger(slog::Logger::root(slog::Discard, slog::o!()))
}

/// Starts a node with its folder. Without peers it waits to be added.
pub fn start(
    world: &World,
    group: &str,
    me: &str,
    peers: &str,
    data: &Path,
    options: &NodeOptions,
) -> Result<(RaftGroupService, History), StartError> {
    start_on(world, &world.runtime().build()?, group, (me, peers), data, options)
}

/// The same on a runtime that the caller has made.
pub fn start_on(
    world: &World,
    runtime: &Runtime,
    group: &str,
    (me, peers): (&str, &str),
    data: &Path,
    options: &NodeOptions,
) -> Result<(RaftGroupService, History), StartError> {
    let history = History::default();
    let builder = RaftGroupService::builder(group, me).data_dir(data).runtime(runtime);
    let builder = builder.options(options.clone());
    let builder = if peers.is_empty() { builder } else { builder.initial_conf(peers) };
    let has_snapshots = options.snapshot_interval_secs > 0;
    let machine = Keep { history: history.clone(), has_snapshots };
    Ok((world.block_on(builder.start(machine))?, history))
}

/// Default options with this election timeout.
pub fn options(election_timeout_ms: u64) -> NodeOptions {
    let mut options = NodeOptions::default();
    options.election_timeout_ms = election_timeout_ms;
    options.raft.max_election_delay_ms = 200;
    // A node fills the first segment of its log before it starts.
    options.raft.wal_segment_bytes = 1 << 20;
    options
}

/// A place in the group, whether or not a node runs there.
struct Member {
    address: String,
    data: PathBuf,
    running: Option<(RaftGroupService, History)>,
}

/// The group.
pub struct TestCluster {
    group: &'static str,
    members: Vec<Member>,
    /// Everything that was acknowledged, in order.
    added: Vec<i64>,
    world: World,
    _folder: tempfile::TempDir,
}

impl TestCluster {
    /// Three places with TCP addresses, and nobody there yet.
    pub fn empty(group: &'static str) -> Self {
        Self::empty_in(&World::with_tcp(), group)
    }

    /// The same in any world.
    pub fn empty_in(world: &World, group: &'static str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let member = |(at, address): (usize, String)| Member {
            address,
            data: folder.path().join(at.to_string()),
            running: None,
        };
        let members = world.addresses::<3>().into_iter().enumerate().map(member).collect();
        Self { group, members, added: Vec::new(), world: world.clone(), _folder: folder }
    }

    /// Three nodes over TCP with these options, one of which leads.
    pub fn start(group: &'static str, options: &NodeOptions) -> Self {
        Self::start_in(&World::with_tcp(), group, options)
    }

    /// The same in any world.
    pub fn start_in(world: &World, group: &'static str, options: &NodeOptions) -> Self {
        let mut cluster = Self::empty_in(world, group);
        (0..3).for_each(|at| cluster.start_one(at, options));
        cluster.await_leader();
        cluster
    }

    /// Starts the node of a place.
    pub fn start_one(&mut self, at: usize, options: &NodeOptions) {
        self.start_one_on(&self.world.runtime().build().unwrap(), at, options);
    }

    /// The same on a runtime that the caller has made.
    pub fn start_one_on(&mut self, runtime: &Runtime, at: usize, options: &NodeOptions) {
        let addresses: Vec<&str> = self.members.iter().map(|one| one.address.as_str()).collect();
        let peers = addresses.join(",");
        let member = &mut self.members[at];
        let addresses = (&*member.address, &*peers);
        let started = start_on(&self.world, runtime, self.group, addresses, &member.data, options);
        member.running = Some(started.unwrap());
    }

    /// Stops the node of a place.
    pub fn stop(&mut self, at: usize) {
        let (service, _) = self.members[at].running.take().unwrap();
        self.world.block_on(service.shutdown());
        if !self.world.has_virtual_time() {
            // A child process that another test is spawning shares the socket until its `exec`.
            let is_closed = || TcpStream::connect(self.address(at)).is_err();
            self.world.until("the port is closed", is_closed);
        }
    }

    /// Removes what the stopped node of a place had on its disk.
    pub fn wipe(&mut self, at: usize) {
        assert!(self.members[at].running.is_none(), "a running node needs its disk");
        fs::remove_dir_all(&self.members[at].data).unwrap();
    }

    /// The leader takes the node of a place out of the group and in again, as it must if the node has lost its data.
    pub fn admit_again(&self, at: usize) {
        let (leader, peer) = (self.await_leader(), self.address(at).parse::<PeerId>().unwrap());
        self.world.block_on(self.node(leader).remove_peer(peer.clone())).unwrap();
        self.world.block_on(self.node(leader).add_peer(peer)).unwrap();
    }

    /// The clock and the network of the nodes.
    pub const fn world(&self) -> &World {
        &self.world
    }

    /// The name of the group.
    pub const fn group(&self) -> &'static str {
        self.group
    }

    /// Where the node of a place listens.
    pub fn address(&self, at: usize) -> &str {
        &self.members[at].address
    }

    /// The data directory of a place.
    pub fn data(&self, at: usize) -> &Path {
        &self.members[at].data
    }

    /// The node of a place, which must run.
    pub fn node(&self, at: usize) -> &Node {
        self.members[at].running.as_ref().unwrap().0.node()
    }

    /// Which node leads, if one does.
    pub fn leader(&self) -> Option<usize> {
        let leads = |member: &Member| {
            member.running.as_ref().is_some_and(|(service, _)| service.node().is_leader())
        };
        self.members.iter().position(leads)
    }

    /// Waits until one leads.
    pub fn await_leader(&self) -> usize {
        self.world.until_some("a leader", || self.leader())
    }

    /// What the running nodes say of themselves.
    pub fn status(&self) -> Vec<NodeStatus> {
        self.running().map(|(service, _)| service.node().status()).collect()
    }

    fn running(&self) -> impl Iterator<Item = &(RaftGroupService, History)> {
        self.members.iter().filter_map(|member| member.running.as_ref())
    }

    /// Adds a number through the leader; the reply must count exactly what was added before.
    pub fn add(&mut self, number: i64) {
        self.added.push(number);
        let count = self.world.until_some("a leader commits the proposal", || {
            match self.propose(self.leader()?, number) {
                Ok(count) => Some(count),
                Err(ProposeError::Rejected(_)) => None,
                // Nodes on production threads lose their leader if the machine is overloaded.
                Err(ProposeError::Unknown { .. }) if !self.world.has_virtual_time() => {
                    Some(self.committed_count()).filter(|count| count + 1 != self.added.len())
                }
                Err(error) => panic!("{error}"),
            }
        });
        assert_eq!(count, self.added.len(), "something is lost, or twice");
    }

    /// How many numbers are committed, according to a linearizable read at the leader.
    fn committed_count(&self) -> usize {
        self.world.until_some("a leader serves a read", || {
            let (service, history) = self.members[self.leader()?].running.as_ref()?;
            self.world.block_on(service.node().read_index()).ok()?;
            Some(history.numbers().len())
        })
    }

    /// Proposes to the node of a place.
    pub fn propose(&self, at: usize, number: i64) -> Result<usize, ProposeError> {
        self.world.block_on(self.node(at).propose::<usize>(number.to_be_bytes().to_vec()))
    }

    /// All running nodes have applied all that was acknowledged, in its order, and nothing else.
    pub fn agree(&self) {
        self.world.until("all have applied the same", || {
            self.running().all(|(_, history)| history.numbers() == self.added)
        });
    }

    /// The three indexes of every running node become the same, and at least this. A leader may add an entry that names the incarnations
    /// of the members.
    pub fn reach(&self, least: u64) {
        self.world.until("all indexes are equal", || {
            let all = self.status();
            let last = all[0].last_log.index;
            let is_there =
                |one: &NodeStatus| [one.last_log.index, one.committed, one.applied] == [last; 3];
            last >= LogIndex(least) && all.iter().all(is_there)
        });
    }

    /// Ends it.
    pub fn shutdown(mut self) {
        for at in 0..3 {
            if self.members[at].running.is_some() {
                self.stop(at);
            }
        }
    }
}
