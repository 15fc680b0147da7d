//! A client in each process that runs watches on its member. A watch must see all entries that were
//! committed before it started (`fresh_watch`). It must end even if its member cannot keep up with
//! the committed log, and must free its memory when it is dropped (`bounded_watch`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jraft_core::sim::RawHandle;
use jraft_core::status::Role;

use crate::executor::ProcessId;
use crate::group::SimGroup;
use crate::rng::SimRng;

/// The interval at which the watcher checks the progress of the group, in milliseconds.
const TICK_MS: u64 = 100;
/// The maximum duration of one ReadIndex attempt, in milliseconds: the wait for an earlier request,
/// the request itself, and the wait for the index to be applied.
const MAX_READ_ATTEMPT_MS: u64 = 2_000 + 2_000 + 2_500;

struct Watcher {
    group: Arc<SimGroup>,
    pid: ProcessId,
    member: RawHandle,
}

/// Starts the watcher of process `pid`.
pub(crate) fn start(group: &Arc<SimGroup>, pid: ProcessId, member: &RawHandle) {
    let watcher = Watcher { group: Arc::clone(group), pid, member: member.clone() };

    let name = format!("watcher of node {} in process {}", pid.node, pid.epoch);
    let mut rng = SimRng::new(group.seed, &name);
    let task = async move {
        let SimGroup { executor, history, .. } = &*watcher.group;
        // The first watch starts together with the process, before the log is replayed.
        while !history.are_clients_stopped()
            && watcher.member.node().status().role < Role::ShuttingDown
        {
            let verdict = tokio::select! {
                biased;
                () = history.stopped() => return,
                verdict = watcher.watch(&mut rng) => verdict,
            };
            if let Err(error) = verdict {
                watcher.group.fail(format!("{error} (node {})", pid.node));
                return;
            }
            let pause = Duration::from_millis(rng.choose(&[10, 100, 500]));
            executor.sleep(Some(pid.node), pause).await;
        }
    };
    group.executor.spawn(Some(pid), "watcher", Box::pin(task));
}

impl Watcher {
    /// Runs one watch, which waits for a few more entries to be applied.
    async fn watch(&self, rng: &mut SimRng) -> Result<(), String> {
        let committed_at_start = self.committed();
        let target = committed_at_start + rng.choose(&[0, 1, 10, 100]);
        let oldest_seen = Arc::new(AtomicU64::new(u64::MAX));
        let node = self.member.node().clone();
        let seen = Arc::clone(&oldest_seen);
        let watch = self.member.wait_for(move || {
            let applied = node.status().applied.0;
            seen.fetch_min(applied, Ordering::Relaxed);
            (applied >= target).then_some(())
        });
        let drop_after = Duration::from_millis(rng.choose(&[20, 3_600_000, 3_600_000]));
        tokio::select! {
            biased;
            _ = watch => {}
            () = self.group.executor.sleep(Some(self.pid.node), drop_after) => {}
            error = self.overdue(target) => return Err(error),
        }

        if !self.group.executor.is_alive(self.pid) {
            return Ok(());
        }
        if Arc::strong_count(&oldest_seen) > 1 {
            return Err("bounded_watch: the closure of a dropped watch was not freed".to_owned());
        }
        let oldest_seen = oldest_seen.load(Ordering::Relaxed);
        if oldest_seen < committed_at_start && self.keeps_committed_entries() {
            return Err(format!(
                "fresh_watch: a watch saw the state at index {oldest_seen}, but index \
                 {committed_at_start} was committed before the watch started"
            ));
        }
        Ok(())
    }

    /// Resolves to a violation once a watch for the index `target` should have ended.
    ///
    /// The time is counted in short sleeps, so that a pause or a clock jump does not count.
    async fn overdue(&self, target: u64) -> String {
        let options = self.member.node().options();
        // The longest wait has four parts: a read barrier that started before `target` committed
        // succeeds in its last attempt, the first check of the state runs at its deadline, an
        // election timeout passes, and the next barrier fails after all retries.
        let limit_ms = 3 * MAX_READ_ATTEMPT_MS
            + 2 * options.request_timeout(self.member.node().election_timeout()).as_millis() as u64
            + 2 * options.election_timeout_ms;
        let mut waited_ms = 0;
        while waited_ms <= limit_ms {
            let tick = Duration::from_millis(TICK_MS);
            self.group.executor.sleep(Some(self.pid.node), tick).await;
            if self.committed() >= target && self.keeps_committed_entries() {
                waited_ms += TICK_MS;
            }
        }
        format!(
            "bounded_watch: a watch is still waiting {waited_ms} ms after its index {target} \
             committed"
        )
    }

    fn committed(&self) -> u64 {
        self.group.checker.lock().facts.committed.len() as u64
    }

    fn keeps_committed_entries(&self) -> bool {
        self.group.checker.lock().facts.guarantees_durability()
    }
}
