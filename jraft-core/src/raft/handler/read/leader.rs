//! Reads without an entry in the log (Raft thesis 6.4; `NodeImpl#readLeader`).
//!
//! A read takes the commit index when it comes. It is answered when a majority has shown that no newer leader can have
//! committed anything before: each of them has answered, in exactly this term, a request that left after the read had come.
//! While a group is busy, its entries are such requests. Otherwise a heartbeat leaves at once.

use jraft_spi::env::MonoTime;
use jraft_spi::{Configuration, ConfigurationEntry, LogIndex};

use crate::raft::state::effect::{Effect, ReadCaller, Step};
use crate::raft::state::leadership::Leadership;
use crate::raft::state::leadership::Round;
use crate::raft::state::log::Log;
use crate::raft::state::node_state::NodeState;
use crate::raft::state::reason::Reason;
use crate::raft::state::replication::replicator::Replicator;

impl Leadership {
    /// Takes reads in. They wait for the first entry of this leadership: until it is committed, an earlier leader may have
    /// committed more than this node knows.
    pub(in crate::raft) fn add_reads(
        &mut self,
        callers: Vec<ReadCaller>,
        committed: LogIndex,
        now: MonoTime,
    ) {
        let index = self.first_uncommitted().unwrap_or(committed);
        match self.reads.back_mut() {
            Some(last) if last.at == now && last.index == index => last.callers.extend(callers),
            _ => self.reads.push_back(Round { at: now, index, callers }),
        }
    }

    /// Everybody who waits, since this leadership ends.
    pub(in crate::raft) fn take_readers(&mut self) -> Vec<ReadCaller> {
        std::mem::take(&mut self.reads).into_iter().flat_map(|round| round.callers).collect()
    }

    /// Answers the reads whose majority has answered, and those that have waited too long.
    fn release_reads(&mut self, conf: &ConfigurationEntry, log: &Log, step: &mut Step) {
        let followed = self.majority_since(conf, step.now, |to: &Replicator| to.contact.followed());
        let ready =
            |round: &mut Round| Some(round.at) <= followed && round.index <= log.committed();
        while let Some(Round { index, callers, .. }) = self.reads.pop_front_if(ready) {
            self.answer_reads(callers, index, log, step);
        }
        let now = step.now;
        let patience = self.sender.setup.timing.read;
        let late = |round: &mut Round| now.since(round.at) >= patience;
        while let Some(Round { callers: to, .. }) = self.reads.pop_front_if(late) {
            step.push(Effect::AnswerReads { to, answer: Err(Reason::ReadTimedOut) });
        }
    }

    /// Tells readers what they must have seen.
    pub(in crate::raft) fn answer_reads(
        &mut self,
        to: Vec<ReadCaller>,
        index: LogIndex,
        log: &Log,
        step: &mut Step,
    ) {
        let tells_others = to.iter().any(|caller| matches!(caller, ReadCaller::There(_)));
        step.push(Effect::AnswerReads { to, answer: Ok(index) });
        if tells_others {
            // They wait until they have applied it, and cannot before they know that it is committed.
            self.tell_commit(log.committed(), log, step);
        }
    }

    /// The latest time at which, or after which, `when` is true of a majority: of both majorities while members change.
    pub(super) fn majority_since(
        &self,
        conf: &ConfigurationEntry,
        now: MonoTime,
        when: fn(&Replicator) -> Option<MonoTime>,
    ) -> Option<MonoTime> {
        let new = self.part_since(&conf.conf, now, when);
        if conf.is_stable() { new } else { new.min(self.part_since(&conf.old_conf, now, when)) }
    }

    fn part_since(
        &self,
        part: &Configuration,
        now: MonoTime,
        when: fn(&Replicator) -> Option<MonoTime>,
    ) -> Option<MonoTime> {
        let since = |peer| {
            if peer == self.sender.setup.me() {
                return Some(now);
            }
            self.replicators.get(peer).and_then(when)
        };
        let mut times: Vec<Option<MonoTime>> = part.peers().iter().map(since).collect();
        times.sort_unstable();
        times.get(times.len().checked_sub(part.quorum())?).copied().flatten()
    }

    /// Asks those voters whose answers would not confirm the newest read.
    fn ask_for_reads(&mut self, conf: &ConfigurationEntry, log: &Log, step: &mut Step) {
        let Some(newest) = self.reads.back().map(|round| round.at) else { return };
        let voters = self.replicators.values_mut().filter(|to| conf.contains(&to.peer));
        for to in voters.filter(|to| !to.contact.was_asked_since(newest)) {
            self.sender.send_heartbeat(to, log, step);
        }
    }
}

impl NodeState {
    /// Ends every turn of a leader, behind the entries that leave in it.
    pub(in crate::raft::handler) fn go_on_with_reads(&mut self, step: &mut Step) {
        let Some(leadership) = self.leadership.as_mut().filter(|mine| mine.has_reads()) else {
            return;
        };
        leadership.release_reads(&self.conf, &self.log, step);
        leadership.ask_for_reads(&self.conf, &self.log, step);
    }
}
