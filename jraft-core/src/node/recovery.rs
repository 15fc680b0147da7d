//! Checks at startup that the metadata, log and snapshot are consistent with each other.
//!
//! A crash cannot make them inconsistent. The log worker never writes an entry whose term is higher
//! than the persisted term. A snapshot becomes the latest one only after the log is durable up to
//! the snapshot's last entry, or after a marker is written to show that its installation is in
//! progress.
//!
//! An inconsistency therefore means that data was lost. The node could then vote twice or lack
//! committed entries, so it refuses to start.

use jraft_spi::storage::{DATA_LOSS_REMEDY, RaftMeta, Recovered, StorageError};
use jraft_spi::{LogIndex, NodeId};

use crate::raft::state::snapshot::OpenedSnapshot;

/// Returns the metadata to start with, after checking it against the log and the snapshot.
pub(super) fn checked_meta(
    id: &NodeId,
    meta: Option<&RaftMeta>,
    log: &Recovered,
    snapshot: &OpenedSnapshot,
) -> Result<RaftMeta, StorageError> {
    if let Some(reason) = &log.data_loss {
        return Err(data_loss(reason.clone()));
    }
    check_log(id, log, snapshot)?;
    let last = log.last.max(snapshot.last.id.index);
    let meta = match meta {
        Some(meta) => meta.clone(),
        None if last == LogIndex::ZERO => return Ok(RaftMeta::default()),
        None => {
            return Err(data_loss(format!(
                "term and vote of {id} are missing, but its log ends at index {last}: this \
                 node could vote twice in a term"
            )));
        }
    };
    let last_term = log.terms.last().map(|&(_, term)| term).unwrap_or_default();
    let last_term = last_term.max(snapshot.last.id.term);
    if last_term > meta.term {
        return Err(data_loss(format!(
            "the log of {id} ends in term {last_term}, but its metadata has term {}: \
             metadata was lost",
            meta.term
        )));
    }
    Ok(meta)
}

/// Checks that the log contains the snapshot's last entry or starts immediately after it
/// (`Recovered::continues`). The check is skipped if a crash interrupted a snapshot installation,
/// because the snapshot then replaces the log.
fn check_log(id: &NodeId, log: &Recovered, snapshot: &OpenedSnapshot) -> Result<(), StorageError> {
    let first = log.first;
    let last = log.last;
    let snapshot_end = snapshot.last.id;
    if snapshot.is_install_interrupted || log.continues(snapshot_end) {
        return Ok(());
    }
    Err(data_loss(if first > snapshot_end.index.next() && snapshot_end.index == LogIndex::ZERO {
        format!("the log of {id} starts at index {first}, but there is no snapshot")
    } else if first > snapshot_end.index.next() {
        format!(
            "the log of {id} starts at index {first}, but the latest readable snapshot ends \
             at {snapshot_end}: a newer snapshot was lost"
        )
    } else {
        format!(
            "the latest snapshot of {id} ends at {snapshot_end}, but its log ends at index {last}: \
             the log was lost"
        )
    }))
}

fn data_loss(message: String) -> StorageError {
    StorageError::Other(format!("{message}; {DATA_LOSS_REMEDY}"))
}
