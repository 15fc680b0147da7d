//! Refuses to start a node on data that another start method wrote, which it would misread.
//!
//! A node without such data rejects the leader instead (`jraft_consensus::replication::append`).

use jraft_spi::NodeId;
use jraft_spi::message::StartMethod;
use jraft_spi::snapshot::SnapshotFiles;
use jraft_spi::storage::StorageError;

use crate::state_machine::{HostedMachine, LIBRARY_STATE_FILE};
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
    let stored = match snapshot.map(|snapshot| snapshot.table()) {
        // Configuration entries are the same for all methods.
        None if log.last.0 <= log.configurations.len() as u64 => None,
        None => in_meta,
        // The metadata of a restored backup names no method yet, so its files have to tell.
        Some(table) => match (own, table.find(LIBRARY_STATE_FILE).is_some()) {
            (StartMethod::Start, true) => in_meta.or(Some(StartMethod::App)),
            (StartMethod::Start | StartMethod::App, false) => in_meta.or(Some(StartMethod::Start)),
            // An attempt with the wrong typed method fails to load the snapshot, but has already
            // written the metadata. That must not keep the right method from starting.
            (_, true) if log.last <= table.last.id.index && !table.is_checkpoint() => None,
            _ => in_meta,
        },
    };

    match stored {
        Some(stored) if stored != own => Err(StorageError::Other(format!(
            "cannot start {id} with {own}, which cannot read its data: start it with {stored}, \
             which wrote that data"
        ))),
        _ => Ok(()),
    }
}
