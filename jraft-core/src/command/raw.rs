//! A forwarding group on raw bytes, for the simulator and the tests of this crate.
#![cfg_attr(not(feature = "sim"), allow(dead_code, reason = "the unit tests need only a part"))]

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use jraft_consensus::Rejection;
use jraft_spi::LogIndex;

use super::dedup::request_id::RequestId;
use super::envelope::{self, RequestKey};
use super::handle::RawHandle;
use super::member::AppInfo;
use super::proposal::ReplyFuture;
use super::requirements::Requirements;
use super::watch::{self, ReadKind, WatchedState};
use crate::error::Error;
use crate::service::{RaftGroupBuilder, RaftGroupService, StartError};
use crate::state_machine::{Database, ForwardingStateMachine};

#[doc(hidden)]
impl RaftGroupBuilder {
    /// Starts a node whose commands are bytes, all of which are valid.
    pub async fn start_raw(
        self,
        machine: impl ForwardingStateMachine,
    ) -> Result<RaftGroupService<RawHandle>, StartError> {
        self.start_with_version(machine, 1, |_| Ok(1)).await
    }

    /// Starts a node with the given application version. `required_version` returns the version
    /// that a command needs, or an error if the command cannot be decoded.
    pub async fn start_with_version(
        self,
        machine: impl ForwardingStateMachine,
        version: u32,
        required_version: fn(&[u8]) -> Result<u32, String>,
    ) -> Result<RaftGroupService<RawHandle>, StartError> {
        self.start_app_host(Box::new(machine), raw_app_info(version, required_version)).await
    }

    /// Like [`start_with_version`](Self::start_with_version), for a state that is in a database.
    pub async fn start_with_database(
        self,
        database: impl Database,
        version: u32,
        required_version: fn(&[u8]) -> Result<u32, String>,
    ) -> Result<RaftGroupService<RawHandle>, StartError> {
        self.start_stored_host(Box::new(database), raw_app_info(version, required_version)).await
    }
}

fn raw_app_info(version: u32, required_version: fn(&[u8]) -> Result<u32, String>) -> AppInfo {
    let requirements = move |command: &[u8]| required_version(command).map(Requirements::version);
    AppInfo::new(Box::new(requirements), version)
}

/// These methods behave like those of `AppHandle`.
#[doc(hidden)]
impl RawHandle {
    pub fn propose(&self, command: impl AsRef<[u8]>) -> RawProposal {
        self.propose_requiring_version(None, command.as_ref(), 1)
    }

    pub fn propose_once(&self, id: RequestId, command: impl AsRef<[u8]>) -> RawProposal {
        self.propose_requiring_version(Some(id), command.as_ref(), 1)
    }

    pub fn propose_requiring_version(
        &self,
        id: Option<RequestId>,
        command: &[u8],
        version: u32,
    ) -> RawProposal {
        let mut bytes = envelope::header(id.map(RequestKey::Id));
        bytes.extend_from_slice(command);
        RawProposal(self.submit_encoded(id, bytes, Requirements::version(version)))
    }

    pub async fn read<R: Send + 'static>(
        &self,
        f: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Rejection> {
        let index = self.read_index().await?;
        self.wait_for_schema().await?;
        self.node().inner().read_at(index, f).await
    }

    pub async fn read_local<R: Send + 'static>(
        &self,
        f: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Rejection> {
        self.node().inner().read_at(LogIndex::ZERO, f).await
    }

    pub async fn wait_for<T: Send + 'static>(
        &self,
        mut condition: impl FnMut() -> Option<T> + Send + 'static,
    ) -> Result<T, Rejection> {
        watch::wait_for(self, &Arc::default(), move |()| condition()).await
    }
}

impl WatchedState for RawHandle {
    type View = ();

    fn member(&self) -> &RawHandle {
        self
    }

    fn reads_block_commands(&self) -> bool {
        true
    }

    async fn read_at<T: Send + 'static>(
        &self,
        index: LogIndex,
        _: ReadKind,
        f: impl FnOnce(&()) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        self.node().inner().read_at(index, || f(&())).await
    }
}

/// The future of a command that was proposed as bytes.
#[must_use = "dropping the future loses the result of the command"]
#[derive(Debug)]
pub struct RawProposal(ReplyFuture);

#[doc(hidden)]
impl RawProposal {
    pub async fn with_index(self) -> Result<(Bytes, LogIndex), Error> {
        self.0.await.map(|applied| (applied.reply, applied.index))
    }
}

impl Future for RawProposal {
    type Output = Result<Bytes, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_ok(|applied| applied.reply)
    }
}
