//! A state machine that records what it applies, and a cluster that runs it.

use std::sync::{Arc, Mutex};

use jraft_core::snapshot::{SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Configuration, Entries, LogId, NodeOptions, StateMachine, Status};

use super::cluster::{ALL, Cluster};
use super::{blocking_runtime, test_options, wait_until};

/// A state machine that records the commands that it applies, and the calls of its other callbacks.
/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Recorder {
    commands: Arc<Mutex<Vec<String>>>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Recorder {
    pub(crate) fn commands(&self) -> Vec<String> {
        self.commands.lock().unwrap().clone()
    }

    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    fn record(&self, call: impl Into<String>) {
        self.calls.lock().unwrap().push(call.into());
    }
}

impl StateMachine for Recorder {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        for entry in entries {
            self.commands.lock().unwrap().push(String::from_utf8(entry.data().to_vec())?);
            entry.reply(bytes::Bytes::new());
        }
        Ok(())
    }

    fn on_configuration_committed(&mut self, _: &Configuration, id: LogId) {
        self.record(format!("configuration {}", id.index));
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.record("save");
        let state = self.commands().join("\n");
        Some(SaveSnapshot::new(move |writer| Ok(writer.write("state", state.as_bytes())?)))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        self.record("load");
        let state = String::from_utf8(snapshot.read("state")?)?;
        *self.commands.lock().unwrap() = state.lines().map(Into::into).collect();
        Ok(())
    }

    fn on_error(&mut self, reason: &Status) {
        self.record(format!("error {}", reason.error()));
    }
}

impl Cluster<Recorder> {
    /// Starts three nodes, and waits until node 0 is the leader. Log retention is disabled, so a
    /// snapshot compacts all entries that it covers.
    pub(crate) async fn recording(configure: impl FnOnce(&mut NodeOptions)) -> Self {
        let mut cluster = Self::on(blocking_runtime());
        let mut options = test_options();
        (options.raft.log_retention_bytes, options.raft.log_retention_for_peer_bytes) = (0, 0);
        configure(&mut options);
        // The numbers after `::` are election priorities, so node 0 is preferred as leader.
        (cluster.options, cluster.conf) = (options, "a:1::100,b:1::10,c:1::1".to_owned());
        cluster.start(&ALL).await;
        wait_until(|| cluster.nodes().all(|node| node.status().applied.0 > 0)).await;
        assert!(cluster.node(0).is_leader(), "the node with the highest priority must lead");
        cluster
    }

    /// Proposes `hello{n}` on node 0 for each `n` in `numbers`, and waits until it is committed.
    /// Retries rejected proposals.
    pub(crate) async fn commit(&self, numbers: std::ops::Range<u32>) {
        for n in numbers {
            while let Err(error) = self.node(0).propose::<bytes::Bytes>(format!("hello{n}")).await {
                assert!(error.is_rejected(), "{error}");
                super::sleep_ms(10).await;
            }
        }
    }

    /// Waits until all nodes have applied exactly `hello0` to `hello{count - 1}`.
    pub(crate) async fn wait_for_commands(&self, count: u32) {
        let expected: Vec<_> = (0..count).map(|n| format!("hello{n}")).collect();
        wait_until(|| ALL.iter().all(|&i| self.machine(i).commands() == expected)).await;
    }

    /// Saves a snapshot on node `i`, and waits until its log is compacted.
    pub(crate) async fn compact(&self, i: usize) {
        let last = self.node(i).snapshot().await.unwrap();
        wait_until(|| self.node(i).metrics().log.first.0 > last.index.0).await;
    }
}
