//! The backtracking search for a linearization, with memoization of visited configurations.

use std::collections::BTreeMap;

use super::events::{Bits, Event, Events, Packed};
use super::{Budget, End, Model, OpOf, Verdict, describe};

/// Operations with unknown outcome and equal calls, sorted by invocation time.
///
/// They are interchangeable, so trying them in this order suffices. If a linearization uses `n` of
/// them, the first `n` invoked can replace those, because among the first `k` that it uses, one was
/// invoked no earlier than the `k`th overall. Without this, `n` lost increments would give `2^n`
/// equivalent sets.
struct UnknownGroup {
    /// Their positions in the history.
    operations: Vec<usize>,
    /// How many of them are linearized.
    taken: usize,
    /// The offset of this group in the bit set of operations with unknown outcome.
    first: usize,
}

/// A candidate for the next operation.
#[derive(Clone, Copy)]
enum Choice {
    /// A completed operation, by its number among the completed ones.
    Answered(usize),
    /// The next operation of this group. It must have been invoked by the given time.
    Unknown(usize, u64),
}

/// Where to resume looking for a candidate.
#[derive(Clone, Copy)]
enum Cursor {
    /// At this position in the event list.
    Answered(usize),
    /// At this group, among operations invoked by the given time.
    Unknown(usize, u64),
}

/// The state of a search.
pub(super) struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a [OpOf<M>],
    /// History positions of the completed operations, sorted by invocation time.
    answered: Vec<usize>,
    events: Events,
    kinds: Vec<UnknownGroup>,
    /// The linearized operations: the completed ones, and those with unknown outcome.
    taken: (Bits, Bits),
    /// Visited configurations: maps the linearized completed operations and the state to the sets
    /// of operations with unknown outcome that were used. A visit that uses a superset of one of
    /// those sets cannot find anything new. Keys are stored in full, since a hash collision could
    /// hide a linearization.
    visited: BTreeMap<(Packed, M::State), Vec<Bits>>,
    /// The choices so far, each with the state before it.
    trail: Vec<(Choice, M::State)>,
    state: M::State,
    /// The longest order so far. `fewest_left` is the number of completed operations that it omits.
    longest: Vec<usize>,
    fewest_left: usize,
    left: usize,
}

impl<'a, M: Model> Search<'a, M> {
    pub(super) fn new(model: &'a M, history: &'a [OpOf<M>]) -> Self {
        let mut spans = Vec::new();
        let mut unknown: BTreeMap<&M::Call, Vec<usize>> = BTreeMap::new();
        for (position, operation) in history.iter().enumerate() {
            match operation.ended {
                End::Answered { at, .. } => spans.push((operation.invoked, at, position)),
                End::Unknown => unknown.entry(&operation.call).or_default().push(position),
                End::Failed => {}
            }
        }
        spans.sort_unstable();
        let answered: Vec<usize> = spans.iter().map(|&(_, _, position)| position).collect();
        let spans: Vec<(u64, u64)> =
            spans.into_iter().map(|(invoked, at, _)| (invoked, at)).collect();
        let (mut kinds, mut first) = (Vec::new(), 0);
        for mut operations in unknown.into_values() {
            operations.sort_by_key(|&position| history[position].invoked);
            let length = operations.len();
            kinds.push(UnknownGroup { operations, taken: 0, first });
            first += length;
        }
        let left = answered.len();
        Self {
            model,
            history,
            events: Events::new(&spans),
            kinds,
            taken: (Bits::new(left), Bits::new(first)),
            visited: BTreeMap::new(),
            trail: Vec::new(),
            state: model.initial(),
            longest: Vec::new(),
            fewest_left: left + 1,
            left,
            answered,
        }
    }

    /// Runs the search.
    pub(super) fn run(mut self, budget: Budget) -> Verdict {
        let mut steps = 0;
        let mut cursor = Cursor::Answered(self.events.first());
        // Operations with unknown outcome need not be linearized.
        while self.left > 0 {
            let Some(choice) = self.next_choice(&mut cursor) else {
                self.keep_longest();
                let Some(back) = self.backtrack() else {
                    return Verdict::Violation {
                        explanation: describe::explain(self.model, self.history, &self.longest),
                    };
                };
                cursor = back;
                continue;
            };
            if steps == budget.steps {
                return Verdict::Inconclusive { steps };
            }
            steps += 1;
            if self.take(choice) {
                cursor = Cursor::Answered(self.events.first());
            }
        }
        Verdict::Linearizable
    }

    /// Returns the next candidate. It must be invoked before the earliest remaining return, to
    /// respect real-time order. Unknown operations are tried last: most are not needed, and the
    /// rest can wait until they are.
    fn next_choice(&self, cursor: &mut Cursor) -> Option<Choice> {
        if let Cursor::Answered(position) = *cursor {
            match self.events.at(position) {
                Event::Call(operation) => {
                    *cursor = Cursor::Answered(self.events.next(position));
                    return Some(Choice::Answered(operation));
                }
                Event::Return(at) => *cursor = Cursor::Unknown(0, at),
            }
        }
        let Cursor::Unknown(from, deadline) = *cursor else { return None };
        let invoked = |kind: &UnknownGroup| {
            let next = kind.operations.get(kind.taken);
            next.is_some_and(|&position| self.history[position].invoked <= deadline)
        };
        let kind = from + self.kinds[from..].iter().position(invoked)?;
        *cursor = Cursor::Unknown(kind + 1, deadline);
        Some(Choice::Unknown(kind, deadline))
    }

    /// Linearizes `choice` if the model allows it and the resulting configuration is new.
    fn take(&mut self, choice: Choice) -> bool {
        let history = self.history;
        let operation = &history[self.place_of(choice)];
        let Some(after) = self.step(&self.state, operation) else { return false };
        let unknown = operation.answer().is_none();
        // An operation with unknown outcome can be omitted if it changes nothing.
        if unknown && after == self.state || !self.depends_on_previous(operation, &after) {
            return false;
        }
        self.flip(choice);
        let visits = self.visited.entry((self.taken.0.packed(), after.clone())).or_default();
        if visits.iter().any(|fewer| fewer.is_subset(&self.taken.1)) {
            self.flip(choice);
            return false;
        }
        visits.push(self.taken.1.clone());
        match choice {
            Choice::Answered(number) => {
                self.events.lift(number);
                self.left -= 1;
            }
            Choice::Unknown(kind, _) => self.kinds[kind].taken += 1,
        }
        self.trail.push((choice, std::mem::replace(&mut self.state, after)));
        true
    }

    /// Returns false if the previous operation has an unknown outcome and `operation` could reach
    /// `after` without it or ahead of it.
    ///
    /// Pruning that case loses nothing. The search also tries `operation` before the unknown one,
    /// which has no return and so can still follow where it is needed.
    fn depends_on_previous(&self, operation: &OpOf<M>, after: &M::State) -> bool {
        let Some((Choice::Unknown(kind, _), before)) = self.trail.last() else { return true };
        let kind = &self.kinds[*kind];
        let unknown = &self.history[kind.operations[kind.taken - 1]];
        let Some(without) = self.step(before, operation) else { return true };
        let changes_places =
            || operation.answer().is_some() && self.step(&without, unknown).as_ref() == Some(after);
        without != *after && !changes_places()
    }

    fn step(&self, state: &M::State, operation: &OpOf<M>) -> Option<M::State> {
        self.model.step(state, &operation.call, operation.answer())
    }

    /// Undoes the last choice. Returns where to resume, or `None` if there is nothing to undo.
    fn backtrack(&mut self) -> Option<Cursor> {
        let (choice, before) = self.trail.pop()?;
        self.state = before;
        let cursor = match choice {
            Choice::Answered(number) => {
                self.events.put_back(number);
                self.left += 1;
                Cursor::Answered(self.events.next(self.events.call_of(number)))
            }
            Choice::Unknown(kind, deadline) => {
                self.kinds[kind].taken -= 1;
                Cursor::Unknown(kind + 1, deadline)
            }
        };
        self.flip(choice);
        Some(cursor)
    }

    /// Returns the history position of the operation that `choice` selects.
    fn place_of(&self, choice: Choice) -> usize {
        match choice {
            Choice::Answered(number) => self.answered[number],
            Choice::Unknown(kind, _) => self.kinds[kind].operations[self.kinds[kind].taken],
        }
    }

    /// Toggles the operation that `choice` selects in the linearized sets.
    fn flip(&mut self, choice: Choice) {
        match choice {
            Choice::Answered(number) => self.taken.0.flip(number),
            Choice::Unknown(kind, _) => {
                self.taken.1.flip(self.kinds[kind].first + self.kinds[kind].taken);
            }
        }
    }

    /// Saves the current order if it is the longest so far.
    fn keep_longest(&mut self) {
        if self.left >= self.fewest_left {
            return;
        }
        self.fewest_left = self.left;
        let mut taken = vec![0; self.kinds.len()];
        self.longest.clear();
        for (choice, _) in &self.trail {
            self.longest.push(match *choice {
                Choice::Answered(number) => self.answered[number],
                Choice::Unknown(kind, _) => {
                    taken[kind] += 1;
                    self.kinds[kind].operations[taken[kind] - 1]
                }
            });
        }
    }
}
