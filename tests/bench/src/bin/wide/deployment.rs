//! Starts a group or a cluster of three in this process.

use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::{try_join, try_join_all};
use jraft_cluster::admin::{Admin as ClusterAdmin, InitOptions};
use jraft_cluster::{BoxError, Cluster, ClusterClient, Replica, ShardState};
use jraft_core::client::Client;
use jraft_core::internal::Secrets;
use jraft_core::{RaftGroupService, Runtime};
use jraft_example::cluster::reserve_ports;
use slog::Level;
use tempfile::TempDir;

use crate::calls::{Inputs, Records};
use crate::interfaces::{Admin, Interface, Member};
use crate::sibling;
use crate::states::State;

const NAME: &str = "wide";
const MEMBERS: usize = 3;
pub(crate) const SHARDS: usize = 4;
const ELECTION_TIME: Duration = Duration::from_secs(30);

/// The addresses and files of three processes.
pub(crate) struct Site {
    pub(crate) dir: TempDir,
    addresses: Vec<String>,
    secret: Option<PathBuf>,
}

impl Site {
    pub(crate) fn new(has_secret: bool) -> Result<Self, BoxError> {
        let dir = tempfile::Builder::new().prefix("jraft-wide.").tempdir()?;
        let addresses =
            reserve_ports(MEMBERS)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let secret = has_secret.then(|| dir.path().join("secret"));
        if let Some(path) = &secret {
            let file = tempfile::NamedTempFile::new_in(&dir)?;
            fs_err::write(&file, Secrets::generate(SystemTime::now())?)?;
            file.persist(path)?;
        }
        Ok(Self { dir, addresses, secret })
    }

    fn runtime(&self) -> Result<Runtime, BoxError> {
        let mut builder = Runtime::builder().log_level(Level::Critical);
        if let Some(path) = &self.secret {
            builder = builder.secret(path);
        }
        Ok(builder.build()?)
    }

    fn peers(&self) -> String {
        self.addresses.join(",")
    }

    pub(crate) fn data_dir(&self, number: usize) -> PathBuf {
        self.dir.path().join(number.to_string())
    }

    pub(crate) async fn start_member<S: State>(
        &self,
        number: usize,
    ) -> Result<RaftGroupService<Replica<S>>, BoxError> {
        let builder = RaftGroupService::builder(NAME, self.addresses[number].as_str())
            .runtime(&self.runtime()?)
            .initial_conf(self.peers().as_str())
            .data_dir(self.data_dir(number));
        let service = <S::State as ShardState<S>>::start(builder).await?;
        let answer = |view: &_, query| S::answer(view, query).expect("the state is readable");
        service.serve::<Records>(|_, _| true, answer)?;
        Ok(service)
    }

    pub(crate) fn client(&self) -> Result<Arc<dyn Interface>, BoxError> {
        Ok(Arc::new(Client::new(&self.runtime()?, &self.peers())?.group::<Records>(NAME)?))
    }

    pub(crate) fn admin(&self) -> Result<Admin, BoxError> {
        let mut group_arguments = vec![self.peers(), format!("--group={NAME}")];
        if let Some(path) = &self.secret {
            group_arguments.push(format!("--secret={}", path.display()));
        }
        Ok(Admin { program: sibling("jraft-admin")?, group_arguments })
    }

    /// Returns the machines, and a client. Each shard has the records of `inputs`.
    pub(crate) async fn start_cluster<S: State>(
        &self,
        inputs: &mut Inputs,
    ) -> Result<(Vec<Cluster<Records>>, Arc<dyn Interface>), BoxError> {
        let start = async |number: usize| {
            let builder = Cluster::builder(NAME, &self.addresses[number]).seeds(&self.peers());
            let builder = builder.data_dir(self.data_dir(number)).runtime(&self.runtime()?);
            Ok::<_, BoxError>(builder.start::<S>().await?)
        };
        // A machine waits in `start` until the cluster exists.
        let admin = ClusterAdmin::new(&self.runtime()?, &self.peers())?;
        let init = async { Ok(admin.init(SHARDS, InitOptions::default()).await?) };
        let (machines, ()) = try_join(try_join_all((0..MEMBERS).map(start)), init).await?;
        let shards =
            ClusterClient::<Records>::connect_with(&self.runtime()?, &self.peers()).await?;
        let shards = shards.shards();
        for shard in &shards {
            for command in inputs.fork().fill() {
                shard.propose(command).await?;
            }
        }
        Ok((machines, Arc::new(shards)))
    }
}

pub(crate) struct Group<S: State> {
    pub(crate) members: Vec<RaftGroupService<Replica<S>>>,
    pub(crate) site: Site,
}

impl<S: State> Group<S> {
    /// Starts a group that has the records of `inputs`.
    pub(crate) async fn start(has_secret: bool, inputs: &mut Inputs) -> Result<Self, BoxError> {
        let site = Site::new(has_secret)?;
        let members =
            try_join_all((0..MEMBERS).map(|number| site.start_member::<S>(number))).await?;
        members[0].node().wait_for_leader(ELECTION_TIME).await?;
        for command in inputs.fork().fill() {
            members[0].handle().propose(command).await?;
        }
        for member in &members {
            member.handle().read(|_| ()).await?;
        }
        Ok(Self { members, site })
    }

    /// Returns the number of the leader, or that of a follower.
    pub(crate) fn find(&self, is_leader: bool) -> Result<usize, BoxError> {
        let number = self.members.iter().position(|member| member.node().is_leader() == is_leader);
        Ok(number.ok_or("the group has no leader")?)
    }

    pub(crate) fn member(&self, is_leader: bool) -> Result<Arc<dyn Interface>, BoxError> {
        let handle = self.members[self.find(is_leader)?].handle().clone();
        Ok(Arc::new(Member::<S>(handle, PhantomData)))
    }

    pub(crate) async fn stop(self) -> Result<(), BoxError> {
        try_join_all(self.members.into_iter().map(RaftGroupService::shutdown)).await?;
        Ok(())
    }
}
