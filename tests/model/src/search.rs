//! Visits every state within given bounds, breadth first, with `stateright`.

use std::fmt;
use std::hash::{Hash, Hasher};

use stateright::{Checker, Model, Property};

use crate::actions::{Action, Kind};
use crate::guarantees::{Exception, Guarantee};
use crate::log::{Index, Term};
use crate::member::Member;
use crate::state::{Group, State};

/// The actions that every search may take any number of times.
const ALWAYS_ALLOWED: [Kind; 9] = [
    Kind::Campaign,
    Kind::Vote,
    Kind::Win,
    Kind::Append,
    Kind::Commit,
    Kind::Readmit,
    Kind::LeaveJoint,
    Kind::RecordIncarnations,
    Kind::FinishImport,
];

const PROPERTY: &str = "the guarantees hold";

/// How often each kind of action may still be taken. `None` means that there is no limit.
type Budget = [Option<u8>; Kind::ALL.len()];

/// The part of the model that one search covers.
#[derive(Clone, Debug)]
pub struct Bounds {
    group: Group,
    /// The steps that lead to the first state of the search.
    start: Vec<Action>,
    max_term: Term,
    max_log: Index,
    budget: Budget,
    ignored_exception: Option<Exception>,
}

/// The result of a search.
#[derive(Debug)]
pub struct Report {
    /// The number of distinct states that were visited.
    pub states: usize,
    /// A violation, if there is any.
    pub counterexample: Option<Counterexample>,
}

/// A violation of a guarantee.
#[derive(Debug)]
pub struct Counterexample {
    /// The guarantee that does not hold after the last step.
    pub guarantee: Guarantee,
    /// The steps from [`State::new`].
    pub trace: Vec<Action>,
}

impl Bounds {
    /// Covers the elections, replication and readmissions of a group that has bootstrapped in term
    /// 1, up to the term `max_term` and to logs of `max_log` entries.
    pub fn new(group: Group, max_term: Term, max_log: Index) -> Self {
        let mut budget = [Some(0); Kind::ALL.len()];
        for kind in ALWAYS_ALLOWED {
            budget[kind as usize] = None;
        }
        let start = group.bootstrap();
        Self { group, start, max_term, max_log, budget, ignored_exception: None }
    }

    /// Starts with empty directories instead.
    pub fn before_bootstrap(mut self) -> Self {
        self.start.clear();
        self
    }

    /// Allows at most `count` actions of a kind in one trace.
    pub const fn allow(mut self, count: u8, kind: Kind) -> Self {
        self.budget[kind as usize] = Some(count);
        self
    }

    /// Allows any number of actions of these kinds.
    pub fn allow_any(mut self, kinds: &[Kind]) -> Self {
        for kind in kinds {
            self.budget[*kind as usize] = None;
        }
        self
    }

    /// Checks the guarantees even where `exception` applies.
    pub const fn ignoring(mut self, exception: Exception) -> Self {
        self.ignored_exception = Some(exception);
        self
    }

    /// Visits every state, or stops at the first violation. Uses one thread, so that the result is
    /// always the same.
    pub fn search(&self) -> Report {
        let checker = self.clone().checker().spawn_bfs().join();
        let counterexample = checker.discovery(PROPERTY).and_then(|path| {
            let guarantee = path.last_state().state.violation()?;
            let trace = [self.start.clone(), path.into_actions()].concat();
            Some(Counterexample { guarantee, trace })
        });
        Report { states: checker.unique_state_count(), counterexample }
    }
}

/// A state of the model, with the budget that is left.
#[derive(Clone, Debug, PartialEq)]
pub struct Position {
    state: State,
    budget: Budget,
}

impl Hash for Position {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.state.sorted().as_ref().unwrap_or(&self.state).hash(hasher);
        self.budget.map(Option::unwrap_or_default).hash(hasher);
    }
}

impl Model for Bounds {
    type State = Position;
    type Action = Action;

    fn init_states(&self) -> Vec<Position> {
        let mut state = State::new(self.group);
        for action in &self.start {
            state = state.after(*action).unwrap_or_else(|| panic!("the model forbids {action:?}"));
        }
        vec![Position { state, budget: self.budget }]
    }

    fn actions(&self, position: &Position, actions: &mut Vec<Action>) {
        for kind in Kind::ALL.iter().filter(|kind| position.budget[**kind as usize] != Some(0)) {
            for member in 0..self.group.size {
                position.state.add_attempts(member, *kind, actions);
            }
        }
    }

    fn next_state(&self, position: &Position, action: Action) -> Option<Position> {
        let mut state = position.state.after(action).filter(|next| *next != position.state)?;
        let mut budget = position.budget;
        if let Some(left) = &mut budget[action.kind() as usize] {
            *left -= 1;
        }
        // Directories that cannot return would only keep equivalent states apart.
        if budget[Kind::ReturnDirectory as usize] == Some(0) {
            state.unmounted.fill(None);
        }
        Some(Position { state, budget })
    }

    fn within_boundary(&self, Position { state, .. }: &Position) -> bool {
        let is_within = |Member { disk, .. }: &Member| {
            disk.term <= self.max_term && disk.log.len() <= self.max_log
        };
        state.members.iter().all(is_within)
            && state.exceptions().all(|exception| Some(exception) == self.ignored_exception)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(PROPERTY, |_, position: &Position| {
            position.state.violation().is_none()
        })]
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Group { size, initial_voters, java, .. } = self.group;
        write!(f, "voters {} of {size}", initial_voters.len())?;
        if !java.is_empty() {
            write!(f, ", Java {}", java.len())?;
        }
        if self.start.is_empty() {
            write!(f, ", before the bootstrap")?;
        }
        write!(f, ", terms {}, entries {}", self.max_term, self.max_log)?;
        for kind in Kind::ALL.iter().filter(|kind| !ALWAYS_ALLOWED.contains(kind)) {
            match self.budget[*kind as usize] {
                Some(0) => {}
                Some(count) => write!(f, ", {kind:?} {count}")?,
                None => write!(f, ", {kind:?} any")?,
            }
        }
        Ok(())
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:?} is violated after these steps:", self.guarantee)?;
        self.trace.iter().try_for_each(|action| writeln!(f, "  {action:?}"))
    }
}
