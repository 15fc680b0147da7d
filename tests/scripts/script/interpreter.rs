//! The script interpreter: command dispatch, the simulated world, and node names.

use std::sync::Arc;
use std::time::Duration;

use jraft_core::Node;
use jraft_core::status::{NodeStatus, Role};
use jraft_sim::SimRng;
use jraft_sim::net::links::NetStats;
use jraft_sim::plan::{Plan, Workload};
use jraft_sim::world::HookGuard;
use jraft_sim::world::World;

use super::words::Words;

/// The output of a command. An error ends the script.
pub(super) type CommandResult = Result<String, String>;

/// Executes the commands of a script. `scenario` is `None` until the `group` command has run.
pub(super) struct Interpreter {
    with_timeline: bool,
    scenario: Option<Scenario>,
}

/// The simulated world of a script, and the state of its commands.
pub(super) struct Scenario {
    // Declared first, so that the simulator's thread-local hooks are removed before the world is
    // dropped.
    _hooks: HookGuard,
    pub(super) world: Arc<World>,
    /// Node names bound by the script, the newest last.
    names: Vec<(String, usize)>,
    pub(super) rng: SimRng,
    pub(super) baseline: Baseline,
    /// Proposals whose outcome has not been printed yet.
    pub(super) pending_proposals: Vec<u64>,
}

/// The term and network statistics that the `mark` command recorded. Later commands report changes
/// relative to them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Baseline {
    pub(super) term: u64,
    pub(super) stats: NetStats,
}

impl Interpreter {
    pub(super) const fn new(with_timeline: bool) -> Self {
        Self { with_timeline, scenario: None }
    }

    /// Renders the last `lines` lines of the timeline.
    pub(super) fn timeline(&self, lines: usize) -> String {
        self.scenario
            .as_ref()
            .map_or_else(String::new, |scenario| scenario.world.timeline.show(lines))
    }

    /// Executes one command and returns its output.
    pub(super) fn execute(&mut self, line: &str) -> CommandResult {
        let mut words = Words::new(line);
        let name = words.word()?;
        if name == "group" {
            return self.group(&mut words);
        }
        let Some(scenario) = &mut self.scenario else {
            return Err("a script must begin with `group`".to_owned());
        };
        let output = scenario.command(name, &mut words);
        // `report_panic` turns a panic of the code under test into a violation. A violation takes
        // precedence over the command's own error, which it has probably caused.
        scenario.world.executor.report_panic();
        if let Some(violation) = scenario.world.executor.violation() {
            return Err(violation);
        }
        let output = output?;
        // `end` fails if the command left any argument unparsed.
        words.end().map(|()| output)
    }

    /// Executes the `group` command, which creates the group. Example: `group 5 learners 1
    /// non-members 1 seed 7 down wire election_timeout_ms=500`.
    ///
    /// The first number is the node count. `down` leaves the nodes stopped, `wire` passes messages
    /// through the real codec and transport, `sofajraft` lists the nodes that emulate SOFAJRaft,
    /// and `bootstrapped` completes the first election (see `Scenario::bootstrap`).
    fn group(&mut self, words: &mut Words<'_>) -> CommandResult {
        if self.scenario.is_some() {
            return Err("the script already has a group".to_owned());
        }
        let load = Workload { clients: 0, ..Plan::default().load };
        let mut plan = Plan { seed: 1, nodes: words.value()?, load, ..Plan::default() };
        let (mut should_boot, mut should_bootstrap) = (true, false);
        while let Ok(word) = words.word() {
            match (word, word.split_once('=')) {
                ("learners", _) => plan.learners = words.value()?,
                ("non-members", _) => plan.non_members = words.value()?,
                ("seed", _) => plan.seed = words.value()?,
                ("priorities", _) => plan.priorities = words.numbers(),
                ("sofajraft", _) => plan.sofajraft = words.numbers(),
                ("wire", _) => plan.real_transport = true,
                ("snapshots", _) => plan.snapshots = true,
                ("down", _) => should_boot = false,
                ("bootstrapped", _) => should_bootstrap = true,
                (_, Some((name, value))) => plan.options.push((name.to_owned(), value.to_owned())),
                _ => return Err(format!("invalid group setting {word:?}")),
            }
        }
        plan.check()?;
        let world = World::new(&plan, self.with_timeline)?;
        let hooks = HookGuard::install(&world);
        let scenario = self.scenario.insert(Scenario {
            _hooks: hooks,
            names: Vec::new(),
            rng: SimRng::new(plan.seed, "script"),
            baseline: Baseline::default(),
            pending_proposals: Vec::new(),
            world,
        });
        if should_boot {
            scenario.start(&(0..plan.nodes).collect::<Vec<_>>());
        }
        if should_bootstrap { scenario.bootstrap(plan.nodes) } else { Ok(String::new()) }
    }
}

impl Scenario {
    /// Completes the group's first election, which requires all members to be up. Then simulates a
    /// power loss on all nodes and restarts them, so that the script begins without a leader.
    fn bootstrap(&mut self, nodes: usize) -> CommandResult {
        let names: Vec<String> = ('a'..='z').take(nodes).map(String::from).collect();
        let names = names.join(" ");
        for line in [
            "elect a",
            "until-converged",
            &format!("crash {names} power"),
            &format!("boot {names}"),
        ] {
            let mut words = Words::new(line);
            self.command(words.word()?, &mut words)?;
        }
        Ok(String::new())
    }

    fn command(&mut self, name: &str, words: &mut Words<'_>) -> CommandResult {
        match name {
            "crash" => self.crash(words),
            "crash-at" => self.crash_at(words),
            "crash-at-op" => self.crash_at_op(words),
            "boot" => self.boot(words),
            "stop" => self.stop(words),
            "transfer" => self.transfer(words),
            "snapshot" => self.snapshot(words),
            "members" => self.members(words),
            "pause" => self.pause(words),
            "stall-disk" => self.stall_disk(words),
            "resume-disk" => self.resume_disk(words),
            "fail-sync" => self.fail_sync(words),
            "fail-write" => self.fail_write(words),
            "disk" => self.disk(words),
            "slow-task" => self.slow_task(words),
            "net" => self.net(words),
            "downlink" => self.downlink(words),
            "cut" => self.cut(words, /* both_ways */ true),
            "cut-one-way" => self.cut(words, /* both_ways */ false),
            "isolate" => self.isolate(words),
            "heal" => self.heal(),
            "hold" | "drop" | "pass" => self.add_message_rule(name, words),
            "release" => self.release(words),
            "discard" => self.discard(words),
            "held" => self.held(words),
            "run" => self.run(words),
            "until" => self.until(words),
            "until-held" => self.until_held(words),
            "until-converged" => self.until_converged(words),
            "elect" => self.elect(words),
            "leader" => self.find_leader(words),
            "no-leader" => self.no_leader(words),
            "name" => self.bind_name(words),
            "pick" => self.pick(words),
            "status" => self.status(words),
            "log" => self.log(words),
            "durable" => self.durable(words),
            "terms" => self.terms(),
            "mark" => self.set_mark(),
            "term-change" => self.term_change(),
            "new-terms" => self.new_terms(words),
            "requests" => self.requests(words),
            "bytes" => self.bytes(words),
            "propose" => self.propose(words),
            "outcomes" => self.outcomes(words),
            "load" => self.load(words),
            "finish" => self.finish(),
            other => Err(format!("unknown command {other:?}")),
        }
    }

    // Nodes and their names.

    pub(super) fn node_count(&self) -> usize {
        self.world.nodes.len()
    }

    /// Returns the handle of a running node.
    pub(super) fn node(&self, node: usize) -> Option<Node> {
        self.world.groups[0].node(node)
    }

    /// Resolves a name that the script has bound, or a node's letter (its host name: `a`, `b` and
    /// so on).
    fn resolve_name(&self, name: &str) -> Option<usize> {
        let binding = self.names.iter().rev().find(|(bound, _)| bound == name);
        let letter = || {
            let has_letter =
                |peer: &jraft_core::PeerId| peer.to_string().split(':').next() == Some(name);
            self.world.peers().iter().position(has_letter)
        };
        binding.map(|&(_, node)| node).or_else(letter)
    }

    /// Returns the most recently bound name of a node, or its letter.
    pub(super) fn node_name(&self, node: usize) -> String {
        let binding = self.names.iter().rev().find(|(_, bound)| *bound == node);
        let letter = || {
            let peer = self.world.peers()[node].to_string();
            peer.split(':').next().unwrap_or_default().to_owned()
        };
        binding.map_or_else(letter, |(name, _)| name.clone())
    }

    /// Binds `name` to a node.
    pub(super) fn set_name(&mut self, node: usize, name: &str) {
        self.names.retain(|(bound, _)| bound != name);
        self.names.push((name.to_owned(), node));
    }

    /// Parses one node name.
    pub(super) fn parse_node(&self, words: &mut Words<'_>) -> Result<usize, String> {
        let word = words.word()?;
        self.resolve_name(word).ok_or_else(|| format!("unknown node {word:?}"))
    }

    /// Parses one or more node names, or `all`.
    pub(super) fn parse_nodes(&self, words: &mut Words<'_>) -> Result<Vec<usize>, String> {
        if words.take_keyword("all") {
            return Ok((0..self.node_count()).collect());
        }
        let mut nodes = vec![self.parse_node(words)?];
        while let Some(word) = words.word_if(|word| self.resolve_name(word).is_some()) {
            nodes.extend(self.resolve_name(word));
        }
        Ok(nodes)
    }

    /// Parses node names, and returns each node with its name as the script wrote it. Returns all
    /// nodes if no name is given.
    pub(super) fn parse_nodes_with_names(
        &self,
        words: &mut Words<'_>,
    ) -> Result<Vec<(usize, String)>, String> {
        if words.peek().is_none_or(|word| self.resolve_name(word).is_none()) {
            words.take_keyword("all");
            return Ok((0..self.node_count()).map(|node| (node, self.node_name(node))).collect());
        }
        let mut nodes = Vec::new();
        while let Some(word) = words.word_if(|word| self.resolve_name(word).is_some()) {
            nodes.extend(self.resolve_name(word).map(|node| (node, word.to_owned())));
        }
        Ok(nodes)
    }

    // Time.

    /// Runs until `is_done` returns `true`, for at most `timeout`. Returns whether the condition
    /// was met.
    pub(super) fn wait(&self, timeout: Duration, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let deadline = self.world.executor.now() + timeout.as_nanos() as u64;
        loop {
            if is_done(self) {
                return true;
            }
            if self.world.executor.now() >= deadline || self.world.executor.violation().is_some() {
                return false;
            }
            self.world.step(deadline);
        }
    }

    /// Returns the node that is leader and that a quorum of its voters recognizes as leader of the
    /// same term.
    pub(super) fn leader(&self) -> Option<usize> {
        let statuses = (0..self.node_count()).map(|node| self.node(node).map(|node| node.status()));
        let statuses: Vec<_> = statuses.collect();
        let is_leader = |status: &&NodeStatus| {
            let follows = |other: &&NodeStatus| {
                let has_same_leader = other.leader.as_ref() == Some(&status.id);
                has_same_leader && other.term == status.term && status.conf.contains(&other.id)
            };
            let followers = statuses.iter().flatten().filter(follows).count();
            status.role == Role::Leader && followers >= status.conf.quorum()
        };
        let leader = statuses.iter().flatten().find(is_leader)?;
        self.world.peers().iter().position(|peer| *peer == leader.id)
    }
}
