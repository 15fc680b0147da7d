//! The commands that operate on a running cluster: `status`, `drain` and `backup`.

use std::path::PathBuf;
use std::time::Duration;

use indicatif::HumanBytes;
use jraft_core::Runtime;
use jraft_core::members::Endpoint;

use super::common::{TlsArgs, find_cluster, parse_address, progress_bar, say};
use crate::Result;
use crate::backup::Backup;
use crate::placement::{Change, Group, Placement, PlacementClient, Survey, join};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
struct ClusterArgs {
    /// Raft addresses of any machines of the cluster; one that is up is enough
    #[arg(long, value_name = "A,B", env = "JRAFT_KV_PEERS", default_value = "127.0.0.1:8081", value_delimiter = ',', value_parser = parse_address)]
    peers: Vec<Endpoint>,
    #[command(flatten)]
    tls: TlsArgs,
}

/// Show the machines, their shards and any problems
///
/// Exits with status 1 if a machine is down, or a group has no leader or too few members.
#[derive(clap::Args)]
pub(super) struct StatusArgs {
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Move all shards off machines, and remove them from the cluster
///
/// A machine may be running or lost. If it is running, it deletes its data and exits. The cluster
/// keeps serving, and completes the drain even if this command is interrupted. A drain cannot be
/// cancelled, but the machine can join again afterwards.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  jraft-kv drain 127.0.0.1:8084 --peers 127.0.0.1:8081")]
pub(super) struct DrainArgs {
    /// Raft addresses of the machines, as `status` shows them. Name all lost ones at once, because
    /// a move may need each of them replaced
    #[arg(value_name = "MACHINE", required = true, value_parser = parse_address)]
    machines: Vec<Endpoint>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Save all keys to a local directory, while the cluster keeps serving
///
/// Each shard is saved as of one moment during the backup, but different shards at different
/// moments. To restore, create a new cluster with `serve --restore DIR`.
#[derive(clap::Args)]
#[command(after_help = "Example:\n  jraft-kv backup backups/monday --peers 127.0.0.1:8081")]
pub(super) struct BackupArgs {
    /// Directory for the backup, which must be empty or not exist
    dir: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl ClusterArgs {
    /// Returns the newest copy of the placement on any machine. This needs no quorum.
    async fn connect(&self) -> Result<(Runtime, Placement)> {
        let runtime = self.tls.runtime_builder().build()?;
        let placement = find_cluster(&runtime, &self.peers).await?;
        let placement = refresh(&runtime, placement).await;
        Ok((runtime, placement))
    }
}

async fn refresh(runtime: &Runtime, known: Placement) -> Placement {
    let copies =
        crate::placement::ask_machines(runtime, known.machines.keys(), Duration::from_secs(1))
            .await;
    let copies = copies.into_iter().flatten().filter(|copy| copy.cluster_id == known.cluster_id);
    copies.filter(|copy| copy.version > known.version).max_by_key(|it| it.version).unwrap_or(known)
}

#[derive(serde::Serialize)]
struct Status {
    shards: usize,
    is_balanced: bool,
    /// The number of groups whose replicas are changing.
    moving: usize,
    placement_leader: Option<Endpoint>,
    groups_without_leader: Vec<String>,
    groups_with_too_few_members: Vec<String>,
    restoring: Option<Endpoint>,
    machines: Vec<MachineStatus>,
}

#[derive(serde::Serialize)]
struct MachineStatus {
    raft: Endpoint,
    clients: Endpoint,
    is_up: bool,
    is_draining: bool,
    /// The number of shards that it stores, and of those that it leads.
    replicas: usize,
    leaders: usize,
    /// The number of its replicas that are catching up, or have no leader.
    not_ready: usize,
}

impl Status {
    fn new(placement: &Placement, survey: &Survey) -> Self {
        let machine = |id: &Endpoint| {
            let leads = |(group, leader): &(&Group, &Endpoint)| {
                **group != Group::Placement && *leader == id
            };
            MachineStatus {
                raft: id.clone(),
                clients: placement.machines[id].address.clone(),
                is_up: survey.is_up(id),
                is_draining: placement.machines[id].is_draining,
                replicas: placement.shards.iter().filter(|it| it.is_hosted_on(id)).count(),
                leaders: survey.leaders.iter().filter(leads).count(),
                not_ready: survey.up.get(id).copied().unwrap_or(0),
            }
        };
        let groups = placement.groups().map(|(group, _)| group);
        let leaderless: Vec<_> = groups.filter(|it| !survey.leaders.contains_key(it)).collect();
        let name = |group: &Group| placement.name(*group).to_string();
        Self {
            shards: placement.shards.len(),
            is_balanced: placement.is_balanced(),
            moving: placement.groups().filter(|(_, it)| !it.is_settled()).count(),
            placement_leader: survey.leaders.get(&Group::Placement).cloned(),
            groups_without_leader: leaderless.iter().map(name).collect(),
            groups_with_too_few_members: survey.under_replicated.iter().map(name).collect(),
            restoring: placement.restoring.clone(),
            machines: placement.machines.keys().map(machine).collect(),
        }
    }

    fn print(&self) {
        let names = self.machines.iter().flat_map(|it| [&it.raft, &it.clients]);
        let width = names.map(|name| name.to_string().len()).max().unwrap_or(0);
        say(format_args!("{:width$}  {:width$}  SHARDS  LEADS  STATE", "MACHINE", "CLIENTS"));
        for it in &self.machines {
            let mut state = if it.is_up { "up" } else { "down" }.to_owned();
            if it.is_draining {
                state += ", draining";
            }
            if it.not_ready > 0 {
                state += &format!(", {} replicas not ready", it.not_ready);
            }
            let (raft, clients) = (it.raft.to_string(), it.clients.to_string());
            say(format_args!(
                "{raft:width$}  {clients:width$}  {:6}  {:5}  {state}",
                it.replicas, it.leaders
            ));
        }
        let progress = match (self.is_balanced, self.moving) {
            _ if !self.groups_without_leader.is_empty() => "some without a leader".to_owned(),
            (true, _) => "balanced".into(),
            (false, 0) if self.problem().is_some() => {
                "not balanced until all machines are up or drained".into()
            }
            (false, moving) => format!("{moving} moving"),
        };
        say(format_args!("\n{} shards, {progress}", self.shards));
        if let Some(machine) = &self.restoring {
            say(format_args!("{machine} is restoring a backup"));
        }
    }

    fn problem(&self) -> Option<String> {
        let down: Vec<_> = self.machines.iter().filter(|it| !it.is_up).map(|it| &it.raft).collect();
        let mut problems = Vec::new();
        if !down.is_empty() {
            problems.push(format!("down: {}", join(down)));
        }
        for (problem, groups) in [
            ("no leader", &self.groups_without_leader),
            ("too few members", &self.groups_with_too_few_members),
        ] {
            match groups.len() {
                0 => {}
                1..=3 => problems.push(format!("{problem}: {}", groups.join(", "))),
                count => problems.push(format!("{problem}: {count} groups")),
            }
        }
        (!problems.is_empty()).then(|| problems.join("; "))
    }
}

pub(super) async fn status(args: StatusArgs) -> Result<()> {
    let (runtime, placement) = args.cluster.connect().await?;
    let status = Status::new(&placement, &Survey::take(&runtime, &placement).await);
    if args.json {
        say(serde_json::to_string_pretty(&status)?);
    } else {
        status.print();
    }
    status.problem().map_or(Ok(()), |problem| Err(problem.into()))
}

/// Returns a note for a progress bar that explains why it may not advance.
async fn problems(runtime: &Runtime, placement: &Placement) -> String {
    let status = Status::new(placement, &Survey::take(runtime, placement).await);
    status.problem().map_or_else(String::new, |problem| format!("({problem})"))
}

pub(super) async fn drain(DrainArgs { machines, cluster }: DrainArgs) -> Result<()> {
    let (runtime, mut placement) = cluster.connect().await?;
    let client = PlacementClient::new(&runtime, &placement)?;
    let failed = |error| format!("the drain may not have started; run it again: {error}");
    client.change(Change::Drain(machines.iter().cloned().collect())).await.map_err(failed)??;
    // The copies lag, and may not show the drain yet.
    placement = loop {
        match PlacementClient::new(&runtime, &placement)?.fetch(&placement).await {
            Ok(newer) => break newer.unwrap_or(placement),
            Err(error) => {
                say(format_args!("the drain has started; waiting for its state: {error}"))
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        placement = refresh(&runtime, placement).await;
    };
    let remaining = |placement: &Placement| {
        let hosts = placement.groups().flat_map(|(_, assignment)| assignment.hosts());
        // A machine that has joined again is not draining.
        hosts.filter(|id| machines.contains(id) && placement.machines[*id].is_draining).count()
            as u64
    };
    let total = remaining(&placement);
    let bar = progress_bar(&format!("Draining {}", join(&machines)), "replicas", total);
    while let remaining @ 1.. = remaining(&placement) {
        bar.set_position(total.saturating_sub(remaining));
        bar.set_message(problems(&runtime, &placement).await);
        tokio::time::sleep(POLL_INTERVAL).await;
        placement = refresh(&runtime, placement).await;
    }
    bar.finish_and_clear();
    say(format_args!("drained and removed from the cluster: {}", join(&machines)));
    Ok(())
}

pub(super) async fn backup(BackupArgs { dir, cluster }: BackupArgs) -> Result<()> {
    let (runtime, placement) = cluster.connect().await?;
    if let Some(machine) = &placement.restoring {
        return Err(format!("{machine} is still restoring a backup").into());
    }
    let bar = progress_bar("Saving", "shards", placement.shards.len() as u64);
    bar.set_message(problems(&runtime, &placement).await);
    let backup = Backup::save(&runtime, &placement, &dir, &bar).await?;
    bar.finish_and_clear();
    let (keys, size) = (backup.keys(), HumanBytes(backup.bytes()));
    say(format_args!("saved {keys} keys ({size}) to {}", dir.display()));
    Ok(())
}
