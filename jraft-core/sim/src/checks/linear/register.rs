//! The register model: a single value with read, write and compare-and-set.

use super::Model;

/// A register that is initially empty.
#[derive(Clone, Copy, Debug)]
pub struct Register;

/// A register operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RegisterCall {
    /// Reads the value.
    Read,
    /// Writes a value.
    Write(u64),
    /// Writes `new` if the current value is `expected`.
    CompareAndSet {
        /// The expected value, or `None` for an empty register.
        expected: Option<u64>,
        /// The value to write.
        new: u64,
    },
}

impl RegisterCall {
    /// Returns the value that the call would write.
    pub(super) fn written_value(&self) -> Option<u64> {
        match *self {
            Self::Read => None,
            Self::Write(value) | Self::CompareAndSet { new: value, .. } => Some(value),
        }
    }
}

/// The result of a register operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterResponse {
    /// The value read.
    Value(Option<u64>),
    /// The write completed.
    Written,
    /// Whether the compare-and-set succeeded.
    Swapped(bool),
}

impl Model for Register {
    type State = Option<u64>;
    type Call = RegisterCall;
    type Response = RegisterResponse;

    fn initial(&self) -> Self::State {
        None
    }

    fn step(
        &self,
        state: &Self::State,
        call: &RegisterCall,
        response: Option<&RegisterResponse>,
    ) -> Option<Self::State> {
        let (next_state, actual) = match *call {
            RegisterCall::Read => (*state, RegisterResponse::Value(*state)),
            RegisterCall::Write(value) => (Some(value), RegisterResponse::Written),
            RegisterCall::CompareAndSet { expected, new } => {
                let swapped = *state == expected;
                (if swapped { Some(new) } else { *state }, RegisterResponse::Swapped(swapped))
            }
        };
        response.is_none_or(|response| *response == actual).then_some(next_state)
    }
}
