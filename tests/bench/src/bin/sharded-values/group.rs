//! The same table in a single group.

use std::time::Duration;

use jraft_cluster::BoxError;
use jraft_cluster::cli::MachineArgs;
use jraft_core::client::{Client, GroupClient};
use jraft_core::{NodeOptions, RaftGroupService, Runtime};

use crate::app::{Scan, Values, ValuesApi};

const NAME: &str = "values";

/// Runs a member until SIGTERM. It takes the arguments of a machine, so that a script can use both.
pub(crate) async fn run_member<S: Scan>(args: &MachineArgs) -> Result<(), BoxError> {
    let shutdown = jraft_core::shutdown_signal()?;
    let mut options = NodeOptions::default();
    for pair in &args.set {
        options.set_pair(pair)?;
    }
    let runtime = Runtime::builder().options(options.runtime.clone()).build()?;
    let builder = RaftGroupService::builder(NAME, args.raft.to_string().as_str())
        .seeds(args.seeds.as_deref().unwrap_or_default())
        .data_dir(&args.data)
        .options(options)
        .runtime(&runtime);
    let service = builder.start_stored(Values::<S>::default()).await?;
    service
        .serve::<ValuesApi>(|_, _| true, |db, ()| S::totals(db).expect("the rows are readable"))?;
    tokio::select! {
        biased;
        error = service.stopped() => return Err(error.into()),
        _ = shutdown => {}
    }
    Ok(service.shutdown().await?)
}

pub(crate) fn connect(seeds: &str, timeout: Duration) -> Result<GroupClient<ValuesApi>, BoxError> {
    Ok(Client::new(&Runtime::builder().build()?, seeds)?.timeout(timeout).group(NAME)?)
}
