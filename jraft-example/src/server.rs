//! The counter's server process. Corresponds to SOFAJRaft's `CounterServer`.

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::{BoolishValueParser, EnumValueParser, TypedValueParser};
use clap::{Parser, ValueEnum};
use futures_util::future::{LocalBoxFuture, join_all, select_all, try_join_all};
use jraft_core::cli::{AccessArgs, TlsArgs};
use jraft_core::members::{Endpoint, ParseError};
use jraft_core::rpc::{Access, Identity};
use jraft_core::status::MetricsLevel;
use jraft_core::task::Application;
use jraft_core::{
    AppHandle, ApplyError, Configuration, GroupId, NodeOptions, PeerId, RaftError,
    RaftGroupBuilder, RaftGroupService, Rejection, Runtime, RuntimeBuilder, StartError, Status,
};
use slog::Level;
use tokio::sync::oneshot;

use crate::counter::{Add, Counter, Stats, group_names};
#[cfg(feature = "on-disk")]
use crate::ledger::{Ledger, Table};
use crate::protocol::ProtocolArgs;
use crate::settings::{Settings, parse_member, parse_members, write_banner};
use crate::{features, logging, real_time};

/// Run one node of a replicated counter
#[derive(Parser, Clone, Debug)]
#[command(name = "counter-server", version, after_help = EXAMPLES)]
#[command(mut_args(TlsArgs::for_server))]
pub struct ServerArgs {
    /// Data directory; each node needs its own
    pub data_dir: PathBuf,
    /// Group name, the same on all nodes
    pub group: GroupId,
    /// Address of this node: host:port
    #[arg(value_name = "SELF", value_parser = parse_member)]
    pub me: PeerId,
    /// Initial members, including this node: host:port,host:port,host:port. Use - to wait to be
    /// added to an existing group
    #[arg(value_parser = parse_initial_conf, required_unless_present = "seeds")]
    pub peers: Option<Configuration>,
    /// Instead of PEERS: join the group of these nodes, or wait for `jraft-admin init`. The command
    /// then stays right if the node loses its disk, or if the members change
    #[arg(long, value_name = "A,B,C", value_parser = parse_members, conflicts_with = "peers")]
    pub seeds: Option<Configuration>,
    /// Run this many groups, which share the port and the data directory: GROUP, GROUP-1, GROUP-2
    /// and so on
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub groups: u16,
    /// Listen on this address instead of SELF, e.g. 0.0.0.0:8081 behind NAT or in a container
    #[arg(long, value_name = "ADDRESS", value_parser = |text: &str| text.parse().and_then(Endpoint::validate_port))]
    pub listen: Option<Endpoint>,
    /// Node options.
    #[command(flatten)]
    pub settings: Settings,
    /// Serve the dashboard, Prometheus metrics and health probes on this address, e.g.
    /// 127.0.0.1:9090. With TLS it uses HTTPS, and Prometheus needs a credential
    #[arg(long, value_name = "ADDRESS")]
    pub status: Option<Endpoint>,
    /// What to log: error, warn or info
    #[arg(long, value_name = "LEVEL", env = "JRAFT_LOG_LEVEL", default_value = "info")]
    #[arg(value_parser = |name: &str| name.parse::<Level>().or(Err("expected error, warn or info")))]
    pub log_level: Level,
    /// Export totals instead of Prometheus series for each group
    #[arg(long, requires = "status")]
    pub metrics_totals: bool,
    /// Bootstrap a new group from a snapshot backup after all nodes were lost. Every node needs the
    /// same backup, and no data of this group. With --groups, this is a directory with one snapshot
    /// for each group, under the group's name
    #[arg(long, value_name = "SNAPSHOT")]
    pub recover_from: Option<PathBuf>,
    /// Keep the counter in a database, with a row for each addition. All nodes of a group need the
    /// same store. `rows` needs the Cargo feature `on-disk`, and `sqlite` the feature `sqlite`
    #[arg(long, value_name = "STORE", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "rows")]
    #[arg(value_parser = EnumValueParser::<StoreKind>::new().try_map(StoreKind::require_feature))]
    pub on_disk: Option<StoreKind>,
    /// The RPC protocol.
    #[command(flatten)]
    pub protocol: ProtocolArgs,
    /// Without TLS, listen on other than loopback addresses. Anyone who can reach them can then
    /// read and change all data
    #[arg(long, env = "JRAFT_INSECURE", help_heading = "Access")]
    #[arg(value_parser = BoolishValueParser::new())]
    pub insecure: bool,
    /// With TLS: the name of a client that may read and change the counter; may be repeated
    /// [default: every client]
    #[arg(long = "client", value_name = "NAME", help_heading = "Access")]
    #[arg(requires = "tls_identity")]
    pub clients: Vec<String>,
    /// TLS arguments.
    #[command(flatten)]
    pub tls: TlsArgs,
    /// Authorization arguments.
    #[command(flatten)]
    pub access: AccessArgs,
    /// Exit when stdin closes, so that this process does not outlive its parent
    #[arg(long)]
    pub exit_on_eof: bool,
}

/// The choice of a store on the command line.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum StoreKind {
    /// Ordered rows, in one database for all groups
    Rows,
    /// One SQLite database for each group
    Sqlite,
}

impl StoreKind {
    fn require_feature(self) -> Result<Self, String> {
        match self {
            Self::Rows => features::require_on_disk()?,
            Self::Sqlite => features::require_sqlite()?,
        }
        Ok(self)
    }
}

const EXAMPLES: &str = "\
Examples: three nodes, in three terminals
  counter-server data/1 counter 127.0.0.1:8081 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  counter-server data/2 counter 127.0.0.1:8082 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  counter-server data/3 counter 127.0.0.1:8083 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
a fourth node, which waits to be added to the group
  counter-server data/4 counter 127.0.0.1:8084 -
and, in another terminal
  counter-client counter 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083 add 5

With seeds, nodes join and move by themselves. Start three or more like this, and create the group once:
  counter-server data/1 counter 127.0.0.1:8081 --seeds 127.0.0.1:8081,127.0.0.1:8082,127.0.0.1:8083
  jraft-admin 127.0.0.1:8081 init

On several hosts, the nodes need a secret. Their clients use it too, or get a credential:
  jraft-admin new-secret jraft.secret
  counter-server data counter 10.0.0.1:8081 --seeds 10.0.0.1:8081,10.0.0.2:8081 --secret jraft.secret

Node options are read from a file; --set overrides them:
  counter-server data/1 counter SELF PEERS --options node.toml --set election_timeout_ms=500
The effective options are printed at startup. `counter-cluster` runs three nodes in one command.";

fn parse_initial_conf(text: &str) -> Result<Configuration, ParseError> {
    if matches!(text, "" | "-") { Ok(Configuration::default()) } else { parse_members(text) }
}

/// Prefix of the line that a server prints once it accepts requests.
pub const READY: &str = "ready";

/// Runs the server until it is signaled to stop or a node fails.
///
/// Prints the effective options, and later a line that starts with [`READY`]. `base` holds the
/// default options, which `args` can override.
///
/// # Errors
/// Returns an error if the options are invalid, or a node fails to start or stops on an error.
pub async fn run(args: ServerArgs, base: NodeOptions) -> Result<ExitCode, Box<dyn Error>> {
    run_boxed(args, base).await
}

/// Returns a boxed future, so that the server is compiled here and not in each program.
#[inline(never)]
fn run_boxed(
    args: ServerArgs,
    base: NodeOptions,
) -> LocalBoxFuture<'static, Result<ExitCode, Box<dyn Error>>> {
    Box::pin(serve(args, base))
}

async fn serve(args: ServerArgs, mut base: NodeOptions) -> Result<ExitCode, Box<dyn Error>> {
    args.protocol.apply_to(&mut base.runtime);
    let options = args.settings.apply_to(base)?;
    // A group on SQLite holds five files. The present limit may suffice, so an error is ignored.
    drop(rlimit::increase_nofile_limit(65_536));
    let out = &mut io::stdout();
    write_banner(&options, out)?;
    out.flush()?;
    // Install the signal handlers first: a supervisor may send a signal as soon as the port is
    // open.
    let signal = real_time::shutdown_signal()?;

    let metrics = if args.metrics_totals { MetricsLevel::Totals } else { MetricsLevel::PerGroup };
    let files = args.access.tls_files(&args.tls, args.me.endpoint())?;
    let has_tls = files.is_some();
    let runtime = files.into_iter().fold(Runtime::builder(), RuntimeBuilder::tls);
    let runtime = if args.insecure { runtime.insecure() } else { runtime };
    let runtime = runtime
        .options(options.runtime.clone())
        .logger(logging::to_stderr(args.log_level))
        .metrics(metrics)
        .build()?;

    // Serve the status port first, so that a long log recovery can be monitored.
    let status_port = match &args.status {
        Some(endpoint) if has_tls => {
            Some(runtime.serve_status_with_tls(&endpoint.to_string()).await?)
        }
        Some(endpoint) => Some(runtime.serve_status(&endpoint.to_string()).await?),
        None => None,
    };
    if let Some(status_port) = &status_port {
        writeln!(out, "status {}", status_port.url())?;
    }

    let groups = group_names(&args.group, args.groups)?;
    let builders = groups
        .into_iter()
        .map(|group| builder(&ServerArgs { group, ..args.clone() }, options.clone(), &runtime));
    match args.on_disk {
        None => {
            run_until_exit(builders.map(|builder| start(builder, &args.clients)), &args, signal)
                .await
        }
        #[cfg(feature = "on-disk")]
        Some(StoreKind::Rows) => {
            let starts = builders
                .map(|builder| start_on_disk::<jraft_db::rows::Rows>(builder, &args.clients));
            run_until_exit(starts, &args, signal).await
        }
        #[cfg(feature = "sqlite")]
        Some(StoreKind::Sqlite) => {
            let starts = builders
                .map(|builder| start_on_disk::<jraft_db::sqlite::Sqlite>(builder, &args.clients));
            run_until_exit(starts, &args, signal).await
        }
        #[cfg(not(feature = "sqlite"))]
        Some(store) => Err(format!("this build does not have the store {store:?}").into()),
    }
}

type Started<H> = Result<RaftGroupService<H>, StartError>;

async fn run_until_exit<H>(
    starts: impl Iterator<Item: Future<Output = Started<H>>>,
    args: &ServerArgs,
    signal: impl Future<Output = &'static str>,
) -> Result<ExitCode, Box<dyn Error>> {
    // Groups that start concurrently share their fsyncs.
    let services = try_join_all(starts).await?;
    let out = &mut io::stdout();
    writeln!(out, "{READY} {} of group {}", args.me, args.group)?;
    out.flush()?;

    let exit = wait_for_exit(&services, signal, args.exit_on_eof).await?;
    let (reason, result) = match exit {
        Exit::Requested(reason) => (reason.to_owned(), Ok(())),
        Exit::NodeStopped(status) => (status.to_string(), Err(status)),
    };

    let shutdowns = join_all(services.into_iter().map(RaftGroupService::shutdown));
    let shutdowns = real_time::timeout(SHUTDOWN_TIMEOUT, shutdowns).await;
    // Print only after the shutdown, because the write blocks if stdout is a full pipe. Ignore
    // errors, because the process that reads the pipe may have exited.
    let _ = writeln!(out, "exiting: {reason}");
    result?;
    for shutdown in shutdowns.ok_or("the shutdown timed out; acknowledged writes are durable")? {
        shutdown?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn start(builder: RaftGroupBuilder, clients: &[String]) -> Started<AppHandle<Counter>> {
    let service = builder.start_app(Counter::default()).await?;
    serve_clients(service, clients, |counter| Ok(counter.value))
}

#[cfg(feature = "on-disk")]
async fn start_on_disk<S: Table>(
    builder: RaftGroupBuilder,
    clients: &[String],
) -> Started<jraft_core::StoredHandle<Ledger<S>>> {
    let service = builder.start_stored(Ledger::<S>::default()).await?;
    serve_clients(service, clients, |db: &S::View| {
        let (_count, value) = Ledger::<S>::count_and_value(db)?;
        Ok(value)
    })
}

/// Serves client requests on the member's Raft port. `value` reads the counter.
fn serve_clients<A: Application<Command = Add, Reply = Option<i64>>>(
    service: RaftGroupService<AppHandle<A>>,
    clients: &[String],
    value: fn(&A::View) -> Result<i64, ApplyError>,
) -> Started<AppHandle<A>> {
    let read = move |counter: AppHandle<A>| async move {
        let failed = |error| Rejection::Failed(Status::new(RaftError::EIO, format!("{error}")));
        counter.read_local(value).await?.map_err(failed)
    };
    let name = Stats::request_name(service.node().group());
    service.on_request(name, Access::Anyone, move |counter, _| async move {
        Stats::respond(counter.node(), async { Ok(read(counter.clone()).await?) }).await
    })?;

    // With TLS, only clients with a trusted certificate reach this access check.
    let clients = clients.to_vec();
    let is_listed = move |identity: &Identity| {
        clients.is_empty() || identity.names.iter().any(|name| clients.contains(name))
    };
    let counter = service.handle().clone();
    service.serve_async::<Counter, _>(
        move |identity, _| identity.is_none_or(&is_listed),
        move |()| read(counter.clone()),
    )?;
    Ok(service)
}

/// Returns a group builder configured from the arguments.
pub fn builder(args: &ServerArgs, options: NodeOptions, runtime: &Runtime) -> RaftGroupBuilder {
    let builder = RaftGroupService::builder(args.group.clone(), args.me.clone())
        .runtime(runtime)
        .options(options);
    let builder = match &args.seeds {
        Some(seeds) => builder.seeds(seeds.clone()),
        None => builder.initial_conf(args.peers.clone().unwrap_or_default()),
    };
    let builder = match args.groups {
        1 => builder.data_dir(&args.data_dir),
        _ => builder.shared_data_dir(&args.data_dir),
    };
    let builder = match &args.listen {
        Some(endpoint) => builder.listen(endpoint.clone()),
        None => builder,
    };
    match &args.recover_from {
        Some(backups) if args.groups > 1 => builder.recover_from(backups.join(args.group.as_str())),
        Some(snapshot) => builder.recover_from(snapshot),
        None => builder,
    }
}

enum Exit {
    Requested(&'static str),
    NodeStopped(Status),
}

async fn wait_for_exit<H>(
    services: &[RaftGroupService<H>],
    signal: impl Future<Output = &'static str>,
    exit_on_eof: bool,
) -> io::Result<Exit> {
    let (sender, stdin_closed) = oneshot::channel::<()>();
    // If stdin is not watched, keep the sender alive so that `stdin_closed` never resolves.
    let _sender = if exit_on_eof {
        watch_stdin(sender)?;
        None
    } else {
        Some(sender)
    };
    let stopped = select_all(services.iter().map(|service| Box::pin(service.stopped())));
    tokio::select! {
        reason = signal => Ok(Exit::Requested(reason)),
        _ = stdin_closed => Ok(Exit::Requested("stdin closed")),
        (status, ..) = stopped => Ok(Exit::NodeStopped(status)),
    }
}

/// Drops `sender` when stdin closes. Uses a thread, because the read cannot be canceled.
fn watch_stdin(sender: oneshot::Sender<()>) -> io::Result<()> {
    real_time::spawn_thread("stdin", move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        drop(sender);
    })
}

/// Time limit for a graceful shutdown. It is longer than a shutdown takes with the default
/// `shutdown_timeout_ms`, and shorter than most supervisors wait before they kill the process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(9);
