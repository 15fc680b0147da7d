//! Reports to the node that its store has met a bad page.
//! `jraft_consensus::recovery::corrupt_database` describes the repair.

use std::io;
use std::sync::{Arc, OnceLock};

use jraft_consensus::event::Event;

use crate::node::Node;
use crate::state_machine::is_corruption;
use crate::sync::Mutex;

/// The corruption of the data that a store holds now. Clones share their state.
#[derive(Clone)]
pub(super) struct Corruption {
    node: Arc<OnceLock<Node>>,
    state: Arc<Mutex<State>>,
    /// The data that the calls of this clone use, unless that is always the current data.
    generation: Option<u64>,
}

#[derive(Default)]
struct State {
    /// How often the data has been replaced.
    generation: u64,
    /// The first bad page.
    description: Option<String>,
    is_reported: bool,
}

impl Corruption {
    pub(super) fn new(node: &Arc<OnceLock<Node>>) -> Self {
        Self { node: Arc::clone(node), state: Arc::default(), generation: None }
    }

    /// Returns a clone for work in the background, which may outlast the current data.
    pub(super) fn of_current_data(&self) -> Self {
        Self { generation: Some(self.state.lock().generation), ..self.clone() }
    }

    /// Reports `error` if it is about corruption, and returns whether it is.
    pub(super) fn record(&self, error: &io::Error) -> bool {
        if !is_corruption(error) {
            return false;
        }
        let mut state = self.state.lock();
        if self.generation.is_some_and(|generation| generation != state.generation) {
            return true;
        }
        let description = state.description.get_or_insert_with(|| error.to_string()).clone();
        // The lock keeps this event from following the one about the replacement.
        if let Some(node) = self.node.get()
            && !std::mem::replace(&mut state.is_reported, true)
        {
            node.inner().inbox.send(Event::DatabaseCorrupt(description));
        }
        true
    }

    /// Passes `result` on, after it has [recorded](Self::record) its error.
    pub(super) fn watch<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| _ = self.record(error))
    }

    pub(super) fn description(&self) -> Option<String> {
        self.state.lock().description.clone()
    }

    /// Forgets the corruption of the previous data.
    pub(super) fn on_replaced(&self) {
        let mut state = self.state.lock();
        *state = State { generation: state.generation + 1, ..State::default() };
    }
}

/// Returns the message for a call that has met the corruption `error`.
pub(super) fn describe(error: &io::Error) -> String {
    format!("the database of this member is corrupt: {error}")
}
