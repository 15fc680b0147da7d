//! The benchmark's state machine, which counts entries and digests their payloads in order.
//!
//! Snapshots are compatible with the SOFAJRaft process in `tests/interop/java`. They have a file
//! `digest` that contains the number of applied entries and their CRC-32 in hexadecimal. An
//! optional second file pads a snapshot to any size. Each file has metadata, and a load fails if
//! that is missing or wrong.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jraft_core::snapshot::{FileMeta, SaveSnapshot, SnapshotReader};
use jraft_core::{ApplyError, Entries, Node, PeerId, StateMachine, Status, Term};
use jraft_example::real_time;
use serde::Serialize;
use tokio::sync::Notify;

use crate::state_file;

/// The value of the `peer` field in every output line. It names the implementation, to distinguish
/// this program's output from that of the SOFAJRaft process.
pub(crate) const IMPLEMENTATION: &str = "jraft-rs";

/// Counts and digests the applied entries.
pub(crate) struct BenchMachine {
    shared: Arc<SharedState>,
    padding_mib: u32,
}

/// State shared between the state machine and the rest of the process.
#[derive(Default)]
pub(crate) struct SharedState {
    is_leader: AtomicBool,
    is_saving: AtomicBool,
    save_started: Notify,
    applied: Mutex<Applied>,
}

#[derive(Clone, Default)]
struct Applied {
    count: u64,
    digest: crc32fast::Hasher,
}

/// The JSON line that a process prints on exit.
#[derive(Serialize)]
pub(crate) struct ExitReport {
    peer: &'static str,
    #[serde(rename = "self")]
    me: String,
    applied: u64,
    digest: String,
}

impl BenchMachine {
    /// Creates a state machine whose snapshots are padded by `padding_mib` MiB.
    pub(crate) fn new(shared: &Arc<SharedState>, padding_mib: u32) -> Self {
        Self { shared: Arc::clone(shared), padding_mib }
    }
}

impl StateMachine for BenchMachine {
    fn on_apply(&mut self, entries: &mut Entries<'_>) -> Result<(), ApplyError> {
        let mut applied = self.shared.lock();
        for entry in entries {
            applied.add(entry.data());
        }
        Ok(())
    }

    fn on_snapshot_save(&mut self) -> Option<SaveSnapshot> {
        self.shared.is_saving.store(true, Ordering::Relaxed);
        self.shared.save_started.notify_one();
        let (applied, padding_mib) = (self.shared.applied(), self.padding_mib);
        Some(SaveSnapshot::new(move |writer| {
            writer.write(DIGEST_FILE, applied.to_string().as_bytes())?;
            writer.set_file_meta(DIGEST_FILE, applied.file_meta(DIGEST_FILE))?;
            if padding_mib > 0 {
                // The padding is derived from the entry count, which allows a load to verify it.
                state_file::write(applied.count, padding_mib, &mut writer.create(PADDING_FILE)?)?;
                writer.set_file_meta(PADDING_FILE, applied.file_meta(PADDING_FILE))?;
            }
            Ok(())
        }))
    }

    fn on_snapshot_load(&mut self, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let applied = Applied::decode(&snapshot.read(DIGEST_FILE)?)?;
        applied.check_file_meta(DIGEST_FILE, snapshot)?;
        if snapshot.names().any(|name| name == PADDING_FILE) {
            state_file::check(applied.count, &mut snapshot.open(PADDING_FILE)?)?;
            applied.check_file_meta(PADDING_FILE, snapshot)?;
        }
        *self.shared.lock() = applied;
        Ok(())
    }

    fn on_leader_start(&mut self, _term: Term) {
        self.shared.is_leader.store(true, Ordering::SeqCst);
    }

    fn on_leader_stop(&mut self, _reason: &Status) {
        self.shared.is_leader.store(false, Ordering::SeqCst);
    }
}

impl Applied {
    fn decode(bytes: &[u8]) -> Result<Self, ApplyError> {
        let text = String::from_utf8_lossy(bytes);
        Self::parse(&text).ok_or_else(|| {
            ApplyError::new(format!("invalid digest: expected APPLIED CRC32HEX, got {text:?}"))
        })
    }

    /// Returns the metadata of the file `name`, which differs between files and between snapshots.
    fn file_meta(&self, name: &str) -> FileMeta {
        let user_meta = self.count.to_be_bytes().to_vec().into();
        FileMeta { user_meta: Some(user_meta), checksum: Some(format!("{name} {self}")) }
    }

    fn check_file_meta(&self, name: &str, snapshot: &SnapshotReader) -> Result<(), ApplyError> {
        let expected = self.file_meta(name);
        let actual = snapshot.file_meta(name)?;
        if *actual == expected {
            return Ok(());
        }
        let text = format!("wrong metadata of {name:?}: expected {expected:?}, got {actual:?}");
        Err(ApplyError::new(text))
    }

    fn add(&mut self, payload: &[u8]) {
        self.digest.update(payload);
        self.count += 1;
    }

    /// Parses the `Display` format, which the Java process also writes.
    fn parse(text: &str) -> Option<Self> {
        let (count, digest) = text.trim().split_once(' ')?;
        let digest = u32::from_str_radix(digest, 16).ok()?;
        Some(Self {
            count: count.parse().ok()?,
            digest: crc32fast::Hasher::new_with_initial(digest),
        })
    }
}

impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:08x}", self.count, self.digest.clone().finalize())
    }
}

impl SharedState {
    pub(crate) fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::SeqCst)
    }

    /// Returns whether a snapshot is being saved.
    pub(crate) fn is_saving(&self) -> bool {
        self.is_saving.load(Ordering::Relaxed)
    }

    /// Clears the saving flag whenever `node` finishes a snapshot. Runs until dropped.
    ///
    /// Polls the node's status, because watching it would wake this thread for every applied batch.
    pub(crate) async fn track_snapshot_saves(&self, node: &Node) {
        loop {
            self.save_started.notified().await;
            while node.status().snapshot_progress.is_some() {
                real_time::sleep(POLL_INTERVAL).await;
            }
            self.is_saving.store(false, Ordering::Relaxed);
        }
    }

    pub(crate) fn applied_count(&self) -> u64 {
        self.lock().count
    }

    pub(crate) fn exit_report(&self, me: &PeerId) -> ExitReport {
        let applied = self.applied();
        let digest = format!("{:08x}", applied.digest.finalize());
        ExitReport { peer: IMPLEMENTATION, me: me.to_string(), applied: applied.count, digest }
    }

    fn applied(&self) -> Applied {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Applied> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Name of the snapshot file that holds the count and digest.
const DIGEST_FILE: &str = "digest";
/// Name of the snapshot file that holds the padding.
const PADDING_FILE: &str = "state";
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_crc32_of_payloads_in_order() {
        let machine = SharedState::default();
        for payload in ["1234", "", "56789"] {
            machine.lock().add(payload.as_bytes());
        }
        let line = serde_json::to_string(&machine.exit_report(&"a:1".parse().unwrap())).unwrap();
        // The standard CRC-32 check value, for "123456789".
        let expected = r#"{"peer":"jraft-rs","self":"a:1","applied":3,"digest":"cbf43926"}"#;
        assert_eq!(line, expected);
    }

    #[test]
    fn digest_resumes_from_its_string_form() {
        let mut before = Applied::default();
        before.add(b"12345");
        assert_eq!(before.to_string(), "1 cbf53a1c");
        let mut after = Applied::parse(" 1 cbf53a1c\n").unwrap();
        after.add(b"6789");
        assert_eq!(after.to_string(), "2 cbf43926");
        for text in ["", "1", "1 x", "-1 00000000", "1 cbf53a1c 2"] {
            assert!(Applied::parse(text).is_none(), "{text:?}");
        }
    }
}
