//! An in-process three-node group with file storage and the Bolt transport.
//!
//! A [`World`] supplies the clock and the network: either virtual time and in-memory pipes, or real
//! time and TCP.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jraft_core::option::RuntimeOptions;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::status::NodeStatus;
use jraft_core::{
    ApplyError, Entries, Error, LogIndex, Node, NodeOptions, PeerId, RaftGroupService, Runtime,
    RuntimeBuilder, StartError, StateMachine,
};

use crate::world::World;

/// The numbers that a node has applied, in order.
#[derive(Clone, Default)]
pub struct History(Arc<Mutex<Vec<i64>>>);

impl History {
    /// Returns a copy of the applied numbers.
    pub fn numbers(&self) -> Vec<i64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// A state machine that records each number and replies with the count of recorded numbers.
struct Recorder {
    history: History,
    /// False if the options disable snapshots.
    has_snapshots: bool,
}

impl StateMachine for Recorder {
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
        self.has_snapshots.then_some(save)
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let numbers = snapshot.read("numbers")?;
        let numbers = numbers.as_chunks().0.iter().map(|number| i64::from_be_bytes(*number));
        *self.history.0.lock().unwrap_or_else(PoisonError::into_inner) = numbers.collect();
        Ok(())
    }
}

/// Returns a runtime builder that uses production threads and the real clock, and discards log
/// messages.
pub fn runtime_without_logging() -> RuntimeBuilder {
    Runtime::builder()
        .logger(slog::Logger::root(slog::Discard, slog::o!()))
        .options(runtime_options())
}

/// Returns options with small segments, which make startup fast, because a node preallocates its
/// first log segment.
pub fn runtime_options() -> RuntimeOptions {
    let mut options = RuntimeOptions::default();
    options.wal_segment_bytes = 1 << 20;
    options
}

/// Starts a node in the given data directory. If `peers` is empty, the node waits to be added to a
/// group.
///
/// # Errors
///
/// Returns the [`StartError`] of the runtime or the node.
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

/// Like [`start`], but on the given runtime.
///
/// # Errors
///
/// Returns the [`StartError`] of the node.
pub fn start_on(
    world: &World,
    runtime: &Runtime,
    group: &str,
    (me, peers): (&str, &str),
    data: &Path,
    options: &NodeOptions,
) -> Result<(RaftGroupService, History), StartError> {
    let history = History::default();
    let builder = RaftGroupService::builder(group, me).shared_data_dir(data).runtime(runtime);
    let builder = builder.options(options.clone());
    let builder = if peers.is_empty() { builder } else { builder.initial_conf(peers) };
    let has_snapshots = options.snapshot_interval_secs > 0;
    let machine = Recorder { history: history.clone(), has_snapshots };
    Ok((world.block_on(builder.start(machine))?, history))
}

/// Returns the default options with the given election timeout.
pub fn options(election_timeout_ms: u64) -> NodeOptions {
    let mut options = NodeOptions::default();
    options.election_timeout_ms = election_timeout_ms;
    options.raft.max_election_delay_ms = 200;
    options
}

/// A member of the group, whose node may be stopped.
struct Member {
    address: String,
    data: PathBuf,
    running: Option<(RaftGroupService, History)>,
}

/// A test group, of three members by default, addressed by index.
pub struct TestCluster {
    group: &'static str,
    members: Vec<Member>,
    /// All acknowledged numbers, in order.
    acknowledged: Vec<i64>,
    world: World,
    _dir: tempfile::TempDir,
}

impl TestCluster {
    /// Creates three members with TCP addresses, without starting their nodes.
    pub fn unstarted(group: &'static str) -> Self {
        Self::unstarted_in(&World::with_tcp(), group)
    }

    /// Like [`Self::unstarted`], but with the clock and network of `world`.
    pub fn unstarted_in(world: &World, group: &'static str) -> Self {
        Self::with_size::<3>(world, group)
    }

    /// Like [`Self::unstarted_in`], but with `N` members.
    pub fn with_size<const N: usize>(world: &World, group: &'static str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let member = |(index, address): (usize, String)| Member {
            address,
            data: dir.path().join(index.to_string()),
            running: None,
        };
        let members = world.addresses::<N>().into_iter().enumerate().map(member).collect();
        Self { group, members, acknowledged: Vec::new(), world: world.clone(), _dir: dir }
    }

    /// Starts three nodes over TCP and waits for a leader.
    pub fn start(group: &'static str, options: &NodeOptions) -> Self {
        Self::start_in(&World::with_tcp(), group, options)
    }

    /// Like [`Self::start`], but with the clock and network of `world`.
    pub fn start_in(world: &World, group: &'static str, options: &NodeOptions) -> Self {
        let mut cluster = Self::unstarted_in(world, group);
        (0..3).for_each(|index| cluster.start_node(index, options));
        cluster.await_leader();
        cluster
    }

    /// Starts the node of member `index`.
    pub fn start_node(&mut self, index: usize, options: &NodeOptions) {
        self.start_node_on(&self.world.runtime().build().unwrap(), index, options);
    }

    /// Like [`Self::start_node`], but on the given runtime.
    pub fn start_node_on(&mut self, runtime: &Runtime, index: usize, options: &NodeOptions) {
        let addresses: Vec<&str> =
            self.members.iter().map(|member| member.address.as_str()).collect();
        self.start_with_conf(runtime, index, &addresses.join(","), options);
    }

    /// Like [`Self::start_node_on`], but with the initial configuration `conf`, which may be empty.
    pub fn start_with_conf(
        &mut self,
        runtime: &Runtime,
        index: usize,
        conf: &str,
        options: &NodeOptions,
    ) {
        let member = &mut self.members[index];
        let addresses = (&*member.address, conf);
        let started = start_on(&self.world, runtime, self.group, addresses, &member.data, options);
        member.running = Some(started.unwrap());
    }

    /// Stops the node of member `index`.
    pub fn stop(&mut self, index: usize) {
        let (service, _) = self.members[index].running.take().unwrap();
        self.world.block_on(service.shutdown()).expect("the node must stop");
        if !self.world.has_virtual_time() {
            // The port may stay open briefly: if another test is spawning a child process, the
            // child holds a copy of the listening socket between `fork` and `exec`.
            let is_closed = || TcpStream::connect(self.address(index)).is_err();
            self.world.until("the port is closed", is_closed);
        }
    }

    /// Stops all members except `survivor`, and waits until that one has lost its leadership.
    ///
    /// The survivor becomes the leader first. A leader that stops would start an election, whose
    /// messages could give the survivor a leader again after the wait.
    pub fn lose_quorum(&mut self, survivor: usize) {
        let target: PeerId = self.address(survivor).parse().unwrap();
        // The leader rejects a transfer while a membership change is in progress.
        self.world.until("the survivor to lead", || {
            let leader = self.await_leader();
            let timeout = Duration::from_secs(60);
            let transfer = || self.node(leader).transfer_leadership(Some(target.clone()), timeout);
            leader == survivor || self.world.block_on(transfer()).is_ok()
        });
        for index in (0..self.members.len()).filter(|index| *index != survivor) {
            self.stop(index);
        }
        self.world
            .until("the loss of the quorum", || self.node(survivor).status().leader.is_none());
    }

    /// Deletes the data of member `index`, which must be stopped.
    pub fn wipe(&mut self, index: usize) {
        assert!(self.members[index].running.is_none(), "cannot wipe a running node");
        fs::remove_dir_all(&self.members[index].data).unwrap();
    }

    /// Removes member `index` from the group and adds it again, to readmit it after data loss.
    pub fn readmit(&self, index: usize) {
        let (leader, peer) = (self.await_leader(), self.address(index).parse::<PeerId>().unwrap());
        self.world.block_on(self.node(leader).remove_peer(peer.clone())).unwrap();
        self.world.block_on(self.node(leader).add_peer(peer)).unwrap();
    }

    /// Returns the clock and network of the nodes.
    pub const fn world(&self) -> &World {
        &self.world
    }

    /// Returns the group name.
    pub const fn group(&self) -> &'static str {
        self.group
    }

    /// Returns the listen address of member `index`.
    pub fn address(&self, index: usize) -> &str {
        &self.members[index].address
    }

    /// Returns the data directory of member `index`.
    pub fn data_dir(&self, index: usize) -> &Path {
        &self.members[index].data
    }

    /// Returns the node of member `index`, which must be running.
    pub fn node(&self, index: usize) -> &Node {
        self.members[index].running.as_ref().unwrap().0.node()
    }

    /// Returns the index of the leader, if there is one.
    pub fn leader(&self) -> Option<usize> {
        let is_leader = |member: &Member| {
            member.running.as_ref().is_some_and(|(service, _)| service.node().is_leader())
        };
        self.members.iter().position(is_leader)
    }

    /// Waits for a leader and returns its index.
    pub fn await_leader(&self) -> usize {
        self.world.until_some("a leader is elected", || self.leader())
    }

    /// Returns the status of each running node.
    pub fn status(&self) -> Vec<NodeStatus> {
        self.running().map(|(service, _)| service.node().status()).collect()
    }

    fn running(&self) -> impl Iterator<Item = &(RaftGroupService, History)> {
        self.members.iter().filter_map(|member| member.running.as_ref())
    }

    /// Proposes a number to the leader, and asserts that the reply matches the count of
    /// acknowledged numbers.
    pub fn commit_value(&mut self, number: i64) {
        self.acknowledged.push(number);
        let count = self.world.until_some("a leader commits the proposal", || {
            match self.propose(self.leader()?, number) {
                Ok(count) => Some(count),
                Err(Error::Rejected(_)) => None,
                // With real time, an overloaded machine can cause a leader change. Read the count
                // to find out whether the proposal committed. `acknowledged` already includes this
                // number. If the count is one less than that, the proposal did not commit, and is
                // retried.
                Err(Error::Unknown(_)) if !self.world.has_virtual_time() => {
                    Some(self.committed_count())
                        .filter(|count| count + 1 != self.acknowledged.len())
                }
                Err(error) => panic!("{error}"),
            }
        });
        assert_eq!(count, self.acknowledged.len(), "every command must be applied exactly once");
    }

    /// Returns the count of committed numbers, using a linearizable read on the leader.
    fn committed_count(&self) -> usize {
        self.world.until_some("a leader serves a read", || {
            let (service, history) = self.members[self.leader()?].running.as_ref()?;
            self.world.block_on(service.node().read_index()).ok()?;
            Some(history.numbers().len())
        })
    }

    /// Proposes a number to member `index`, and returns the count of applied numbers.
    ///
    /// # Errors
    ///
    /// Returns the [`Error`] of [`Node::propose`].
    pub fn propose(&self, index: usize, number: i64) -> Result<usize, Error> {
        self.world.block_on(self.node(index).propose::<usize>(number.to_be_bytes().to_vec()))
    }

    /// Returns the numbers that member `index` has applied since it started.
    pub fn applied_numbers(&self, index: usize) -> Vec<i64> {
        self.members[index].running.as_ref().unwrap().1.numbers()
    }

    /// Waits until these members have applied exactly the acknowledged numbers, in order.
    pub fn await_convergence_of(&self, members: &[usize]) {
        self.world.until("the members apply the acknowledged numbers", || {
            members.iter().all(|&index| self.applied_numbers(index) == self.acknowledged)
        });
    }

    /// Waits until every running node has applied exactly the acknowledged numbers, in order.
    pub fn await_convergence(&self) {
        self.world.until("all nodes apply the acknowledged numbers", || {
            self.running().all(|(_, history)| history.numbers() == self.acknowledged)
        });
    }

    /// Waits until the last log, commit and applied indexes of all running nodes are equal and at
    /// least `min_index`. The exact index is not predictable, because the leader may append an
    /// extra configuration entry to record the IDs of the members' data directories.
    pub fn await_equal_indexes_at_least(&self, min_index: u64) {
        self.world.until("all indexes are equal", || {
            let statuses = self.status();
            let last = statuses[0].last_log.index;
            let is_caught_up = |status: &NodeStatus| {
                [status.last_log.index, status.committed, status.applied] == [last; 3]
            };
            last >= LogIndex(min_index) && statuses.iter().all(is_caught_up)
        });
    }

    /// Shuts down all running nodes.
    pub fn shutdown(mut self) {
        for index in 0..self.members.len() {
            if self.members[index].running.is_some() {
                self.stop(index);
            }
        }
    }
}
