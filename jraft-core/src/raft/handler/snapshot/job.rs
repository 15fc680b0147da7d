//! Snapshots, one thing at a time: to save one, or to install one of a leader (`SnapshotExecutorImpl`, Raft paper 7).
//!
//! A snapshot counts when three things are on the disk: its files, its name, and the log up to its end. Entries are applied before
//! they are on the disk of this node. If a snapshot were ahead of the log, a crash would leave a hole between them.

use std::time::Duration;

use jraft_spi::env::MonoTime;
use jraft_spi::message::{InstallSnapshotRequest, InstallSnapshotResponse, RaftResponse};
use jraft_spi::{ConfigurationEntry, LogId, LogIndex, RaftError, Status, Term};

use crate::raft::state::effect::{
    Effect, LogChange, ReplyTo, SnapshotCaller, SnapshotNews, SnapshotWork, Step, Write,
};
use crate::raft::state::ids::JobNumber;
use crate::raft::state::log_event::LogEvent;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::after_persist::Deferred;
use crate::raft::state::snapshot::{Install, Job, Stage};

/// A leader has no entry of a later term than its own. A node that took one would refuse to start again: its log would be newer than its
/// term.
pub(crate) fn check_install(request: &InstallSnapshotRequest) -> Result<(), Status> {
    let last = request.last.id;
    let term = request.term;
    if last.term <= term {
        return Ok(());
    }
    let of = last.term;
    let text = format!("the snapshot ends in term {of}, after the term of its leader, {term}");
    Err(Status::new(RaftError::EINVAL, text))
}

impl NodeState {
    /// A caller wants a snapshot of what is applied now.
    pub(crate) fn on_snapshot_asked(
        &mut self,
        caller: SnapshotCaller,
        applied: LogIndex,
        step: &mut Step,
    ) {
        if let Some(why) = self.why_halted() {
            return step.push(Effect::AnswerSnapshot { to: caller, answer: Err(why) });
        }
        let last = self.snapshots.last;
        let busy = self.snapshots.job.as_ref().is_some_and(|job| job.install.is_some());
        let answer = match () {
            () if !self.role.is_active() => Err(Reason::NotActive(self.id().clone(), self.role)),
            () if !self.snapshots.possible => Err(Reason::NoSnapshots),
            () if busy => Err(Reason::InstallsSnapshot),
            () if applied <= last.index && self.snapshots.is_idle() => Ok(last),
            () => {
                self.snapshots.callers.push(caller);
                if self.snapshots.is_idle() {
                    self.save_snapshot(step);
                }
                return;
            }
        };
        step.push(Effect::AnswerSnapshot { to: caller, answer });
    }

    pub(in crate::raft) fn save_snapshot(&mut self, step: &mut Step) {
        let number = self.snapshots.begin(None, step.now);
        step.push(Effect::SaveState(number));
    }

    /// Something came of the work on snapshots.
    pub(crate) fn on_snapshot_news(
        &mut self,
        number: JobNumber,
        news: SnapshotNews,
        step: &mut Step,
    ) {
        if !self.role.is_active() {
            return;
        }
        let Some(job) = self.snapshots.current(number) else { return };
        match news {
            SnapshotNews::Written(end) => {
                job.stage = Stage::Publishing;
                let installed = job.install.is_some();
                if installed && !self.lacks(end) {
                    // The log brought all of it meanwhile.
                    step.push(Effect::Snapshot(number, SnapshotWork::Discard));
                    return self.installed(step);
                }
                // Not for later writes: on a full disk they may wait for the room that this snapshot makes.
                let after =
                    if installed { self.persist.writes.meta_ticket() } else { self.log.ticket_of(end) };
                self.promise(after, Deferred::Publish { number, installed }, step);
            }
            SnapshotNews::Published { last, bytes } => self.on_published(last, bytes, step),
            SnapshotNews::Loaded => self.installed(step),
            SnapshotNews::NotSupported => {
                self.snapshots.possible = false;
                self.no_snapshot(Reason::NoSnapshots, step);
            }
            SnapshotNews::Failed(status) => self.no_snapshot(Reason::SnapshotFailed(status), step),
        }
    }

    fn on_published(&mut self, last: ConfigurationEntry, bytes: u64, step: &mut Step) {
        let id = last.id;
        self.snapshots.push(id, bytes, self.setup.options.raft.max_snapshots as usize);
        (self.snapshots.since, self.snapshots.not_before) = (step.now, step.now);
        let Some(job) = &mut self.snapshots.job else { return };
        if job.install.is_none() {
            self.snapshots.finish(step.now);
            step.note(LogEvent::Saved(id));
            return self.answer_callers(&Ok(id), step);
        }
        let number = job.number;
        job.stage = Stage::Loading;
        let is_new = self.lacks(id.index);
        self.follow_snapshot(last, step);
        self.promise(self.persist.writes.newest_ticket(), Deferred::Settle(number), step);
        if is_new {
            step.push(Effect::LoadState(number));
        } else {
            self.installed(step);
        }
    }

    /// Whether a snapshot that ends at `last` includes entries that are not committed here.
    fn lacks(&self, last: LogIndex) -> bool {
        last > self.committed()
    }

    /// The log goes on behind an installed snapshot. What it holds after the end of the snapshot stays, if it holds that end.
    fn follow_snapshot(&mut self, last: ConfigurationEntry, step: &mut Step) {
        let id = last.id;
        if !self.log.install(id, last) {
            self.write_log(Write::Log(LogChange::Reset(id.index.next())), id.index, step);
        }
        self.follow_conf(step);
        self.follow_group();
    }

    fn no_snapshot(&mut self, why: Reason, step: &mut Step) {
        step.note(LogEvent::NoSnapshot(why.status()));
        self.snapshots.not_before = step.now + PAUSE;
        match self.snapshots.job.take().and_then(|job| job.install) {
            Some(install) => step.refuse(install.reply, why),
            None => self.answer_callers(&Err(why), step),
        }
    }

    fn answer_callers(&mut self, answer: &Result<LogId, Reason>, step: &mut Step) {
        for to in std::mem::take(&mut self.snapshots.callers) {
            step.push(Effect::AnswerSnapshot { to, answer: answer.clone() });
        }
    }

    /// InstallSnapshot on the receiving node. The conditions and their order are the reference's.
    pub(crate) fn on_install_snapshot(
        &mut self,
        request: InstallSnapshotRequest,
        reply: ReplyTo,
        arrived: MonoTime,
        step: &mut Step,
    ) {
        let sender = (&request.server, request.cluster_id);
        let Some(reply) = self.check_cluster_id(sender, reply, step) else { return };
        if request.term < self.term || !self.obey(request.term, &request.server, step) {
            return self.answer_install(reply, false, step);
        }
        self.membership.leader_cluster_id = request.cluster_id;
        self.election.last_leader_contact = step.now;
        self.election.last_leader_request = arrived;
        let last = request.last.id;
        if last.index <= self.committed()
            && self.log.term_of(last.index).is_some_and(|ours| ours != last.term)
        {
            return self.contradict(&request.server, last.index, reply, step);
        }
        if !self.lacks(last.index) {
            let promise = Deferred::Installed { term: self.term, reply };
            return self.promise(self.persist.writes.newest_ticket(), promise, step);
        }
        if !self.snapshots.possible {
            return step.refuse(reply, Reason::NoSnapshots);
        }
        if let Some(reply) = self.join_install(last, reply, step) {
            step.note(LogEvent::Installs { last, from: request.server });
            let number = self.snapshots.begin(Some(Install { last, reply }), step.now);
            let work = SnapshotWork::Fetch { last: *request.last, uri: request.uri };
            step.push(Effect::Snapshot(number, work));
        }
    }

    /// Answers a request that meets another one, or gives its place for the answer back if there is none.
    fn join_install(&mut self, last: LogId, reply: ReplyTo, step: &mut Step) -> Option<ReplyTo> {
        let Some(job) = &mut self.snapshots.job else { return Some(reply) };
        let number = job.number;
        let stage = job.stage;
        let Some(install) = &mut job.install else {
            step.refuse(reply, Reason::SavesSnapshot);
            return None;
        };
        if install.last == last {
            // The leader asks again: the newest request gets the answer.
            let old = std::mem::replace(&mut install.reply, reply);
            step.refuse(old, Reason::AskedAgain);
        } else if install.last.index > last.index {
            step.refuse(reply, Reason::InstallsNewer);
        } else {
            step.refuse(reply, Reason::InstallsSnapshot);
            if stage == Stage::Draft {
                step.push(Effect::StopFetch(number));
            }
        }
        None
    }

    /// The term rises: the leader that has the files leads no longer. The next one sends its own snapshot, if that is needed.
    pub(in crate::raft) fn leave_snapshot_of_old_leader(&self, step: &mut Step) {
        let fetches = |job: &&Job| job.install.is_some() && job.stage == Stage::Draft;
        if let Some(number) = self.snapshots.job.as_ref().filter(fetches).map(|job| job.number) {
            step.push(Effect::StopFetch(number));
        }
    }

    /// This node has everything up to the end of the snapshot. The leader hears it when that is on the disk.
    fn installed(&mut self, step: &mut Step) {
        let Some(Install { last, reply }) = self.snapshots.finish(step.now) else { return };
        step.note(LogEvent::Installed(last));
        let promise = Deferred::Installed { term: self.term, reply };
        self.promise(self.persist.writes.newest_ticket(), promise, step);
    }

    pub(in crate::raft) fn release_install(&self, term: Term, reply: ReplyTo, step: &mut Step) {
        self.answer_install(reply, self.term == term && self.role.is_active(), step);
    }

    fn answer_install(&self, reply: ReplyTo, success: bool, step: &mut Step) {
        let response = InstallSnapshotResponse { term: self.term, success };
        step.reply(reply, RaftResponse::InstallSnapshot(response));
    }

    /// The node fails or ends: nothing comes of the snapshot that is under way.
    pub(in crate::raft) fn drop_snapshots(&mut self, step: &mut Step) {
        if let Some(install) = self.snapshots.job.take().and_then(|job| job.install) {
            step.refuse(install.reply, Reason::PromiseDropped);
        }
        self.answer_callers(&Err(Reason::PromiseDropped), step);
    }
}

/// After a failure the next snapshot is tried this much later, unless a caller asks for one.
const PAUSE: Duration = Duration::from_secs(10);
