//! What a node finds on its disk at its start, and whether the parts belong together. If not, one of them was lost.

use jraft_spi::storage::{DATA_LOSS_REMEDY, RaftMeta, Recovered, StorageError};
use jraft_spi::{LogIndex, NodeId};

use crate::raft::state::snapshot::OpenedSnapshot;

/// Term and vote, if they can belong to the log and the snapshot beside them.
pub(super) fn checked_meta(
    id: &NodeId,
    meta: Option<&RaftMeta>,
    log: &Recovered,
    snapshot: &OpenedSnapshot,
) -> Result<RaftMeta, StorageError> {
    check_log(id, log, snapshot)?;
    let last = log.last.max(snapshot.last.id.index);
    let meta = match meta {
        Some(meta) => meta.clone(),
        None if last == LogIndex::ZERO => return Ok(RaftMeta::default()),
        None => {
            return Err(lost(format!(
                "term and vote of {id} are missing beside a log of {last} entries: this node could vote twice in a term"
            )));
        }
    };
    let last_term = log.terms.last().map(|&(_, term)| term).unwrap_or_default();
    let last_term = last_term.max(snapshot.last.id.term);
    if last_term > meta.term {
        return Err(lost(format!(
            "the log of {id} ends in term {last_term}, its metadata in term {}: metadata was lost",
            meta.term
        )));
    }
    Ok(meta)
}

/// The log must go on behind the snapshot. After an interrupted install it need not: then the snapshot replaces it.
fn check_log(id: &NodeId, log: &Recovered, snapshot: &OpenedSnapshot) -> Result<(), StorageError> {
    let first = log.first;
    let last = log.last;
    let end = snapshot.last.id;
    if snapshot.installed || log.continues(end) {
        return Ok(());
    }
    Err(lost(if first > end.index.next() && end.index == LogIndex::ZERO {
        format!("the log of {id} begins at {first}, and there is no snapshot of what came before")
    } else if first > end.index.next() {
        format!(
            "the log of {id} begins at {first}, and the newest snapshot that can be read ends at {end}: a newer one was lost"
        )
    } else {
        format!(
            "the newest snapshot of {id} ends at {end}, and the log beside it ends at {last}: the log was lost"
        )
    }))
}

fn lost(what: String) -> StorageError {
    StorageError::Other(format!("{what}; {DATA_LOSS_REMEDY}"))
}
