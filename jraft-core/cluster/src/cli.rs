//! Command-line arguments for a program that runs a machine. The Helm chart passes these.

use std::net::ToSocketAddrs;
use std::sync::Weak;

pub use jraft_core::cli::TlsArgs;
use jraft_core::env::BoxFuture;
use jraft_core::internal::RuntimeExt;
use jraft_core::members::Endpoint;
use jraft_core::status::{MetricsLevel, StatusPort};
use jraft_core::{NodeOptions, Runtime, RuntimeBuilder};

use crate::admin::status::Monitor;
use crate::app::Sharded;
use crate::error::{Error, ErrorDetails, Result};
use crate::machine::{Cluster, ClusterBuilder};
use crate::sync::until;

jraft_core::process_args! {
    /// Run one machine of a cluster
    ///
    /// Always start a machine with the same command. Without data, it joins the cluster of its
    /// seeds, or waits for `jraft-admin ADDRESS cluster init`.
    pub struct MachineArgs {
        /// Failure domain, such as a rack. The replicas of a shard are spread over zones
        #[arg(long, value_name = "NAME", env = "JRAFT_ZONE")]
        pub zone: Option<String>,
        /// For development: without data, create a cluster of this machine with this many shards.
        /// Once others have joined, replace this with --seeds
        #[arg(long, value_name = "SHARDS", env = "JRAFT_DEV", conflicts_with = "seeds")]
        pub dev: Option<usize>,
    }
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
    /// Fails if an argument is invalid, or if the status port cannot be opened.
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
        runtime: RuntimeBuilder,
        options: NodeOptions,
    ) -> BoxFuture<'a, Result<(ClusterBuilder, Option<StatusPort>)>> {
        Box::pin(async move {
            let settings = self.process_settings();
            let (runtime, options) =
                settings.build_runtime(runtime.metrics(MetricsLevel::Totals), options)?;
            // A machine must not look ready while it opens its data directory.
            runtime.set_readiness_check(|| vec!["this machine is starting".into()]);
            runtime.set_cluster_monitor(Weak::<Monitor>::new());
            let status = settings.open_status_port(&runtime).await?;

            let mut builder = Cluster::builder(name, &self.raft.to_string())
                .listen(&self.raft_listen.as_ref().unwrap_or(&self.raft).to_string())
                .seeds(self.seeds.as_deref().unwrap_or_default())
                .zone(self.zone.as_deref().unwrap_or_default())
                .data_dir(&self.data)
                .options(options)
                .runtime(&runtime);
            if let Some(shards) = self.dev {
                builder = builder.create_for_development(shards);
            }
            Ok((builder, status))
        })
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
