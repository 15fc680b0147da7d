//! Explains elections to the operator.
//!
//! | file | topic |
//! | --- | --- |
//! | `no_leader.rs` | why the group has no leader, and what the operator can do about it |
//! | `trace.rs` | a log line for each step of an election |

pub(crate) mod no_leader;
pub mod trace;

use self::no_leader::{CampaignBlocker, ElectionContext};
use crate::effect::Step;
use crate::log_event::LogEvent;
use crate::membership::is_member;
use crate::node_state::NodeState;

impl NodeState {
    /// Counts an election timeout, and diagnoses the cause once there have been several.
    pub(crate) fn count_timeout_without_leader(&mut self, step: &mut Step) {
        debug_assert!(self.leader.is_none(), "only a node without a leader can diagnose its lack");
        self.no_leader.on_election_timeout();
        // A node that cannot join has a better explanation.
        if self.no_leader.is_prolonged() && self.join_problem().is_none() {
            self.diagnose_no_leader(step);
        }
    }

    /// Determines why the group has no leader, and logs the reason, subject to a rate limit.
    fn diagnose_no_leader(&mut self, step: &mut Step) {
        // Report low priority as the cause only if no vote request has completed or failed yet.
        let defers_to_higher_priority = self.election.priority.defers_to_higher_priority()
            && !self.no_leader.has_vote_results();
        // This is `Some` if this node runs on a data directory that belongs to another member.
        let directory_owner = self.directory_owner(self.me(), self.data.incarnation);
        let is_member = is_member(&self.conf, self.me());
        let context = ElectionContext {
            me: self.me().clone(),
            is_excluded_from_conf: !is_member && self.has_log() && directory_owner.is_none(),
            other_voters: self.other_voters(),
            blocker: self
                .campaign_blocker(step.now)
                .or_else(|| defers_to_higher_priority.then_some(CampaignBlocker::LowPriority)),
            has_log: self.has_log(),
            has_forced_conf: self.has_forced_conf(),
            directory_owner,
            candidate_with_log: self.recent_candidate_with_log(step.now).cloned(),
        };

        let reason = self.no_leader.diagnose(&context);
        if self.no_leader.should_log() {
            step.record(LogEvent::NoLeader(reason, self.no_leader.cause(&context)));
        }
    }
}
