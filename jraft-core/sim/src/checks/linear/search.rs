//! The backtracking search for a linearization. It memoizes each search state (the set of
//! linearized operations and the model's state) so that none is explored twice.

use std::collections::BTreeMap;

use super::events::{Bits, Event, Events, Packed};
use super::{Budget, Completion, Model, ModelOp, Verdict, describe};

/// Operations with unknown outcome that make the same call, sorted by invocation time.
///
/// The search only tries them in this order, which avoids `2^n` equivalent subsets for `n` such
/// operations. No linearization is lost: they differ only in invocation time, and an operation that
/// was invoked earlier can take the place of one that was invoked later.
struct UnknownGroup {
    /// Their positions in the history.
    operations: Vec<usize>,
    /// How many of them are linearized.
    used_count: usize,
    /// The index of this group's first bit in `Search::linearized_unknown`.
    bit_offset: usize,
}

/// A candidate for the next operation.
#[derive(Clone, Copy)]
enum Choice {
    /// A completed operation, identified by its index in `Search::completed`.
    Completed(usize),
    /// The next unused operation of the group with this index. `latest_invocation` is the latest
    /// invocation time that real-time order allows.
    Unknown { group: usize, latest_invocation: u64 },
}

/// Where to resume looking for a candidate.
#[derive(Clone, Copy)]
enum Cursor {
    /// At this position in the event list.
    Completed(usize),
    /// At the group with this index. `latest_invocation` is as in [`Choice::Unknown`].
    Unknown { group: usize, latest_invocation: u64 },
}

/// The state of a search.
pub(super) struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a [ModelOp<M>],
    /// History positions of the completed operations, sorted by invocation time.
    completed: Vec<usize>,
    /// The calls and returns of the completed operations that are not linearized yet, by time.
    events: Events,
    groups: Vec<UnknownGroup>,
    /// The completed operations that are linearized.
    linearized_completed: Bits,
    /// The operations with unknown outcome that are linearized.
    linearized_unknown: Bits,
    /// The visited search states. The key is the set of linearized completed operations and the
    /// model's state. The value holds, for each visit, the set of linearized operations with
    /// unknown outcome. A later visit whose set is a superset of one of these has fewer options
    /// left, so it cannot find anything new. Keys are stored in full, since a hash collision could
    /// hide a linearization.
    visited: BTreeMap<(Packed, M::State), Vec<Bits>>,
    /// The choices so far, each with the state before it.
    stack: Vec<(Choice, M::State)>,
    state: M::State,
    /// The valid order with the most completed operations so far, used to explain a violation.
    longest_order: Vec<usize>,
    /// The number of completed operations that `longest_order` omits.
    min_remaining: usize,
    /// The number of completed operations that are not linearized yet.
    remaining: usize,
}

impl<'a, M: Model> Search<'a, M> {
    pub(super) fn new(model: &'a M, history: &'a [ModelOp<M>]) -> Self {
        let mut spans = Vec::new();
        let mut unknown: BTreeMap<&M::Call, Vec<usize>> = BTreeMap::new();
        for (position, operation) in history.iter().enumerate() {
            match operation.completion {
                Completion::Returned { at, .. } => spans.push((operation.invoked, at, position)),
                Completion::Unknown => unknown.entry(&operation.call).or_default().push(position),
                Completion::Failed => {}
            }
        }

        spans.sort_unstable();
        let completed: Vec<usize> = spans.iter().map(|&(_, _, position)| position).collect();
        let spans: Vec<(u64, u64)> =
            spans.into_iter().map(|(invoked, at, _)| (invoked, at)).collect();

        let mut groups = Vec::new();
        let mut bit_offset = 0;
        for mut operations in unknown.into_values() {
            operations.sort_by_key(|&position| history[position].invoked);
            let length = operations.len();
            groups.push(UnknownGroup { operations, used_count: 0, bit_offset });
            bit_offset += length;
        }

        let remaining = completed.len();
        Self {
            model,
            history,
            events: Events::new(&spans),
            groups,
            linearized_completed: Bits::new(remaining),
            linearized_unknown: Bits::new(bit_offset),
            visited: BTreeMap::new(),
            stack: Vec::new(),
            state: model.initial(),
            longest_order: Vec::new(),
            min_remaining: remaining + 1,
            remaining,
            completed,
        }
    }

    /// Runs the search.
    pub(super) fn run(mut self, budget: Budget) -> Verdict {
        let mut steps = 0;
        let mut cursor = Cursor::Completed(self.events.first());
        // Operations with unknown outcome need not be linearized.
        while self.remaining > 0 {
            let Some(choice) = self.next_choice(&mut cursor) else {
                self.update_longest_order();
                let Some(resume_at) = self.backtrack() else {
                    return Verdict::Violation {
                        explanation: describe::explain(
                            self.model,
                            self.history,
                            &self.longest_order,
                        ),
                    };
                };
                cursor = resume_at;
                continue;
            };
            if steps == budget.steps {
                return Verdict::Inconclusive { steps };
            }
            steps += 1;
            if self.try_linearize(choice) {
                cursor = Cursor::Completed(self.events.first());
            }
        }
        Verdict::Linearizable
    }

    /// Returns the next candidate. To respect real-time order, a candidate must have been invoked
    /// before any of the remaining operations returned. Operations with unknown outcome are tried
    /// last: most of them can be omitted, and the rest have no return time that limits how late
    /// they can be placed.
    fn next_choice(&self, cursor: &mut Cursor) -> Option<Choice> {
        if let Cursor::Completed(position) = *cursor {
            match self.events.at(position) {
                Event::Call(operation) => {
                    *cursor = Cursor::Completed(self.events.next(position));
                    return Some(Choice::Completed(operation));
                }
                Event::Return(at) => *cursor = Cursor::Unknown { group: 0, latest_invocation: at },
            }
        }
        let Cursor::Unknown { group: from, latest_invocation } = *cursor else { return None };
        let is_ready = |group: &UnknownGroup| {
            let next = group.operations.get(group.used_count);
            next.is_some_and(|&position| self.history[position].invoked <= latest_invocation)
        };
        let group = from + self.groups[from..].iter().position(is_ready)?;
        *cursor = Cursor::Unknown { group: group + 1, latest_invocation };
        Some(Choice::Unknown { group, latest_invocation })
    }

    /// Linearizes `choice` if the model allows it and the resulting search state is new.
    fn try_linearize(&mut self, choice: Choice) -> bool {
        let history = self.history;
        let operation = &history[self.history_position(choice)];
        let Some(next_state) = self.step(&self.state, operation) else { return false };
        let is_unknown = operation.response().is_none();
        // Prune two cases. First, an operation with unknown outcome that changes nothing can simply
        // be omitted. Second, if the previous operation has an unknown outcome and need not precede
        // this one, the search reaches an equivalent order by another path.
        if is_unknown && next_state == self.state
            || self.previous_unknown_is_redundant(operation, &next_state)
        {
            return false;
        }

        self.flip(choice);
        let visits = self
            .visited
            .entry((self.linearized_completed.packed(), next_state.clone()))
            .or_default();
        if visits.iter().any(|visited_set| visited_set.is_subset(&self.linearized_unknown)) {
            self.flip(choice);
            return false;
        }
        visits.push(self.linearized_unknown.clone());

        match choice {
            Choice::Completed(completed_index) => {
                self.events.remove(completed_index);
                self.remaining -= 1;
            }
            Choice::Unknown { group, .. } => self.groups[group].used_count += 1,
        }
        self.stack.push((choice, std::mem::replace(&mut self.state, next_state)));
        true
    }

    /// Returns whether the previous operation has an unknown outcome, and `next_state` can also
    /// be reached by omitting that operation or by placing it after `operation`.
    ///
    /// Pruning that case loses no linearization. The search also tries `operation` without the
    /// previous operation. The previous operation has no return time, so it can still be placed
    /// later if it is needed.
    fn previous_unknown_is_redundant(&self, operation: &ModelOp<M>, next_state: &M::State) -> bool {
        let Some((Choice::Unknown { group, .. }, previous_state)) = self.stack.last() else {
            return false;
        };
        let group = &self.groups[*group];
        let previous = &self.history[group.operations[group.used_count - 1]];
        let Some(state_without) = self.step(previous_state, operation) else { return false };
        let commutes = || {
            operation.response().is_some()
                && self.step(&state_without, previous).as_ref() == Some(next_state)
        };
        state_without == *next_state || commutes()
    }

    fn step(&self, state: &M::State, operation: &ModelOp<M>) -> Option<M::State> {
        self.model.step(state, &operation.call, operation.response())
    }

    /// Undoes the last choice. Returns where to resume, or `None` if there is nothing to undo.
    fn backtrack(&mut self) -> Option<Cursor> {
        let (choice, previous_state) = self.stack.pop()?;
        self.state = previous_state;
        let cursor = match choice {
            Choice::Completed(completed_index) => {
                self.events.restore(completed_index);
                self.remaining += 1;
                Cursor::Completed(self.events.next(self.events.call_position(completed_index)))
            }
            Choice::Unknown { group, latest_invocation } => {
                self.groups[group].used_count -= 1;
                Cursor::Unknown { group: group + 1, latest_invocation }
            }
        };
        self.flip(choice);
        Some(cursor)
    }

    /// Returns the history position of the operation that `choice` selects.
    fn history_position(&self, choice: Choice) -> usize {
        match choice {
            Choice::Completed(completed_index) => self.completed[completed_index],
            Choice::Unknown { group, .. } => {
                self.groups[group].operations[self.groups[group].used_count]
            }
        }
    }

    /// Toggles the operation that `choice` selects in the linearized sets.
    fn flip(&mut self, choice: Choice) {
        match choice {
            Choice::Completed(completed_index) => self.linearized_completed.flip(completed_index),
            Choice::Unknown { group, .. } => {
                self.linearized_unknown
                    .flip(self.groups[group].bit_offset + self.groups[group].used_count);
            }
        }
    }

    /// Saves the current order if it is the longest so far.
    fn update_longest_order(&mut self) {
        if self.remaining >= self.min_remaining {
            return;
        }
        self.min_remaining = self.remaining;
        let mut used_counts = vec![0; self.groups.len()];
        self.longest_order.clear();
        for (choice, _) in &self.stack {
            self.longest_order.push(match *choice {
                Choice::Completed(completed_index) => self.completed[completed_index],
                Choice::Unknown { group, .. } => {
                    used_counts[group] += 1;
                    self.groups[group].operations[used_counts[group] - 1]
                }
            });
        }
    }
}
