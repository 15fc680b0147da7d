//! Groups that keep their state in a database. The simulator covers crashes at each step.
#![cfg(all(feature = "wal", feature = "bolt"))]

mod applying;
pub(crate) mod database;
mod second_faults;
mod snapshots;
mod stalled_saves;
mod stalls;
mod startup;
mod transfers;

use std::fs;
use std::path::PathBuf;

use jraft_core::backup::Target;
use jraft_core::sim::RawHandle;
use jraft_core::{RaftGroupBuilder, RaftGroupService, RequestId};

use self::database::{Database, Rows};
use crate::support::cluster::{ALL, Machine, Started};
use crate::support::{
    PEERS, TEST_TIMEOUT, copy_dir, encode_number, runtime_options, sleep_ms, wait_until,
};

// Indexes into `PEERS`.
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Three members, each with a data directory and a database. The log is compacted completely.
type Cluster = crate::support::Cluster<Database>;

impl Machine for Database {
    type Handle = RawHandle;

    async fn start(&mut self, builder: RaftGroupBuilder) -> Started<RawHandle> {
        self.start_member(builder).await
    }
}

impl Cluster {
    async fn add_once(&self, i: usize, id: RequestId) -> Result<i64, jraft_core::Error> {
        let reply = self.handle(i).propose_once(id, encode_number(1)).await?;
        Ok(i64::from_be_bytes(reply[..].try_into().unwrap()))
    }

    /// Starts all members of the group "sum", with A as the leader, and counts to `count`.
    async fn with_count(count: i64) -> Self {
        let mut cluster = Self::stopped("sum");
        cluster.start(&ALL).await;
        cluster.make_leader(A).await;
        cluster.add(A, count).await;
        cluster
    }

    fn stopped(group: &'static str) -> Self {
        let mut cluster = Self::with_directories(runtime_options());
        cluster.group = group;
        (cluster.options.election_timeout_ms, cluster.options.raft.log_retention_bytes) = (300, 0);
        cluster
    }

    /// Returns a runtime whose state machines may block.
    fn blocking_runtime(&self) -> jraft_core::Runtime {
        let builder =
            crate::support::runtime_builder().env(crate::support::blocking_runtime().env());
        builder.transport(std::sync::Arc::new(self.pipes.clone())).build().unwrap()
    }

    /// Asserts that member `i` fails to start and leaves its database unchanged. Returns the error.
    async fn refused_start(&mut self, i: usize) -> String {
        let rows = self.machine(i).rows();
        let error = self.try_start(i, self.builder(i)).await.unwrap_err();
        assert_eq!(self.machine(i).rows(), rows);
        error
    }

    /// Stops the members as SIGKILL would: their files and databases stay as they are now.
    async fn kill(&mut self, members: &[usize]) {
        let image = tempfile::tempdir().unwrap();
        let image_of = |i: usize| image.path().join(i.to_string());
        let rows = ALL.map(|i| self.machine(i).rows());
        members.iter().for_each(|&i| copy_dir(&self.dir(i), &image_of(i)));
        self.stop(members).await;
        for &i in members {
            fs::remove_dir_all(self.dir(i)).unwrap();
            copy_dir(&image_of(i), &self.dir(i));
            self.machine(i).set_rows(rows[i].clone());
        }
    }

    /// Restarts each member, so that each has a checkpoint, and makes A the leader again.
    async fn checkpoint(&mut self) {
        self.stop(&[B, C, A]).await;
        self.start(&ALL).await;
        self.make_leader(A).await;
        sleep_ms(1000).await;
    }

    /// Adds 1 to the sum `count` times, and lets all running members apply that.
    async fn add(&self, i: usize, count: i64) {
        for _ in 0..count {
            self.handle(i).propose(encode_number(1)).await.unwrap();
        }
        sleep_ms(200).await;
    }

    async fn read(&self, i: usize) -> Rows {
        let database = self.machine(i).clone();
        self.handle(i).read(move || database.rows()).await.unwrap()
    }

    /// Asserts that each member becomes a healthy voter, and holds the sum `expected`.
    async fn assert_sum(&self, expected: i64) {
        for i in ALL {
            wait_until(|| self.node(i).report().is_ready()).await;
            assert_eq!(self.read(i).await.sum, expected, "{}", PEERS[i]);
        }
    }

    /// Downloads a backup from the leader into the directory `name`, and returns its path.
    fn back_up(&self, name: &str) -> impl Future<Output = PathBuf> + Send + use<> {
        let runtime = self.runtime_of(A);
        let dir = self.root().join(name);
        let group = self.group.parse().unwrap();
        let members = self.conf.parse().unwrap();
        async move {
            let target = Target::create(&runtime, &dir).await.unwrap();
            target.download_group(&group, &members).await.unwrap();
            target.complete().await.unwrap();
            dir
        }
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
