//! The commands under `cluster`, for programs that are built on `jraft-cluster`.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use jraft_cluster::Error;
use jraft_cluster::admin::{Admin, InitOptions, Recovery, RestoreOptions};
use jraft_cluster::placement::Group;
use jraft_core::members::{Endpoint, ParseError};
use serde_json::json;

use crate::backup::{WITHOUT_QUORUM, back_up_cluster, cluster_output};
use crate::output::{Failure, Output, confirm, count_of, list};
use crate::paths::local_path;
use crate::place::{Place, place};
use crate::progress;
use crate::typed::{List, parse_duration};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Create an empty cluster on the machines that wait for one. Run this once
    Init {
        /// The number of shards, which only a restore into a new cluster can raise. Allow at least
        /// four per machine, for the largest size of the cluster
        #[arg(long, value_name = "N")]
        shards: usize,
        /// Succeed if a cluster exists already
        #[arg(long)]
        if_absent: bool,
        #[command(flatten)]
        options: InitArgs,
    },
    /// Move all replicas off machines, and remove them from the cluster
    ///
    /// A machine may be up or down. When it runs, it deletes its data and exits. The cluster keeps
    /// serving, and completes the drain even if this command is interrupted. The drain is refused
    /// if the other machines have no room for the replicas.
    Drain {
        /// Raft addresses, as `status` shows them
        #[arg(required = true, value_parser = parse_addresses)]
        machines: Vec<List<Endpoint>>,
        /// Keep these machines, whose drain has started. They get replicas again
        #[arg(long)]
        cancel: bool,
    },
    /// Rebuild a replica on another machine once it has been unhealthy for this long
    ///
    /// The leader of each shard decides which replicas are unhealthy. The cluster rebuilds those of
    /// one machine at a time, and needs a machine that has no replica of the shard. The unhealthy
    /// machine stays a member, and gets replicas again once it has been healthy for 20 s.
    ReplaceAfter {
        /// A duration such as 10m, or `never`
        time: ReplaceAfter,
    },
    /// Save all shards to a directory or a bucket, while the cluster keeps serving
    ///
    /// The backup has all shards as of one instant. This is the same as `jraft-admin PEERS backup`,
    /// whose help has the details.
    Backup {
        /// A directory that is empty, does not exist, or holds an interrupted backup; or
        /// s3://BUCKET/PREFIX
        #[arg(value_parser = place())]
        dir: Place,
        #[arg(long, help = WITHOUT_QUORUM)]
        without_quorum: bool,
    },
    /// Create a cluster from a backup, in place of `init`
    ///
    /// To give a cluster more shards, stop its clients, back it up, start machines with empty data
    /// directories, and restore with --shards. Each new shard is loaded as a copy of an old one,
    /// and then deletes the keys of the others. In addition to its share of the data, a machine
    /// needs room to load one shard of the backup.
    ///
    /// If the cluster exists, this fills only the shards without data: after an interrupted
    /// restore, or after `recover`. Those shards are then older than the others.
    Restore {
        /// The backup: a directory, or s3://BUCKET/PREFIX
        #[arg(value_parser = place())]
        dir: Place,
        #[command(flatten)]
        options: RestoreArgs,
    },
    /// Change the addresses in the data directory of a stopped machine. Takes no PEERS
    #[command(long_about = READDRESS)]
    Readdress {
        /// The data directory of one machine
        #[arg(value_parser = local_path())]
        dir: PathBuf,
        /// The old and the new Raft address of EVERY machine, even if they are equal
        #[arg(required = true, value_name = "OLD=NEW")]
        #[arg(value_parser = |text: &str| List::parse(text, parse_address_pair))]
        mapping: Vec<List<(Endpoint, Endpoint)>>,
    },
    /// Continue without machines that are lost for good. Unsafe: acknowledged writes may be lost
    ///
    /// Use this if `status` shows groups without a quorum, and `drain` otherwise. All other
    /// machines must be up. It shows what may be lost, and asks before it acts. It can be repeated.
    /// Exits with 1 if some shards have no surviving copy, and with 3 if others do not serve yet.
    ///
    /// It is refused while any other machine still reaches a lost one. Do not use it to read the
    /// data of an old machine: `backup --from` does that without a change.
    Recover {
        /// The Raft addresses of the LOST machines. Omit those that run again with empty disks
        #[arg(value_parser = parse_addresses)]
        lost: Vec<List<Endpoint>>,
        /// Only show what would be done
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
        /// Continue from an older copy of a shard, although a machine has one that it cannot read
        #[arg(long)]
        discard_unreadable: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Start the shards of which no copy has survived with EMPTY state. Prefer `restore`
    Recreate {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

const READDRESS: &str = "\
Change the addresses in the data directory of a stopped machine. Takes no PEERS

Use this if machines have kept their disks, but not their Raft addresses:

  1. Stop all machines, including those that keep their address.
  2. On each, run this command with the same mapping, as the user that owns the directory:
       jraft-admin cluster readdress data a:8081=x:8081,b:8081=y:8081,c:8081=c:8081
  3. Start each machine with its new --raft and --seeds.
  4. Wait until `jraft-admin x:8081 status` exits with 0.

The change completes once ALL machines run, and loses no acknowledged write. Until then,
`status` names what is missing, and you can repeat the command or correct the mapping.
If a machine or its disk is lost, map it too, and name its new address in `cluster recover`.

Never use this on a copy of a cluster that still exists: restore a backup instead.";

fn parse_addresses(text: &str) -> Result<List<Endpoint>, ParseError> {
    List::parse(text, str::parse)
}

fn parse_address_pair(text: &str) -> Result<(Endpoint, Endpoint), jraft_cluster::BoxError> {
    let (old, new) = text.split_once('=').ok_or("expected OLD=NEW, such as a:8081=x:8081")?;
    Ok((old.parse()?, new.parse()?))
}

#[derive(clap::Args, Debug)]
pub(crate) struct InitArgs {
    /// The number of replicas of each shard: 3 or 5
    #[arg(long, value_name = "N", default_value_t = 3)]
    replicas: usize,
    /// The number of machines that must be up. Required if a seed is a name of several machines
    /// [default: --replicas]
    #[arg(long, alias = "members", value_name = "N")]
    machines: Option<NonZeroUsize>,
    /// Rebuild a replica elsewhere once it has been unhealthy for this long, such as 10m
    #[arg(long, value_name = "TIME", default_value = "never")]
    replace_after: ReplaceAfter,
}

impl InitArgs {
    fn options(&self) -> InitOptions {
        let mut options = InitOptions::default();
        options.min_machines = self.machines.map(NonZeroUsize::get);
        options.settings.replicas = self.replicas;
        options.settings.replace_after = self.replace_after.time;
        options
    }
}

#[derive(clap::Args, Debug)]
pub(crate) struct RestoreArgs {
    /// The number of shards: a multiple of that of the backup. To have more, the application must
    /// implement `Sharded::prune`, as jraft-kv does [default: as in the backup]
    #[arg(long, value_name = "N")]
    shards: Option<usize>,
    /// The number of replicas of each shard: 3 or 5 [default: as in the backup]
    #[arg(long, value_name = "N")]
    replicas: Option<usize>,
    /// The number of machines that must be up. Required if a seed is a name of several machines
    /// [default: the number of replicas]
    #[arg(long, alias = "members", value_name = "N")]
    machines: Option<NonZeroUsize>,
    /// Rebuild a replica elsewhere once it has been unhealthy for this long, such as 10m, or
    /// `never` [default: as in the backup]
    #[arg(long, value_name = "TIME")]
    replace_after: Option<ReplaceAfter>,
}

impl RestoreArgs {
    fn options(&self) -> RestoreOptions {
        let mut options = RestoreOptions::default();
        options.shards = self.shards;
        options.replicas = self.replicas;
        options.replace_after = self.replace_after.as_ref().map(|setting| setting.time);
        options.min_machines = self.machines.map(NonZeroUsize::get);
        options
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ReplaceAfter {
    /// `None` for `never`.
    time: Option<Duration>,
}

impl std::str::FromStr for ReplaceAfter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match parse_duration(text) {
            Ok(time) => Ok(Self { time: Some(time) }),
            Err(_) if text.trim().eq_ignore_ascii_case("never") => Ok(Self { time: None }),
            Err(_) => Err("expected a number of seconds, a duration such as 10m, or `never`"),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = error.to_status();
        if matches!(error, Error::Incomplete(_)) {
            Self::unknown(status)
        } else {
            Self::rejected(status)
        }
    }
}

impl ClusterCommand {
    pub(crate) async fn run(
        &self,
        tool: &crate::admin::Admin,
        bar: &ProgressBar,
    ) -> Result<Output, Failure> {
        let admin = tool.cluster()?.on_progress(progress::of_cluster(bar));
        match self {
            Self::Init { shards, if_absent, options } => {
                match admin.init(*shards, options.options()).await {
                    Ok(()) => {
                        let text = format!("created a cluster with {}", count_of(*shards, "shard"));
                        Ok(Output::new(text, json!({ "created": true })))
                    }
                    Err(error @ Error::Exists) if *if_absent => {
                        Ok(Output::new(error.to_string(), json!({ "created": false })))
                    }
                    Err(error) => Err(error.into()),
                }
            }
            Self::Drain { machines, cancel } => {
                drain(&admin, &List::concat(machines), *cancel).await
            }
            Self::ReplaceAfter { time: ReplaceAfter { time } } => {
                admin.set_replace_after(*time).await?;
                Ok(Output::new(format_replacement(*time), json!({ "replace_after": time })))
            }
            Self::Backup { dir, without_quorum } => {
                let save = async |dir: &Path| back_up_cluster(&admin, dir, *without_quorum).await;
                tool.write_backup(dir, bar, save).await
            }
            Self::Restore { dir, options } => {
                let restore = async |dir: &Path| {
                    Ok(cluster_output("restored", &admin.restore(dir, options.options()).await?))
                };
                tool.read_backup(dir, bar, restore).await
            }
            Self::Readdress { dir, mapping } => {
                Ok(readdress_output(dir, &admin.readdress(dir, &List::concat(mapping)).await?))
            }
            Self::Recover { lost, dry_run, discard_unreadable, yes } => {
                let plan = admin.plan_recovery(&List::concat(lost)).await?;
                if *dry_run {
                    return Ok(Output::new(format_recovery(&plan), json!(plan)));
                }
                if !discard_unreadable {
                    check_no_unreadable_copy(&plan)?;
                }
                bar.suspend(|| {
                    eprintln!("{}", format_recovery(&plan));
                    confirm(*yes || plan == Recovery::default(), "Type yes to continue:")
                })?;
                admin.recover(&plan).await?;
                Ok(recovery_output(&plan))
            }
            Self::Recreate { yes } => recreate(&admin, *yes).await,
        }
    }
}

async fn drain(admin: &Admin, machines: &[Endpoint], cancel: bool) -> Result<Output, Failure> {
    if cancel {
        admin.cancel_drain(machines).await?;
        let text = format!("kept {} in the cluster", list(machines));
        return Ok(Output::new(text, json!({ "kept": machines })));
    }
    admin.drain(machines).await?;
    let text = format!("drained and removed {}", list(machines));
    Ok(Output::new(text, json!({ "drained": machines })))
}

async fn recreate(admin: &Admin, is_confirmed: bool) -> Result<Output, Failure> {
    let groups = admin.status().await?.groups;
    let missing = groups.iter().filter(|status| status.replicas.is_empty());
    let missing = Group::describe(&missing.map(|status| status.group).collect::<Vec<_>>());
    let prompt = format!("This starts {missing} EMPTY, and rules out a restore. Type yes:");
    confirm(is_confirmed || missing.is_empty(), &prompt)?;

    let shards = admin.recreate().await?;
    let text = format!("recreated {}", count_of(shards.len(), "shard"));
    Ok(Output::new(text, json!({ "recreated": shards })))
}

fn readdress_output(dir: &Path, address: &Endpoint) -> Output {
    let text = format!("{} belongs to the machine {address}", dir.display());
    let hint = "Apply the same mapping on every machine, and start each at its new address.";
    Output { hint: Some(hint.to_owned()), ..Output::new(text, json!({ "address": address })) }
}

fn format_replacement(time: Option<Duration>) -> String {
    match time.map(humantime::format_duration) {
        Some(time) => format!("an unhealthy replica is rebuilt after {time}"),
        None => "unhealthy replicas are not rebuilt automatically".to_owned(),
    }
}

/// Fails if `plan` would give up a copy that a repair may still make readable.
fn check_no_unreadable_copy(plan: &Recovery) -> Result<(), Failure> {
    let shards = plan.forced.iter().filter(|shard| shard.has_unreadable_copy);
    let groups: Vec<_> = shards.map(|shard| shard.group).collect();
    if groups.is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} would continue from a copy that may be older: {}. Repair the machine first, because \
         its copy cannot be used afterwards. If you cannot, add `--discard-unreadable`",
        Group::describe(&groups),
        plan.warnings.join("; ")
    );
    Err(Failure::invalid(message))
}

fn format_recovery(plan: &Recovery) -> String {
    let mut lines = Vec::new();
    if !plan.lost.is_empty() {
        lines.push(format!(
            "These machines are removed, and can rejoin only without their data: {}",
            list(&plan.lost)
        ));
    }
    if plan.forced.is_empty() && plan.missing.is_empty() {
        lines.push("Every shard has a quorum, so this loses no further writes.".to_owned());
    } else {
        lines.push("These shards lose any write that only the lost machines stored:".to_owned());
    }
    for shard in &plan.forced {
        let note = if shard.was_voter { "" } else { ", which was no voter and may be FAR BEHIND" };
        lines.push(format!(
            "  {}: continues from entry {} on {}{note}",
            shard.group, shard.last_index, shard.machine
        ));
    }
    if !plan.missing.is_empty() {
        lines.push(format!("  {}: NO READABLE COPY", Group::describe(&plan.missing)));
    }
    lines.extend(plan.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.join("\n")
}

fn recovery_output(plan: &Recovery) -> Output {
    let (text, hint) = match &plan.missing[..] {
        [] => (
            "all shards serve".to_owned(),
            "Start new machines if `status` shows too few replicas.",
        ),
        missing if !plan.warnings.is_empty() => (
            format!("no readable copy of {}; all others serve", Group::describe(missing)),
            "If a warning names a copy, repair its machine and recover again. Only otherwise use \
             `cluster restore DIR` or `cluster recreate`.",
        ),
        missing => (
            format!("no data in {}; all others serve", Group::describe(missing)),
            "Fill them with `cluster restore DIR`, or `cluster recreate`.",
        ),
    };
    Output { hint: Some(hint.to_owned()), ..Output::new(text, json!(plan)) }
        .fail_if(!plan.missing.is_empty())
}
