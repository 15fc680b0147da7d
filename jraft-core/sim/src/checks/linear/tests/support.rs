//! Generates linearizable histories with concurrent clients, lost responses and rejections.

use jraft_spi::env::{Rng as _, SeededRng};

use super::super::{
    Completion, Counter, CounterCall, Model, ModelOp, Operation, Register, RegisterCall,
    RegisterResponse,
};

pub(super) type RegisterOp = ModelOp<Register>;
pub(super) type CounterOp = ModelOp<Counter>;

/// A seeded random generator.
pub(super) struct SimRng(Box<dyn FnMut() -> u64 + Send>);

impl SimRng {
    pub(super) fn new(seed: u64) -> Self {
        Self(SeededRng::new(seed).stream("histories"))
    }

    /// Returns a number in `0..end`.
    pub(super) fn below(&mut self, end: u64) -> u64 {
        (self.0)() % end
    }

    /// Returns `true` with a probability of `chance` percent.
    pub(super) fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    /// Returns a random index into a slice with `length` elements.
    pub(super) fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap()
    }
}

/// A [`Model`] that can also execute a call, which returns the next state and the response.
pub(super) trait ExecutableModel: Model {
    fn execute(&self, state: &Self::State, call: &Self::Call) -> (Self::State, Self::Response);
}

impl ExecutableModel for Register {
    fn execute(&self, state: &Option<u64>, call: &RegisterCall) -> (Option<u64>, RegisterResponse) {
        match *call {
            RegisterCall::Read => (*state, RegisterResponse::Value(*state)),
            RegisterCall::Write(value) => (Some(value), RegisterResponse::Written),
            RegisterCall::CompareAndSet { expected, new } if *state == expected => {
                (Some(new), RegisterResponse::Swapped(true))
            }
            RegisterCall::CompareAndSet { .. } => (*state, RegisterResponse::Swapped(false)),
        }
    }
}

impl ExecutableModel for Counter {
    fn execute(&self, state: &u64, call: &CounterCall) -> (u64, u64) {
        let after = match call {
            CounterCall::Add(amount) => state + amount,
            CounterCall::Read => *state,
        };
        (after, after)
    }
}

/// Workload parameters.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) clients: usize,
    pub(super) operations: usize,
    /// The percentage of operations whose outcome is unknown.
    pub(super) unknown_percent: u64,
    /// The percentage of operations that are rejected.
    pub(super) failed_percent: u64,
}

/// Generates a linearizable history. `next_call` chooses each call. It receives the object's
/// current state, and the operation's sequence number for use as a unique value.
pub(super) fn generate_history<M: ExecutableModel>(
    model: &M,
    load: Load,
    rng: &mut SimRng,
    mut next_call: impl FnMut(&mut SimRng, &M::State, u64) -> M::Call,
) -> Vec<ModelOp<M>> {
    let mut history: Vec<ModelOp<M>> = Vec::new();
    let mut state = model.initial();
    // For each client, the position in `history` of its pending operation, and the response if the
    // operation has already taken effect.
    let mut clients: Vec<Option<(usize, Option<M::Response>)>> = Vec::new();
    clients.resize_with(load.clients, || None);
    // Operations that their clients abandoned but that may still take effect.
    let mut abandoned: Vec<usize> = Vec::new();
    let mut now = 0;
    while history.len() < load.operations || clients.iter().any(Option::is_some) {
        now += 1;
        if !abandoned.is_empty() && rng.percent(5) {
            let operation = abandoned.swap_remove(rng.index(abandoned.len()));
            state = model.execute(&state, &history[operation].call).0;
        }
        let client = rng.index(load.clients);
        clients[client] = match clients[client].take() {
            None if history.len() == load.operations => None,
            None => {
                let call = next_call(rng, &state, history.len() as u64 + 1);
                let client = u32::try_from(client).unwrap();
                history.push(Operation {
                    client,
                    call,
                    invoked: now,
                    completion: Completion::Unknown,
                });
                Some((history.len() - 1, None))
            }
            Some((operation, None)) if rng.percent(load.failed_percent) => {
                history[operation].completion = Completion::Failed;
                None
            }
            // Half of the unknown outcomes arise here, where the client gives up before the
            // operation takes effect. The other half arise below, where the response is lost.
            Some((operation, None)) if rng.percent(load.unknown_percent.div_ceil(2)) => {
                abandoned.push(operation);
                None
            }
            Some((operation, None)) => {
                let (after, response) = model.execute(&state, &history[operation].call);
                state = after;
                Some((operation, Some(response)))
            }
            Some((_, Some(_))) if rng.percent(load.unknown_percent / 2) => None,
            Some((operation, Some(response))) => {
                history[operation].completion = Completion::Returned { at: now, response };
                None
            }
        };
    }
    history
}

/// Generates a history of reads, writes, and `cas_percent` percent compare-and-sets.
pub(super) fn register_history(load: Load, cas_percent: u64, rng: &mut SimRng) -> Vec<RegisterOp> {
    generate_history(&Register, load, rng, |rng, state, unique_value| {
        if rng.percent(cas_percent) {
            let guess = Some(unique_value.saturating_sub(1 + rng.below(20)).max(1));
            let expected = if rng.percent(70) { *state } else { guess };
            RegisterCall::CompareAndSet { expected, new: unique_value }
        } else if rng.percent(50) {
            RegisterCall::Read
        } else {
            RegisterCall::Write(unique_value)
        }
    })
}

/// Generates a history of reads, and additions of 1 to `max`.
pub(super) fn counter_history(load: Load, max: u64, rng: &mut SimRng) -> Vec<CounterOp> {
    generate_history(&Counter, load, rng, |rng, _, _| match rng.percent(30) {
        true => CounterCall::Read,
        false => CounterCall::Add(1 + rng.below(max)),
    })
}
