//! The ways to run the model, and the start of one process of each.

use std::any::Any;
use std::path::PathBuf;

use futures_util::future::try_join_all;
use jraft_cluster::{BoxError, Cluster};
use jraft_core::option::RuntimeOptions;
use jraft_core::rpc::{Access, UserMessage};
use jraft_core::{
    Node, NodeOptions, RaftError, RaftGroupBuilder, RaftGroupService, Runtime, Status,
};

use super::apps::{InMemory, InRows, Raw, read_rows};
use super::model::{Calls, Reply};
use super::sqlite::{InSqlite, read_tables};

/// A kind of state machine, as one group or as the shards of a cluster. `Many` has a group of each
/// kind in one data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Deployment {
    App,
    Raw,
    Rows,
    Sqlite,
    Many,
    AppCluster,
    RowsCluster,
    SqliteCluster,
}

impl Deployment {
    /// Returns the names of its groups, or none for a cluster. A name starts with the group's kind.
    pub(crate) const fn groups(self) -> &'static [&'static str] {
        match self {
            Self::App => &["app"],
            Self::Raw => &["raw"],
            Self::Rows => &["rows"],
            Self::Sqlite => &["sqlite"],
            Self::Many => &["app", "raw", "rows", "rows2", "sqlite"],
            Self::AppCluster | Self::RowsCluster | Self::SqliteCluster => &[],
        }
    }

    pub(crate) const fn is_cluster(self) -> bool {
        self.groups().is_empty()
    }
}

/// Returns the name of the request to a group of [`Raw`]. Its body is a command, or empty to read.
pub(crate) fn raw_request_name(group: &str) -> String {
    format!("subject.Raw/{group}")
}

/// Returns options with small log segments, which keep an archive small.
pub(crate) fn runtime_options() -> RuntimeOptions {
    let mut options = RuntimeOptions::default();
    options.wal_segment_bytes = 16 << 10;
    options
}

/// One process of a deployment.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Member {
    /// The address of this process
    #[arg(long)]
    pub(crate) me: String,
    /// The data directory
    #[arg(long)]
    pub(crate) data: PathBuf,
    /// Give a group seeds instead of an initial configuration
    #[arg(long)]
    pub(crate) seeds: bool,
    /// Restore each group from the backup with its name in this directory
    #[arg(long)]
    pub(crate) recover_from: Option<PathBuf>,
}

/// A started [`Member`].
pub(crate) struct Running {
    pub(crate) runtime: Runtime,
    cluster: Option<Cluster<Calls>>,
    /// A group stops when its service is dropped.
    _services: Vec<Box<dyn Any>>,
}

impl Running {
    pub(crate) async fn shutdown(self) -> Result<(), BoxError> {
        if let Some(cluster) = self.cluster {
            cluster.shutdown().await?;
        }
        Ok(self.runtime.shutdown().await?)
    }
}

impl Member {
    pub(crate) async fn start(
        &self,
        runtime: Runtime,
        deployment: Deployment,
        peers: &str,
    ) -> Result<Running, BoxError> {
        let machine = Cluster::builder("subject", &self.me).seeds(peers).data_dir(&self.data);
        let machine = machine.runtime(&runtime).options(node_options());
        let cluster = match deployment {
            Deployment::AppCluster => Some(machine.start::<InMemory>().await?),
            Deployment::RowsCluster => Some(machine.start::<InRows>().await?),
            Deployment::SqliteCluster => Some(machine.start::<InSqlite>().await?),
            _ => None,
        };
        if deployment == Deployment::Many && !self.data.exists() {
            self.create_and_destroy_group(&runtime).await?;
        }
        let start = |group: &&'static str| {
            start_group(self.builder(&runtime, deployment, group, peers), group)
        };
        let services = try_join_all(deployment.groups().iter().map(start)).await?;
        Ok(Running { runtime, cluster, _services: services })
    }

    fn builder(
        &self,
        runtime: &Runtime,
        deployment: Deployment,
        group: &str,
        peers: &str,
    ) -> RaftGroupBuilder {
        let mut builder = RaftGroupService::builder(group, self.me.as_str());
        builder = builder.runtime(runtime).options(node_options());
        builder = if self.seeds { builder.seeds(peers) } else { builder.initial_conf(peers) };
        if let Some(backups) = &self.recover_from {
            builder = builder.recover_from(backups.join(group));
        }
        match deployment {
            Deployment::Many => builder.shared_data_dir(&self.data),
            _ => builder.data_dir(&self.data),
        }
    }

    /// Leaves the traces of a removed group in the log and in the file of the rows store.
    async fn create_and_destroy_group(&self, runtime: &Runtime) -> Result<(), BoxError> {
        let builder = RaftGroupService::builder("destroyed", self.me.as_str()).runtime(runtime);
        let builder = builder.initial_conf(self.me.as_str()).shared_data_dir(&self.data);
        let service = builder.options(node_options()).start_stored(InRows).await?;
        service.handle().propose(super::model::Command::Increment("lost".to_owned())).await?;
        Ok(service.destroy().await?)
    }
}

/// Returns options with which a snapshot replaces the entries before it.
fn node_options() -> NodeOptions {
    let mut options = NodeOptions::default();
    options.runtime = runtime_options();
    options.raft.log_retention_bytes = 0;
    options
}

async fn start_group(builder: RaftGroupBuilder, group: &str) -> Result<Box<dyn Any>, BoxError> {
    match group {
        "app" => {
            let service = builder.start_app(InMemory::default()).await?;
            service.serve::<Calls>(|_, _| true, |app, ()| app.contents.clone())?;
            Ok(Box::new(service))
        }
        "sqlite" => {
            let service = builder.start_stored(InSqlite).await?;
            service.serve::<Calls>(|_, _| true, |db, ()| read_tables(db))?;
            Ok(Box::new(service))
        }
        "raw" => {
            let state = Raw::default();
            let service = builder.start(state.clone()).await?;
            service.on_request(raw_request_name(group), Access::Anyone, move |node, request| {
                let state = state.clone();
                async move {
                    let json = respond(&node, &state, &request.body).await;
                    let failed = |error: BoxError| Status::new(RaftError::EIO, error.to_string());
                    Ok(UserMessage::new("subject.Response", json.map_err(failed)?))
                }
            })?;
            Ok(Box::new(service))
        }
        _ => {
            let service = builder.start_stored(InRows).await?;
            service.serve::<Calls>(|_, _| true, |db, ()| read_rows(db))?;
            Ok(Box::new(service))
        }
    }
}

/// Returns the JSON of the reply, or of the contents. It is `null` if the call had no effect.
async fn respond(node: &Node, state: &Raw, command: &[u8]) -> Result<Vec<u8>, BoxError> {
    if command.is_empty() {
        let contents = node.read_index().await.ok().map(|_| state.0.lock().unwrap().clone());
        return Ok(serde_json::to_vec(&contents)?);
    }
    let reply: Option<Reply> = match node.propose(command.to_vec()).await {
        Err(jraft_core::Error::Rejected(_)) => None,
        result => Some(result?),
    };
    Ok(serde_json::to_vec(&reply)?)
}
