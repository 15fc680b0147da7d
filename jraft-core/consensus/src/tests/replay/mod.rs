//! Replays traces of the model in `tests/model` on real `NodeState`s.
//!
//! The search shows that the model is safe, and the replay that the code does nothing else. For
//! each step of a trace, the replay gives a node the inputs that would make it take that step, even
//! if the model forbids it. After every input, the node must be in a state that the model reaches
//! by allowed steps. The node may refuse a step, and the model then does not take it either.
//!
//! | file | topic |
//! | --- | --- |
//! | `node.rs` | one real node and its disk |
//! | `steps.rs` | the inputs for each action |
//! | `network.rs` | the delivery of requests and responses |
//! | `compare.rs` | the comparison with the model |
//! | `traces.rs` | the tests |

mod compare;
mod network;
mod node;
mod steps;
mod traces;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use jraft_model::{Action, Address, Group, Kind, State};
use jraft_spi::env::MonoTime;
use jraft_spi::message::StartMethod;

use self::compare::Ids;
use self::network::Network;
use self::node::{Directory, Node};
use crate::effect::Step;
use crate::node_state::NodeState;

/// The model has no time, so every timeout and backoff elapses between two steps.
const TIME_BETWEEN_STEPS: Duration = Duration::from_secs(60);
/// A leader orders its requests by the times at which it has sent them.
const TIME_BETWEEN_INPUTS: Duration = Duration::from_micros(1);

/// A group of real nodes, and the state of the model that corresponds to it.
struct Replay<'a> {
    model: State,
    nodes: Vec<Node>,
    /// The previous directory of each address.
    unmounted: BTreeMap<Address, Directory>,
    network: Network,
    ids: Ids,
    now: MonoTime,
    /// The attempted steps, each with the steps that the nodes took in response.
    trace: Vec<(Action, Vec<Action>)>,
    counts: &'a mut Counts,
}

impl<'a> Replay<'a> {
    fn new(group: Group, start_method: StartMethod, counts: &'a mut Counts) -> Self {
        let mut replay = Self {
            model: State::new(group),
            nodes: Vec::new(),
            unmounted: BTreeMap::new(),
            network: Network::default(),
            ids: Ids::default(),
            now: MonoTime::ZERO,
            trace: Vec::new(),
            counts,
        };
        for member in 0..group.size {
            let disk = Directory::empty(replay.real_incarnation(member));
            replay.nodes.push(Node::recover(group, member, start_method, disk, replay.now));
            replay.run_and_compare(member, NodeState::on_start);
        }
        replay
    }

    /// Tries to make the nodes take a step, and returns whether they took one of its kind.
    fn attempt(&mut self, action: Action) -> bool {
        let is_allowed = self.model.after(action).is_some();
        self.now = self.now + TIME_BETWEEN_STEPS;
        let started_at = self.now;
        self.trace.push((action, Vec::new()));
        self.give_inputs(action, is_allowed);

        let (_, steps) = self.trace.last().unwrap();
        let is_taken = steps.iter().any(|step| step.kind() == action.kind());
        let had_input = self.now > started_at;
        let count = self.counts.of(action.kind());
        count.refused += usize::from(is_allowed && !is_taken);
        count.forbidden += usize::from(!is_allowed && had_input);
        is_taken
    }

    /// Attempts steps of which the nodes must refuse none.
    fn follow(&mut self, trace: &[Action]) {
        for action in trace {
            if !self.attempt(*action) {
                self.fail(&format!("the node has refused {action:?}"));
            }
        }
    }

    /// Gives a node one input. The caller must then compare it with the model.
    fn run(&mut self, member: Address, handler: impl FnOnce(&mut NodeState, &mut Step)) {
        self.now = self.now + TIME_BETWEEN_INPUTS;
        self.nodes[member].run(self.now, handler);
    }

    fn run_and_compare(
        &mut self,
        member: Address,
        handler: impl FnOnce(&mut NodeState, &mut Step),
    ) {
        self.run(member, handler);
        self.compare(member);
    }

    /// Makes the model take a step that a node has taken.
    fn take(&mut self, action: Action) {
        let Some(next) = self.model.after(action) else {
            self.fail(&format!("the node has taken the forbidden step {action:?}"));
        };
        self.model = next;
        self.counts.of(action.kind()).taken += 1;
        if let Some((_, steps)) = self.trace.last_mut() {
            steps.push(action);
        }
        // Traces are longer than those of the search, so they may find what it cannot.
        if let Some(guarantee) = self.model.violation()
            && self.model.exceptions().next().is_none()
        {
            self.fail(&format!("the nodes and the model violate {guarantee:?}"));
        }
    }

    fn fail(&self, problem: &str) -> ! {
        let mut lines = vec![format!("replay: {problem}"), format!("{:?}", self.model.group)];
        for (attempt, steps) in &self.trace {
            lines.push(format!("attempt {attempt:?}"));
            lines.extend(steps.iter().map(|step| format!("   took {step:?}")));
        }
        panic!("{}", lines.join("\n"));
    }
}

/// How often each kind of action has occurred.
#[derive(Default)]
struct Counts(BTreeMap<Kind, Count>);

#[derive(Default)]
struct Count {
    /// The steps that a node took.
    taken: usize,
    /// The attempts that the model allowed, and that had no such effect on the node.
    refused: usize,
    /// The attempts that the model forbade, and that gave a node an input.
    forbidden: usize,
}

impl Counts {
    fn of(&mut self, kind: Kind) -> &mut Count {
        self.0.entry(kind).or_default()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<20}{:>10}{:>10}{:>10}", "action", "taken", "refused", "forbidden")?;
        for (kind, Count { taken, refused, forbidden }) in &self.0 {
            let name = format!("{kind:?}");
            writeln!(f, "{name:<20}{taken:>10}{refused:>10}{forbidden:>10}")?;
        }
        Ok(())
    }
}
