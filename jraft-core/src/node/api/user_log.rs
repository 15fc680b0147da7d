//! Reads applied commands back from the log. Corresponds to SOFAJRaft's
//! `NodeImpl#readCommittedUserLog` and `UserLog`.

use std::sync::Arc;

use bytes::Bytes;
use jraft_spi::{EntryType, LogEntry, LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::handle::Node;
use crate::closure::NODE_SHUT_DOWN;
use crate::node::node_impl::NodeImpl;
use crate::node_status::Role;
use crate::worker::log::reader::{AppReadJob, Job};
use crate::worker::storage_error_status;

/// A command in the log, as returned by [`Node::read_committed_user_log`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserLog {
    /// The index of the entry, which may be greater than the requested index.
    pub index: LogIndex,
    /// The command: the bytes that [`Entry::data`](crate::Entry::data) gives the state machine.
    pub data: Bytes,
}

/// An error of [`Node::read_committed_user_log`]. The messages are those of SOFAJRaft.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum UserLogError {
    /// The requested index is 0. The log starts at index 1.
    #[error("Request index is invalid: 0")]
    InvalidIndex,
    /// This node has not applied the requested index yet.
    #[error("Request index {index} is greater than lastAppliedIndex: {applied}")]
    NotApplied {
        /// The requested index.
        index: LogIndex,
        /// The last applied index.
        applied: LogIndex,
    },
    /// The entry was removed by log compaction, or replaced by a snapshot from the leader.
    #[error("User log is deleted at index: {index}")]
    Compacted {
        /// The index of the missing entry.
        index: LogIndex,
    },
    /// There is no command from the requested index to the last applied index, only internal
    /// entries such as configuration changes.
    #[error("No user log between index:{index} and last_applied_index:{applied}")]
    NoUserLog {
        /// The requested index.
        index: LogIndex,
        /// The last applied index.
        applied: LogIndex,
    },
    /// The node has shut down (`ENODESHUTDOWN`), or the entry cannot be read or decoded (`EIO`).
    #[error("{0}")]
    Failed(Status),
}

impl Node {
    /// Returns the first command in this node's log at or after `index`.
    ///
    /// Internal entries, such as configuration changes, are skipped. The search ends at the last
    /// entry that this node had applied when the call started, so the result is always committed.
    /// To iterate, start at `report().log.first` and call again with the returned index plus one,
    /// until the error is `NotApplied` or `NoUserLog`.
    ///
    /// The read is local and works on any member; await [`read_index`](Self::read_index) first to
    /// include everything that the group has committed. Entries that are no longer in memory are
    /// read on a background thread. The future therefore never blocks, and any executor can run it.
    ///
    /// In a group started with `start_app` or [`start_forwarding`], the header that the library
    /// adds to each command is removed, and the library's own control entries are skipped. The
    /// command of an `App` is returned as MessagePack; decode it with `rmp_serde::from_slice`. A
    /// request that was retried with `propose_once` is applied once, but each attempt that reached
    /// the log is returned.
    ///
    /// Follows SOFAJRaft's `Node.readCommittedUserLog`.
    ///
    /// # Errors
    /// - [`UserLogError::InvalidIndex`] or [`UserLogError::NotApplied`] if `index` is 0 or greater
    ///   than the applied index.
    /// - [`UserLogError::Compacted`] if the entry is no longer in the log.
    /// - [`UserLogError::NoUserLog`] if only internal entries follow.
    /// - [`UserLogError::Failed`] if the node has shut down or the entry cannot be read. A failed
    ///   read does not affect the node.
    ///
    /// # Cancel safety
    /// Cancel safe: a read has no side effects.
    ///
    /// [`start_forwarding`]: crate::RaftGroupBuilder::start_forwarding
    pub async fn read_committed_user_log(&self, index: LogIndex) -> Result<UserLog, UserLogError> {
        let node = self.inner();
        let applied = node.view.applied();
        if index == LogIndex::ZERO {
            return Err(UserLogError::InvalidIndex);
        }
        if index > applied {
            return Err(UserLogError::NotApplied { index, applied });
        }
        for index in (index.0..=applied.0).map(LogIndex) {
            let entry = node.applied_entry(index).await?;
            if entry.kind != EntryType::Data {
                continue;
            }
            // `extract_command` is set only in groups that add a header to each command.
            let command = match node.extract_command {
                Some(extract_command) => {
                    extract_command(entry.data).map_err(|reason| read_error(index, &reason))?
                }
                None => Some(entry.data),
            };
            if let Some(data) = command {
                return Ok(UserLog { index, data });
            }
        }
        Err(UserLogError::NoUserLog { index, applied })
    }
}

impl NodeImpl {
    /// Returns an applied entry. Checks memory first, because a leader can apply an entry before it
    /// has persisted its own copy.
    async fn applied_entry(&self, index: LogIndex) -> Result<LogEntry, UserLogError> {
        self.check_readable(index)?;
        if let Some(entry) = self.with_state(|state| state.entry_in_memory(index)) {
            return Ok(entry);
        }
        let result = self.read_from_disk(index).await;
        if result.is_err() {
            // Compaction or a shutdown may have raced with the read.
            self.check_readable(index)?;
        }
        result
    }

    fn check_readable(&self, index: LogIndex) -> Result<(), UserLogError> {
        // In the order of `Role`, `Shutting` and all greater values mean that shutdown has begun.
        if self.view.role() >= Role::Shutting {
            return Err(shutdown_error());
        }
        if index < self.with_state(|state| state.first_log_index()) {
            return Err(UserLogError::Compacted { index });
        }
        Ok(())
    }

    async fn read_from_disk(&self, index: LogIndex) -> Result<LogEntry, UserLogError> {
        // The semaphore limits concurrent reads. The job holds the permit until it is dropped.
        let permit = Arc::clone(&self.entry_read_permits).acquire_owned().await;
        let permit = Box::new(permit.map_err(|_| shutdown_error())?);
        let (reply, response) = oneshot::channel();
        let reader = Arc::clone(&self.storage.reader);
        self.storage.read_thread.push(Job::App(AppReadJob {
            reader,
            index,
            reply,
            _permit: permit,
        }));
        let entries = response.await.map_err(|_| shutdown_error())?;
        let entries =
            entries.map_err(|error| read_error(index, storage_error_status(&error).message()))?;
        let entry = entries.into_iter().find(|entry| entry.id.index == index);
        entry.ok_or_else(|| read_error(index, "entry not found in the log storage"))
    }
}

fn shutdown_error() -> UserLogError {
    UserLogError::Failed(Status::new(RaftError::ENODESHUTDOWN, NODE_SHUT_DOWN))
}

fn read_error(index: LogIndex, reason: &str) -> UserLogError {
    UserLogError::Failed(Status::new(
        RaftError::EIO,
        format!("cannot read entry {index}: {reason}"),
    ))
}
