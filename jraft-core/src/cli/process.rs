//! The arguments that the member of a group and the machine of a cluster have in common.
#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only `process_args` uses this"
)]

use clap::builder::{PossibleValuesParser, TypedValueParser};
use jraft_spi::Endpoint;
use slog::Level;

use super::{AccessArgs, TlsArgs};
use crate::status::StatusPort;
use crate::{NodeOptions, Runtime, RuntimeBuilder, StartError};

/// Enough for 1,024 groups on SQLite, although connections may take half.
const WANTED_OPEN_FILES: u64 = 65_536;

/// Declares a parser that has the common arguments as its first fields, and the private method
/// `process_settings`. With a flattened struct, programs could not name those fields directly.
#[doc(hidden)]
#[macro_export]
macro_rules! process_args {
    ($(#[$($attribute:tt)*])* pub struct $name:ident { $($own_fields:tt)* }) => {
        #[derive(Clone, Debug, clap::Parser)]
        $(#[$($attribute)*])*
        #[command(mut_args($crate::cli::TlsArgs::for_server))]
        #[non_exhaustive]
        pub struct $name {
            /// Data directory; each process needs its own
            #[arg(long, value_name = "DIR", env = "JRAFT_DATA")]
            pub data: std::path::PathBuf,
            /// Address for the other processes and for jraft-admin, which also identifies this
            /// process. Any but a loopback address needs --secret
            #[arg(long, value_name = "HOST:PORT", env = "JRAFT_RAFT")]
            #[arg(default_value = "127.0.0.1:8081")]
            pub raft: $crate::members::Endpoint,
            /// Bind the Raft port to this address instead, such as 0.0.0.0:8081 in a container
            #[arg(long, value_name = "HOST:PORT", env = "JRAFT_RAFT_LISTEN")]
            pub raft_listen: Option<$crate::members::Endpoint>,
            /// Raft addresses at which a process without data looks for the others. They may
            /// include its own. One DNS name of all processes is enough
            #[arg(long, value_name = "A,B,C", env = "JRAFT_SEEDS")]
            pub seeds: Option<String>,
            /// Serve the status page, Prometheus metrics and health probes. With TLS, this uses
            /// HTTPS
            #[arg(long, value_name = "HOST:PORT", env = "JRAFT_STATUS")]
            pub status: Option<String>,
            /// What to log. In a cluster, `info` has one line for each event, and `debug` adds the
            /// elections, snapshots and connections of each group
            #[arg(long, value_name = "LEVEL", env = "JRAFT_LOG_LEVEL", default_value = "info")]
            #[arg(value_parser = $crate::internal::cli::log_level_parser(), ignore_case = true)]
            pub log_level: slog::Level,
            /// Set options of the Raft library, such as election_timeout_ms=2000; may be repeated
            #[arg(long, value_name = "NAME=VALUE", env = "JRAFT_SET", value_delimiter = ',')]
            pub set: Vec<String>,
            $($own_fields)*
            /// Without TLS, listen on other than loopback addresses. Anyone who can reach them can
            /// then read and change all data
            #[arg(long, env = "JRAFT_INSECURE", help_heading = "Access")]
            #[arg(value_parser = clap::builder::BoolishValueParser::new())]
            pub insecure: bool,
            /// The secret or the certificates.
            #[command(flatten)]
            pub tls: $crate::cli::TlsArgs,
            #[command(flatten)]
            access: $crate::cli::AccessArgs,
        }

        impl $name {
            fn process_settings(&self) -> $crate::internal::cli::ProcessSettings<'_> {
                $crate::internal::cli::ProcessSettings {
                    raft: &self.raft,
                    status: self.status.as_deref(),
                    log_level: self.log_level,
                    set: &self.set,
                    is_insecure: self.insecure,
                    tls: &self.tls,
                    access: &self.access,
                }
            }
        }
    };
}

#[must_use]
pub fn log_level_parser() -> impl TypedValueParser<Value = Level> {
    let parse = |name: String| name.parse().expect("slog knows each of the levels");
    PossibleValuesParser::new(["error", "warn", "info", "debug"]).map(parse)
}

/// The common arguments that concern the runtime.
#[derive(Debug)]
pub struct ProcessSettings<'a> {
    pub raft: &'a Endpoint,
    pub status: Option<&'a str>,
    pub log_level: Level,
    pub set: &'a [String],
    pub is_insecure: bool,
    pub tls: &'a TlsArgs,
    pub access: &'a AccessArgs,
}

impl ProcessSettings<'_> {
    /// Applies the arguments, and raises the soft limit on open files.
    pub fn build_runtime(
        &self,
        mut runtime: RuntimeBuilder,
        mut options: NodeOptions,
    ) -> Result<(Runtime, NodeOptions), StartError> {
        for pair in self.set {
            options.set_pair(pair)?;
        }
        // The present limit may suffice. Otherwise the error of the start names it.
        drop(rlimit::increase_nofile_limit(WANTED_OPEN_FILES));

        if let Some(files) = self.access.tls_files(self.tls, self.raft)? {
            runtime = runtime.tls(files);
        }
        if self.is_insecure {
            runtime = runtime.insecure();
        }
        let runtime = runtime.log_level(self.log_level).options(options.runtime.clone()).build()?;
        Ok((runtime, options))
    }

    pub async fn open_status_port(
        &self,
        runtime: &Runtime,
    ) -> Result<Option<StatusPort>, StartError> {
        let Some(address) = self.status else { return Ok(None) };
        let port = match runtime.has_tls() {
            true => runtime.serve_status_with_tls(address).await?,
            false => runtime.serve_status(address).await?,
        };
        slog::info!(runtime.env().log, "the status page is at {}", port.url());
        Ok(Some(self.access.host_names(self.raft).fold(port, StatusPort::allow_host)))
    }
}
