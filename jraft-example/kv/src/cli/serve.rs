//! Runs one machine: opens its ports and storage, serves until it must stop, and shuts down.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jraft_core::Runtime;
use jraft_core::status::{MetricsLevel, StatusPort};
use slog::{Drain, Level, Logger, info, o};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::block_in_place;
use tokio::time::timeout;

use super::common::{Stderr, say, shutdown_signal};
use super::enroll::Enrollment;
use super::options::ServeArgs;
use crate::Result;
use crate::frontend::{self, Server};
use crate::placement::{Directory, Host};
use crate::router::Router;

/// The library's directory within the data directory.
const RAFT_DIR: &str = "raft";
/// The memory for log entries that are not yet applied, or that a follower still needs.
const LOG_MEMORY_BYTES: usize = 96 << 20;
/// How long a shutdown waits for the commands in flight, and then for the Raft groups. Acknowledged
/// writes are durable, so an incomplete shutdown loses nothing.
const CLIENT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
const RAFT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(7);

pub(super) async fn run(args: ServeArgs) -> Result<()> {
    args.validate()?;
    let (options, config) = (args.node_options()?, args.frontend_config()?);
    let (signal, log) = (shutdown_signal()?, logger(Level::Info));
    let listener = TcpListener::bind(args.listen.to_string()).await;
    let listener =
        listener.map_err(|error| format!("cannot listen on {}: {error}", args.listen))?;
    let _lock = block_in_place(|| lock_data_dir(&args.data))?;
    // Each group logs its elections, which would flood a terminal.
    let raft_level = if io::stderr().is_terminal() { Level::Warning } else { Level::Info };
    let runtime =
        args.tls.runtime_builder().logger(logger(raft_level)).options(options.runtime.clone());
    let runtime =
        runtime.log_memory_bytes(LOG_MEMORY_BYTES).metrics(MetricsLevel::Totals).build()?;
    let directory = Directory::open(&runtime, &args.data, args.raft.clone())?;
    runtime.listen(args.raft_listen().to_string()).await?;
    let _status_port = serve_status(&args, &runtime).await?;

    let server = Arc::new(Server::new(config, &runtime, &directory, &log));
    let (stop_clients, stopped) = oneshot::channel::<()>();
    let stopped = async { drop(stopped.await) };
    let clients = tokio::spawn(frontend::serve(Arc::clone(&server), listener, stopped));
    let (raft_dir, raft_listen) = (args.data.join(RAFT_DIR), args.raft_listen().clone());
    let mut host = Host::new(&runtime, &directory, raft_dir, raft_listen, options, &log);
    let enrollment =
        Enrollment { args: &args, runtime: &runtime, directory: &directory, log: &log };
    let is_drained = tokio::select! {
        result = serve(&enrollment, &mut host, &server) => result.map(|()| true),
        () = signal => Ok(false),
        () = stdin_closed(), if args.exit_on_eof => Ok(false),
    };

    info!(log, "Shutting down");
    drop(stop_clients);
    drop(timeout(CLIENT_SHUTDOWN_TIMEOUT, clients).await);
    let stopped = timeout(RAFT_SHUTDOWN_TIMEOUT, runtime.shutdown()).await;
    let is_drained = is_drained?;
    let seconds = RAFT_SHUTDOWN_TIMEOUT.as_secs();
    stopped.map_err(|_| format!("the replicas have not stopped within {seconds} s"))??;
    if is_drained {
        block_in_place(|| delete_storage(&args.data))?;
        let (me, dir) = (&args.raft, args.data.display());
        say(format_args!("{me} is drained and has no data. To join again, first delete {dir}"));
    }
    Ok(())
}

/// Deletes the database and the log, whose files still contain the values of deleted replicas.
fn delete_storage(data: &Path) -> io::Result<()> {
    // The directory is renamed first, because a crash must not leave a part of it for the next
    // start.
    let deleted = data.join("deleted");
    if deleted.exists() {
        fs_err::remove_dir_all(&deleted)?;
    }
    fs_err::create_dir_all(data.join(RAFT_DIR))?;
    fs_err::rename(data.join(RAFT_DIR), &deleted)?;
    fs_err::File::open(data)?.sync_all()?;
    fs_err::remove_dir_all(deleted)
}

/// Returns once this machine is drained, or has failed.
async fn serve(enrollment: &Enrollment<'_>, host: &mut Host, server: &Server) -> Result<()> {
    let Enrollment { args, runtime, directory, .. } = *enrollment;
    enrollment.enter_cluster(host).await?;
    let router = Arc::new(Router::start(runtime, &directory.subscribe(), args.timeout())?);
    let open = async {
        // A drained machine only cleans up.
        if directory.current().machines.contains_key(&args.raft) {
            enrollment.finish_restore(&router).await?;
            server.open(Arc::clone(&router));
            say(format_args!("ready for clients at {}", args.listen));
            enrollment.show_incoming_shards().await;
        }
        std::future::pending().await
    };
    let address = args.client_address();
    tokio::select! {
        biased;
        result = host.run() => result,
        result = directory.follow(&address) => result,
        result = open => result,
    }
}

fn lock_data_dir(data: &Path) -> Result<std::fs::File> {
    fs_err::create_dir_all(data)?;
    let dir = fs_err::File::open(data)?.into_file();
    dir.try_lock().map_err(|error| format!("another process uses {}: {error}", data.display()))?;
    Ok(dir)
}

async fn serve_status(args: &ServeArgs, runtime: &Runtime) -> Result<Option<StatusPort>> {
    let Some(address) = args.status.as_ref().map(ToString::to_string) else { return Ok(None) };
    let port = match args.tls.cert {
        Some(_) => runtime.serve_status_with_tls(&address).await?,
        None => runtime.serve_status(&address).await?,
    };
    say(format_args!("status page at {}", port.url()));
    Ok(Some(port.watch_cluster(vec![args.raft.clone()])))
}

fn logger(level: Level) -> Logger {
    let lines = slog_term::FullFormat::new(slog_term::PlainSyncDecorator::new(Stderr)).build();
    Logger::root(slog::LevelFilter::new(Mutex::new(lines), level).ignore_res(), o!())
}

async fn stdin_closed() {
    let discard = || io::copy(&mut io::stdin().lock(), &mut io::sink());
    drop(tokio::task::spawn_blocking(discard).await);
}
