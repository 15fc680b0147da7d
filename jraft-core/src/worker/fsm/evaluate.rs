//! Evaluates a round of proposals on the leader. `jraft_consensus::admission::rounds` describes
//! rounds.

use bytes::Bytes;
use jraft_consensus::Halted;
use jraft_consensus::admission::Input;
use jraft_consensus::admission::rounds::{EvaluatedRound, Round};
use jraft_consensus::health::FsmMethod;
use jraft_spi::{RaftError, Status, sim_point};

use super::{FsmWorker, watched_call};
use crate::state_machine::{can_retry, is_corruption};
use crate::sync::panic_text;

impl FsmWorker {
    /// Evaluates `round`, and returns the result to the node. The state does not change.
    pub(super) fn evaluate(&mut self, round: &Round) {
        let result = self.try_evaluate(round);
        sim_point!("after evaluation");
        self.inbox.send(Input::Evaluated(EvaluatedRound { base: round.base, result }));
    }

    fn try_evaluate(&mut self, round: &Round) -> Result<Vec<(Bytes, Option<u64>)>, Status> {
        if let Some(status) = self.stop_reason() {
            return Err(status);
        }
        // This node may have been deposed since, and have replaced its log with a snapshot.
        if self.applied != round.committed || self.term != round.base.term {
            let message = format!("the state machine is not at entry {}", round.committed);
            return Err(Status::new(RaftError::EBUSY, message));
        }

        let result =
            watched_call(&*self.host, FsmMethod::BeginRound, || self.machine.evaluate(round));
        let cause = match result {
            Ok(Ok(payloads)) => return Ok(payloads),
            Ok(Err(error)) if can_retry(&error) || is_corruption(&error) => {
                return Err(Status::new(RaftError::EBUSY, error.to_string()));
            }
            Ok(Err(error)) => error.to_string(),
            // The state machine catches the application's panics, so this one is from the store.
            Err(panic) => format!("the store panicked: {}", panic_text(&*panic)),
        };

        let index = self.applied.next();
        let message = format!(
            "the state machine has halted before entry {index}, because its database has failed: \
             {cause}"
        );
        let status = Status::new(RaftError::ESTATEMACHINE, message);
        self.halt(Halted::new(index, status.clone()));
        self.resolve_orphans_and_applied_callbacks();
        Err(status)
    }
}
