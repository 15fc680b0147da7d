//! State machines that keep their state in a database. The simulator covers crashes at each step.
#![cfg(all(feature = "wal", feature = "bolt"))]

mod applying;
mod database;
mod second_faults;
mod snapshots;
mod stalls;
mod startup;
mod transfers;

use std::fs;
use std::path::PathBuf;

use jraft_core::task::RawHandle;
use jraft_core::{Node, RaftGroupBuilder, RaftGroupService, RequestId};
use jraft_rpc::io::PipeNet;

use self::database::{Database, Rows};
use crate::recovery::named_builder;
use crate::support::{
    PEERS, TEST_TIMEOUT, copy_dir, encode_number, make_leader, sleep_ms, wait_until,
};

// Indexes into `PEERS`.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const ALL: [usize; 3] = [A, B, C];

/// Three members, each with a data directory and a database. The log is compacted completely.
struct Cluster {
    group: &'static str,
    checkpoint_interval_secs: i64,
    dirs: tempfile::TempDir,
    net: PipeNet,
    databases: [Database; 3],
    services: [Option<RaftGroupService<RawHandle>>; 3],
}

impl Cluster {
    /// Starts all members of the group "sum", with A as the leader, and counts to `count`.
    async fn with_count(count: i64) -> Self {
        let mut cluster = Self::stopped("sum");
        cluster.start(&ALL).await;
        cluster.make_leader(A).await;
        cluster.add(A, count).await;
        cluster
    }

    fn stopped(group: &'static str) -> Self {
        let (databases, services) = Default::default();
        let (dirs, net) = (tempfile::tempdir().unwrap(), PipeNet::new());
        Self { group, checkpoint_interval_secs: 3600, dirs, net, databases, services }
    }

    /// Returns a runtime whose state machines may block.
    fn blocking_runtime(&self) -> jraft_core::Runtime {
        let builder =
            crate::support::runtime_builder().env(crate::support::blocking_runtime().env());
        builder.transport(std::sync::Arc::new(self.net.clone())).build().unwrap()
    }

    fn builder(&self, i: usize) -> RaftGroupBuilder {
        let builder =
            named_builder(self.group, &self.net, PEERS[i], &PEERS.join(","), &self.dir(i));
        let interval_secs = self.checkpoint_interval_secs;
        builder.configure(move |options| {
            options.raft.log_retention_bytes = 0;
            options.snapshot_interval_secs = interval_secs;
        })
    }

    async fn try_start(&mut self, i: usize, builder: RaftGroupBuilder) -> Result<(), String> {
        let service = builder.start_forwarding(self.databases[i].machine()).await;
        self.services[i] = Some(service.map_err(|error| error.to_string())?);
        Ok(())
    }

    async fn start(&mut self, members: &[usize]) {
        for &i in members {
            self.try_start(i, self.builder(i)).await.unwrap();
        }
    }

    /// Asserts that member `i` fails to start and leaves its database unchanged. Returns the error.
    async fn refused_start(&mut self, i: usize) -> String {
        let rows = self.databases[i].rows();
        let error = self.try_start(i, self.builder(i)).await.unwrap_err();
        assert_eq!(self.databases[i].rows(), rows);
        error
    }

    /// Shuts the members down, which saves a checkpoint.
    async fn stop(&mut self, members: &[usize]) {
        for &i in members {
            self.services[i].take().unwrap().shutdown().await.unwrap();
        }
    }

    /// Stops the members as SIGKILL would: their files and databases stay as they are now.
    async fn kill(&mut self, members: &[usize]) {
        let image = tempfile::tempdir().unwrap();
        let image_of = |i: usize| image.path().join(i.to_string());
        let rows = ALL.map(|i| self.databases[i].rows());
        members.iter().for_each(|&i| copy_dir(&self.dir(i), &image_of(i)));
        self.stop(members).await;
        for &i in members {
            fs::remove_dir_all(self.dir(i)).unwrap();
            copy_dir(&image_of(i), &self.dir(i));
            self.databases[i].set_rows(rows[i].clone());
        }
    }

    /// Restarts each member, so that each has a checkpoint, and makes A the leader again.
    async fn checkpoint(&mut self) {
        self.stop(&[B, C, A]).await;
        self.start(&ALL).await;
        self.make_leader(A).await;
        sleep_ms(1000).await;
    }

    fn handle(&self, i: usize) -> &RawHandle {
        self.services[i].as_ref().unwrap().handle()
    }

    fn node(&self, i: usize) -> &Node {
        self.handle(i).node()
    }

    async fn make_leader(&self, i: usize) {
        make_leader(i, |i| self.node(i)).await;
    }

    /// Adds 1 to the sum `count` times, and lets all running members apply that.
    async fn add(&self, i: usize, count: i64) {
        for _ in 0..count {
            self.handle(i).propose(encode_number(1)).await.unwrap();
        }
        sleep_ms(200).await;
    }

    async fn add_once(&self, i: usize, id: RequestId) -> Result<i64, jraft_core::Error> {
        let reply = self.handle(i).propose_once(id, encode_number(1)).await?;
        Ok(i64::from_be_bytes(reply[..].try_into().unwrap()))
    }

    async fn read(&self, i: usize) -> Rows {
        let database = self.databases[i].clone();
        self.handle(i).read(move || database.rows()).await.unwrap()
    }

    /// Asserts that each member becomes a healthy voter, and holds the sum `expected`.
    async fn assert_sum(&self, expected: i64) {
        for i in ALL {
            wait_until(|| self.node(i).report().is_ready()).await;
            assert_eq!(self.read(i).await.sum, expected, "{}", PEERS[i]);
        }
    }

    fn dir(&self, i: usize) -> PathBuf {
        self.dirs.path().join(i.to_string())
    }

    /// Returns the checkpoint and snapshot directories of member `i` whose names have `prefix`.
    fn saved(&self, i: usize, prefix: &str) -> Vec<PathBuf> {
        let list =
            |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().map(|e| e.unwrap().path());
        let has_prefix =
            |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with(prefix);
        list(self.dir(i).join("snapshot")).flat_map(list).filter(has_prefix).collect()
    }
}
