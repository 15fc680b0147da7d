//! Runs an application without a node, for the simulator.

use jraft_consensus::peer_reports::versions::PROTOCOL_VERSION;
use jraft_spi::{LogIndex, RaftError, Status};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::codec::{decode_reply, decode_without_serialize, encode_command_into};
use super::machine::AppMachine;
use super::read::Reader;
#[cfg(feature = "wal")]
use super::stored::database::{OpenStore, StoredDatabase};
use super::{App, AppHandle, Application};
use crate::command::RawHandle;
use crate::error::Error;
use crate::node::AppStatus;
use crate::state_machine::{ForwardingStateMachine, GroupTime};

/// An application that is not attached to a node. `M` is its state machine or its database.
pub struct StandaloneApp<A: Application, M: ?Sized = dyn ForwardingStateMachine> {
    machine: Box<M>,
    reader: Reader<A::View>,
}

impl<A: Application, M: ?Sized> std::fmt::Debug for StandaloneApp<A, M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StandaloneApp").finish_non_exhaustive()
    }
}

impl<A: App> StandaloneApp<A> {
    /// Wraps `app` in a state machine.
    pub fn new(app: A) -> Self {
        let status = AppStatus::default();
        status.raise_protocol_version(PROTOCOL_VERSION);
        let (machine, state) = AppMachine::new(app, status.into());
        Self { machine: Box::new(machine), reader: Reader::Memory(state) }
    }

    /// Returns the result of [`App::wake_at`].
    pub fn wake_at(&self) -> Option<GroupTime> {
        self.machine.wake_at()
    }
}

#[cfg(feature = "wal")]
impl<A: super::StoredApp> StandaloneApp<super::Stored<A>, dyn crate::state_machine::Database> {
    /// Creates a database that gets its store from `open`.
    pub fn stored(
        app: std::sync::Arc<A>,
        location: crate::service::Location,
        open: OpenStore<A>,
    ) -> Self {
        let machine = StoredDatabase::new(app, location, open);
        Self { reader: machine.reader(), machine: Box::new(machine) }
    }

    /// Returns the result of `StoredApp::wake_at`, on the leader.
    pub fn wake_at(&self) -> Option<GroupTime> {
        self.machine.wake_at()
    }
}

impl<A: Application, M: ?Sized> StandaloneApp<A, M> {
    /// Returns the state machine or the database.
    pub fn machine(&mut self) -> &mut M {
        &mut self.machine
    }

    /// Returns a function that wraps the `RawHandle` of a node in a typed `AppHandle`. That node
    /// must run this state machine.
    pub fn handle_factory(&self) -> impl Fn(RawHandle) -> AppHandle<A> + Send + Sync + use<A, M> {
        let reader = self.reader.clone();
        move |raw| AppHandle::new(raw, reader.clone())
    }

    /// Runs `query` on the state.
    ///
    /// # Errors
    /// Returns `ESTATEMACHINE` if `apply` has panicked, and `EIO` if the database has failed.
    pub fn read<T>(&self, query: impl FnOnce(&A::View) -> T) -> Result<T, Status> {
        match &self.reader {
            Reader::Memory(state) => state.lock().read(query),
            Reader::Database(views) => {
                let view = (views.source.open)()?;
                drop((views.source.start_read)(&view));
                Ok(query(&view))
            }
        }
    }
}

/// Encodes a command as it is stored in the log, but without the envelope that holds metadata such
/// as the request ID and the timestamp.
///
/// # Errors
/// Returns `EINVAL` if the command cannot be encoded, or cannot be decoded again.
pub fn encode_command<A: Application>(cmd: &A::Command) -> Result<Vec<u8>, Status> {
    let mut bytes = Vec::new();
    encode_command_into(&mut bytes, cmd, usize::MAX)
        .map_err(|error| Status::new(RaftError::EINVAL, error.to_string()))?;
    Ok(bytes)
}

/// Decodes MessagePack as a member decodes a command or a state: an unknown field is an error.
///
/// # Errors
/// Returns a message if `bytes` cannot be decoded.
pub fn decode_replicated<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    decode_without_serialize(bytes).map_err(|error| error.to_string())
}

/// Returns the message of the command's error, if an encoded reply is one.
pub fn command_error_in(reply: &[u8]) -> Option<String> {
    match decode_reply::<IgnoredAny>(reply, LogIndex::ZERO) {
        Err(Error::Command(error)) => Some(error.message().to_owned()),
        _ => None,
    }
}

/// Returns the application version that an encoded command requires.
///
/// # Errors
/// Returns a message if the command cannot be decoded.
pub fn required_version<A: Application>(command: &[u8]) -> Result<u32, String> {
    Ok(super::start::requirements::<A>(command)?.version)
}
