//! Starts and deletes the replicas on this machine, as the placement demands.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use jraft_core::members::Endpoint;
use jraft_core::{AppHandle, Node, NodeOptions, PeerId, Runtime, StartError, Status};
use jraft_core::{RaftGroupBuilder, RaftGroupService, StoredHandle};
use slog::{Logger, info};
use tokio::task::JoinSet;

use super::addresses::join;
use super::directory::Directory;
use super::state::{Assignment, Group, Placement};
use super::{controller, membership};
use crate::Result;
use crate::shard::{self, Shard, is_trusted};

const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// The replicas on this machine.
pub struct Host {
    runtime: Runtime,
    directory: Arc<Directory>,
    raft_dir: PathBuf,
    listen: Endpoint,
    options: NodeOptions,
    log: Logger,
    running: BTreeMap<Group, Replica>,
}

struct Replica {
    service: Service,
    /// Aborted when the replica is dropped.
    _tasks: JoinSet<()>,
}

enum Service {
    Placement(RaftGroupService<AppHandle<Placement>>),
    Shard(RaftGroupService<StoredHandle<Shard>>),
}

impl Service {
    fn node(&self) -> &Node {
        match self {
            Self::Placement(service) => service.node(),
            Self::Shard(service) => service.node(),
        }
    }

    async fn shutdown(self) -> std::result::Result<(), Status> {
        match self {
            Self::Placement(service) => service.shutdown().await,
            Self::Shard(service) => service.shutdown().await,
        }
    }
}

impl Host {
    /// Creates a host without running replicas. `raft_dir` holds their logs and rows, and
    /// `listen` is the address to which the Raft port is bound.
    pub fn new(
        runtime: &Runtime,
        directory: &Arc<Directory>,
        raft_dir: PathBuf,
        listen: Endpoint,
        options: NodeOptions,
        log: &Logger,
    ) -> Self {
        let (runtime, directory, log) = (runtime.clone(), Arc::clone(directory), log.clone());
        let running = BTreeMap::new();
        Self { runtime, directory, raft_dir, listen, options, log, running }
    }

    /// Checks that the data directory has no shards of another cluster than `placement`'s.
    ///
    /// # Errors
    /// Fails if it has, or cannot be read.
    pub async fn check_cluster(&self, placement: &Placement) -> Result<()> {
        let own: BTreeSet<_> = placement.groups().map(|(group, _)| placement.name(group)).collect();
        let stored = self.runtime.stored_groups(&self.raft_dir).await?;
        match stored.iter().find(|it| it.as_str().starts_with("shard") && !own.contains(*it)) {
            Some(name) => Err(format!("the data directory has {name} of another cluster").into()),
            None => Ok(()),
        }
    }

    /// Starts the placement group of a cluster that may not exist yet.
    ///
    /// # Errors
    /// Fails if the node cannot start.
    pub async fn bootstrap(&mut self, initial: &Placement) -> Result<()> {
        let replica = self.start(initial, Group::Placement).await?;
        self.running.insert(Group::Placement, replica);
        Ok(())
    }

    /// Follows the placement. Returns once this machine is drained and has deleted its replicas.
    ///
    /// # Errors
    /// Fails if a replica cannot start, or stops after an error.
    pub async fn run(&mut self) -> Result<()> {
        let mut versions = self.directory.subscribe();
        // A bootstrap may have found an existing cluster that had other initial machines.
        let name = self.directory.current().name(Group::Placement);
        let is_unused = |_: &Group, replica: &mut Replica| *replica.service.node().group() != name;
        for (_, replica) in self.running.extract_if(.., is_unused).collect::<Vec<_>>() {
            let unused = replica.service.node().status();
            replica.service.shutdown().await?;
            // A stored group that is not running would keep this process from becoming ready.
            if unused.last_log.index.0 == 0 {
                self.runtime.destroy_stored_group(&self.raft_dir, &unused.group).await?;
            }
        }
        let mut stored = self.stored_groups().await?;
        loop {
            let may_delete = self.directory.is_confirmed();
            let placement = Arc::clone(&versions.borrow_and_update());
            let is_hosted = |(group, it): (Group, &Assignment)| {
                it.is_hosted_on(&self.directory.me).then_some(group)
            };
            let hosted: BTreeSet<Group> = placement.groups().filter_map(is_hosted).collect();
            self.start_missing(&placement, &hosted).await?;
            stored.extend(&hosted);
            if may_delete {
                for group in stored.difference(&hosted) {
                    self.delete(&placement, *group).await?;
                }
                stored = hosted;
            }
            if stored.is_empty() && !placement.machines.contains_key(&self.directory.me) {
                return Ok(());
            }
            drop(tokio::time::timeout(HEALTH_INTERVAL, versions.changed()).await);
            self.check_health()?;
        }
    }

    /// Returns the groups that have data on this machine.
    async fn stored_groups(&self) -> Result<BTreeSet<Group>> {
        let names = self.runtime.stored_groups(&self.raft_dir).await?;
        let placement = self.directory.current();
        let groups = placement.groups().map(|(group, _)| group);
        Ok(groups.filter(|group| names.contains(&placement.name(*group))).collect())
    }

    async fn start_missing(
        &mut self,
        placement: &Placement,
        hosted: &BTreeSet<Group>,
    ) -> Result<()> {
        let missing = hosted.iter().filter(|group| !self.running.contains_key(group));
        let missing: Vec<Group> = missing.copied().collect();
        let start = |group: &Group| self.start(placement, *group);
        // Groups that start concurrently share their fsyncs.
        let replicas = try_join_all(missing.iter().map(start).collect::<Vec<_>>()).await?;
        self.running.extend(missing.into_iter().zip(replicas));
        Ok(())
    }

    async fn start(&self, placement: &Placement, group: Group) -> Result<Replica> {
        let (name, me) = (placement.name(group), PeerId::from(self.directory.me.clone()));
        let new = placement.assignment(group).filter(|assignment| assignment.is_new());
        let builder = RaftGroupService::builder(name.clone(), me)
            .runtime(&self.runtime)
            .listen(self.listen.to_string())
            .data_dir(&self.raft_dir)
            .options(self.options.clone())
            .initial_conf(join(new.into_iter().flat_map(|assignment| &assignment.replicas)));
        let service = match group {
            Group::Placement => start_placement(builder).await,
            Group::Shard(_) => shard::start(builder).await.map(Service::Shard),
        };
        let service = service.map_err(|error| format!("cannot start {name}: {error}"))?;
        let (node, directory) = (service.node().clone(), Arc::clone(&self.directory));
        let mut tasks = JoinSet::new();
        tasks.spawn(membership::run(group, node, directory, self.log.clone()));
        if let Service::Placement(service) = &service {
            tasks.spawn(controller::run(self.runtime.clone(), service.handle().clone()));
        }
        Ok(Replica { service, _tasks: tasks })
    }

    /// Deletes a replica. After a crash, the next start finds what remains of it.
    async fn delete(&mut self, placement: &Placement, group: Group) -> Result<()> {
        let name = placement.name(group);
        if let Some(replica) = self.running.remove(&group) {
            replica.service.shutdown().await?;
        }
        self.runtime.destroy_stored_group(&self.raft_dir, &name).await?;
        info!(self.log, "Deleted a replica that has moved"; "group" => %name);
        Ok(())
    }

    /// Fails if a replica has stopped or halted.
    fn check_health(&self) -> Result<()> {
        for node in self.running.values().map(|replica| replica.service.node()) {
            let status = node.status();
            if let Some(error) = status.error.or_else(|| status.halted.map(|it| it.reason)) {
                let advice = "If the data is corrupt, start with an empty data directory, and the \
                              other machines repair it";
                return Err(format!("{} has failed: {error}. {advice}", node.group()).into());
            }
        }
        Ok(())
    }
}

async fn start_placement(builder: RaftGroupBuilder) -> std::result::Result<Service, StartError> {
    let service = builder.start_app(Placement::default()).await?;
    service.serve::<Placement>(
        |identity, _| is_trusted(identity),
        |it, known| (known != (it.cluster_id, it.version)).then(|| it.clone()),
    )?;
    Ok(Service::Placement(service))
}
