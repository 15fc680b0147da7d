//! Script commands that act on nodes: crashes, restarts, pauses, disk faults and admin requests.

use std::time::Duration;

use jraft_sim::plan::{Action, CrashMode};

use super::interpreter::{CommandResult, Scenario};
use super::waits::DEFAULT_TIMEOUT;
use super::words::Words;

/// The time limit for a start or a shutdown.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(30);

const NO_OUTPUT: CommandResult = Ok(String::new());

impl Scenario {
    /// Starts nodes, and waits until each is running or has crashed.
    pub(super) fn start(&self, nodes: &[usize]) {
        nodes.iter().for_each(|&node| self.world.ensure_running(node));
        // A running node has a handle, and a crashed node has no process ID.
        let is_done = |scenario: &Self, node| {
            scenario.node(node).is_some() || scenario.world.executor.pid(node).is_none()
        };
        self.wait(START_STOP_TIMEOUT, |scenario| nodes.iter().all(|&node| is_done(scenario, node)));
    }

    /// `crash a b power`: crashes nodes `a` and `b`. The last word is the [`CrashMode`], here a
    /// power failure.
    pub(super) fn crash(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes(words)?;
        let mode = parse_crash_mode(words)?;
        nodes.iter().for_each(|&node| self.world.inject(&Action::Crash(node, mode)));
        NO_OUTPUT
    }

    /// `crash-at a power 1 before reply`: crashes node `a` in mode `power`, the first time (`1`)
    /// that it reaches the crash point named `before reply`.
    pub(super) fn crash_at(&mut self, words: &mut Words<'_>) -> CommandResult {
        let (node, mode, count) =
            (self.parse_node(words)?, parse_crash_mode(words)?, words.value()?);
        let point = words.rest().join(" ");
        if !jraft_sim::fault::points::all_crash_points().any(|known| known == point) {
            return Err(format!("unknown crash point {point:?}"));
        }
        self.world.inject(&Action::CrashAt(node, mode, count, point));
        NO_OUTPUT
    }

    /// `crash-at-op a kill 3`: crashes node `a` in mode `kill`, before its third disk operation
    /// from now.
    pub(super) fn crash_at_op(&mut self, words: &mut Words<'_>) -> CommandResult {
        let (node, mode, count) =
            (self.parse_node(words)?, parse_crash_mode(words)?, words.value()?);
        self.world.inject(&Action::CrashAtOp(node, mode, count));
        NO_OUTPUT
    }

    /// `boot a b`: starts nodes.
    pub(super) fn boot(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes(words)?;
        self.start(&nodes);
        NO_OUTPUT
    }

    /// `stop a b`: shuts nodes down gracefully.
    pub(super) fn stop(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes(words)?;
        nodes.iter().for_each(|&node| self.world.inject(&Action::Stop(node)));
        let is_down = |scenario: &Self, node| scenario.world.executor.pid(node).is_none();
        match self
            .wait(START_STOP_TIMEOUT, |scenario| nodes.iter().all(|&node| is_down(scenario, node)))
        {
            true => NO_OUTPUT,
            false => Err("a node did not shut down".to_owned()),
        }
    }

    /// `transfer a`: requests a leadership transfer to node `a`.
    pub(super) fn transfer(&mut self, words: &mut Words<'_>) -> CommandResult {
        let to = self.parse_node(words)?;
        self.world.inject(&Action::Transfer(to));
        NO_OUTPUT
    }

    /// `snapshot a b`: saves a snapshot on each node, and waits until it covers what was applied.
    pub(super) fn snapshot(&mut self, words: &mut Words<'_>) -> CommandResult {
        if !self.world.plan().snapshots {
            return Err("the group needs the setting `snapshots`".to_owned());
        }
        for node in self.parse_nodes(words)? {
            let name = self.node_name(node);
            let handle = self.node(node).ok_or_else(|| format!("{name} is down"))?;
            let applied = handle.status().applied;
            self.world.inject(&Action::Snapshot(node));
            if !self.wait(DEFAULT_TIMEOUT, |_| handle.status().snapshot.index >= applied) {
                return Err(format!("{name} saved no snapshot up to index {applied}"));
            }
        }
        NO_OUTPUT
    }

    /// `members a b`, `members a b learners c`: requests a membership change.
    pub(super) fn members(&mut self, words: &mut Words<'_>) -> CommandResult {
        let voters = self.parse_nodes(words)?;
        let learners =
            if words.take_keyword("learners") { self.parse_nodes(words)? } else { Vec::new() };
        self.world.inject(&Action::Members(voters, learners));
        NO_OUTPUT
    }

    /// `pause a b 200ms`: pauses processes.
    pub(super) fn pause(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes(words)?;
        let micros = words.duration()?.as_micros() as u64;
        nodes.iter().for_each(|&node| self.world.inject(&Action::Pause(node, micros)));
        NO_OUTPUT
    }

    /// `stall-disk a b 3s`, `stall-disk a`: stalls disks for a time, or until `resume-disk`.
    pub(super) fn stall_disk(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes(words)?;
        let time = if words.peek().is_some() { Some(words.duration()?) } else { None };
        for node in nodes {
            match time {
                Some(time) => self.world.inject(&Action::StallDisk(node, time.as_micros() as u64)),
                None => _ = self.world.executor.stall_disk(node),
            }
        }
        NO_OUTPUT
    }

    /// `resume-disk a b`: ends disk stalls.
    pub(super) fn resume_disk(&mut self, words: &mut Words<'_>) -> CommandResult {
        let nodes = self.parse_nodes(words)?;
        nodes.iter().for_each(|&node| self.world.executor.resume_disk(node));
        NO_OUTPUT
    }

    /// `fail-sync a`, `fail-sync a losing`: fails the next fsync. With `losing`, the unsynced data
    /// is also lost.
    pub(super) fn fail_sync(&mut self, words: &mut Words<'_>) -> CommandResult {
        let (node, loses_data) = (self.parse_node(words)?, words.take_keyword("losing"));
        self.world.inject(&Action::FailSync(node, loses_data));
        NO_OUTPUT
    }

    /// `fail-write a`: fails the next write.
    pub(super) fn fail_write(&mut self, words: &mut Words<'_>) -> CommandResult {
        let node = self.parse_node(words)?;
        self.world.inject(&Action::FailWrite(node));
        NO_OUTPUT
    }
}

fn parse_crash_mode(words: &mut Words<'_>) -> Result<CrashMode, String> {
    words.word()?.parse()
}
