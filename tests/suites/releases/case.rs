//! One case of an archive: three data directories or a backup, and the processes that open it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use futures_util::future::try_join_all;
use jraft_cluster::BoxError;
use jraft_cluster::admin::{Admin, RestoreOptions};
use jraft_core::backup::Target;
use jraft_core::option::RuntimeOptions;
use jraft_core::status::ProblemKind;
use jraft_core::{GroupId, Runtime};
use jraft_tests::world::World;
use serde::Deserialize;
use tempfile::TempDir;

use super::subject::client::{Known, Part, Service, command_with_id};
use super::subject::deployment::{Deployment, Member, Running, runtime_options};
use super::{read_json, unpack};

/// Long enough for a leader to record new versions, if it may.
pub(super) const UPGRADE_TIME: Duration = Duration::from_secs(5);

/// The file `case.json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Description {
    peers: String,
    has_seeds: bool,
    known: Known,
}

/// The directory of one deployment in an archive.
pub(super) struct Cases {
    deployment: Deployment,
    dir: PathBuf,
    _unpacked: TempDir,
}

impl Cases {
    pub(super) fn unpack(commit: &str, deployment: Deployment) -> Self {
        let name = deployment.to_possible_value().unwrap();
        let unpacked = unpack(&format!("{commit}.tar.xz"), name.get_name());
        Self { deployment, dir: unpacked.path().join(name.get_name()), _unpacked: unpacked }
    }

    pub(super) fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Copies a case, so that it can be opened several times.
    pub(super) fn get(&self, name: &str) -> Case {
        let dir = tempfile::tempdir().unwrap();
        jraft_test_support::files::copy_dir(&self.dir.join(name), dir.path());
        let Description { peers, has_seeds, known } = read_json(&dir.path().join("case.json"));
        Case {
            running: Vec::new(),
            world: World::with_virtual_time(),
            deployment: self.deployment,
            options: runtime_options(),
            peers,
            has_seeds,
            known,
            rounds: 100,
            dir,
        }
    }
}

pub(super) struct Case {
    running: Vec<Running>,
    pub(super) world: World,
    pub(super) deployment: Deployment,
    pub(super) options: RuntimeOptions,
    peers: String,
    has_seeds: bool,
    /// What the deployment must hold now.
    known: Known,
    /// Keeps the keys of new writes apart from those in the archive.
    rounds: u16,
    dir: TempDir,
}

impl Case {
    pub(super) fn path(&self, relative: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(relative)
    }

    pub(super) fn is_backup(&self) -> bool {
        !self.path("data").exists()
    }

    /// Returns the runtime of a new process.
    pub(super) fn runtime(&self) -> Runtime {
        self.world.runtime().options(self.options.clone()).build().unwrap()
    }

    pub(super) fn admin(&self) -> Admin {
        Admin::new(&self.runtime(), &self.peers).unwrap()
    }

    /// Starts the processes with these numbers from their directories, or restores the backup.
    pub(super) fn start(&mut self, numbers: &[usize]) -> Result<(), BoxError> {
        let backup = self.is_backup().then(|| self.path("backup"));
        self.has_seeds &= backup.is_none();
        let start = async |number: &usize| {
            let member = Member {
                me: self.peers.split(',').nth(*number).unwrap().to_owned(),
                data: self.path(format!("data/{number}")),
                seeds: self.has_seeds,
                recover_from: backup.clone(),
            };
            member.start(self.runtime(), self.deployment, &self.peers).await
        };
        let restore = async {
            if let Some(backup) = backup.as_ref().filter(|_| self.deployment.is_cluster()) {
                self.admin().restore(backup, RestoreOptions::default()).await?;
            }
            Ok(())
        };
        let starts = try_join_all(numbers.iter().map(start));
        let (running, ()) = self.world.block_on(async { tokio::try_join!(starts, restore) })?;
        self.running.extend(running);
        Ok(())
    }

    pub(super) fn stop(&mut self) {
        for running in self.running.drain(..) {
            self.world.block_on(running.shutdown()).unwrap();
        }
    }

    /// Returns the problems of the databases in the running processes.
    pub(super) fn database_problems(&self) -> Vec<String> {
        let nodes = self.running.iter().flat_map(|running| running.runtime.nodes());
        let faults = nodes.flat_map(|node| node.report().faults);
        faults
            .filter(|fault| fault.kind == ProblemKind::Database)
            .map(|fault| fault.detail)
            .collect()
    }

    /// Checks that every running member has the known data, and that a retry changes nothing.
    pub(super) fn verify(&self) {
        self.world.block_on(async {
            let service = self.connect().await;
            assert_eq!(service.shards, self.known.shards);
            assert_eq!(service.parts.len(), self.known.parts.len());
            for (part, known) in service.parts.iter().zip(&self.known.parts) {
                assert_eq!(part.contents().await.unwrap(), known.contents);
                if let Some((id, reply)) = known.request {
                    let retry = part.propose_once(Some(id), command_with_id()).await.unwrap();
                    assert_eq!(retry, (Some(id), reply));
                }
            }
        });
        self.verify_members();
    }

    /// Checks that every running member has the known data, without a write.
    pub(super) fn verify_members(&self) {
        self.world.block_on(async {
            let runtime = self.runtime();
            for (group, known) in self.groups().await.iter().zip(&self.known.parts) {
                for running in &self.running {
                    let address = running.runtime.nodes()[0].id().to_string();
                    let replica = Part::of_group(&runtime, group.as_str(), &address).unwrap();
                    assert_eq!(replica.contents().await.unwrap(), known.contents, "on {address}");
                }
            }
        });
    }

    /// Writes with every kind of command, and through each index that the case has.
    pub(super) fn write(&mut self) {
        let queries = self.known.parts.iter().flat_map(|part| part.contents.tables.keys());
        let has_search = queries.into_iter().any(|query| query.contains("FROM search"));
        let sql = has_search.then_some(
            "INSERT INTO search VALUES('green tea'); INSERT INTO areas VALUES(NULL, 7, 8); ANALYZE",
        );
        self.rounds += 1;
        let fill = async { self.connect().await.fill(self.rounds, sql).await };
        self.known = self.world.block_on(fill).unwrap();
    }

    /// Takes a backup, in the layout of those in an archive.
    pub(super) fn back_up(&self) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        self.world.block_on(async {
            if self.deployment.is_cluster() {
                self.admin().backup(dir.path()).await.unwrap();
            }
            for group in self.deployment.groups() {
                back_up_group(&self.runtime(), group, &self.peers, &dir.path().join(group)).await;
            }
        });
        dir
    }

    async fn connect(&self) -> Service {
        Service::connect(&self.runtime(), self.deployment, &self.peers).await.unwrap()
    }

    /// Returns the name of each group or shard.
    async fn groups(&self) -> Vec<GroupId> {
        if !self.deployment.is_cluster() {
            return self.deployment.groups().iter().map(|name| name.parse().unwrap()).collect();
        }
        let mut groups = self.admin().status().await.unwrap().groups;
        groups.retain(|status| status.group != jraft_cluster::placement::Group::Placement);
        groups.into_iter().map(|status| status.name).collect()
    }
}

pub(super) async fn back_up_group(runtime: &Runtime, group: &str, peers: &str, dir: &Path) {
    let target = Target::create(runtime, dir).await.unwrap();
    target.download_group(&group.parse().unwrap(), &peers.parse().unwrap()).await.unwrap();
    target.complete().await.unwrap();
}
