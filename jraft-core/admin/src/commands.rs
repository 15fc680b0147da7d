//! Dispatches the commands, and implements `rebalance`, `check-hash`, and `replace` for all groups.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::slice;

use clap::CommandFactory;
use indicatif::ProgressBar;
use jraft_core::internal::CliServiceExt;
use jraft_core::internal::health::{Group, assess};
use jraft_core::members::Endpoint;
use jraft_core::status::ProblemKind;
use jraft_core::{Error, GroupId, RaftError, Rejection};
use serde_json::json;

use crate::admin::{Admin, endpoints};
use crate::args::{Args, Command};
use crate::members::Members;
use crate::output::{Failure, Output, count_of, rejection, summarize};

/// The maximum number of groups whose states are hashed at a time.
const CONCURRENT_HASH_CHECKS: usize = 8;

impl Admin {
    pub(crate) async fn run(&self, args: &Args, bar: &ProgressBar) -> Result<Output, Failure> {
        let command = &args.command;
        if command.changes_members() && self.selects_shards().await? {
            let message =
                "a sharded cluster manages the members of its groups, and would undo this";
            let hint = "Start a machine to add it. See `cluster drain --help` to remove one, and \
                        `cluster recover --help` after the loss of a quorum.";
            return Err(Failure::invalid(message).hint(hint));
        }

        let members = self.group.as_ref().map(|group| Members { admin: self, group });
        match command {
            Command::Status => self.wait_until_healthy().await,
            Command::Init { members } => self.init(members.map(NonZeroUsize::get)).await,
            Command::CanRestart { address } => self.can_restart(address.as_ref()).await,
            Command::Completions { shell } => Ok(completions(*shell)),
            Command::Groups(filter) => self.list_groups(filter).await,
            Command::Why(args) => self.why(args).await,
            Command::Top { once } => self.top(*once).await,
            Command::Secret(_) => unreachable!("that command needs no runtime"),
            Command::Dashboard { listen, .. } => self.dashboard(listen).await,
            Command::Cluster(command) => command.run(self, bar).await,
            Command::Backup(args) => self.backup(args, bar).await,
            Command::VerifyBackup { dir } => {
                self.read_backup(dir, bar, async |dir| {
                    self.verify_backup("verified", dir, bar).await
                })
                .await
            }
            #[cfg(feature = "object-store")]
            Command::CopyBackup(args) => self.copy_backup(args, bar).await,
            #[cfg(feature = "object-store")]
            Command::Archive(command) => self.archive(command, args.group.as_ref(), bar).await,
            Command::OneGroup(command) => {
                members.expect("the arguments were checked").run(command).await
            }
            Command::Replace { old, new } => match members {
                Some(members) => members.replace(old, new).await,
                None => self.replace_everywhere(old.endpoint(), new.endpoint()).await,
            },
            Command::Snapshot { on } => self.snapshot(&on.clone().unwrap_or_default()).await,
            Command::Sql(args) => {
                self.sql(self.group.as_ref().expect("the arguments were checked"), args, bar).await
            }
            Command::CheckHash => self.check_hash().await,
            Command::Rebalance { groups } if groups.is_empty() && self.group.is_none() => {
                self.rebalance_everywhere().await
            }
            Command::Rebalance { groups } => self.rebalance(groups).await,
            Command::ResetPeers { survivors, yes } => self.reset_peers(survivors, *yes).await,
            #[cfg(feature = "sqlite")]
            Command::Sqlite(command) => command.run(self, bar).await,
        }
    }

    async fn replace_everywhere(&self, old: &Endpoint, new: &Endpoint) -> Result<Output, Failure> {
        let results = self.cli.replace_everywhere(&endpoints(&self.peers), old, new).await?;
        let mut output = summarize(&format!("replaced {old} with {new} in"), &results);
        output.hint = Some(match output.exit_code {
            0 if results.is_empty() => {
                format!("{old} is in no group, and {new} is already a member.")
            }
            0 => format!(
                "Run `rebalance` to give {new} its share of the leaders. From now on, do not start \
                 a group with a member list that contains {old}."
            ),
            _ => "Run the command again to continue with the remaining groups.".to_owned(),
        });
        let inventory = self.try_inventory(&[new.clone().into()]).await;
        Ok(self.add_coverage(output, &inventory, slice::from_ref(old)))
    }

    async fn rebalance_everywhere(&self) -> Result<Output, Failure> {
        let mut results = self.cli.rebalance_everywhere(&endpoints(&self.peers)).await?;
        let inventory = self.try_inventory(&[]).await;
        let health = assess(&inventory, /* previous */ None);
        // Groups without a leader and unhealthy members were left out of the balance.
        for group in &health.groups {
            if !group.problems.is_empty() {
                let error = rejection(RaftError::EAGAIN, group.causes());
                results.entry(group.group.clone()).or_insert(Err(error));
            }
        }

        let mut output = summarize("transferred the leadership of", &results);
        for process in health.processes.iter().filter(|process| process.groups > 0) {
            output.text += &format!(
                "\n{} leads {} of {}",
                process.address,
                process.leaders,
                count_of(process.groups, "group")
            );
        }
        output.json["processes"] = json!(health.processes);
        Ok(self.add_coverage(output, &inventory, &[]))
    }

    /// Rebalances the named groups, and the one of `--group`.
    async fn rebalance(&self, groups: &[GroupId]) -> Result<Output, Failure> {
        let groups = [groups, self.group.as_slice()].concat();
        let leaders = self.cli.rebalance(&groups, &self.peers).await?;
        let lines = leaders.iter().map(|(group, leader)| format!("{group}  {leader}"));
        Ok(Output::new(lines.collect::<Vec<_>>().join("\n"), json!({ "leaders": leaders })))
    }

    async fn check_hash(&self) -> Result<Output, Failure> {
        let inventory = self.inventory(&[]).await?;
        let checks = inventory
            .groups
            .iter()
            .map(|(name, group)| async move { (name.clone(), self.check_hash_of(group).await) });
        let results = self.cli.run_for_groups(checks.collect(), CONCURRENT_HASH_CHECKS).await;
        let mut output = summarize("the hashes match in", &results).fail_if(results.is_empty());

        // Each member has also verified its database.
        let checked = self.try_inventory(&[]).await;
        let nodes = checked.groups.values().flat_map(|group| group.nodes.values());
        let faults = nodes.flat_map(|node| node.faults_of(ProblemKind::Database));
        let problems: BTreeSet<&String> = faults.map(|fault| &fault.detail).collect();
        for problem in &problems {
            output.text += &format!("\n{problem}");
        }
        output.json["database_problems"] = json!(problems);
        let output = output.fail_if(!problems.is_empty());
        Ok(self.add_coverage(output, &inventory, &[]))
    }

    async fn check_hash_of(&self, group: &Group) -> Result<(), Error> {
        group.check_same_group().map_err(Rejection::Invalid)?;
        let view = &group.view().status;
        self.cli.wait_for_election(&view.group, &view.conf).await?;
        let check = self.cli.check_hash(&view.group, &view.conf).await?;
        if check.is_consistent() {
            return Ok(());
        }
        // `summarize` shows one example per code, so an incomplete check must not hide a mismatch.
        let code = if check.has_diverged() { RaftError::ESTATEMACHINE } else { RaftError::EAGAIN };
        Err(rejection(code, check.to_string()))
    }
}

fn completions(shell: clap_complete::Shell) -> Output {
    // With PEERS before it, a shell would offer no command for the first word.
    let full = Args::command();
    let options = full.get_arguments().filter(|argument| !argument.is_positional());
    let mut command =
        clap::Command::new("jraft-admin").args(options).subcommands(full.get_subcommands());
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "jraft-admin", &mut script);
    // For bash, clap_complete 4.6 escapes the hyphen of the name in two different ways.
    let script = String::from_utf8_lossy(&script).replace("jraft__subcmd__admin", "jraft__admin");
    Output::new(script.clone(), json!({ "script": script }))
}
