//! The process of one member.

use std::io::{self, Write};
use std::path::PathBuf;

use jraft_core::client::Api;
use jraft_core::{Configuration, NodeOptions, PeerId, RaftGroupService, Runtime, StoredHandle};
use jraft_core::{RaftError, Rejection, Status};
use jraft_example::logging::to_stderr;
use jraft_example::server::READY;
use jraft_example::settings::{Settings, parse_member, parse_members};
use serde::{Deserialize, Serialize};
use slog::Level;

use crate::Result;
use crate::app::{self, Database, Deposits, Receipt, Totals};

pub(crate) const GROUP: &str = "deposits";

/// With frequent checkpoints and no retained log, a member that was down may need a snapshot.
const OPTIONS: [&str; 4] = [
    "election_timeout_ms=500",
    "snapshot_interval_secs=1",
    "log_retention_bytes=0",
    "wal_segment_bytes=1048576",
];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    dir: PathBuf,
    #[arg(value_parser = parse_member)]
    me: PeerId,
    #[arg(value_parser = parse_members)]
    peers: Configuration,
    store: String,
    release: u8,
    #[arg(long)]
    exit_on_eof: bool,
}

pub(crate) struct DepositApi;

impl Api for DepositApi {
    type Command = u64;
    type Reply = Receipt;
    type Query = ();
    type Answer = MemberState;
}

/// The state of the member that has answered a linearizable query.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberState {
    pub(crate) totals: Totals,
    /// The version of the schema.
    pub(crate) version: u32,
    pub(crate) is_leader: bool,
    /// Whether its status shows the error of the broken migration.
    pub(crate) reports_migration: bool,
}

pub(crate) async fn run(args: &Arguments) -> Result {
    match args.store.as_str() {
        "rows" => run_on::<jraft_db::rows::Rows>(args).await,
        #[cfg(feature = "sqlite")]
        "sqlite" => run_on::<jraft_db::sqlite::Sqlite>(args).await,
        other => Err(format!("this build has no store named {other}").into()),
    }
}

async fn run_on<S: Database>(args: &Arguments) -> Result {
    match args.release {
        app::WITH_BUG => serve::<S, { app::WITH_BUG }>(args).await,
        app::WITH_FIX => serve::<S, { app::WITH_FIX }>(args).await,
        app::WITH_BROKEN_MIGRATION => serve::<S, { app::WITH_BROKEN_MIGRATION }>(args).await,
        app::WITH_MIGRATION => serve::<S, { app::WITH_MIGRATION }>(args).await,
        other => Err(format!("there is no release {other}").into()),
    }
}

async fn serve<S: Database, const RELEASE: u8>(args: &Arguments) -> Result {
    let settings = Settings { options: None, set: OPTIONS.map(String::from).into() };
    let options = settings.apply_to(NodeOptions::default())?;
    let runtime = Runtime::builder().options(options.runtime.clone());
    let runtime = runtime.logger(to_stderr(Level::Info)).build()?;
    let builder = RaftGroupService::builder(GROUP, args.me.clone())
        .runtime(&runtime)
        .initial_conf(args.peers.clone())
        .shared_data_dir(&args.dir)
        .options(options);
    let service = builder.start_stored(Deposits::<S, RELEASE>::default()).await?;
    let handle = service.handle().clone();
    let answer = move |()| member_state::<S, RELEASE>(handle.clone());
    service.serve_async::<DepositApi, _>(|_, _| true, answer)?;
    writeln!(io::stdout(), "{READY}")?;

    if !args.exit_on_eof {
        return Err(service.stopped().await.to_string().into());
    }
    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(service.shutdown().await?)
}

async fn member_state<S: Database, const RELEASE: u8>(
    handle: StoredHandle<Deposits<S, RELEASE>>,
) -> Result<MemberState, Rejection> {
    let totals = handle.read_local(|db: &S::View| Totals::decode(S::last(db)?)).await?;
    let failed = |error| Rejection::Failed(Status::new(RaftError::EIO, format!("{error}")));
    let faults = handle.node().report().faults;
    Ok(MemberState {
        totals: totals.map_err(failed)?,
        version: handle.common_version(),
        is_leader: handle.node().is_leader(),
        reports_migration: faults.iter().any(|fault| fault.detail.contains(app::MIGRATION_MESSAGE)),
    })
}
