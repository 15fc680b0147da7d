//! A linearizability checker.
//!
//! A history is linearizable if each operation can be assigned an instant between its invocation
//! and its response such that a sequential object gives the same results.
//!
//! The search is Wing and Gong's, with Lowe's memoization ("Testing for linearizability", 2016).
//! Its cost is exponential in the number of concurrent operations. To keep it fast, write each
//! value only once and spread the operations over many keys, with at most 8 clients and 2,000
//! operations per key.

mod by_key;
mod counter;
mod describe;
mod events;
mod register;
mod search;
#[cfg(test)]
mod tests;
mod unique;
mod zones;

use std::fmt::Debug;

pub use by_key::check_registers;
pub use counter::{Counter, CounterCall, check_counter};
pub use register::{Register, RegisterCall, RegisterResponse};

/// The sequential specification of an object.
pub trait Model {
    /// The object's state.
    type State: Clone + Ord + Debug;
    /// An operation. Equal calls have the same effect.
    type Call: Ord + Debug;
    /// The result of an operation.
    type Response: Debug;

    /// Returns the initial state.
    fn initial(&self) -> Self::State;

    /// Returns the state after `call`, or `None` if `call` cannot return `response` in `state`. If
    /// `response` is `None`, any result is accepted.
    fn step(
        &self,
        state: &Self::State,
        call: &Self::Call,
        response: Option<&Self::Response>,
    ) -> Option<Self::State>;
}

/// One client operation and its outcome.
///
/// All times come from one clock that the clients share: either simulated time or a counter of
/// events. An operation that ends at the instant another begins counts as concurrent with it. An
/// event counter avoids such ties, and therefore detects more violations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation<C, A> {
    /// The client that invoked the operation. Used only to describe a violation.
    pub client: u32,
    /// The call.
    pub call: C,
    /// The invocation time.
    pub invoked: u64,
    /// The outcome.
    pub completion: Completion<A>,
}

/// An operation of a model.
type ModelOp<M> = Operation<<M as Model>::Call, <M as Model>::Response>;

impl<C, A> Operation<C, A> {
    /// Returns the result, if the client received one.
    pub fn response(&self) -> Option<&A> {
        match &self.completion {
            Completion::Returned { response, .. } => Some(response),
            Completion::Unknown | Completion::Failed => None,
        }
    }

    /// Returns when the client received the result.
    pub fn returned_at(&self) -> Option<u64> {
        match self.completion {
            Completion::Returned { at, .. } => Some(at),
            Completion::Unknown | Completion::Failed => None,
        }
    }
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion<A> {
    /// The client received a result.
    Returned {
        /// The response time.
        at: u64,
        /// The result.
        response: A,
    },
    /// The client received no result. The operation may take effect once, at any time after its
    /// invocation, or never.
    Unknown,
    /// The operation was rejected and never takes effect. Observing its effect is a violation.
    Failed,
}

/// The limit on search effort.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Maximum number of model steps.
    pub steps: u64,
}

impl Default for Budget {
    /// Returns a budget that limits a search to about 100 MiB of memory and, in a debug build,
    /// about three seconds.
    fn default() -> Self {
        Self { steps: 2_000_000 }
    }
}

/// The result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// A linearization exists.
    Linearizable,
    /// No linearization exists.
    Violation {
        /// Readable lines that show the longest valid order and the operations that cannot follow
        /// it.
        explanation: Vec<String>,
    },
    /// The budget was exhausted before the search finished, so the history may or may not be
    /// linearizable.
    Inconclusive {
        /// The steps taken.
        steps: u64,
    },
}

impl Verdict {
    /// Returns whether a linearization was found; false if the search was inconclusive.
    pub fn is_linearizable(&self) -> bool {
        *self == Self::Linearizable
    }

    /// Returns whether the history is definitely not linearizable.
    pub fn is_violation(&self) -> bool {
        matches!(self, Self::Violation { .. })
    }
}

/// Searches for a linearization of `operations`.
///
/// # Panics
///
/// Panics if an operation ends before it is invoked, which is a bug in the recorder.
pub fn check<M: Model>(
    model: &M,
    operations: &[Operation<M::Call, M::Response>],
    budget: Budget,
) -> Verdict {
    search::Search::new(model, operations).run(budget)
}
