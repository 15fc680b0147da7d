//! Decides at startup how a node whose state is in a database continues.
//!
//! The position that the database holds is compared with the latest checkpoint or snapshot, and
//! with the log. The first matching row applies.
//!
//! | the database | action |
//! | --- | --- |
//! | holds the position that the checkpoint or snapshot records | resume |
//! | holds a later entry of the log | commit that entry, and resume |
//! | belongs to another group or history | refuse to start |
//! | holds entries that the group lost in a recovery | refuse to start |
//! | is behind a full snapshot | load the snapshot |
//! | is behind a checkpoint, or too corrupt to be opened | keep the log, and wait for a snapshot from a leader |
//! | is ahead of a log that has lost data | resume as the entries arrive |
//! | anything else | refuse to start |
//!
//! None of these actions deletes anything that could be the last copy.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use jraft_consensus::snapshot::checkpoint::{DatabaseState, OpenedDatabase};
use jraft_spi::env::{Env, SpawnTarget};
use jraft_spi::snapshot::{CHECKPOINT_FILE, SnapshotFiles};
use jraft_spi::storage::{RaftMeta, StorageError};
use jraft_spi::{GroupId, LogIndex, NodeId, NodeOptions};
use tokio::sync::oneshot;

use super::recovery::Stored;
use crate::state_machine::{ApplyError, HostedMachine, Position, SnapshotReader};

const GUIDE: &str = "See docs/tasks/disk.md#lost-and-swapped-databases";
const CHECKPOINT_WITHOUT_DATABASE: &str = "its state is in the database of a `StateMachine`, which \
    this build cannot resume from. Nothing was deleted. Take a backup with the build that wrote it, \
    and restore that";

/// A state machine that has been opened.
pub(crate) struct OpenedMachine {
    pub(crate) machine: Box<dyn HostedMachine>,
    /// What the database holds, or `None` if the state is in memory.
    pub(crate) position: Option<Position>,
    /// The position that the latest checkpoint records, unless a full snapshot is newer.
    checkpoint: Option<Position>,
}

/// Opens `machine` in the worker pool, because that may block. `newest` is the latest checkpoint or
/// snapshot.
pub(crate) async fn open_machine(
    env: &Env,
    group: GroupId,
    machine: Box<dyn HostedMachine>,
    newest: Option<Arc<dyn SnapshotFiles>>,
) -> Result<OpenedMachine, StorageError> {
    let (sender, receiver) = oneshot::channel();
    let log = env.log.clone();
    let task = async move {
        let result =
            catch_unwind(AssertUnwindSafe(|| open_blocking(&group, machine, newest, &log)));
        let on_panic = |panic: Box<_>| Err(ApplyError::from_panic("open", &*panic));
        drop(sender.send(result.unwrap_or_else(on_panic)));
    };
    env.spawn.spawn("fsm", &SpawnTarget::Pool, Box::pin(task));
    let result = receiver.await.unwrap_or_else(|_| Err(ApplyError::new("the runtime has stopped")));
    result.map_err(|error| StorageError::Other(format!("cannot open the state machine: {error}")))
}

fn open_blocking(
    group: &GroupId,
    mut machine: Box<dyn HostedMachine>,
    newest: Option<Arc<dyn SnapshotFiles>>,
    log: &slog::Logger,
) -> Result<OpenedMachine, ApplyError> {
    let position = machine.open(group, log)?;
    let read_position =
        |files| Position::from_bytes(&SnapshotReader::new(files).read(CHECKPOINT_FILE)?);
    let checkpoint_files = newest.filter(|files| files.table().is_checkpoint());
    let checkpoint = checkpoint_files.map(read_position).transpose()?;
    Ok(OpenedMachine { machine, position, checkpoint })
}

impl OpenedMachine {
    /// Compares the database with what the node has stored. Returns `None` if the state is in
    /// memory. `meta` is the metadata with which the node starts.
    pub(crate) fn check(
        &self,
        id: &NodeId,
        options: &NodeOptions,
        stored: &Stored<'_>,
        meta: &RaftMeta,
    ) -> Result<Option<OpenedDatabase>, StorageError> {
        let refuse = |text: &str| Err(StorageError::Other(format!("cannot start {id}: {text}")));
        let Some(position) = self.position else {
            // Its entries would be applied to an empty state, or twice to the database.
            return self.checkpoint.map_or(Ok(None), |_| refuse(CHECKPOINT_WITHOUT_DATABASE));
        };
        if !options.raft.sync {
            return refuse("a `StoredApp` needs the option `sync`, which is off");
        }

        let corruption = self.machine.corruption().filter(|_| position == Position::NONE);
        let state = match (compare(id, position, self.checkpoint, stored, meta), corruption) {
            (Ok(DatabaseState::BehindSnapshot), _) => DatabaseState::BehindSnapshot,
            (Ok(_), Some(description)) => DatabaseState::Corrupt(description),
            (Ok(state), None) => state,
            (Err(text), _) => return refuse(&format!("{text}. Nothing was deleted. {GUIDE}")),
        };
        if let DatabaseState::Lost(description) | DatabaseState::Corrupt(description) = &state {
            stored.check_repairable(id, description)?;
        }
        let has_checkpoint = self.checkpoint.is_some();
        Ok(Some(OpenedDatabase { last: position.id(), state, has_checkpoint }))
    }
}

/// Applies the table in the module documentation to a database at `found`.
fn compare(
    id: &NodeId,
    found: Position,
    checkpoint: Option<Position>,
    stored: &Stored<'_>,
    meta: &RaftMeta,
) -> Result<DatabaseState, String> {
    let last = &stored.snapshot.last;
    let snapshot = Position::new(&id.group, last);
    let expected = checkpoint.unwrap_or(if last.id.index == LogIndex::ZERO {
        Position::NONE
    } else {
        snapshot
    });
    let is_after_snapshot = found.id().index > last.id.index;
    let mut conf = stored.conf_at(found.id().index);
    conf.id = found.id();
    let is_in_log = is_after_snapshot
        && stored.log.continues(last.id)
        && stored.log.continues(found.id())
        && found.matches(Position::new(&id.group, &conf));
    if found.matches(expected) || is_in_log {
        return Ok(DatabaseState::Current);
    }

    if found != Position::NONE && !found.is_in_group_of(snapshot) {
        return Err(format!("its database belongs to another group, and holds {found}"));
    }
    let own_ids = [stored.latest_conf().history_id, meta.history_id];
    for own_id in own_ids {
        found.check_not_after_fork(own_id)?;
    }
    found.check_in_history(own_ids)?;

    let is_behind = found.id().index < expected.id().index;
    match checkpoint {
        None if is_behind => Ok(DatabaseState::BehindSnapshot),
        Some(_) if is_behind => Ok(DatabaseState::Lost(format!(
            "the database is lost or stale: it holds {found}, but it has held {expected}"
        ))),
        _ if is_after_snapshot && meta.lost_data => Ok(DatabaseState::AheadOfLog),
        _ => Err(format!(
            "its database holds {found}, which its data directory does not have: the latest \
             checkpoint or snapshot records {expected}, and the log ends at index {}",
            stored.log.last
        )),
    }
}
