//! Starts and deletes the replicas on this machine, as the placement demands.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use jraft_core::members::Endpoint;
use jraft_core::{Node, NodeOptions, PeerId, RaftGroupBuilder, RaftGroupService, Runtime};
use slog::{Logger, info};
use tokio::task::JoinSet;

use super::addresses::join;
use super::directory::Directory;
use super::state::{Assignment, Group, Placement};
use super::{controller, membership};
use crate::Result;
use crate::shard::{self, Database, is_trusted};

const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

/// The replicas on this machine.
pub struct Host {
    runtime: Runtime,
    directory: Arc<Directory>,
    database: Database,
    raft_dir: PathBuf,
    listen: Endpoint,
    options: NodeOptions,
    log: Logger,
    running: BTreeMap<Group, Replica>,
}

struct Replica {
    node: Node,
    /// Owns the service, and shuts it down when polled.
    shutdown: parking_lot::Mutex<BoxFuture<'static, ()>>,
    tasks: JoinSet<()>,
}

impl Replica {
    fn new<H: Send + 'static>(service: RaftGroupService<H>) -> Self {
        let node = service.node().clone();
        let shutdown: BoxFuture<'static, ()> = Box::pin(service.shutdown());
        Self { node, shutdown: shutdown.into(), tasks: JoinSet::new() }
    }
}

impl Host {
    /// Creates a host without running replicas. `raft_dir` holds their logs and snapshots, and
    /// `listen` is the address to which the Raft port is bound.
    pub fn new(
        runtime: &Runtime,
        directory: &Arc<Directory>,
        database: Database,
        raft_dir: PathBuf,
        listen: Endpoint,
        options: NodeOptions,
        log: &Logger,
    ) -> Self {
        let (runtime, directory, log) = (runtime.clone(), Arc::clone(directory), log.clone());
        let running = BTreeMap::new();
        Self { runtime, directory, database, raft_dir, listen, options, log, running }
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
    /// Fails if a replica cannot start, or stops after an error such as a full disk.
    pub async fn run(&mut self) -> Result<()> {
        let mut versions = self.directory.subscribe();
        // A bootstrap may have found an existing cluster that had other initial machines.
        let name = self.directory.current().name(Group::Placement);
        self.running.retain(|_, replica| *replica.node.group() == name);
        let mut stored = self.stored_groups().await?;
        loop {
            let may_delete = self.directory.is_confirmed();
            let placement = Arc::clone(&versions.borrow_and_update());
            let is_hosted = |(group, it): (Group, &Assignment)| {
                it.hosts().any(|host| *host == self.directory.me).then_some(group)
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

    /// Returns the groups that have a log or rows on this machine.
    async fn stored_groups(&self) -> Result<BTreeSet<Group>> {
        let names = self.runtime.stored_groups(&self.raft_dir).await?;
        let placement = self.directory.current();
        let groups = placement.groups().map(|(group, _)| group);
        let with_log = groups.filter(|group| names.contains(&placement.name(*group)));
        Ok(with_log.chain(self.database.shards()?.into_iter().map(Group::Shard)).collect())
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
        let replica = match group {
            Group::Placement => self.start_placement(builder).await,
            Group::Shard(shard) => {
                shard::start(builder, &self.database, shard).await.map(Replica::new)
            }
        };
        let mut replica = replica.map_err(|error| format!("cannot start {name}: {error}"))?;
        let (node, directory) = (replica.node.clone(), Arc::clone(&self.directory));
        replica.tasks.spawn(membership::run(group, node, directory, self.log.clone()));
        Ok(replica)
    }

    async fn start_placement(
        &self,
        builder: RaftGroupBuilder,
    ) -> std::result::Result<Replica, jraft_core::StartError> {
        let service = builder.start_app(Placement::default()).await?;
        service.serve::<Placement>(
            |identity, _| is_trusted(identity),
            |it, known| (known != (it.cluster_id, it.version)).then(|| it.clone()),
        )?;
        let controller = controller::run(self.runtime.clone(), service.handle().clone());
        let mut replica = Replica::new(service);
        replica.tasks.spawn(controller);
        Ok(replica)
    }

    /// Deletes a replica. After a crash, the next start finds what remains of it.
    async fn delete(&mut self, placement: &Placement, group: Group) -> Result<()> {
        let name = placement.name(group);
        if let Some(replica) = self.running.remove(&group) {
            replica.shutdown.into_inner().await;
        }
        // The rows go first. A log without rows can be repaired if the shard is assigned to this
        // machine again, but rows without a log prevent the start.
        if let Group::Shard(shard) = group {
            let database = self.database.clone();
            tokio::task::spawn_blocking(move || database.remove_shard(shard)).await??;
        }
        self.runtime.destroy_stored_group(&self.raft_dir, &name).await?;
        info!(self.log, "Deleted a replica that has moved"; "group" => %name);
        Ok(())
    }

    /// Fails if the database has failed, or a replica has stopped or halted.
    fn check_health(&self) -> Result<()> {
        if let Some(error) = self.database.failure() {
            return Err(format!(
                "the database has failed: {error}. If the disk is full, free some space and start \
                 again. If the data is corrupt, start with an empty data directory, and the other \
                 machines repair it"
            )
            .into());
        }
        for Replica { node, .. } in self.running.values() {
            let status = node.status();
            if let Some(error) = status.error.or_else(|| status.halted.map(|it| it.reason)) {
                return Err(format!("{} has failed: {error}", node.group()).into());
            }
        }
        Ok(())
    }
}
