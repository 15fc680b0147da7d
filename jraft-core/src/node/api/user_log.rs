//! Reads applied commands back from the log. Corresponds to SOFAJRaft's
//! `NodeImpl#readCommittedUserLog` and `UserLog`.

use std::sync::Arc;

use bytes::Bytes;
use jraft_consensus::{Rejection, Role};
use jraft_spi::storage::ReadLimit;
use jraft_spi::{EntryType, LogEntry, LogIndex, RaftError, Status};
use tokio::sync::oneshot;

use super::handle::Node;
use crate::node::node_impl::NodeImpl;
use crate::rejection;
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

impl Node {
    /// Returns the first applied command at or after `index`, or `None` if there is none yet.
    ///
    /// Follows SOFAJRaft's `Node.readCommittedUserLog`. See
    /// [`read_committed_user_logs`](Self::read_committed_user_logs), which reads a range.
    ///
    /// # Errors
    /// Returns the same [`Rejection`]s as `read_committed_user_logs`.
    ///
    /// # Cancel safety
    /// Cancel safe: a read has no side effects.
    pub async fn read_committed_user_log(
        &self,
        index: LogIndex,
    ) -> Result<Option<UserLog>, Rejection> {
        Ok(self.read_committed_user_logs(index, 1).await?.pop())
    }

    /// Returns up to `max_count` applied commands from this node's log, starting at `from`.
    ///
    /// The result has at most about 1 MiB beyond its first command, and is empty only if no command
    /// at or after `from` has been applied. Internal entries, such as configuration changes, are
    /// skipped. For a change feed, call again with the last index plus one. Compaction does not
    /// wait for a reader, so set `log_retention_bytes` to cover its lag.
    ///
    /// The read is local and works on any member; await [`read_index`](Self::read_index) first to
    /// include everything that the group has committed. Entries that are no longer in memory are
    /// read on a background thread. The future therefore never blocks, and any executor can run it.
    ///
    /// In a group started with `start_app`, the header that the library adds to each command is
    /// removed, and the library's own control entries are skipped. The command is returned as
    /// MessagePack; decode it with `rmp_serde::from_slice`. If it contains a value like
    /// `Some(None)`, an extension with its marks precedes it. A request that was
    /// retried with `propose_once` is applied once, but each attempt that reached the log is
    /// returned.
    ///
    /// In a group started with [`start_stored`], the result is always empty, because the log holds
    /// the writes of commands instead of the commands.
    ///
    /// # Errors
    /// - [`Rejection::Invalid`] if `from` is 0 (`EINVAL`), or is compacted (`ELOGDELETED`).
    /// - [`Rejection::ShuttingDown`] if the node has shut down.
    /// - [`Rejection::Failed`] if an entry cannot be read (`EIO`). This does not affect the node.
    ///
    /// # Cancel safety
    /// Cancel safe: a read has no side effects.
    ///
    /// [`start_stored`]: crate::RaftGroupBuilder::start_stored
    pub async fn read_committed_user_logs(
        &self,
        from: LogIndex,
        max_count: usize,
    ) -> Result<Vec<UserLog>, Rejection> {
        if from == LogIndex::ZERO {
            let status = Status::new(RaftError::EINVAL, "Request index is invalid: 0");
            return Err(Rejection::Invalid(status));
        }
        let node = self.inner();
        let applied = node.view.applied();
        let mut next = from;
        let mut commands = Vec::new();
        let mut bytes = 0;
        while next <= applied && commands.len() < max_count && bytes < MAX_READ_BYTES {
            let unread_count = (applied.0 - next.0) as usize + 1;
            let entries = unread_count.min(max_count - commands.len());
            let limit = ReadLimit { entries, bytes: MAX_READ_BYTES - bytes };
            for entry in node.applied_entries(next, limit).await? {
                next = entry.id.index.next();
                bytes += entry.data.len();
                commands.extend(node.command_of(entry)?);
            }
            // The bytes of internal entries must not end a read that has found no command.
            if commands.is_empty() {
                bytes = 0;
            }
        }
        Ok(commands)
    }
}

impl NodeImpl {
    /// Returns at least one applied entry. Checks memory first, because a leader can apply an entry
    /// before it has persisted its own copy.
    pub(crate) async fn applied_entries(
        &self,
        from: LogIndex,
        limit: ReadLimit,
    ) -> Result<Vec<LogEntry>, Rejection> {
        self.check_readable(from)?;
        let (entry, first_in_memory) =
            self.with_state(|state| (state.entry_in_memory(from), state.first_index_in_memory()));
        if let Some(entry) = entry {
            return Ok(vec![entry]);
        }
        // For the entries in memory, the disk may still have those that they have replaced.
        let evicted_count = first_in_memory.0.saturating_sub(from.0) as usize;
        let limit = ReadLimit { entries: limit.entries.min(evicted_count), ..limit };
        let result = self.read_from_disk(from, limit).await;
        if result.is_err() {
            // Compaction or a shutdown may have raced with the read.
            self.check_readable(from)?;
        }
        result
    }

    /// Returns the application's command in `entry`, or `None` for an internal entry.
    fn command_of(&self, entry: LogEntry) -> Result<Option<UserLog>, Rejection> {
        if entry.kind != EntryType::Data {
            return Ok(None);
        }
        let index = entry.id.index;
        let data = match self.extract_command {
            Some(extract) => extract(entry.data).map_err(|reason| read_error(index, &reason))?,
            None => Some(entry.data),
        };
        Ok(data.map(|data| UserLog { index, data }))
    }

    fn check_readable(&self, index: LogIndex) -> Result<(), Rejection> {
        if self.view.role() >= Role::ShuttingDown {
            return Err(rejection::shutting_down());
        }
        if index < self.with_state(|state| state.first_log_index()) {
            let message = format!("User log is deleted at index: {index}");
            return Err(Rejection::Invalid(Status::new(RaftError::ELOGDELETED, message)));
        }
        Ok(())
    }

    async fn read_from_disk(
        &self,
        from: LogIndex,
        limit: ReadLimit,
    ) -> Result<Vec<LogEntry>, Rejection> {
        // The semaphore limits concurrent reads. The job holds the permit until it is dropped.
        let permit = Arc::clone(&self.entry_read_permits).acquire_owned().await;
        let _permit = Box::new(permit.map_err(|_| rejection::shutting_down())?);
        let (reply, response) = oneshot::channel();
        let reader = Arc::clone(&self.storage.reader);
        self.storage.read_thread.push(Job::App(AppReadJob { reader, from, limit, reply, _permit }));
        match response.await.map_err(|_| rejection::shutting_down())? {
            Ok(entries) if entries.first().is_some_and(|entry| entry.id.index == from) => {
                Ok(entries)
            }
            Ok(_) => Err(read_error(from, "entry not found in the log storage")),
            Err(error) => Err(read_error(from, storage_error_status(&error).message())),
        }
    }
}

fn read_error(index: LogIndex, reason: &str) -> Rejection {
    Rejection::Failed(Status::new(RaftError::EIO, format!("cannot read entry {index}: {reason}")))
}

/// The payload bytes after which a read ends.
const MAX_READ_BYTES: usize = 1 << 20;
