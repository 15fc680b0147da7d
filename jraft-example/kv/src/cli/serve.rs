//! Runs one machine: opens its ports and storage, serves until it must stop, and shuts down.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jraft_core::shutdown_signal;
use jraft_core::{Runtime, default_logger};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::options::ServeArgs;
use crate::frontend::{self, Server};
use crate::shard::Shard;
use crate::{Result, say};

/// The memory for log entries that are not yet applied, or that a follower still needs.
const LOG_MEMORY_BYTES: usize = 96 << 20;
/// How long a shutdown waits for the commands in flight.
const CLIENT_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(args: ServeArgs) -> Result<()> {
    let config = args.frontend_config()?;
    let signal = shutdown_signal()?;
    let runtime = Runtime::builder().log_memory_bytes(LOG_MEMORY_BYTES);
    let (builder, _status) = args.machine.builder("kv", runtime, args.node_options()).await?;
    let listener = TcpListener::bind(args.listen.to_string()).await;
    let listener =
        listener.map_err(|error| format!("cannot listen on {}: {error}", args.listen))?;

    let server = Arc::new(Server::new(config, default_logger(args.machine.log_level)));
    let (stop_clients, stopped) = oneshot::channel::<()>();
    let stopped = async { drop(stopped.await) };
    let clients = tokio::spawn(frontend::serve(Arc::clone(&server), listener, stopped));
    let mut cluster = None;
    let serve = async {
        let builder = builder.metadata(&args.client_address().to_string());
        let cluster = cluster.insert(builder.start::<Shard>().await?);
        server.open(cluster);
        say(format_args!("ready for clients at {}", args.listen));
        Result::Ok(cluster.stopped().await)
    };
    tokio::select! {
        result = serve => drop(result?),
        _ = signal => {}
        () = stdin_closed(), if args.exit_on_eof => {}
    }

    drop(stop_clients);
    drop(timeout(CLIENT_SHUTDOWN_TIMEOUT, clients).await);
    let Some(cluster) = cluster else { return Ok(()) };
    Ok(cluster.shutdown().await?)
}

async fn stdin_closed() {
    let discard = || io::copy(&mut io::stdin().lock(), &mut io::sink());
    drop(tokio::task::spawn_blocking(discard).await);
}
