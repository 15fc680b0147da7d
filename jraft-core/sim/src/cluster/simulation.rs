//! The public builder of a cluster's simulation.

use std::ops::Range;
use std::sync::Arc;

use futures_util::FutureExt;
use jraft_cluster::{BoxError, ClusterClient, Sharded};

use super::world::{Check, Invariant, Loss, Workload, World};
use crate::SimRng;
use crate::failure::{report_dir, test_name};

/// Tests a [`Sharded`] application on a simulated cluster.
///
/// A run has several *episodes*. Machines join, are drained, wiped and lost, while others
/// crash or are cut off. Links fail in one direction, machines slow down, disks hang and zones
/// fail, while the cluster rebuilds replicas by itself. An operator takes backups and recovers the
/// cluster, and lost machines return. After each episode, the cluster must become healthy, and the
/// invariants must hold.
///
/// Throughout the run, each shard and the placement group must also satisfy two invariants of Raft:
/// a term has at most one leader (`election_safety`), and logs that share an entry are identical up
/// to that entry (`log_matching`). A recovery starts a new history, to which they apply separately.
///
/// If a shard stays unavailable, the status must say so (`truthful_status`).
///
/// In some episodes the disks are almost full, and each database counts as some GiB. No move may
/// then leave its target so little space that shards reject writes (`room_for_moves`).
///
/// With an even seed, the machines and clients use the real bolt transport on simulated TCP
/// connections. With an odd seed, they exchange messages without encoding them, which is faster.
///
/// A command of a `StoredApp` may fail. A panic fails the test, even if the library catches it.
///
/// `docs/develop/sharding.md` has an example. Use [`Sim`](crate::Sim) as well: only it checks
/// that the state machine is deterministic, and makes a database lose its unsynced transactions.
#[must_use = "call `run`"]
pub struct ClusterSim<S: Sharded> {
    pub(super) workload: Workload<S::Api>,
    seeds: Range<u64>,
}

impl<S: Sharded> ClusterSim<S> {
    /// Creates a simulation in which each machine and one remote program call `client` repeatedly.
    /// Its calls may fail. It must not use Tokio's timers or tasks.
    pub fn new<F>(
        client: impl Fn(ClusterClient<S::Api>, SimRng) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let client = Arc::new(move |cluster, rng| client(cluster, rng).boxed());
        Self { workload: Workload { client, invariants: Vec::new() }, seeds: 1..5 }
    }

    /// Adds an invariant over all shards. After each episode, the clients pause, and it must return
    /// `true` within a simulated minute, which gives the tasks of leaders time to finish.
    ///
    /// Each run replaces the cluster with a backup that was taken under faults, and checks the
    /// invariant on that too. It must therefore depend only on the shards, and not on what the
    /// clients remember. It is not checked once a recovery may have lost writes.
    pub fn invariant<F>(
        mut self,
        name: &'static str,
        check: impl Fn(ClusterClient<S::Api>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<bool, BoxError>> + Send + 'static,
    {
        let check = move |cluster, losses: Vec<Loss>| {
            // Guarantee: after a recovery, each shard "continues from its newest surviving copy"
            // (`tasks/lost-majority.md#in-a-cluster`), so the shards may be inconsistent with each
            // other.
            if losses.iter().all(|loss| loss.is_consistent) {
                check(cluster).boxed()
            } else {
                async { Ok(true) }.boxed()
            }
        };
        self.workload.invariants.push(Invariant { name, check: Arc::new(check) });
        self
    }

    /// Sets the seeds. Default: `1..5`. The variable `JRAFT_SIM_SEEDS` overrides them.
    pub const fn seeds(mut self, seeds: Range<u64>) -> Self {
        self.seeds = seeds;
        self
    }

    /// Runs each seed.
    ///
    /// # Panics
    /// Panics on the first violation, with the seed and the operator's steps. The log of all
    /// machines is in `target/jraft-sim`.
    #[track_caller]
    pub fn run(self) {
        for seed in crate::settings::seeds().unwrap_or_else(|| self.seeds.clone()) {
            self.run_script(seed, World::run_episodes);
        }
    }

    /// Runs `script` in a new world, and panics if it ends with a violation.
    #[track_caller]
    pub(super) fn run_script(
        &self,
        seed: u64,
        script: impl Fn(&mut World<S>) -> Check + Sync,
    ) -> Summary {
        let test = test_name();
        let run = || {
            jraft_tripwire::seed_hash_maps(seed);
            let mut world = World::<S>::new(seed, self.workload.clone());
            match script(&mut world) {
                Ok(()) => Ok(Summary {
                    seconds: world.now().as_secs(),
                    digest: world.site.executor.digest(),
                }),
                Err(violation) => {
                    Err(Failure { violation, steps: world.steps.join("\n"), log: world.site.log() })
                }
            }
        };
        // A new thread has neither a Tokio runtime nor keys for its hash maps.
        match std::thread::scope(|scope| scope.spawn(run).join()) {
            Ok(Ok(summary)) => summary,
            Ok(Err(failure)) => failure.report(&test, seed),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

impl<S: Sharded> std::fmt::Debug for ClusterSim<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClusterSim({:?})", self.seeds)
    }
}

/// The result of a run without a violation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Summary {
    /// The simulated duration.
    pub(super) seconds: u64,
    digest: u64,
}

/// The result of a run with a violation.
struct Failure {
    violation: String,
    /// What the operator did.
    steps: String,
    /// The log of all machines.
    log: String,
}

impl Failure {
    /// Writes the log to a file, and fails the test.
    #[track_caller]
    fn report(self, test: &str, seed: u64) -> ! {
        let Self { violation, steps, log } = self;
        let path = report_dir().join(test.replace("::", "-") + ".log");
        // The violation must be reported even if the log cannot be written.
        drop(std::fs::create_dir_all(report_dir()).and_then(|()| std::fs::write(&path, log)));
        panic!(
            "{violation}\n\nSteps:\n{steps}\n\nLog: {}\n\
             To reproduce: JRAFT_SIM_SEEDS={seed}..{} cargo test {test}",
            path.display(),
            seed + 1
        )
    }
}
