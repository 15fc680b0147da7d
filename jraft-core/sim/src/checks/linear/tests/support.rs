//! Generates linearizable histories with concurrent clients, lost responses and rejections.

use jraft_core::env::{Rng as _, SeededRng};

use crate::checks::linear::{
    Counter, CounterCall, End, Model, OpOf, Operation, Register, RegisterAnswer, RegisterCall,
};

pub(super) type RegisterOp = OpOf<Register>;
pub(super) type CounterOp = OpOf<Counter>;

/// A seeded random generator.
pub(super) struct SimRng(Box<dyn FnMut() -> u64 + Send>);

impl SimRng {
    pub(super) fn new(seed: u64) -> Self {
        Self(SeededRng::new(seed).stream("histories"))
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        (self.0)() % end
    }

    pub(super) fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }

    pub(super) fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap()
    }
}

/// A model that also computes results.
pub(super) trait Object: Model {
    fn act(&self, state: &Self::State, call: &Self::Call) -> (Self::State, Self::Answer);
}

impl Object for Register {
    fn act(&self, state: &Option<u64>, call: &RegisterCall) -> (Option<u64>, RegisterAnswer) {
        match *call {
            RegisterCall::Read => (*state, RegisterAnswer::Value(*state)),
            RegisterCall::Write(value) => (Some(value), RegisterAnswer::Written),
            RegisterCall::CompareAndSet { expected, new } if *state == expected => {
                (Some(new), RegisterAnswer::Swapped(true))
            }
            RegisterCall::CompareAndSet { .. } => (*state, RegisterAnswer::Swapped(false)),
        }
    }
}

impl Object for Counter {
    fn act(&self, state: &u64, call: &CounterCall) -> (u64, u64) {
        let after = match call {
            CounterCall::Add(more) => state + more,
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
    /// Percentages of operations with unknown outcome and of rejected operations.
    pub(super) unknown: u64,
    pub(super) failed: u64,
}

/// Generates a linearizable history. `next_call` receives the state and an increasing number.
pub(super) fn play<M: Object>(
    model: &M,
    load: Load,
    rng: &mut SimRng,
    mut next_call: impl FnMut(&mut SimRng, &M::State, u64) -> M::Call,
) -> Vec<OpOf<M>> {
    let mut history: Vec<OpOf<M>> = Vec::new();
    let mut state = model.initial();
    // Each client's pending operation, and its response if that is in flight.
    let mut clients: Vec<Option<(usize, Option<M::Answer>)>> = Vec::new();
    clients.resize_with(load.clients, || None);
    // Operations that their clients abandoned but that may still take effect.
    let mut abandoned: Vec<usize> = Vec::new();
    let mut now = 0;
    while history.len() < load.operations || clients.iter().any(Option::is_some) {
        now += 1;
        if !abandoned.is_empty() && rng.percent(5) {
            let operation = abandoned.swap_remove(rng.index(abandoned.len()));
            state = model.act(&state, &history[operation].call).0;
        }
        let client = rng.index(load.clients);
        clients[client] = match clients[client].take() {
            None if history.len() == load.operations => None,
            None => {
                let call = next_call(rng, &state, history.len() as u64 + 1);
                let client = u32::try_from(client).unwrap();
                history.push(Operation { client, call, invoked: now, ended: End::Unknown });
                Some((history.len() - 1, None))
            }
            Some((operation, None)) if rng.percent(load.failed) => {
                history[operation].ended = End::Failed;
                None
            }
            Some((operation, None)) if rng.percent(load.unknown.div_ceil(2)) => {
                abandoned.push(operation);
                None
            }
            Some((operation, None)) => {
                let (after, answer) = model.act(&state, &history[operation].call);
                state = after;
                Some((operation, Some(answer)))
            }
            Some((_, Some(_))) if rng.percent(load.unknown / 2) => None,
            Some((operation, Some(answer))) => {
                history[operation].ended = End::Answered { at: now, answer };
                None
            }
        };
    }
    history
}

/// Generates reads, writes, and `swaps` percent compare-and-sets.
pub(super) fn register(load: Load, swaps: u64, rng: &mut SimRng) -> Vec<RegisterOp> {
    play(&Register, load, rng, |rng, state, fresh| {
        if rng.percent(swaps) {
            let guess = Some(fresh.saturating_sub(1 + rng.below(20)).max(1));
            let expected = if rng.percent(70) { *state } else { guess };
            RegisterCall::CompareAndSet { expected, new: fresh }
        } else if rng.percent(50) {
            RegisterCall::Read
        } else {
            RegisterCall::Write(fresh)
        }
    })
}

/// Generates reads and additions of 1 to `max`.
pub(super) fn counter(load: Load, max: u64, rng: &mut SimRng) -> Vec<CounterOp> {
    play(&Counter, load, rng, |rng, _, _| match rng.percent(30) {
        true => CounterCall::Read,
        false => CounterCall::Add(1 + rng.below(max)),
    })
}
