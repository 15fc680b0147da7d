//! Configures and starts a machine.

use std::fmt;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::env::BoxFuture;
use jraft_core::internal::{PROTOCOL_VERSION, RuntimeExt};
use jraft_core::members::Endpoint;
use jraft_core::rpc::AppListener;
use jraft_core::status::MetricsLevel;
use jraft_core::task::Application;
use jraft_core::{GroupId, NodeOptions, Runtime};

use super::data_dir::{DataDir, Membership};
use super::host::Host;
use super::{handlers, lifecycle, probes, services};
use crate::admin::status::Monitor;
use crate::admin::{Admin, InitOptions};
use crate::app::{ShardState, Sharded};
use crate::client::ClusterClient;
use crate::directory::{Directory, OwnMachine, parse_addresses};
use crate::error::{Error, Result, ensure};
use crate::files::DiskPath;
use crate::placement::{Machine, Placement, SLOTS, check_machine_address};
use crate::protocol::{Health, Process, Report};
use crate::sync::{TaskGuard, Watch, random_id, until};

/// How long the machines of an existing cluster get to contact a new one, before it creates a
/// cluster for development.
const CONTACT_TIME: Duration = Duration::from_secs(1);

/// A running machine of a cluster. It dereferences to a [`ClusterClient`], which calls any shard.
///
/// Dropping it shuts the machine down in the background.
#[must_use = "dropping the cluster stops this machine"]
pub struct Cluster<P = ()> {
    client: ClusterClient<P>,
    host: Arc<Host>,
    _monitor: Arc<Monitor>,
    running: TaskGuard,
    /// Set once the machine has stopped.
    outcome: Arc<Watch<Option<Result<()>>>>,
}

impl Cluster {
    /// Returns a builder for the machine at `me`, in the cluster `name`.
    ///
    /// `me` is the `host:port` at which others reach this machine. It identifies the machine, and
    /// only [`Admin::readdress`] can change it. `name` has letters, digits, `-` and `_`, and is the
    /// same on all machines.
    pub fn builder(name: &str, me: &str) -> ClusterBuilder {
        ClusterBuilder { name: name.into(), me: me.into(), ..ClusterBuilder::default() }
    }
}

impl<P> Cluster<P> {
    /// Returns a client that can outlive this borrow. Its calls fail once the machine has stopped.
    pub fn client(&self) -> ClusterClient<P> {
        self.client.clone()
    }

    /// Returns the operations of `jraft-admin cluster`.
    pub fn admin(&self) -> Admin {
        admin_of(&self.host)
    }

    /// Returns the runtime of this machine, for example to add metrics.
    pub fn runtime(&self) -> &Runtime {
        &self.host.runtime
    }

    /// Returns why `/readyz` fails, or `None` if this machine can serve clients. It can as long as
    /// it reaches any shard that has a quorum.
    pub fn readiness_problem(&self) -> Option<String> {
        probes::readiness_problem(&self.host)
    }

    /// Returns why `/startupz` fails, or nothing if this machine counts toward the quorum of each
    /// of its groups. Groups that have been unavailable for 10 s are ignored.
    pub fn startup_problems(&self) -> Vec<String> {
        probes::startup_problems(&self.host)
    }

    /// Waits until the machine has stopped by itself: it was [drained](Error::Drained) or
    /// [declared lost](Error::Lost), its [storage](Error::Storage) has failed, or the cluster has
    /// migrated beyond the version of its binary ([`Error::InvalidInput`]). This method is cancel
    /// safe.
    pub async fn stopped(&self) -> Error {
        self.outcome.wait_for(|outcome| outcome?.err()).await
    }

    /// Transfers this machine's leaderships, and shuts down its runtime.
    ///
    /// # Errors
    /// Fails if a replica does not stop in time, or with the error of [`stopped`](Self::stopped),
    /// unless that is a drain.
    pub async fn shutdown(self) -> Result<()> {
        drop(self.running);
        let outcome = self.host.runtime.unless_blocked(self.outcome.wait_for(|outcome| outcome));
        match outcome.await.map_err(Error::failed)? {
            Err(Error::Drained) => Ok(()),
            result => result,
        }
    }
}

impl<P> Deref for Cluster<P> {
    type Target = ClusterClient<P>;

    fn deref(&self) -> &ClusterClient<P> {
        &self.client
    }
}

impl<P> fmt::Debug for Cluster<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster({})", self.host.me)
    }
}

/// Configures and starts a machine. Invalid values are reported by [`start`](Self::start).
#[derive(Debug, Default)]
#[must_use = "a builder does nothing until it is started"]
pub struct ClusterBuilder {
    name: String,
    me: String,
    listen: Option<String>,
    seeds: String,
    data_dir: PathBuf,
    machine: Machine,
    options: NodeOptions,
    runtime: Option<Runtime>,
    development_shards: Option<usize>,
}

impl ClusterBuilder {
    /// Sets the addresses at which a machine without data looks for its cluster, separated by
    /// commas. One that is up is enough, and the list may include this machine. A DNS name stands
    /// for all its addresses. A machine that has seen two clusters with its name enters neither.
    pub fn seeds(mut self, seeds: &str) -> Self {
        self.seeds = seeds.into();
        self
    }

    /// Sets the directory for all data of this machine. Required.
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_dir = path.into();
        self
    }

    /// Sets the local address to bind, such as `0.0.0.0:8081`. Default: the machine's address.
    pub fn listen(mut self, address: &str) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Sets the failure domain, such as a rack or an availability zone. The replicas of each group
    /// are spread over as many zones as possible. Default: none, which `""` also means.
    pub fn zone(mut self, zone: &str) -> Self {
        self.machine.zone = (!zone.is_empty()).then(|| zone.into());
        self
    }

    /// Attaches up to 1,024 bytes to this machine, such as its address for clients. Others find
    /// them in the [topology](ClusterClient::topology).
    pub fn metadata(mut self, metadata: &str) -> Self {
        self.machine.metadata = metadata.into();
        self
    }

    /// Sets the options of all replicas.
    pub fn options(mut self, options: NodeOptions) -> Self {
        self.options = options;
        self
    }

    /// Runs the machine on `runtime`, for TLS, a logger or a status port. The machine needs it for
    /// itself, and shuts it down at the end. By default, it creates one without TLS, whose port
    /// opens only on a loopback address.
    pub fn runtime(mut self, runtime: &Runtime) -> Self {
        self.runtime = Some(runtime.clone());
        self
    }

    /// Creates a cluster on this machine alone, unless it finds one. Others can join it later.
    /// The start fails if it finds one with another number of shards.
    ///
    /// **Not for production:** after the loss of its disk, the machine may create an empty cluster.
    pub const fn create_for_development(mut self, shards: usize) -> Self {
        self.development_shards = Some(shards);
        self
    }

    /// Opens a port for the application's own server, with the TLS identity of this machine. Set
    /// the runtime and the options first.
    ///
    /// # Errors
    /// Fails like [`Runtime::bind`], which must be called in a Tokio runtime.
    pub async fn bind(&mut self, address: &str) -> Result<AppListener> {
        let runtime = self.take_runtime()?;
        Ok(self.runtime.insert(runtime).bind(address).await?)
    }

    /// Returns the runtime that was set, or else a new one.
    fn take_runtime(&mut self) -> Result<Runtime> {
        let builder = Runtime::builder().options(self.options.runtime.clone());
        Ok(self.runtime.take().map_or_else(|| builder.metrics(MetricsLevel::Totals).build(), Ok)?)
    }

    /// Starts the machine, and waits until it is part of a cluster.
    ///
    /// A machine without data waits for [`Admin::init`], or joins the cluster of its seeds. Any
    /// other starts even if it reaches no machine. Dropping the future stops the machine.
    ///
    /// # Errors
    /// - [`Error::InvalidInput`] if a setting is invalid, if the address or the data directory
    ///   belongs to another machine, or if the cluster has migrated beyond the `VERSION` of `S`.
    /// - [`Error::OtherCluster`] if the data directory belongs to another cluster.
    /// - [`Error::Storage`] if the data directory is in use, corrupt or not accessible.
    /// - [`Error::Lost`] if this machine was declared lost.
    /// - [`Error::Failed`] if the port cannot be opened.
    pub async fn start<S: Sharded>(self) -> Result<Cluster<S::Api>> {
        let development_shards = self.development_shards;
        let app_version = <<S::State as ShardState<S>>::App as Application>::version();
        let can_prune = S::prune(0..=SLOTS - 1, /* previous */ None).is_some();
        let (host, membership) = self.open(app_version, can_prune).await?;
        if let Some(membership) = &membership {
            check_development_shards(&membership.placement, development_shards)?;
        }
        handlers::register::<S>(&host)?;
        let monitor = start_monitor(&host);

        let client = ClusterClient::new(&host.directory);
        let (running, stop) = tokio::sync::oneshot::channel();
        let start_shard = services::shards::<S>(&host, &client);
        let task = lifecycle::run(Arc::clone(&host), membership, start_shard, stop);
        let cluster = Cluster {
            client,
            host: Arc::clone(&host),
            _monitor: monitor,
            running,
            outcome: Arc::default(),
        };
        let outcome = Arc::clone(&cluster.outcome);
        host.env.spawn_on_loop("machine", async move { outcome.set(Some(task.await)) });

        tokio::select! {
            biased;
            joined = wait_until_joined(&host, development_shards) => joined?,
            error = cluster.stopped() => return Err(error),
        }
        Ok(cluster)
    }

    #[inline(never)]
    fn open(
        mut self,
        app_version: u32,
        can_prune: bool,
    ) -> BoxFuture<'static, Result<(Arc<Host>, Option<Membership>)>> {
        Box::pin(async move {
            let runtime = self.take_runtime()?;
            let Self { name, machine, options, .. } = self;
            let me = self.me.parse::<Endpoint>()?;
            check_machine_address(&me)?;
            let listen = self.listen.unwrap_or(self.me).parse()?;
            ensure!(
                !self.data_dir.as_os_str().is_empty(),
                InvalidInput,
                "a machine needs a data directory"
            );
            name.parse::<GroupId>()?;
            machine.validate()?;
            options.validate()?;

            let process_id = random_id(&runtime.env(), "process");
            let process = Process { address: me.clone(), id: process_id };
            let own = OwnMachine { cluster_name: name.clone(), process };
            let directory = Directory::new(&runtime, parse_addresses(&self.seeds)?, Some(own));
            let root = DiskPath { runtime: runtime.clone(), path: self.data_dir };
            let (data, membership) = DataDir::open(root, &me).await?;
            if let Some(membership) = &membership {
                directory.update(Arc::clone(&membership.placement))?;
            }

            let report = Report {
                name,
                address: me.clone(),
                process_id,
                directory_id: data.id,
                machine: Machine { id: data.id, ..machine },
                app_version,
                shard_app_version: 0,
                can_prune,
                has_data: membership.is_some()
                    || !runtime.stored_groups(data.raft()).await?.is_empty(),
                version: None,
                mapping_checksum: None,
                peers: directory.addresses(),
                replicas: [].into(),
                protocol_version: PROTOCOL_VERSION,
                library_version: env!("CARGO_PKG_VERSION").into(),
                election_timeout_ms: options.election_timeout_ms,
                health: Health::default(),
            };
            let host = Host::new(directory, listen, options, data, report);
            Ok((host.into(), membership))
        })
    }
}

/// Connects a machine to the status port and the metrics of its runtime.
fn start_monitor(host: &Arc<Host>) -> Arc<Monitor> {
    let check = |find_problems: fn(&Host) -> Vec<String>| {
        let host = Arc::downgrade(host);
        move || match host.upgrade() {
            Some(host) => find_problems(&host),
            None => vec!["this machine has stopped".into()],
        }
    };
    host.runtime.set_readiness_check(check(|host| Vec::from_iter(probes::readiness_problem(host))));
    Monitor::start(&host.directory, Box::new(check(probes::startup_problems)))
}

fn admin_of(host: &Host) -> Admin {
    Admin::with_seeds(&host.runtime, [host.me.clone()].into())
}

/// Waits until the machine is part of a cluster. With `development_shards`, creates one if it finds
/// none.
async fn wait_until_joined(host: &Host, development_shards: Option<usize>) -> Result<()> {
    let joined = || host.wait_until(|_| true);
    if let Some(shards) = development_shards
        && until(joined(), host.env.sleep(CONTACT_TIME)).await.is_some()
    {
        let options = InitOptions { min_machines: Some(1), ..InitOptions::default() };
        match admin_of(host).init(shards, options).await {
            Ok(()) | Err(Error::Exists) => {}
            Err(error) => return Err(error),
        }
    }
    check_development_shards(&*joined().await, development_shards)
}

fn check_development_shards(placement: &Placement, requested: Option<usize>) -> Result<()> {
    let existing = placement.shards.len();
    let requested = requested.unwrap_or(existing);
    ensure!(
        requested == existing,
        InvalidInput,
        "the cluster has {existing} shards, not {requested}: ask for {existing}, or start with an \
         empty data directory"
    );
    Ok(())
}
