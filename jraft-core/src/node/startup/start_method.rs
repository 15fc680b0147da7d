//! Refuses to start a node on data that another start method wrote, which it would misread.
//!
//! A node without such data rejects the leader instead (`jraft_consensus::replication::append`).

use jraft_spi::NodeId;
use jraft_spi::message::StartMethod;
use jraft_spi::snapshot::{OMITTED_FILE, SnapshotFiles};
use jraft_spi::storage::StorageError;

use crate::state_machine::{DATABASE_FILE, HostedMachine, LIBRARY_STATE_FILE};
use crate::worker::log::OpenedGroup;

/// Checks that `machine` can read the log and the newest snapshot.
pub(crate) fn check_start_method(
    id: &NodeId,
    machine: &dyn HostedMachine,
    opened: &OpenedGroup,
    snapshot: Option<&dyn SnapshotFiles>,
) -> Result<(), StorageError> {
    let own = machine.start_method();
    let in_meta = opened.meta.as_ref().and_then(|meta| meta.start_method);
    let log = &opened.recovered;
    let stored = match snapshot {
        // Configuration entries are the same for all methods.
        None if log.last.0 <= log.configurations.len() as u64 => None,
        None => in_meta,
        Some(snapshot) => {
            let saved_by = method_that_saved(snapshot);
            if saved_by == own && log.last <= snapshot.table().last.id.index {
                // A failed attempt to convert a backup has already written the metadata. That must
                // not keep the backup's own method from starting.
                None
            } else if own == StartMethod::Stored {
                // It converts a restored backup, whose metadata names no method yet.
                in_meta
            } else {
                in_meta.or(Some(saved_by))
            }
        }
    };

    match stored {
        Some(stored) if stored != own => Err(StorageError::Other(format!(
            "cannot start {id} with {own}, which cannot read its data: start it with {stored}, \
             which wrote that data"
        ))),
        _ => Ok(()),
    }
}

fn method_that_saved(snapshot: &dyn SnapshotFiles) -> StartMethod {
    let table = snapshot.table();
    let has_database = table.find(DATABASE_FILE).or_else(|| table.find(OMITTED_FILE)).is_some();
    if table.find(LIBRARY_STATE_FILE).is_none() {
        StartMethod::Start
    } else if table.is_checkpoint() || has_database {
        StartMethod::Stored
    } else {
        StartMethod::App
    }
}
