//! The archiver's end of the RPC.

use std::time::Duration;

use bytes::Bytes;
use jraft_spi::{Endpoint, GroupId, RaftError, Status, Term};

use super::server::{COMPACTED, DIVERGED};
use super::{ARCHIVE_RPC, ArchiveRequest, Batch, EntriesRequest, GroupMark, MarkRequest};
use crate::service::admin::codec::{decode, encode};
use crate::service::admin::{REQUEST_TIMEOUT, rpc_status};
use crate::service::{Runtime, UserClient};

/// Why a member has returned no entries.
#[derive(Clone, Debug)]
pub enum FetchError {
    /// It has deleted the first of them.
    Compacted,
    /// It has the same history ID, but not the preceding entry.
    Diverged,
    /// It has not responded, is behind, or has another history.
    Failed(Status),
}

/// Sends the requests of an archiver. With TLS, the runtime needs the role of a backup job.
#[derive(Clone, Debug)]
pub struct ArchiveClient(UserClient);

impl ArchiveClient {
    /// Creates a client that shares the connections of `runtime`.
    pub fn new(runtime: &Runtime) -> Self {
        Self(runtime.user_client())
    }

    /// Returns the mark of each group in `request`. A hold is also the time limit of the call.
    ///
    /// # Errors
    /// Fails unless `process` leads all these groups. `ENOENT` means that it lacks this RPC.
    pub async fn mark(
        &self,
        process: &Endpoint,
        request: MarkRequest,
    ) -> Result<Vec<GroupMark>, Status> {
        let timeout = request.hold.map_or(REQUEST_TIMEOUT, |(_, time)| time);
        let count = request.groups.len();
        let body = self.call(process, &ArchiveRequest::Mark(request), timeout).await?;
        let marks: Vec<GroupMark> = decode(&body)?;
        if marks.len() == count { Ok(marks) } else { Err(malformed(process)) }
    }

    /// Ends the hold `id` of `groups`, each of which has the term of its mark.
    ///
    /// # Errors
    /// Fails if a group may have committed a command since its mark.
    pub async fn release(
        &self,
        process: &Endpoint,
        id: u64,
        groups: Vec<(GroupId, Term)>,
    ) -> Result<(), Status> {
        self.call(process, &ArchiveRequest::Release(id, groups), REQUEST_TIMEOUT).await.map(drop)
    }

    /// Returns the first of the requested entries: at least one, and about 1 MiB at most.
    ///
    /// # Errors
    /// See [`FetchError`].
    pub async fn entries(
        &self,
        request: EntriesRequest,
        timeout: Duration,
    ) -> Result<Batch, FetchError> {
        let process = request.member.endpoint().clone();
        let after = request.after.id;
        let last = request.last;
        let is_requested =
            |batch: &Batch| batch.after() == after && batch.last().index <= last.index;
        match self.call(&process, &ArchiveRequest::Entries(request), timeout).await {
            Ok(body) => Batch::decode(body)
                .filter(is_requested)
                .ok_or_else(|| FetchError::Failed(malformed(&process))),
            Err(error) if error.is(COMPACTED) => Err(FetchError::Compacted),
            Err(error) if error.is(DIVERGED) => Err(FetchError::Diverged),
            Err(error) => Err(FetchError::Failed(error)),
        }
    }

    async fn call(
        &self,
        process: &Endpoint,
        request: &ArchiveRequest,
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        let response = self.0.invoke(process, encode(ARCHIVE_RPC, request)?, timeout).await;
        response.map(|response| response.body).map_err(|error| {
            let error = rpc_status(error);
            Status::from_wire(error.code(), format!("{process}: {}", error.message()))
        })
    }
}

fn malformed(process: &Endpoint) -> Status {
    Status::new(RaftError::EIO, format!("the response of {process} does not match the request"))
}
