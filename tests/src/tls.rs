//! Starts groups that use TLS.

use std::path::PathBuf;

use jraft_core::{Runtime, TlsFiles};
use jraft_test_support::certificates::Authority;
use tempfile::TempDir;

use crate::cluster::{self, TestCluster};
use crate::world::World;

/// The election timeout of all members.
pub const ELECTION_TIMEOUT_MS: u64 = 1000;
/// The host on which all members listen.
pub const HOST: &str = "127.0.0.1";

/// A certificate directory for each member.
pub struct Certificates {
    /// The CA that signs the certificates.
    pub authority: Authority,
    dir: TempDir,
}

impl Default for Certificates {
    fn default() -> Self {
        Self { authority: Authority::new("first"), dir: tempfile::tempdir().unwrap() }
    }
}

impl Certificates {
    /// Returns the directory of the member `name`, and creates it if necessary.
    pub fn path(&self, name: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(&path).unwrap();
        path
    }

    /// Issues a certificate for `name` and writes it to that member's directory. Returns TLS
    /// settings that refer to the written files.
    pub fn issue(&self, name: &str) -> TlsFiles {
        self.authority.issue_certificate(&self.path(name), &[HOST, name]).convert(TlsFiles::new)
    }
}

/// Returns a TLS runtime with its own threads and the real clock.
fn runtime(files: TlsFiles) -> Runtime {
    cluster::runtime_without_logging().tls(files).build().unwrap()
}

/// Returns a TLS runtime that uses `world`, the clock and network that a test's nodes share.
pub fn runtime_in(world: &World, files: TlsFiles) -> Runtime {
    world.runtime().tls(files).build().unwrap()
}

/// Starts three TLS members, each on a default runtime with its own threads and the real clock.
/// Also returns their runtimes.
pub fn start_group(
    name: &'static str,
    files: impl Fn(usize) -> TlsFiles,
) -> (TestCluster, [Runtime; 3]) {
    start_all(TestCluster::unstarted(name), |index| runtime(files(index)))
}

/// Like [`start_group`], but uses the clock and network of `world`, so that machine load cannot
/// cause elections.
pub fn start_group_in(
    world: &World,
    name: &'static str,
    files: impl Fn(usize) -> TlsFiles,
) -> (TestCluster, [Runtime; 3]) {
    start_all(TestCluster::unstarted_in(world, name), |index| runtime_in(world, files(index)))
}

/// Starts each member on the runtime for its index, and waits for a leader.
fn start_all(
    mut cluster: TestCluster,
    runtime: impl Fn(usize) -> Runtime,
) -> (TestCluster, [Runtime; 3]) {
    let runtimes = [0, 1, 2].map(|index| {
        let runtime = runtime(index);
        cluster.start_node_on(&runtime, index, &cluster::options(ELECTION_TIMEOUT_MS));
        runtime
    });
    cluster.await_leader();
    (cluster, runtimes)
}
