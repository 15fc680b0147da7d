//! The commands that act on all groups of a cluster.

pub(crate) mod args;
mod changes;
pub(crate) mod cluster;
mod status;
mod why;

use indicatif::{ProgressBar, ProgressStyle};

use crate::output::{Failure, Output};
use crate::top::serve_dashboard;
use args::ClusterCommand;
use cluster::Cluster;

const PROGRESS_TEMPLATE: &str = "{wide_bar} {pos}/{len}, {eta} left";

/// Runs `command`. Shows a progress bar if standard error is a terminal.
pub(crate) async fn run(mut cluster: Cluster, command: ClusterCommand) -> Result<Output, Failure> {
    let style = ProgressStyle::with_template(PROGRESS_TEMPLATE).expect("the template is valid");
    // The bar is drawn only once it has received a position.
    let bar = ProgressBar::no_length().with_style(style);
    let updated_bar = bar.clone();
    cluster.cli = cluster.cli.on_progress(move |finished, total| {
        updated_bar.set_length(total as u64);
        updated_bar.set_position(finished as u64);
    });
    let result = match command {
        ClusterCommand::Status => cluster.status().await,
        ClusterCommand::Groups(filter) => cluster.list(&filter).await,
        ClusterCommand::Why { since } => cluster.why(since).await,
        ClusterCommand::Top { once } => cluster.top(once).await,
        ClusterCommand::Dashboard { listen } => {
            let Cluster { runtime, seeds, .. } = cluster;
            serve_dashboard(&runtime, &listen, |port| port.watch_cluster(seeds)).await
        }
        ClusterCommand::Replace { old, new } => cluster.replace(&old, &new).await,
        ClusterCommand::Rebalance => cluster.rebalance().await,
        ClusterCommand::Snapshot { on } => cluster.snapshot(&on.unwrap_or_default().0).await,
        ClusterCommand::CheckHash => cluster.check_hash().await,
        ClusterCommand::ResetPeers { survivors, yes } => {
            cluster.reset_peers(&survivors.0, yes).await
        }
    };
    bar.finish_and_clear();
    result
}
