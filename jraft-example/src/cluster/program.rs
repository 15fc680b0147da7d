//! The shared entry point of binaries that run a cluster. The servers are child processes of the
//! same executable.

use std::env;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser};
use jraft_core::{NodeOptions, Runtime};
use slog::Level;

use super::process::SERVER_SUBCOMMAND;
use super::screen::create_screen;
use super::{Cluster, Harness};
use crate::features::require_on_disk;
use crate::logging::{exit_status, print_error, to_stderr};
use crate::real_time;
use crate::server::{self, ServerArgs};
use crate::settings::Settings;

/// Command-line arguments that configure the cluster.
#[derive(Args, Clone, Debug)]
pub struct ClusterArgs {
    /// Keep data and logs in this directory [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    /// Keep the counter of each server in a database. Needs the Cargo feature `on-disk`
    #[arg(long)]
    on_disk: bool,
    /// Print plain lines instead of a live display, even on a terminal
    #[arg(long)]
    plain: bool,
}

/// Runs `job` on a cluster, then stops all servers. The job returns whether its checks passed.
///
/// If the first command-line argument is `server`, runs one of the servers instead.
pub async fn run<A: Parser + AsRef<ClusterArgs>>(
    job: impl AsyncFnOnce(A, &mut Harness) -> io::Result<bool>,
) -> ExitCode {
    let is_server = env::args_os().nth(1).is_some_and(|first| first == SERVER_SUBCOMMAND);
    exit_status(if is_server {
        server::run(ServerArgs::parse_from(env::args_os().skip(1)), options()).await
    } else {
        run_job(A::parse(), job).await
    })
}

/// Returns options with frequent snapshots and no log retention, so that a restarted node installs
/// a snapshot even in a short run.
fn options() -> NodeOptions {
    let mut options = NodeOptions::default();
    options.snapshot_interval_secs = 2;
    options.raft.log_retention_bytes = 0;
    options
}

async fn run_job<A: AsRef<ClusterArgs>>(
    args: A,
    job: impl AsyncFnOnce(A, &mut Harness) -> io::Result<bool>,
) -> Result<ExitCode, Box<dyn Error>> {
    let ClusterArgs { data, settings, on_disk, plain } = args.as_ref();
    // Validate the options before starting any server.
    if *on_disk {
        require_on_disk().map_err(|reason| format!("cannot use --on-disk: {reason}"))?;
    }
    let effective_options = settings.apply_to(options())?;
    // Log only errors, because clients produce many expected warnings while nodes are being killed.
    let runtime = Runtime::builder()
        .options(effective_options.runtime.clone())
        .logger(to_stderr(Level::Error))
        .build()?;
    let signal = real_time::shutdown_signal()?;
    let mut cluster = Cluster::new(env::current_exe()?, data.as_deref(), settings, &runtime)?;
    if *on_disk {
        cluster.add_server_argument("--on-disk")?;
    }
    let mut harness = Harness::new(cluster, create_screen(*plain));
    for (row, base) in effective_options.rows().into_iter().zip(options().rows()) {
        if row.value != base.value {
            harness
                .report(&format!("option {} = {}, instead of {}", row.name, row.value, base.value));
        }
    }
    let result = tokio::select! {
        passed = job(args, &mut harness) => Some(passed),
        _ = signal => None,
    };
    harness.close_display();
    let stopped = harness.cluster.stop().await;
    match result {
        None => Ok(ExitCode::from(real_time::INTERRUPTED)),
        Some(Ok(true)) => Ok(stopped.map(|()| ExitCode::SUCCESS)?),
        // The checks failed, or the job returned an error.
        Some(failure) => {
            harness.cluster.keep_dir();
            let dir = harness.cluster.dir().display();
            print_error(format_args!("data and logs are kept in {dir}"));
            Ok(failure.map(|_| ExitCode::FAILURE)?)
        }
    }
}
