//! A cluster of processes in a temporary directory.

use std::ops::{Index, IndexMut};

use jraft_cluster::Error;
use jraft_cluster::admin::{Admin, InitOptions};
use jraft_core::{Runtime, block_on};
use parking_lot::{ReentrantMutex, ReentrantMutexGuard};
use tempfile::TempDir;

use super::{Machine, TIMEOUT};

/// Lets one test at a time run clusters. The load of one test can use all CPUs, so that the
/// elections and commands of another would time out. Reentrant, because a test may need two.
pub(crate) static EXCLUSIVE: ReentrantMutex<()> = ReentrantMutex::new(());

/// The machines of a cluster, indexed in the order in which they were added. If the test fails,
/// their logs are printed in part, and kept.
pub(crate) struct Cluster {
    pub(crate) machines: Vec<Machine>,
    pub(crate) admin_runtime: Runtime,
    shards: usize,
    /// The arguments that all machines share, including those that join later.
    serve_args: Vec<String>,
    pub(crate) dir: TempDir,
    _exclusive: ReentrantMutexGuard<'static, ()>,
}

impl Cluster {
    /// Starts a cluster with 8 shards, and waits until it is balanced. `args` go to `serve`.
    pub(crate) fn start(machines: usize, args: &[&str]) -> Self {
        let mut cluster = Self::new(machines, 8, args);
        cluster.start_all();
        cluster.wait_until_balanced();
        cluster
    }

    /// Prepares a cluster without starting it, so that the caller can change single machines.
    pub(crate) fn new(machines: usize, shards: usize, args: &[&str]) -> Self {
        let exclusive = EXCLUSIVE.lock();
        let dir = tempfile::Builder::new().prefix("jraft-kv-test-").tempdir().unwrap();
        let serve_args = ["--set", "wal_segment_bytes=1048576"].iter().chain(args);
        let serve_args = serve_args.map(|arg| (*arg).to_owned()).collect();
        let mut cluster = Self {
            machines: Vec::new(),
            admin_runtime: Runtime::new().unwrap(),
            shards,
            serve_args,
            dir,
            _exclusive: exclusive,
        };
        let peers: Vec<_> = (0..machines).map(|_| cluster.push_machine().raft.clone()).collect();
        for machine in &mut cluster.machines {
            machine.add_args(&["--seeds", &peers.join(",")]);
        }
        cluster
    }

    /// Starts all machines, creates the cluster if necessary, and waits until they are ready.
    pub(crate) fn start_all(&mut self) {
        self.machines.iter_mut().for_each(Machine::spawn);
        self.init();
        self.machines.iter_mut().for_each(Machine::wait_until_ready);
    }

    /// Adds a machine that joins the running ones once it is started. Returns its index.
    pub(crate) fn add_machine(&mut self) -> usize {
        let peers = self.peers();
        self.push_machine().add_args(&["--seeds", &peers]);
        self.machines.len() - 1
    }

    fn push_machine(&mut self) -> &mut Machine {
        let index = self.machines.len();
        self.machines.push(Machine::new(self.dir.path(), index));
        self.machines[index].args.clone_from(&self.serve_args);
        &mut self.machines[index]
    }

    /// Returns the indexes of the machines that were started, and not stopped since.
    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|index| self[*index].pid().is_some()).collect()
    }

    /// Asserts that the machines together have `expected` keys. Needs several shards.
    pub(crate) fn check_key_count(&self, expected: usize) {
        // Two machines can disagree for a moment on which of them leads a shard.
        super::wait_for("the number of keys", || {
            let count = |machine: &Machine| redis::cmd("DBSIZE").query(&mut machine.connect());
            let counts: Vec<usize> = self.machines.iter().map(count).map(Result::unwrap).collect();
            if counts.iter().sum::<usize>() == expected {
                Ok(())
            } else {
                Err(format!("{counts:?}"))
            }
        });
    }

    /// Returns the index of the machine with this Raft address.
    pub(crate) fn index_of(&self, raft: &str) -> usize {
        self.machines.iter().position(|machine| machine.raft == raft).unwrap()
    }

    /// Returns how often `text` occurs in the logs of all machines.
    pub(crate) fn count_in_logs(&self, text: &str) -> usize {
        self.machines.iter().map(|machine| machine.log().matches(text).count()).sum()
    }

    /// Returns the Raft addresses of the running machines, separated by commas.
    fn peers(&self) -> String {
        let peers: Vec<_> = self.running().into_iter().map(|index| &*self[index].raft).collect();
        peers.join(",")
    }

    pub(crate) fn admin(&self) -> Admin {
        Admin::new(&self.admin_runtime, &self.peers()).unwrap().timeout(TIMEOUT)
    }

    /// Creates the cluster, unless it exists.
    pub(crate) fn init(&self) {
        let mut options = InitOptions::default();
        options.min_machines = Some(self.machines.len());
        let result = block_on(self.admin().init(self.shards, options));
        assert!(matches!(result, Ok(()) | Err(Error::Exists)), "{result:?}");
    }
}

impl Index<usize> for Cluster {
    type Output = Machine;

    fn index(&self, index: usize) -> &Machine {
        &self.machines[index]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, index: usize) -> &mut Machine {
        &mut self.machines[index]
    }
}

impl Drop for Cluster {
    #[expect(clippy::print_stderr, reason = "the test harness captures it")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            eprintln!("the complete logs are in {}", self.dir.path().display());
        }
    }
}
