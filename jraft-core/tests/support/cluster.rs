//! The members of a group in one process, like SOFAJRaft's `TestCluster`.
//!
//! A test names a member by its index or by its address: 0 is `a:1`, 1 is `b:1`, and so on. Test
//! modules add the methods that are specific to their state machine.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;

use jraft_core::admin::CliService;
use jraft_core::{
    App, AppHandle, Node, NodeOptions, RaftGroupBuilder, RaftGroupService, Runtime, StartError,
    StateMachine,
};
use jraft_spi::rpc::RaftRpcFactory;
use jraft_test_support::files::member_dir;

use super::disk::Disk;
use super::transport::TestTransport;
use super::{PEERS, TEST_TIMEOUT, runtime, runtime_with_rpc, sleep_ms, wait_until};

/// The members of the default configuration.
pub(crate) const ALL: [usize; 3] = [0, 1, 2];

/// What a host runs. The value outlives the restarts of the member.
pub(crate) trait Machine: Default {
    type Handle;

    async fn start(&mut self, builder: RaftGroupBuilder) -> Started<Self::Handle>;
}

pub(crate) type Started<H> = Result<RaftGroupService<H>, StartError>;

/// A state machine whose clones share their state is replaced by a new one at each start.
impl<M: StateMachine + Clone + Default> Machine for M {
    type Handle = Node;

    async fn start(&mut self, builder: RaftGroupBuilder) -> Started<Node> {
        *self = Self::default();
        builder.start(self.clone()).await
    }
}

/// Runs the application `A`.
#[derive(Default)]
pub(crate) struct Typed<A>(PhantomData<A>);

impl<A: App + Default> Machine for Typed<A> {
    type Handle = AppHandle<A>;

    async fn start(&mut self, builder: RaftGroupBuilder) -> Started<Self::Handle> {
        builder.start_app(A::default()).await
    }
}

/// An index, an address, a list of indexes or a comma-separated list of addresses.
pub(crate) trait Members: Sized {
    fn indexes(self) -> Vec<usize>;

    fn index(self) -> usize {
        let [index] = self.indexes()[..] else { panic!("expected exactly one member") };
        index
    }
}

impl Members for usize {
    fn indexes(self) -> Vec<usize> {
        vec![self]
    }
}

impl Members for &[usize] {
    fn indexes(self) -> Vec<usize> {
        self.to_vec()
    }
}

impl<const N: usize> Members for &[usize; N] {
    fn indexes(self) -> Vec<usize> {
        self.to_vec()
    }
}

impl Members for &str {
    fn indexes(self) -> Vec<usize> {
        self.split_terminator(',').map(|it| usize::from(it.as_bytes()[0] - b'a')).collect()
    }
}

impl Members for &String {
    fn indexes(self) -> Vec<usize> {
        self.as_str().indexes()
    }
}

pub(crate) fn address(member: impl Members) -> String {
    format!("{}:1", char::from(b'a' + member.index() as u8))
}

/// The resources of a member that outlive its restarts.
#[derive(Default)]
pub(crate) struct Host<M> {
    pub(crate) machine: M,
    /// The storage, unless the cluster has data directories.
    pub(crate) disk: Disk,
    /// Replaces the runtime that the cluster would provide.
    pub(crate) runtime: Option<Runtime>,
}

/// The hosts `a:1` to `z:1`, and the members that run on them.
pub(crate) struct Cluster<M: Machine> {
    /// The runtime that the members share by default.
    pub(crate) runtime: Runtime,
    pub(crate) group: &'static str,
    /// The initial configuration of the members that start next. It may be empty.
    pub(crate) conf: String,
    pub(crate) options: NodeOptions,
    pub(crate) hosts: [Host<M>; 26],
    /// Affects only those who use it, such as the members after [`Self::with_faults`].
    pub(crate) transport: Arc<TestTransport>,
    /// Members of other groups, which are kept so that they keep running.
    pub(crate) others: Vec<RaftGroupService<M::Handle>>,
    #[cfg(feature = "bolt")]
    pub(crate) pipes: jraft_rpc::internal::PipeNet,
    /// Creates the runtime for one start of the member at an address.
    new_runtime: Option<Box<NewRuntime>>,
    running: BTreeMap<usize, RaftGroupService<M::Handle>>,
    directories: Option<tempfile::TempDir>,
}

type NewRuntime = dyn Fn(&str) -> Runtime + Send + Sync;

impl<M: Machine> Cluster<M> {
    /// Creates the group `g` of three voters, with default options and no running member.
    pub(crate) fn new() -> Self {
        Self::on(runtime())
    }

    pub(crate) fn on(runtime: Runtime) -> Self {
        Self {
            transport: Arc::default(),
            runtime,
            group: "g",
            conf: PEERS.join(","),
            options: NodeOptions::default(),
            hosts: std::array::from_fn(|_| Host::default()),
            others: Vec::new(),
            #[cfg(feature = "bolt")]
            pipes: jraft_rpc::internal::PipeNet::new(),
            new_runtime: None,
            running: BTreeMap::new(),
            directories: None,
        }
    }

    /// Makes the members send their requests through [`Self::transport`], and from there to
    /// `inner`.
    pub(crate) fn with_faults(mut self, inner: Arc<dyn RaftRpcFactory>) -> Self {
        self.transport = Arc::new(TestTransport::wrap(inner));
        let transport = Arc::clone(&self.transport);
        let new_runtime = move |address: &str| runtime_with_rpc(transport.for_sender(address));
        Self { new_runtime: Some(Box::new(new_runtime)), ..self }
    }

    /// Creates a cluster whose members have data directories, and speak bolt over [`Self::pipes`].
    #[cfg(feature = "bolt")]
    pub(crate) fn with_directories(options: jraft_spi::RuntimeOptions) -> Self {
        let cluster = Self::new();
        let pipes = cluster.pipes.clone();
        let new_runtime = move |_: &str| {
            let builder = super::runtime_builder().transport(Arc::new(pipes.clone()));
            builder.options(options.clone()).build().unwrap()
        };
        let directories = Some(tempfile::tempdir().unwrap());
        Self { new_runtime: Some(Box::new(new_runtime)), directories, ..cluster }
    }

    /// Returns a bolt transport over [`Self::pipes`].
    #[cfg(feature = "bolt")]
    pub(crate) fn bolt(&self) -> Arc<dyn RaftRpcFactory> {
        let pipes = Arc::new(self.pipes.clone());
        let options = super::runtime_options();
        Arc::new(jraft_rpc::internal::BoltRpcFactory::new(self.runtime.env(), pipes, options))
    }

    /// Returns the parent of the data directories.
    pub(crate) fn root(&self) -> &std::path::Path {
        self.directories.as_ref().expect("the cluster must have data directories").path()
    }

    pub(crate) fn dir(&self, member: impl Members) -> PathBuf {
        member_dir(self.root(), &address(member))
    }

    pub(crate) fn runtime_of(&self, member: impl Members) -> Runtime {
        let i = member.index();
        let own = || Some(self.new_runtime.as_ref()?(&address(i)));
        self.hosts[i].runtime.clone().or_else(own).unwrap_or_else(|| self.runtime.clone())
    }

    /// Returns a builder for a member of any group, which has no storage yet.
    pub(crate) fn builder_without_storage(
        &self,
        group: &str,
        member: impl Members,
        conf: &str,
    ) -> RaftGroupBuilder {
        let i = member.index();
        let builder = RaftGroupService::builder(group, &*address(i)).runtime(&self.runtime_of(i));
        let builder = builder.options(self.options.clone());
        if conf.is_empty() { builder } else { builder.initial_conf(conf) }
    }

    pub(crate) fn builder(&self, member: impl Members) -> RaftGroupBuilder {
        self.builder_with_conf(member, &self.conf)
    }

    pub(crate) fn builder_with_conf(&self, member: impl Members, conf: &str) -> RaftGroupBuilder {
        let i = member.index();
        let builder = self.builder_without_storage(self.group, i, conf);
        #[cfg(feature = "wal")]
        if self.directories.is_some() {
            return builder.data_dir(self.dir(i));
        }
        self.hosts[i].disk.attach(builder.in_memory())
    }

    pub(crate) async fn try_start(
        &mut self,
        member: impl Members,
        builder: RaftGroupBuilder,
    ) -> Result<(), String> {
        let i = member.index();
        let service = self.hosts[i].machine.start(builder).await;
        self.running.insert(i, service.map_err(|error| error.to_string())?);
        Ok(())
    }

    pub(crate) async fn start(&mut self, members: impl Members) {
        self.start_with_conf(members, &self.conf.clone()).await;
    }

    /// Starts members with the initial configuration `conf`. Without one, they wait to be added.
    pub(crate) async fn start_with_conf(&mut self, members: impl Members, conf: &str) {
        for i in members.indexes() {
            self.try_start(i, self.builder_with_conf(i, conf)).await.unwrap();
        }
    }

    /// Starts members of another group with empty storage, and adds them to [`Self::others`].
    pub(crate) async fn start_other(&mut self, group: &str, members: impl Members, conf: &str) {
        for i in members.indexes() {
            let builder = self.builder_without_storage(group, i, conf).in_memory();
            self.others.push(M::default().start(builder).await.unwrap());
        }
    }

    /// Hands a running member over to the caller.
    pub(crate) fn take(&mut self, member: impl Members) -> RaftGroupService<M::Handle> {
        self.running.remove(&member.index()).expect("the member must be running")
    }

    pub(crate) async fn stop(&mut self, members: impl Members) {
        for i in members.indexes() {
            self.take(i).shutdown().await.unwrap();
        }
    }

    pub(crate) fn service(&self, member: impl Members) -> &RaftGroupService<M::Handle> {
        &self.running[&member.index()]
    }

    pub(crate) fn handle(&self, member: impl Members) -> &M::Handle {
        self.service(member).handle()
    }

    pub(crate) fn node(&self, member: impl Members) -> &Node {
        self.service(member).node()
    }

    pub(crate) fn machine(&self, member: impl Members) -> &M {
        &self.hosts[member.index()].machine
    }

    pub(crate) fn cli(&self) -> CliService {
        CliService::new(&self.runtime)
    }

    /// Returns the running nodes of the group, ordered by address.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.running.values().map(RaftGroupService::node)
    }

    /// Waits until there is a leader that all its running voters know, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        let is_known = |leader: &Node| {
            let conf = leader.status().conf;
            let mut voters = self.nodes().filter(|node| conf.contains(node.id()));
            leader.is_leader() && voters.all(|node| node.leader().as_ref() == Some(leader.id()))
        };
        loop {
            match self.running.iter().find(|(_, service)| is_known(service.node())) {
                Some((i, _)) => return *i,
                None => sleep_ms(1).await,
            }
        }
    }

    pub(crate) async fn leader_node(&self) -> Node {
        self.node(self.leader().await).clone()
    }

    /// Transfers leadership to member `i`.
    pub(crate) async fn make_leader(&self, i: usize) {
        let leader = self.node(i).wait_for_leader(TEST_TIMEOUT).await.unwrap().to_string();
        let target = Some(self.node(i).id().clone());
        self.node(&leader).transfer_leadership(target, TEST_TIMEOUT).await.unwrap();
        wait_until(|| self.node(i).is_leader()).await;
    }

    /// Waits until all running members are ready.
    pub(crate) async fn wait_until_ready(&self) {
        wait_until(|| self.nodes().all(|node| node.report().is_ready())).await;
    }
}
