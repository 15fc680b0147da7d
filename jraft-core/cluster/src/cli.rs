//! Command-line arguments for a program that runs a machine. The Helm chart passes these.

use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::sync::Weak;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use jraft_core::env::BoxFuture;
use jraft_core::internal::RuntimeExt;
use jraft_core::members::Endpoint;
use jraft_core::option::PlaintextPolicy;
use jraft_core::status::{MetricsLevel, StatusPort};
use jraft_core::{NodeOptions, Runtime, RuntimeBuilder, TlsFiles};
use slog::Level;

use crate::admin::status::Monitor;
use crate::app::Sharded;
use crate::error::{Error, ErrorDetails, Result, ensure};
use crate::machine::{Cluster, ClusterBuilder};
use crate::sync::until;

const LOG_LEVELS: [&str; 4] = ["error", "warn", "info", "debug"];
/// Enough for 1,024 shards on SQLite, although connections may take half.
const WANTED_OPEN_FILES: u64 = 65_536;

/// Run one machine of a cluster
///
/// Always start a machine with the same command. Without data, it joins the cluster of its seeds,
/// or waits for `jraft-admin ADDRESS cluster init`.
#[derive(Clone, Debug, clap::Parser)]
#[non_exhaustive]
pub struct MachineArgs {
    /// Data directory; each process needs its own
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Address for the other machines, which also identifies this one. Any but a loopback address
    /// needs TLS
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8081")]
    pub raft: Endpoint,
    /// Bind the Raft port to this address instead, such as 0.0.0.0:8081 in a container
    #[arg(long, value_name = "HOST:PORT")]
    pub raft_listen: Option<Endpoint>,
    /// Raft addresses of some machines of the cluster, which may include this one
    #[arg(long, value_name = "A,B,C")]
    pub seeds: Option<String>,
    /// Failure domain, such as a rack. The replicas of a shard are spread over zones
    #[arg(long, value_name = "NAME")]
    pub zone: Option<String>,
    /// For development: without data, create a cluster of this machine with this many shards.
    /// Once others have joined, replace this with --seeds
    #[arg(long, value_name = "SHARDS", conflicts_with = "seeds")]
    pub dev: Option<usize>,
    /// Serve the status page, Prometheus metrics and health probes. With TLS, this uses HTTPS
    #[arg(long, value_name = "HOST:PORT")]
    pub status: Option<String>,
    /// What to log: `info` has one line for each event of the cluster, and `debug` adds the
    /// elections, snapshots and connections of each group
    #[arg(long, value_name = "LEVEL", env = "JRAFT_LOG_LEVEL", default_value = "info")]
    #[arg(value_parser = PossibleValuesParser::new(LOG_LEVELS).map(|name| parse_level(&name)))]
    #[arg(ignore_case = true)]
    pub log_level: Level,
    /// Set an option of the Raft library, such as election_timeout_ms=2000; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
    /// Listen on other than loopback addresses without authentication
    #[arg(long)]
    pub insecure: bool,
    /// With --member: also let this certificate name administer the cluster; may be repeated
    #[arg(long = "admin", value_name = "NAME", requires = "member_names")]
    admin_names: Vec<String>,
    /// Also accept plaintext, in the first two of the three rolling restarts that enable TLS
    #[arg(long, requires = "cert")]
    accept_plain: bool,
    /// Connect in plaintext, in the first of those restarts
    #[arg(long, requires = "accept_plain")]
    connect_plain: bool,
    /// The certificates.
    #[command(flatten)]
    pub tls: TlsArgs,
}

impl MachineArgs {
    /// Runs a machine of the cluster `name` until SIGTERM, Ctrl-C or its drain. Needs Tokio.
    ///
    /// # Errors
    /// Fails if the machine cannot start, or stops for another reason.
    pub async fn run<S: Sharded>(&self, name: &str) -> Result<()> {
        let mut signal = std::pin::pin!(jraft_core::shutdown_signal().map_err(Error::failed)?);
        let (builder, _status) =
            self.builder(name, Runtime::builder(), NodeOptions::default()).await?;
        let Some(cluster) = until(&mut signal, builder.start::<S>()).await.transpose()? else {
            return Ok(());
        };
        until(signal, cluster.stopped()).await;
        cluster.shutdown().await
    }

    /// Applies the arguments to `runtime` and `options`, for a program that does more than
    /// [`run`](Self::run). Also returns the status port, which stays open until it is dropped.
    ///
    /// This raises the process's soft limit on open files to 65,536, or to the hard limit.
    ///
    /// # Errors
    /// Fails if an argument is invalid, or if the Raft port would be open to anyone.
    pub async fn builder(
        &self,
        name: &str,
        runtime: RuntimeBuilder,
        options: NodeOptions,
    ) -> Result<(ClusterBuilder, Option<StatusPort>)> {
        self.builder_boxed(name, runtime, options).await
    }

    #[inline(never)]
    fn builder_boxed<'a>(
        &'a self,
        name: &'a str,
        mut runtime: RuntimeBuilder,
        mut options: NodeOptions,
    ) -> BoxFuture<'a, Result<(ClusterBuilder, Option<StatusPort>)>> {
        Box::pin(async move {
            let listen = self.raft_listen.as_ref().unwrap_or(&self.raft);
            ensure!(
                self.insecure || self.tls.cert.is_some() || is_loopback(listen)?,
                InvalidInput,
                "anyone who can reach {listen} could read and write: add --cert, --key and --ca, or \
                 --insecure"
            );
            for pair in &self.set {
                options.set_pair(pair)?;
            }
            // The present limit may suffice. Otherwise the error of the start names it.
            drop(rlimit::increase_nofile_limit(WANTED_OPEN_FILES));

            if let Some(files) = self.tls_files() {
                runtime = runtime.tls(files);
            }
            let runtime = runtime
                .log_level(self.log_level)
                .options(options.runtime.clone())
                .metrics(MetricsLevel::Totals)
                .build()?;
            // A machine must not look ready while it opens its data directory.
            runtime.set_readiness_check(|| vec!["this machine is starting".into()]);
            runtime.set_cluster_monitor(Weak::<Monitor>::new());
            let status = match &self.status {
                Some(address) if self.tls.cert.is_some() => {
                    Some(runtime.serve_status_with_tls(address).await?)
                }
                Some(address) => Some(runtime.serve_status(address).await?),
                None => None,
            };

            let mut builder = Cluster::builder(name, &self.raft.to_string())
                .listen(&listen.to_string())
                .seeds(self.seeds.as_deref().unwrap_or_default())
                .zone(self.zone.as_deref().unwrap_or_default())
                .data_dir(&self.data)
                .options(options)
                .runtime(&runtime);
            if let Some(shards) = self.dev {
                builder = builder.create_for_development(shards);
            }
            if let Some(port) = &status {
                slog::info!(runtime.env().log, "the status page is at {}", port.url());
            }
            Ok((builder, status.map(|port| port.allow_host(self.raft.host()))))
        })
    }

    fn tls_files(&self) -> Option<TlsFiles> {
        // Machines transfer each other's leaderships, which only an administrator may.
        let files = self.tls.files()?.admins(self.admin_names.iter().chain(&self.tls.member_names));
        let policy =
            if self.accept_plain { PlaintextPolicy::Accept } else { PlaintextPolicy::Reject };
        Some(files.plain(policy).connect_plain(self.connect_plain))
    }
}

fn parse_level(name: &str) -> Level {
    name.parse().expect("slog knows each of the levels")
}

/// Mutual TLS between processes.
#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub struct TlsArgs {
    /// Use TLS with this certificate (PEM). That of a machine must be valid for servers and clients
    #[arg(long, global = true, value_name = "FILE", requires = "key", requires = "ca")]
    cert: Option<PathBuf>,
    /// The private key of the certificate (PEM)
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The trusted CA certificates (PEM)
    #[arg(long, global = true, value_name = "FILE", requires = "cert")]
    ca: Option<PathBuf>,
    /// Verify server certificates against this name instead of the host name
    #[arg(long, global = true, value_name = "NAME", requires = "cert")]
    server_name: Option<String>,
    /// Accept only certificates with this name as those of machines; may be repeated. By default,
    /// every certificate of the CA has full access
    #[arg(long = "member", global = true, value_name = "NAME", requires = "cert")]
    member_names: Vec<String>,
}

impl TlsArgs {
    /// Creates a runtime for a client, which uses TLS if a certificate was given.
    ///
    /// # Errors
    /// Fails if a file is invalid.
    pub fn runtime(&self) -> Result<Runtime> {
        Ok(self.runtime_builder().build()?)
    }

    /// Returns the builder of such a runtime, for a client that has further settings.
    pub fn runtime_builder(&self) -> RuntimeBuilder {
        match self.files() {
            Some(files) => Runtime::builder().tls(files),
            None => Runtime::builder(),
        }
    }

    fn files(&self) -> Option<TlsFiles> {
        let mut files = TlsFiles::new(self.cert.as_ref()?, self.key.as_ref()?, self.ca.as_ref()?);
        if let Some(name) = &self.server_name {
            files = files.server_name(name);
        }
        Some(files.members(&self.member_names))
    }
}

/// Returns whether only this host can reach `address`. Resolving a name blocks.
///
/// # Errors
/// Fails if the name cannot be resolved.
pub fn is_loopback(address: &Endpoint) -> Result<bool> {
    let resolved = address.to_string().to_socket_addrs();
    let mut resolved = resolved.map_err(|error| {
        Error::InvalidInput(ErrorDetails::new(format!("cannot resolve {address}: {error}"), error))
    })?;
    Ok(resolved.all(|socket| socket.ip().is_loopback()))
}
