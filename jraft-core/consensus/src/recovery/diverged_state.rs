//! The repair of a node whose state differs from the group's, although its log does not.
//!
//! `jraft-core` finds the difference, and halts the state machine. The node then behaves like any
//! [halted](crate::health#state-machines) one, except that it does not wait for an operator:
//!
//! 1. It persists that it has diverged. After a restart, it would otherwise serve from that state,
//!    and could become the leader whose state replaces that of the others.
//! 2. It sets a copy of its state aside. That is a snapshot job, so no install runs meanwhile.
//! 3. It asks for a repair (`repair.rs`), and loads the leader's snapshot while it runs.
//!
//! A repair does not remove the cause, so each one delays the next for longer.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::storage::RaftMeta;
use jraft_spi::{Fault, LogIndex, ProblemKind, RaftError, Status, Term};

use crate::effect::{Effect, RepairStep, Step};
use crate::ids::JobId;
use crate::log_event::LogEvent;
use crate::node_state::NodeState;
use crate::node_status::Halted;

/// The delay between the first repair and the second. Each later one is four times as long.
const FIRST_REPAIR_DELAY: Duration = Duration::from_secs(60);
const MAX_REPAIR_DELAY: Duration = Duration::from_secs(3600);
/// The delay after a copy has failed. Each attempt may fill the disk.
const COPY_RETRY_DELAY: Duration = Duration::from_secs(60);

/// How a node has found that its state differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// Its state hash differs. Nothing would show that again after a restart.
    StateHash,
    /// It gets another result than the leader for an entry, and has not applied that entry. A
    /// restart tries the entry again, possibly with a fixed binary, before the node serves.
    Replay,
}

/// What a node knows about its own divergences.
#[derive(Debug, Default)]
pub(crate) struct DivergedState {
    /// The index at which the state hash has differed, or zero. It is persisted.
    pub(crate) hash_differed_at: LogIndex,
    /// The entry whose replay has differed, until it is applied, or zero. It is persisted.
    pub(crate) replay_differed_at: LogIndex,
    /// The end of the last snapshot that this node has received since its start, or zero.
    pub(super) installed_at: LogIndex,
    /// The index at which the members' states have differed without a known right one, or zero. It
    /// is persisted, because the rollout of a fix restarts every member.
    pub(crate) mismatch_at: LogIndex,
    /// Set from the halt until a snapshot is loaded.
    copy: Option<OldState>,
    /// The first halt that a repair has ended since the node started.
    first_repaired: Option<Halted>,
    /// The number of snapshots that have arrived for a repair.
    repairs: u32,
    /// The term in which the last of them arrived, and the earliest time for the next.
    backoff: Option<(Term, MonoTime)>,
}

/// The progress of the copy of the old state.
#[derive(Debug)]
enum OldState {
    CopyDue,
    Copying(JobId),
    CopyFailed { reason: String, retry_at: MonoTime },
    Copied,
}

impl DivergedState {
    pub(super) fn new(meta: &RaftMeta) -> Self {
        let &RaftMeta { hash_differed_at, replay_differed_at, mismatch_at, .. } = meta;
        Self { hash_differed_at, replay_differed_at, mismatch_at, ..Self::default() }
    }

    /// Returns the halt with which a node starts whose state had diverged before.
    pub(crate) fn halt_at_start(&self) -> Option<Halted> {
        let index = Some(self.hash_differed_at).filter(|index| *index > LogIndex::ZERO)?;
        let message = format!(
            "the state machine has halted at entry {index}: its state differed from that of the \
             group before its restart"
        );
        Some(Halted::new(index, Status::new(RaftError::ESTATEMACHINE, message)))
    }
}

impl NodeState {
    /// Records the index of a mismatch that no repair will end, or that there is none.
    pub(crate) fn on_states_compared(&mut self, mismatch_at: Option<LogIndex>) {
        if self.state_mismatch() != mismatch_at {
            self.data.diverged.mismatch_at = mismatch_at.unwrap_or_default();
            self.mark_meta_changed();
        }
    }

    /// Returns the index of the hash check that has first found the current mismatch.
    pub fn state_mismatch(&self) -> Option<LogIndex> {
        Some(self.data.diverged.mismatch_at).filter(|index| *index > LogIndex::ZERO)
    }

    /// Halts the state machine at startup, if it had diverged before.
    pub(crate) fn halt_if_state_diverged(&self, step: &mut Step) {
        if let Some(halted) = self.data.diverged.halt_at_start() {
            step.push(Effect::Repair(RepairStep::Halt(halted)));
        }
    }

    /// Records that the state machine has halted because its state differs from the group's.
    pub(crate) fn on_state_differs(&mut self, halted: Halted, evidence: Evidence, step: &mut Step) {
        let differed_at = match evidence {
            Evidence::StateHash => &mut self.data.diverged.hash_differed_at,
            Evidence::Replay => &mut self.data.diverged.replay_differed_at,
        };
        if std::mem::replace(differed_at, halted.index) != halted.index {
            self.mark_meta_changed();
        }
        self.data.diverged.copy = Some(OldState::CopyDue);
        self.withdraw_repair_offers();
        self.on_halted(halted, step);
    }

    /// Returns whether the state is known to differ, so that nobody may get a snapshot of it.
    pub(crate) fn has_diverged_state(&self) -> bool {
        self.data.diverged.copy.is_some() || self.data.diverged.hash_differed_at > LogIndex::ZERO
    }

    /// Returns the entry that this node must apply before it serves a read, or zero.
    pub const fn replay_differed_at(&self) -> LogIndex {
        self.data.diverged.replay_differed_at
    }

    /// Returns the end of the last snapshot that this node has received since its start, or zero.
    pub const fn installed_at(&self) -> LogIndex {
        self.data.diverged.installed_at
    }

    /// Advances the repair of a diverged state, at the end of a step.
    pub(crate) fn advance_own_repair(&mut self, applied: LogIndex, step: &mut Step) {
        if (LogIndex(1)..=applied).contains(&self.replay_differed_at()) {
            self.data.diverged.replay_differed_at = LogIndex::ZERO;
            self.mark_meta_changed();
        }
        self.set_state_aside_if_due(step);
    }

    pub(crate) fn set_state_aside_if_due(&mut self, step: &mut Step) {
        let is_due = match &self.data.diverged.copy {
            Some(OldState::CopyDue) => true,
            Some(OldState::CopyFailed { retry_at, .. }) => step.now >= *retry_at,
            Some(OldState::Copying(_) | OldState::Copied) | None => false,
        };
        if is_due && self.role.is_active() && self.snapshots.supported && self.snapshots.is_idle() {
            let job_id = self.snapshots.start_job(/* install */ None, step.now);
            self.data.diverged.copy = Some(OldState::Copying(job_id));
            step.push(Effect::Repair(RepairStep::SetAside(job_id)));
        }
    }

    /// Handles the end of the job that has copied the state.
    pub(crate) fn on_state_set_aside(
        &mut self,
        job_id: JobId,
        result: Result<(), Status>,
        step: &mut Step,
    ) {
        // The repair of a corrupt database can end the halt while the job waits.
        let is_running =
            |copy: &&mut OldState| matches!(copy, OldState::Copying(id) if *id == job_id);
        let Some(copy) = self.data.diverged.copy.as_mut().filter(is_running) else { return };
        match result {
            Ok(()) => {
                *copy = OldState::Copied;
                step.push(Effect::Repair(RepairStep::AllowLoad));
            }
            Err(status) => {
                let reason = status.message().to_owned();
                *copy = OldState::CopyFailed { reason, retry_at: step.now + COPY_RETRY_DELAY };
                step.record(LogEvent::SnapshotFailed(status));
            }
        }
    }

    /// Returns whether this node asks the leader to replace its diverged state.
    pub(super) fn wants_state_replaced(&self, now: MonoTime) -> bool {
        matches!(self.data.diverged.copy, Some(OldState::Copied))
            && self.repair_delay(now).is_none()
    }

    /// Returns for how much longer the last repair delays the next.
    fn repair_delay(&self, now: MonoTime) -> Option<Duration> {
        let (term, until) = self.data.diverged.backoff?;
        // A database differs from that of one leader. The next may run the fixed binary.
        let has_new_reference = self.has_database() && term < self.term;
        (now < until && !has_new_reference).then(|| until.since(now))
    }

    /// Records that a snapshot has arrived. It delays the next repair even if it fails to load.
    pub(super) fn count_repair(&mut self, now: MonoTime) {
        let diverged = &mut self.data.diverged;
        if matches!(diverged.copy, Some(OldState::Copied)) {
            let factor = 4_u32.saturating_pow(diverged.repairs);
            let delay = FIRST_REPAIR_DELAY.saturating_mul(factor).min(MAX_REPAIR_DELAY);
            diverged.backoff = Some((self.term, now + delay));
            diverged.repairs += 1;
        }
    }

    /// Ends the divergence, if there is one, because the state machine has loaded a snapshot.
    pub(super) fn end_divergence(&mut self, step: &mut Step) {
        if self.data.diverged.copy.take().is_some()
            && let Some(halted) = self.health.halt.clone()
        {
            step.record(LogEvent::StateRepaired(halted.index));
            self.data.diverged.first_repaired.get_or_insert(halted);
        }
        self.trust_state_at_next_start();
    }

    /// Lets this node serve after a restart, even if no repair has come.
    pub(crate) fn trust_state_at_next_start(&mut self) {
        let DivergedState { hash_differed_at, replay_differed_at, .. } = &mut self.data.diverged;
        if std::mem::take(hash_differed_at).max(std::mem::take(replay_differed_at)) > LogIndex::ZERO
        {
            self.mark_meta_changed();
        }
    }

    /// Describes what a diverged node waits for, or else the repairs that it has had.
    pub(crate) fn divergence_fault(&self, now: MonoTime) -> Option<Fault> {
        let diverged = &self.data.diverged;
        let repairs = match diverged.repairs {
            1 => "once".to_owned(),
            count => format!("{count} times"),
        };
        let Some(copy) = &diverged.copy else {
            let cause = diverged.first_repaired.as_ref()?.reason.message();
            let detail = format!("this member was repaired {repairs}, first because {cause}");
            return Some(Fault::new(ProblemKind::Repaired, detail));
        };
        let next = match (copy, self.repair_delay(now)) {
            (OldState::CopyFailed { reason, .. }, _) => {
                format!("Its repair waits until it can keep a copy of its state: {reason}")
            }
            (_, Some(delay)) => format!(
                "It was already repaired {repairs}, so the next repair starts in {} s, or after a \
                 restart",
                delay.as_secs()
            ),
            (_, None) => "It waits for a snapshot from the leader".to_owned(),
        };
        let cause = self.halted()?.reason.message();
        Some(Fault::new(ProblemKind::AwaitsRepair, format!("{cause}. {next}")))
    }
}
