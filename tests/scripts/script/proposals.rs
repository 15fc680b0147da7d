//! Script commands for proposals and client load, and the final checks.

use jraft_sim::plan::Plan;
use jraft_sim::run;
use jraft_sim::workload::client;
use jraft_sim::workload::command::Call;
use jraft_sim::workload::history::OperationState;

use super::interpreter::{CommandResult, Scenario};
use super::waits::DEFAULT_TIMEOUT;
use super::words::{Words, parse_micros_range};

const NO_OUTPUT: CommandResult = Ok(String::new());

impl Scenario {
    /// `propose a 3`, `propose a 10 bytes 5000`: proposes that many counter increments on node `a`,
    /// without waiting for their outcomes. `bytes` pads each command.
    pub(super) fn propose(&mut self, words: &mut Words<'_>) -> CommandResult {
        let (node, count) = (self.parse_node(words)?, words.number().unwrap_or(1));
        let padding_bytes = if words.take_keyword("bytes") { words.value()? } else { 0 };
        for _ in 0..count {
            let number = self.submit(node, Call::Add(1), padding_bytes);
            self.pending_proposals.push(number);
        }
        NO_OUTPUT
    }

    /// Submits `call`, and returns the operation's number in the client history.
    fn submit(&self, node: usize, call: Call, padding_bytes: u64) -> u64 {
        client::submit(&self.world.groups[0], node, call, padding_bytes)
    }

    fn is_pending(&self, number: u64) -> bool {
        self.world.groups[0].history.operation_state(number) == OperationState::Pending
    }

    /// `outcomes`, `outcomes within 3s`: waits for the pending proposals, and prints their
    /// outcomes.
    pub(super) fn outcomes(&mut self, words: &mut Words<'_>) -> CommandResult {
        let timeout = words.timeout_or(DEFAULT_TIMEOUT)?;
        self.wait(timeout, |scenario| {
            !scenario.pending_proposals.iter().any(|&number| scenario.is_pending(number))
        });
        let states = self
            .pending_proposals
            .iter()
            .map(|&number| self.world.groups[0].history.operation_state(number));
        let states: Vec<OperationState> = states.collect();
        let kinds = [
            (OperationState::Succeeded, "committed"),
            (OperationState::Failed, "rejected"),
            (OperationState::Unknown, "unknown"),
            (OperationState::Pending, "pending"),
        ];
        let count = |kind| states.iter().filter(|&&state| state == kind).count();
        let summary = kinds.into_iter().map(|(kind, name)| (count(kind), name));
        let summary =
            summary.filter(|(count, _)| *count > 0).map(|(count, name)| format!("{count} {name}"));
        let summary = summary.collect::<Vec<_>>().join(", ");
        let mut pending = std::mem::take(&mut self.pending_proposals);
        pending.retain(|&number| self.is_pending(number));
        self.pending_proposals = pending;
        Ok(summary)
    }

    /// `load clients=3 keys=2 think=5ms..20ms payload=8 timeout=3s`: starts clients, which run
    /// until the `finish` command. `think` is the pause between a client's operations, and
    /// `payload` is the padding of each command in bytes.
    pub(super) fn load(&mut self, words: &mut Words<'_>) -> CommandResult {
        let mut load = Plan::default().load;
        for word in words.rest() {
            let error = || format!("invalid load setting {word:?}");
            let (name, value) = word.split_once('=').ok_or_else(error)?;
            let number = || value.parse::<u64>().map_err(|_| error());
            match name {
                "clients" => load.clients = number()?,
                "keys" => load.keys = number()?,
                "payload" => load.payload = number()?,
                "think" => load.think_time = parse_micros_range(value)?,
                "timeout" => load.timeout_ms = parse_micros_range(value)?.1 / 1000,
                _ => return Err(error()),
            }
        }
        client::start(&self.world.groups[0], load);
        NO_OUTPUT
    }

    /// `finish`: heals all faults, waits for convergence, reads the counter, runs the final checks,
    /// and shuts down.
    pub(super) fn finish(&mut self) -> CommandResult {
        self.world.heal();
        self.world.groups[0].history.stop_clients();
        self.converge()?;
        let leader = self.leader().ok_or("no leader at the end")?;
        // Adding 0 reads the counter through the log.
        let read = self.submit(leader, Call::Add(0), /* padding_bytes */ 0);
        self.wait(DEFAULT_TIMEOUT, |scenario| !scenario.is_pending(read));
        if self.world.groups[0].history.operation_state(read) != OperationState::Succeeded {
            return Err("the final read of the counter failed".to_owned());
        }
        self.converge()?;
        run::run_final_checks(&self.world);
        Ok("ok".to_owned())
    }

    fn converge(&self) -> Result<(), String> {
        if run::convergence::await_convergence(
            &self.world,
            2 * self.world.election_and_commit_limit_nanos(),
        ) {
            return Ok(());
        }
        Err(format!("progress: the healed group did not converge: {}", self.world.describe()))
    }
}
