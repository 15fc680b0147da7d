//! The FSM worker's part in the repair of a diverged state.
//! `jraft_consensus::recovery::diverged_state` describes the protocol.

use jraft_consensus::Halted;
use jraft_consensus::effect::{RepairStep, SnapshotEvent};
use jraft_consensus::event::Event;
use jraft_consensus::ids::JobId;
use jraft_consensus::recovery::diverged_state::Evidence;
use jraft_spi::{LogIndex, sim_point};

use super::FsmWorker;
use crate::worker::snapshot::SnapshotCommand;
use crate::worker::snapshot::diverged::DivergedState;

impl FsmWorker {
    /// Halts, unless the state that had this hash at `index` has been replaced since.
    pub(super) fn on_hash_differs(&mut self, index: LogIndex, cause: &str) {
        if index > self.loaded && !self.is_database_discarded {
            self.advance_repair(RepairStep::Halt(Self::halted_at_entry(index, cause)));
        }
    }

    pub(super) fn advance_repair(&mut self, repair: RepairStep) {
        match repair {
            RepairStep::Halt(halted) if self.stop_reason().is_none() => {
                self.halt_diverged(halted, Evidence::StateHash);
                self.resolve_orphans_and_applied_callbacks();
            }
            RepairStep::Halt(_) => {}
            RepairStep::SetAside(job_id) => self.set_state_aside(job_id),
            RepairStep::AllowLoad => self.is_replaceable = self.halted.is_some(),
        }
    }

    pub(super) fn halt_diverged(&mut self, halted: Halted, evidence: Evidence) {
        self.halt_and_report(halted, |halted| Event::StateDiffers(halted, evidence));
        sim_point!("halted after divergence");
    }

    /// Captures the state, and passes it to the snapshot worker, which ends the job.
    fn set_state_aside(&mut self, job_id: JobId) {
        let Some(differs_at) = self.halted.as_ref().map(|halted| halted.index) else {
            self.inbox.send(Event::Snapshot(job_id, SnapshotEvent::SetAside(Ok(()))));
            return;
        };
        match self.capture_now() {
            Ok(mut capture) => {
                // After a restart, the database can be ahead of the applied index.
                capture.last.id = capture.last.id.max(self.replay_until.id());
                let state = Box::new(DivergedState { differs_at, capture });
                let worker = self.snapshots.as_ref().expect("a snapshot job must have its storage");
                worker.thread.push(SnapshotCommand::SetAside(job_id, state));
            }
            Err(status) => {
                self.inbox.send(Event::Snapshot(job_id, SnapshotEvent::SetAside(Err(status))));
            }
        }
    }
}
