//! The leader's comparison of the members' recent [sums](super::sums) with its own.
//!
//! It finds a different reply or entry within seconds, and pauses while the group is idle.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use jraft_spi::env::MonoTime;
use jraft_spi::{LogIndex, PeerId};
use serde::{Deserialize, Serialize};

use super::DIGESTS_SINCE;
use super::checker::HashCheckRequest;
use super::local_hashes::History;
use super::result::OTHER_ENTRIES_HINT;
use super::schedule::TICK;
use super::sums::{Interval, Recent};
use crate::command::member::Member;
use crate::node::AppPart;

/// How often a member that lags or is down is asked for the sums of the leader's last command.
const MAX_ATTEMPTS: u32 = 5;
/// For how long the status shows different replies after the last of them.
const REPORT_TIME: Duration = Duration::from_secs(3600);

/// The response to [`HashCheckRequest::Recent`].
#[derive(Serialize, Deserialize)]
pub(super) struct MemberSums {
    /// Read before `recent`, which therefore includes the commands up to this index.
    applied: LogIndex,
    is_halted: bool,
    has_changed: bool,
    is_collected: bool,
    copied_at: LogIndex,
    app_version: u32,
    engine: Option<String>,
    recent: Recent,
}

impl MemberSums {
    pub(super) fn of(member: &Member) -> Self {
        let view = &member.node.inner().view;
        let app_info = &member.forwarding.app_info;
        let History { has_changed, is_collected, .. } = member.forwarding.hashes.history();
        Self {
            applied: view.applied(),
            is_halted: view.halt_reason().is_some(),
            has_changed,
            is_collected,
            copied_at: member.copied_at(),
            app_version: app_info.version,
            engine: app_info.status.database_engine(),
            recent: member.forwarding.hashes.recent(),
        }
    }

    /// Returns the pairs of own and `other` intervals that end at the same command, oldest first.
    fn shared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = [&'a Interval; 2]> {
        self.recent.intervals.iter().filter_map(|own| {
            Some([own, other.recent.intervals.iter().find(|other| other.last == own.last)?])
        })
    }

    /// Returns the intervals whose replies differ from those of `other`.
    fn different_replies<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Interval> {
        let is_comparable = self.app_version == other.app_version
            && !self.recent.reply_shapes.conflicts_with(&other.recent.reply_shapes);
        let differs = move |[own, other]: &[&Interval; 2]| {
            let has_same_commands = own.first == other.first && own.entries == other.entries;
            is_comparable && has_same_commands && own.replies != other.replies
        };
        self.shared_with(other).filter(differs).map(|[own, _]| own)
    }
}

/// Returns the sums of each other member, or `None` if it has not responded in time.
async fn collect_sums(leader: &Member) -> BTreeMap<PeerId, Option<MemberSums>> {
    let status = leader.node.status();
    let checker = &leader.checker();
    let mut requests = Vec::new();
    for peer in status.members().filter(|peer| **peer != status.id) {
        requests.push(async move {
            let request = checker.call(peer, &HashCheckRequest::Recent);
            (peer.clone(), checker.env.timeout(TICK, request).await.and_then(Result::ok))
        });
    }
    join_all(requests).await.into_iter().collect()
}

/// Returns whether a running member has a state that no check has seen. In an idle group, that is
/// one that has joined or restarted, or has missed the last check.
pub(super) async fn has_unchecked_member(leader: &Member) -> bool {
    if leader.node.inner().common_protocol_version() < DIGESTS_SINCE {
        return false;
    }
    let others = collect_sums(leader).await.into_values().flatten();
    others
        .chain([MemberSums::of(leader)])
        .any(|sums| (sums.has_changed || !sums.is_collected) && !sums.is_halted)
}

/// The replies in which one member has differed from the leader.
struct Difference {
    first: Interval,
    /// The end of the last such interval, and when it was found.
    last: LogIndex,
    found_at: MonoTime,
}

/// What one leader has found. Dropping it removes that from the status.
pub(super) struct Comparison {
    pub(super) leader: Member,
    /// The leader's last command at the previous comparison, and the attempts that remain for it.
    last_command: Option<LogIndex>,
    attempts_left: u32,
    different_replies: BTreeMap<PeerId, Difference>,
    /// The first index at which a member was found to have different entries.
    different_entries: BTreeMap<PeerId, LogIndex>,
}

impl Comparison {
    pub(super) fn new(leader: Member) -> Self {
        leader.forwarding.set_mixed_engines(leader.node.status().members().count() > 1);
        Self {
            leader,
            last_command: None,
            attempts_left: MAX_ATTEMPTS,
            different_replies: BTreeMap::new(),
            different_entries: BTreeMap::new(),
        }
    }

    /// Asks the members for their sums, unless there is nothing new to compare.
    pub(super) async fn compare(&mut self) {
        let last_command = self.leader.forwarding.hashes.last_command();
        if std::mem::replace(&mut self.last_command, last_command) != last_command {
            self.attempts_left = MAX_ATTEMPTS;
        }
        // A finding ends with the member's repair, which only the member can report.
        let has_findings = !self.different_replies.is_empty() || !self.different_entries.is_empty();
        if (self.attempts_left == 0 && !has_findings)
            || self.leader.node.inner().common_protocol_version() < DIGESTS_SINCE
        {
            return;
        }

        let responses = collect_sums(&self.leader).await;
        let own = MemberSums::of(&self.leader);
        let holds_for_all = |condition: &dyn Fn(&MemberSums) -> bool| {
            responses.values().all(|sums| sums.as_ref().is_some_and(condition))
        };
        // A member that is down may return with another engine, and replay today's entries.
        let has_one_engine = holds_for_all(&|sums| sums.engine == own.engine);
        self.leader.forwarding.set_mixed_engines(!has_one_engine);
        let is_complete = holds_for_all(&|sums| Some(sums.applied) >= last_command);
        self.attempts_left = if is_complete { 0 } else { self.attempts_left.saturating_sub(1) };

        self.different_replies.retain(|peer, _| responses.contains_key(peer));
        self.different_entries.retain(|peer, _| responses.contains_key(peer));
        for (peer, sums) in responses {
            let Some(sums) = sums else { continue };
            self.follow_up_if_needed(&sums);
            self.compare_entries(&peer, &own, &sums);
            self.compare_replies(peer, &own, &sums);
        }
        self.report();
    }

    /// Has a member checked soon whose state a majority may need: a new copy counts only after a
    /// match, and a member that has missed a mismatch may decide it.
    fn follow_up_if_needed(&self, sums: &MemberSums) {
        let hashes = &self.leader.forwarding.hashes;
        let is_new_copy = sums.copied_at > hashes.last_check().unwrap_or_default();
        let may_decide = !sums.is_collected && self.leader.node.inner().state_mismatch().is_some();
        if (is_new_copy || may_decide) && !sums.is_halted {
            hashes.update_history(|history| history.is_follow_up_due = true);
        }
    }

    fn compare_entries(&mut self, peer: &PeerId, own: &MemberSums, sums: &MemberSums) {
        // A sum covers all earlier entries, so the newest one decides.
        let Some([own, other]) = own.shared_with(sums).last() else { return };
        if own.entries == other.entries {
            self.different_entries.remove(peer);
        } else if !self.different_entries.contains_key(peer) {
            self.different_entries.insert(peer.clone(), own.last);
            let log = &self.leader.node.inner().env.log;
            slog::error!(log, "{}", describe_entries(peer, own.last));
        }
    }

    fn compare_replies(&mut self, peer: PeerId, own: &MemberSums, sums: &MemberSums) {
        let node = self.leader.node.inner();
        let now = node.env.clock.now();
        let earlier = self.different_replies.remove(&peer);
        // A halted member has a report of its own.
        if sums.is_halted {
            return;
        }
        let seen = earlier.as_ref().map_or(LogIndex::ZERO, |earlier| earlier.last);
        let earlier = earlier.filter(|earlier| {
            earlier.last > sums.recent.loaded && now.since(earlier.found_at) < REPORT_TIME
        });
        let mut new = own.different_replies(sums).filter(|interval| interval.last > seen);
        let Some(first_new) = new.next() else {
            self.different_replies.extend(earlier.map(|earlier| (peer, earlier)));
            return;
        };

        if earlier.is_none() {
            slog::warn!(node.env.log, "{}", describe_replies(&peer, first_new));
        }
        let first = earlier.map_or(*first_new, |earlier| earlier.first);
        let last = new.last().unwrap_or(first_new).last;
        self.different_replies.insert(peer, Difference { first, last, found_at: now });
        self.leader.forwarding.hashes.update_history(|history| history.is_suspect = true);
    }

    fn report(&self) {
        let status = &self.leader.forwarding.app_info.status;
        let replies = self.different_replies.iter();
        let replies = replies.map(|(peer, difference)| describe_replies(peer, &difference.first));
        status.set_failure(AppPart::Replies, replies.reduce(join_lines));
        let entries = self.different_entries.iter();
        let entries = entries.map(|(peer, index)| describe_entries(peer, *index));
        status.set_failure(AppPart::Entries, entries.reduce(join_lines));
    }
}

impl Drop for Comparison {
    fn drop(&mut self) {
        for part in [AppPart::Replies, AppPart::Entries, AppPart::Comparison] {
            self.leader.forwarding.app_info.status.set_failure(part, None);
        }
    }
}

fn describe_replies(peer: &PeerId, Interval { first, last, .. }: &Interval) -> String {
    let commands = match first == last {
        true => format!("the command at index {first}"),
        false => format!("a command between indexes {first} and {last}"),
    };
    format!("{peer} has computed another reply than the leader to {commands}")
}

fn describe_entries(peer: &PeerId, index: LogIndex) -> String {
    format!("{peer} differs from the leader at or before index {index}{OTHER_ENTRIES_HINT}")
}

fn join_lines(first: String, second: String) -> String {
    first + "\n" + &second
}
