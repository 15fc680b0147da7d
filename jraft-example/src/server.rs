//! One node of the counter as a process (`CounterServer`).

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use jraft_core::members::{Configuration, Endpoint, GroupId, ParseError};
use jraft_core::rpc::Access;
use jraft_core::{
    AppHandle, NodeOptions, PeerId, RaftGroupBuilder, RaftGroupService, Runtime, StartError, Status,
};
use slog::Level;
use tokio::sync::{SetOnce, oneshot};

use crate::certificates::{AccessArgs, Certificates};
use crate::counter::{self, Counter};
use crate::settings::{Settings, member, members, write_banner};
use crate::{logging, real_time};

/// One node of a replicated counter
#[derive(Parser, Clone, Debug)]
#[command(name = "counter-server", version, after_help = EXAMPLES)]
pub struct ServerArgs {
    /// Where this node keeps its log; each node needs a folder of its own
    pub data_dir: PathBuf,
    /// The name of the group, the same for all its nodes
    pub group: GroupId,
    /// This node: host:port
    #[arg(value_name = "SELF", value_parser = member)]
    pub me: PeerId,
    /// All nodes, this one included: host:port,host:port,host:port; or - for a node that waits until it is added to a group
    #[arg(value_parser = peers_or_none, allow_hyphen_values = true)]
    pub peers: Configuration,
    /// Open the port here, for example at 0.0.0.0:8081 behind NAT or in a container, if not at SELF
    #[arg(long, value_name = "ADDRESS", value_parser = |text: &str| text.parse().and_then(Endpoint::validate_port))]
    pub listen: Option<Endpoint>,
    /// The options of the node.
    #[command(flatten)]
    pub settings: Settings,
    /// Show browsers, Prometheus and Kubernetes how this node is, for example at 127.0.0.1:9090. With --cert it is HTTPS, and browsers and Prometheus
    /// need a certificate, too
    #[arg(long, value_name = "ADDRESS")]
    pub status: Option<Endpoint>,
    /// Start a new group from this copy of a snapshot, after all nodes of the old one were lost: the same copy for each node, and
    /// an empty folder
    #[arg(long, value_name = "SNAPSHOT")]
    pub recover_from: Option<PathBuf>,
    /// The certificates of the node.
    #[command(flatten)]
    pub certificates: Certificates,
    /// What it lets others do.
    #[command(flatten)]
    pub access: AccessArgs,
    /// End when standard input ends, so that this process does not outlive the one that started it
    #[arg(long)]
    pub end_with_stdin: bool,
}

const EXAMPLES: &str = "\
Examples: three nodes, in three terminals
  counter-server data/1 counter 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  counter-server data/2 counter 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  counter-server data/3 counter 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
a fourth node, which waits until it is added to the group
  counter-server data/4 counter 127.0.0.1:8084 -
and, in another terminal
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 add 5

Options of the node come from a file, and from --set, which wins:
  counter-server data/1 counter SELF PEERS --options node.toml --set election_timeout_ms=500
It prints all of them when it starts. `counter-cluster` starts three nodes by itself.";

fn peers_or_none(text: &str) -> Result<Configuration, ParseError> {
    if matches!(text, "" | "-") { Ok(Configuration::default()) } else { members(text) }
}

/// The line a server prints when it can be asked begins so.
pub const READY: &str = "ready";

/// Runs until told to end, or until the node fails. Prints the effective options, then a line that it is ready. `base` are the options
/// that the command line may change.
pub async fn run(args: ServerArgs, base: NodeOptions) -> Result<ExitCode, Box<dyn Error>> {
    let options = args.settings.apply_to(base)?;
    let out = &mut io::stdout();
    write_banner(&options, out)?;
    out.flush()?;
    // Before the port is open: a process that finds it open may send a signal at once.
    let signal = real_time::shutdown_signal()?;
    let runtime = args.certificates.runtime_with(&args.access);
    let runtime = runtime.logger(logging::to_stderr(Level::Info)).build()?;
    // Before the node starts: it may have a long log to read, and that can be watched.
    let page = match &args.status {
        Some(at) if args.certificates.cert.is_some() => {
            Some(runtime.serve_status_with_tls(&at.to_string()).await?)
        }
        Some(at) => Some(runtime.serve_status(&at.to_string()).await?),
        None => None,
    };
    let service = start(builder(&args, options, &runtime)).await?;
    if let Some(page) = &page {
        writeln!(out, "status {}", page.url())?;
    }
    writeln!(out, "{READY} {} of group {}", args.me, args.group)?;
    out.flush()?;
    let end = wait_for_exit(&service, signal, args.end_with_stdin).await?;
    let (reason, result) = match end {
        Exit::Signal(reason) => (reason.to_owned(), Ok(ExitCode::SUCCESS)),
        Exit::Stopped(status) => (status.to_string(), Err(status.into())),
    };
    // What was acknowledged is on the disk: a shutdown that does not come to its end costs nothing.
    real_time::within(SHUTDOWN_TIMEOUT, service.shutdown()).await;
    // Last, since it blocks if nothing reads a full pipe. The reader may also be gone.
    let _ = writeln!(out, "ending: {reason}");
    result
}

/// Starts a member that answers clients on its port.
async fn start(
    builder: RaftGroupBuilder,
) -> Result<RaftGroupService<AppHandle<Counter>>, StartError> {
    // The port opens before there is a handle: the first requests wait for it.
    let handle = Arc::new(SetOnce::new());
    let started = Arc::clone(&handle);
    let builder = builder.on_request(counter::NAME, Access::Anyone, move |_, request| {
        let handle = Arc::clone(&handle);
        async move { counter::handle_request(handle.wait().await, request).await }
    });
    let service = builder.start_app(Counter::default()).await?;
    started.set(service.handle().clone()).expect("it is set only here");
    Ok(service)
}

/// What the arguments say of a member.
pub fn builder(args: &ServerArgs, options: NodeOptions, runtime: &Runtime) -> RaftGroupBuilder {
    let builder = RaftGroupService::builder(args.group.clone(), args.me.clone())
        .runtime(runtime)
        .initial_conf(args.peers.clone())
        .data_dir(&args.data_dir)
        .options(options);
    let builder = match &args.listen {
        Some(at) => builder.listen(at.clone()),
        None => builder,
    };
    match &args.recover_from {
        Some(snapshot) => builder.recover_from(snapshot),
        None => builder,
    }
}

enum Exit {
    Signal(&'static str),
    Stopped(Status),
}

async fn wait_for_exit(
    service: &RaftGroupService<AppHandle<Counter>>,
    signal: impl Future<Output = &'static str>,
    end_with_stdin: bool,
) -> io::Result<Exit> {
    let (held, input_ended) = oneshot::channel::<()>();
    // Without the thread the sender is kept here, and the channel never says anything.
    let _held = if end_with_stdin {
        watch_stdin(held)?;
        None
    } else {
        Some(held)
    };
    tokio::select! {
        reason = signal => Ok(Exit::Signal(reason)),
        _ = input_ended => Ok(Exit::Signal("standard input ended")),
        status = service.stopped() => Ok(Exit::Stopped(status)),
    }
}

/// Drops `held` when standard input ends. A thread, since reading cannot be given up.
fn watch_stdin(held: oneshot::Sender<()>) -> io::Result<()> {
    real_time::spawn_thread("stdin", move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        drop(held);
    })
}

/// Longer than a node takes with the default `shutdown_timeout_ms`, and shorter than most supervisors wait.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(9);
