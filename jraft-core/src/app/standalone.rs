//! An `App` without a node, for a simulator.

use jraft_spi::{RaftError, Status};

use super::codec::write_command;
use super::machine::AppMachine;
use super::state::State;
use super::{App, AppHandle};
use crate::forwarding::RawHandle;
use crate::fsm::{ForwardingStateMachine, GroupTime};

/// An app without a node.
pub struct StandaloneApp<A: App> {
    machine: AppMachine<A>,
    state: State<A>,
}

impl<A: App> StandaloneApp<A> {
    /// Makes its state machine.
    pub fn new(app: A) -> Self {
        let (machine, state) = AppMachine::new(app);
        Self { machine, state }
    }

    /// The state machine.
    pub const fn machine(&mut self) -> &mut impl ForwardingStateMachine {
        &mut self.machine
    }

    /// Makes handles for a node that runs this state machine.
    pub fn handles(&self) -> impl Fn(RawHandle) -> AppHandle<A> + Send + Sync + use<A> {
        let state = self.state.clone();
        move |machine| AppHandle::new(machine, state.clone())
    }

    /// See [`App::wake_at`].
    pub fn wake_at(&self) -> Option<GroupTime> {
        self.machine.wake_at()
    }

    /// Looks at the value.
    ///
    /// # Errors
    /// `apply` has panicked.
    pub fn read<T>(&self, query: impl FnOnce(&A) -> T) -> Result<T, Status> {
        self.state.lock().read(query)
    }
}

/// A command as it stands in the log.
///
/// # Errors
/// It has no encoding, or none that can be read back.
pub fn encode_command<A: App>(cmd: &A::Cmd) -> Result<Vec<u8>, Status> {
    let mut bytes = Vec::new();
    write_command(&mut bytes, cmd)
        .map_err(|error| Status::new(RaftError::EINVAL, error.to_string()))?;
    Ok(bytes)
}
