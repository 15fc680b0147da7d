//! Decides when the leader starts a hash check.

use std::time::Duration;

use jraft_spi::Term;
use jraft_spi::env::MonoTime;

use super::local_hashes::History;
use super::recent::{Comparison, has_unchecked_member};
use super::verdict::run_check;
use crate::command::member::Member;
use crate::state_machine::CheckDepth;
use crate::timer::random_in;

/// How often the leader compares the recent sums, and looks whether a check is due.
pub(super) const TICK: Duration = Duration::from_secs(2);
/// The interval between the checks of a small state that changes.
const CHANGE_INTERVAL: Duration = Duration::from_secs(60);
/// The delay of a check that follows up on another, as after a repair.
const FOLLOW_UP_DELAY: Duration = Duration::from_secs(10);
/// The checks of all groups of a process take at most this fraction of one processor, inverted.
const COST_FACTOR: u32 = 40;
/// The maximum delay before a process first verifies its databases. With the option's value, one
/// that restarts every day would never do so.
const MAX_FIRST_VERIFICATION_DELAY: Duration = Duration::from_secs(3600);

/// Spawns the tasks that compare the members while this node is leader in `term`.
pub(crate) fn spawn_checks(leader: &Member, term: Term) {
    let node = leader.node.inner();
    let max_interval = Duration::from_secs(node.options.hash_check_interval_secs);
    if max_interval.is_zero() {
        return;
    }
    // Groups that have started together must not all hash their states together.
    let spread = if node.event_loop.is_shared() { CHANGE_INTERVAL / 4 } else { Duration::ZERO };
    let stream = node.env.rng.stream(&format!("hash check of {}", node.id));
    let mut schedule = Schedule {
        max_interval,
        change_interval: random_in(CHANGE_INTERVAL, spread, stream).min(max_interval),
        has_database: leader.forwarding.app_info.has_store,
        has_mismatch: false,
        last_early_at: None,
        last_survey_at: None,
    };

    let member = leader.clone();
    node.env.spawn_on_loop("periodic hash check", async move {
        let node = member.node.inner();
        let hashes = &member.forwarding.hashes;
        while is_leader_after(&member, term, TICK.min(max_interval)).await {
            if schedule.is_survey_due(&hashes.history(), node.env.clock.now())
                && has_unchecked_member(&member).await
            {
                hashes.update_history(|history| history.has_changed = true);
            }
            let history = hashes.history();
            let group_count = node.event_loop.limits.node_count();
            schedule.has_mismatch = node.state_mismatch().is_some();
            let due = schedule.due(&history, group_count, node.env.clock.now());
            // A quick check only compares, so it needs another member.
            let is_useful = |depth: &CheckDepth| {
                *depth == CheckDepth::Thorough || member.node.status().members().count() > 1
            };
            if let Some(depth) = due.filter(is_useful) {
                run_check(&member, depth).await;
            }
        }
    });
    // A check of a large state takes long, and must not delay the comparison of the sums.
    let mut comparison = Comparison::new(leader.clone());
    node.env.spawn_on_loop("comparison of sums", async move {
        while is_leader_after(&comparison.leader, term, TICK).await {
            comparison.compare().await;
        }
    });
}

/// Waits for `delay`. Returns `false` as soon as `member` no longer leads in `term`.
async fn is_leader_after(member: &Member, term: Term, delay: Duration) -> bool {
    let mut watch = member.node.watch_leader();
    let leadership_lost =
        watch.until_or_shutdown(|node| !node.role.is_leader_like() || node.term != term);
    member.node.inner().env.timeout(delay, leadership_lost).await.is_none()
}

struct Schedule {
    /// The option `hash_check_interval_secs`.
    max_interval: Duration,
    change_interval: Duration,
    has_database: bool,
    /// Whether a check has found a mismatch that no repair will end.
    has_mismatch: bool,
    /// When different replies have last started a check.
    last_early_at: Option<MonoTime>,
    last_survey_at: Option<MonoTime>,
}

impl Schedule {
    /// Returns whether to ask the members of an idle group if they need a check.
    fn is_survey_due(&mut self, history: &History, now: MonoTime) -> bool {
        let last = self.last_survey_at.max(history.last_at).unwrap_or(history.started_at);
        let is_due = !history.has_changed && now.since(last) >= self.change_interval;
        if is_due {
            self.last_survey_at = Some(now);
        }
        is_due
    }

    /// Returns the check to start at `now`, in a process with `group_count` groups.
    fn due(&mut self, history: &History, group_count: usize, now: MonoTime) -> Option<CheckDepth> {
        let factor = u32::try_from(group_count).unwrap_or(u32::MAX).saturating_mul(COST_FACTOR);
        let interval_for = |cost: Duration| {
            cost.saturating_mul(factor).clamp(self.change_interval, self.max_interval)
        };
        // Replies can differ all the time although the states do not.
        let thorough_interval = interval_for(history.thorough_cost);
        if history.is_suspect
            && self.last_early_at.is_none_or(|last| now.since(last) >= thorough_interval)
        {
            self.last_early_at = Some(now);
            return Some(CheckDepth::Thorough);
        }
        if self.has_database && self.is_verification_due(history, now) {
            return Some(CheckDepth::Thorough);
        }

        // A quick check would only find that mismatch again.
        let (depth, cost) = match self.has_mismatch {
            true => (CheckDepth::Thorough, history.thorough_cost),
            false => (CheckDepth::Quick, history.quick_cost),
        };
        let age = now.since(history.last_at.unwrap_or(history.started_at));
        let follow_up_delay = FOLLOW_UP_DELAY.max(cost.saturating_mul(factor));
        // A mismatch can end without a command, as when a member is removed.
        let is_due = ((history.has_changed || self.has_mismatch) && age >= interval_for(cost))
            || (history.is_follow_up_due && age >= follow_up_delay);
        is_due.then_some(depth)
    }

    /// Returns whether to read the whole database, whose pages can go bad without any write.
    fn is_verification_due(&self, history: &History, now: MonoTime) -> bool {
        let first_delay = self.max_interval.min(MAX_FIRST_VERIFICATION_DELAY);
        let first = history.started_at + first_delay;
        now >= history.last_thorough_at.map_or(first, |last| last + self.max_interval)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    fn at(secs: u64) -> MonoTime {
        MonoTime::ZERO + Duration::from_secs(secs)
    }

    fn schedule(has_database: bool) -> Schedule {
        let max_interval = Duration::from_secs(DAY);
        Schedule {
            max_interval,
            change_interval: CHANGE_INTERVAL,
            has_database,
            has_mismatch: false,
            last_early_at: None,
            last_survey_at: None,
        }
    }

    /// Returns the first second at which a check is due, within two days.
    fn first_due(mut schedule: Schedule, history: History, group_count: usize) -> Option<u64> {
        (0..2 * DAY).find(|secs| schedule.due(&history, group_count, at(*secs)).is_some())
    }

    #[test]
    fn interval_grows_with_cost_and_groups_but_no_check_is_skipped() {
        let due = |cost_ms, group_count| {
            let quick_cost = Duration::from_millis(cost_ms);
            let history = History { quick_cost, has_changed: true, ..History::default() };
            first_due(schedule(false), history, group_count)
        };
        let times = [due(0, 1), due(1000, 1), due(10_000, 1), due(100, 1000), due(9_000_000, 1)];
        assert_eq!(times, [60, 60, 400, 4000, DAY].map(Some));
    }

    #[test]
    fn only_a_database_is_checked_while_idle() {
        assert_eq!(first_due(schedule(false), History::default(), 1), None);
        assert_eq!(first_due(schedule(true), History::default(), 1), Some(3600));
        let verified = History { last_thorough_at: Some(at(5)), ..History::default() };
        assert_eq!(first_due(schedule(true), verified, 1), Some(DAY + 5));
    }

    #[test]
    fn different_replies_start_one_check_per_interval() {
        let mut schedule = schedule(false);
        let history = History { is_suspect: true, ..History::default() };
        let checks = (0..150).filter(|secs| schedule.due(&history, 1, at(*secs)).is_some());
        assert_eq!(Vec::from_iter(checks), [0, 60, 120]);
    }
}
