//! Scheduling policies. A FIFO executor would explore only one interleaving of the ready tasks.

use crate::rng::SimRng;

/// How the next ready task is selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Tasks run in the order in which they were woken.
    Fair,
    /// Tasks are selected uniformly at random.
    Uniform,
    /// The most recently woken task runs first with a probability of 85%. Otherwise, a random task
    /// does.
    Lifo,
    /// Tasks have random priorities that change occasionally (probabilistic concurrency testing).
    Pct,
    /// Like `Uniform`, but each poll of certain tasks is delayed. The fields are the name of those
    /// tasks and the delay in microseconds.
    StarveTask(String, u64),
    /// Like `StarveTask`, but delays all tasks of one node. The first field is the node's index.
    StarveNode(usize, u64),
}

/// A ready task.
#[derive(Clone, Copy, Debug)]
pub struct ReadyTask {
    /// The task ID, assigned in spawn order.
    pub task: u64,
}

/// The delay before each poll of the tasks with one name on one node.
struct TaskDelay {
    node: usize,
    name: String,
    micros: u64,
}

/// Selects the next task according to a [`Policy`].
pub struct Scheduler {
    policy: Policy,
    /// Delays set by [`Self::slow_down`]. They override the policy's delays.
    extra_delays: Vec<TaskDelay>,
    rng: SimRng,
    /// For [`Policy::Pct`]: the number of selections until the priorities change.
    choices_until_reshuffle: u64,
    priority_seed: u64,
}

impl Scheduler {
    /// Creates the scheduler of a run.
    pub fn new(policy: Policy, seed: u64) -> Self {
        let rng = SimRng::new(seed, "schedule");
        Self {
            policy,
            extra_delays: Vec::new(),
            rng,
            choices_until_reshuffle: 1000,
            priority_seed: 0,
        }
    }

    /// Switches the policy and removes all additional delays.
    pub fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
        self.extra_delays.clear();
    }

    /// Delays each poll of the tasks called `name` on `node` by `micros`.
    pub fn slow_down(&mut self, node: usize, name: &str, micros: u64) {
        self.extra_delays.retain(|delay| delay.node != node || delay.name != name);
        self.extra_delays.push(TaskDelay { node, name: name.to_owned(), micros });
    }

    /// Returns the delay in microseconds between a wakeup of this task and its poll.
    pub fn delay(&self, node: Option<usize>, name: &str) -> u64 {
        let extra_delay =
            self.extra_delays.iter().find(|delay| node == Some(delay.node) && delay.name == name);
        if let Some(delay) = extra_delay {
            return delay.micros;
        }
        match &self.policy {
            Policy::StarveTask(target, micros) if target == name => *micros,
            Policy::StarveNode(target, micros) if node == Some(*target) => *micros,
            _ => 0,
        }
    }

    /// Returns the index of the task to run next. `ready` must not be empty.
    pub fn choose(&mut self, ready: &[ReadyTask]) -> usize {
        let last = ready.len() - 1;
        if last == 0 {
            return 0;
        }
        match self.policy {
            Policy::Fair => 0,
            Policy::Uniform | Policy::StarveTask(..) | Policy::StarveNode(..) => {
                self.rng.index(ready.len())
            }
            // 850 per mille.
            Policy::Lifo if self.rng.chance(850) => last,
            Policy::Lifo => self.rng.index(ready.len()),
            Policy::Pct => self.choose_by_priority(ready),
        }
    }

    /// Selects by priority. A priority is a hash of the task ID, so new tasks need no setup, and a
    /// new seed reassigns all priorities.
    fn choose_by_priority(&mut self, ready: &[ReadyTask]) -> usize {
        self.choices_until_reshuffle -= 1;
        if self.choices_until_reshuffle == 0 {
            self.choices_until_reshuffle = self.rng.within(50, 5000);
            self.priority_seed = self.rng.below(u64::MAX);
        }
        let priority = |ready_task: &ReadyTask| {
            crate::rng::KeyedRng::new(self.priority_seed, ready_task.task).number()
        };
        let highest = (0..ready.len()).max_by_key(|&index| priority(&ready[index]));
        highest.unwrap_or(0)
    }
}

impl std::fmt::Display for Policy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Fair => f.write_str("fair"),
            Self::Uniform => f.write_str("uniform"),
            Self::Lifo => f.write_str("lifo"),
            Self::Pct => f.write_str("pct"),
            Self::StarveTask(name, micros) => write!(f, "starve-task {micros}us {name}"),
            Self::StarveNode(node, micros) => write!(f, "starve-node {micros}us {node}"),
        }
    }
}
