//! Several groups in one data directory, mostly on a simulated disk.
#![cfg(all(feature = "wal", feature = "bolt", feature = "sim"))]

mod budget;
mod destroy;
mod faults;
mod opening;
mod restore;
mod snapshots;

use std::path::PathBuf;
use std::sync::Arc;

use jraft_core::option::RuntimeOptions;
use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, RaftGroupBuilder, RaftGroupService, Runtime, StateMachine};
use jraft_rpc::internal::PipeNet;
use jraft_storage::sim_disk::SimDisk;
use jraft_test_support::files::with_slashes;

use crate::support::{TEST_TIMEOUT, runtime, sleep_ms};

const DIR: &str = "/data";

/// A state machine that counts the bytes of its commands, and replies with the total.
#[derive(Default)]
struct ByteCount {
    total: usize,
    lacks_snapshots: bool,
}

impl StateMachine for ByteCount {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.total += entry.data().len();
            entry.reply(self.total);
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        let state = self.total.to_string();
        let save = SaveSnapshot::new(move |writer| Ok(writer.write("state", state.as_bytes())?));
        (!self.lacks_snapshots).then_some(save)
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.total = String::from_utf8(snapshot.read("state")?)?.parse()?;
        Ok(())
    }
}

/// A process with a disk.
struct Host {
    address: &'static str,
    /// The initial configuration of its groups.
    members: &'static str,
    disk: SimDisk,
    net: PipeNet,
    runtime: Runtime,
}

impl Host {
    /// Creates a host that is the only member of its groups.
    fn alone(disk: SimDisk) -> Self {
        Self::new(("a:1", "a:1"), disk, &PipeNet::new(), &runtime())
    }

    /// Creates a host with the clock, spawner and logger of `base`.
    fn new(
        (address, members): (&'static str, &'static str),
        disk: SimDisk,
        net: &PipeNet,
        base: &Runtime,
    ) -> Self {
        let host = Self { address, members, disk, net: net.clone(), runtime: base.clone() };
        host.with_options(|options| options.wal_segment_bytes = 64 << 10)
    }

    /// Replaces the runtime, in which no group may have started.
    fn with_options(self, configure: fn(&mut RuntimeOptions)) -> Self {
        let mut options = RuntimeOptions::default();
        configure(&mut options);
        let builder = Runtime::builder().env(self.runtime.env()).options(options);
        let builder = builder.transport(Arc::new(self.net.clone()));
        Self { runtime: builder.disk(Arc::new(self.disk.clone())).build().unwrap(), ..self }
    }

    fn builder(&self, group: &str) -> RaftGroupBuilder {
        let builder = RaftGroupService::builder(group, self.address).initial_conf(self.members);
        builder
            .runtime(&self.runtime)
            .shared_data_dir(DIR)
            .configure(|options| options.election_timeout_ms = 300)
    }

    async fn start(&self, group: &str) -> RaftGroupService {
        self.builder(group).start(ByteCount::default()).await.unwrap()
    }

    async fn stored_groups(&self) -> Vec<String> {
        let groups = self.runtime.stored_groups(DIR).await.unwrap();
        groups.iter().map(ToString::to_string).collect()
    }

    /// Returns the files whose path contains `text`.
    fn files(&self, text: &str) -> Vec<PathBuf> {
        let paths = self.disk.files().into_iter().map(|(path, _)| path);
        paths.filter(|path| with_slashes(path.display()).contains(text)).collect()
    }
}

/// Commits a command of `bytes` bytes on the leader `service`, and returns the group's total.
async fn add(service: &RaftGroupService, bytes: usize) -> usize {
    service.node().wait_for_leader(TEST_TIMEOUT).await.unwrap();
    service.node().propose::<usize>(vec![7; bytes]).await.unwrap()
}

/// Waits until one of `members` is the leader, and returns it.
async fn leader<'a>(members: &[&'a RaftGroupService]) -> &'a RaftGroupService {
    loop {
        if let Some(leader) = members.iter().find(|member| member.node().is_leader()) {
            return leader;
        }
        sleep_ms(10).await;
    }
}
