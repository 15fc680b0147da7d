//! Refuses to start a node on data that another start method wrote, which it would misread.
//!
//! A node without such data rejects the leader instead (`raft::replication::append`).

use jraft_spi::NodeId;
use jraft_spi::message::StartMethod;
use jraft_spi::snapshot::SnapshotFiles;
use jraft_spi::storage::StorageError;

use crate::state_machine::library_state_file;
use crate::worker::log::OpenedGroup;

/// Checks that a node that is started with `own` can read its log and its newest snapshot.
pub(crate) fn check_start_method(
    id: &NodeId,
    own: StartMethod,
    opened: &OpenedGroup,
    snapshot: Option<&dyn SnapshotFiles>,
) -> Result<(), StorageError> {
    let in_meta = opened.meta.as_ref().and_then(|meta| meta.start_method);
    let stored = match snapshot {
        Some(snapshot) => match forwarding_method(snapshot).or(in_meta) {
            // A backup without library state can initialize it, which migrates the group.
            None if own == StartMethod::StartForwarding => None,
            method => method.or(Some(StartMethod::Start)),
        },
        // Configuration entries are the same for all methods.
        None if opened.recovered.last.0 <= opened.recovered.configurations.len() as u64 => None,
        None => in_meta,
    };
    match stored {
        Some(stored) if stored != own => Err(StorageError::Other(format!(
            "cannot start {id} with `{own}`, which cannot read its data: start it with `{stored}`, \
             which wrote that data"
        ))),
        _ => Ok(()),
    }
}

/// Returns the method that wrote the library state in `snapshot`, if there is any.
fn forwarding_method(snapshot: &dyn SnapshotFiles) -> Option<StartMethod> {
    let has_file = |name| snapshot.table().files.iter().any(|file| file.name == name);
    let methods = [StartMethod::StartForwarding, StartMethod::StartApp];
    methods.into_iter().find(|method| has_file(library_state_file(*method)))
}
