//! Why a leadership ended. The rules are tried in their order. The first one counts that has all its evidence. What a member says of itself comes
//! before what others guess.

use jraft_spi::{Cause, PeerId};

use super::leader_terms::{TermEnd, FollowerView};
use super::record::{RecordKind, StepDown};
use super::text::{TimeOfDay, Millis, join_peers};

/// A cause, and the same in a sentence that begins behind a colon.
pub(super) type Finding = (Cause, String);

type Rule = fn(&TermEnd<'_>) -> Option<Finding>;

pub(super) fn cause(case: &TermEnd<'_>) -> Finding {
    let rules: [Rule; 9] = [
        failed,
        stalled,
        transferred,
        self_reported_cause,
        killed,
        certificate_rejected,
        asymmetric_partition,
        quorum_lost,
        leader_unresponsive,
    ];
    rules.iter().find_map(|rule| rule(case)).unwrap_or_else(|| unknown(case))
}

/// The leader, its disk or its state machine failed. It says so itself, or has said so to its successor.
fn failed(case: &TermEnd<'_>) -> Option<Finding> {
    const FAILURES: [Cause; 5] = [
        Cause::InternalError,
        Cause::StorageFailed,
        Cause::StateMachineFailed,
        Cause::DiskFull,
        Cause::DiskHung,
    ];
    let step_down = case.step_down().map(|(_, step_down)| step_down);
    let self_reported = step_down.filter(|step_down| FAILURES.contains(&step_down.cause));
    let cause = self_reported.map(|step_down| step_down.cause).or_else(|| case.transfer_cause())?;
    let summary = match cause {
        Cause::InternalError => "it broke an invariant",
        Cause::StorageFailed => "its disk failed",
        Cause::StateMachineFailed => "its state machine failed",
        Cause::DiskFull => "its disk is full",
        Cause::DiskHung => "its disk finished no write",
        _ => return None,
    };
    let reason = match cause {
        Cause::StateMachineFailed => state_machine_error(case),
        _ => self_reported.map(|step_down| step_down.reason.clone()),
    };
    let text = match (cause, reason) {
        // That is a whole sentence.
        (Cause::DiskFull | Cause::DiskHung, Some(reason)) => reason,
        (_, Some(reason)) => format!("{summary}: {reason}"),
        (_, None) => summary.to_owned(),
    };
    Some((cause, text))
}

fn state_machine_error(case: &TermEnd<'_>) -> Option<String> {
    let until = case.ended_at();
    let reason =
        case.leader_records().filter(|record| record.at <= until).filter_map(|record| match &record.kind {
            RecordKind::StateMachineFailed { reason } => Some(reason.clone()),
            _ => None,
        });
    reason.last()
}

/// The process of the leader did not run, its machine was suspended, or its clock jumped. Its timers were late, and the last word that its
/// followers heard tells which.
fn stalled(case: &TermEnd<'_>) -> Option<Finding> {
    let (at, step_down) = case.step_down()?;
    let silence = longest_silence(step_down);
    let late = case.leader_records().filter_map(|record| match record.kind {
        RecordKind::TimersLate { delay_ms, suspended } if record.at <= at + CLOCK_TOLERANCE_MS => Some((record.at, delay_ms, suspended)),
        _ => None,
    });
    let (woke, delay_ms, suspended) = late.last()?;
    // It must explain the end: an older one does not, nor one that is short beside the silence of the others.
    if woke + step_down.timeout_ms < at || 2 * delay_ms < silence.max(step_down.timeout_ms) {
        return None;
    }
    let span = Millis(delay_ms);
    if suspended {
        return Some((Cause::Suspended, format!("its machine was suspended for {span}")));
    }
    let last_contact = case.follower_views().map(|follower| follower.last_contact).max()?;
    if last_contact + delay_ms / 2 > woke {
        return Some((Cause::ClockJumped, format!("its clock jumped ahead by {span}")));
    }
    let text = format!("its process did not run for {span}: stopped, swapped out, or without CPU");
    Some((Cause::Paused, text))
}

/// The leader gave its leadership away.
fn transferred(case: &TermEnd<'_>) -> Option<Finding> {
    let cause = case.transfer_cause()?;
    let to = case.next.map_or_else(String::new, |next| format!(" to {}", next.leader));
    let text = match cause {
        Cause::Transfer => match case.requested_by(cause) {
            Some(by) => format!("{by} asked it to hand over{to}"),
            None => format!("it was asked to hand over{to}"),
        },
        Cause::Priority => format!("it handed over{to}, which has a higher priority"),
        Cause::ShutDown => format!("it was shut down, and handed over{to}"),
        Cause::Removed => format!("{}, and handed over{to}", removed(case)),
        _ => return None,
    };
    Some((cause, text))
}

/// The leader says why, and nothing else could explain it.
fn self_reported_cause(case: &TermEnd<'_>) -> Option<Finding> {
    let (_, step_down) = case.step_down()?;
    let text = match step_down.cause {
        Cause::ShutDown => "it was shut down".to_owned(),
        Cause::Removed => removed(case),
        Cause::ResetPeers => match case.requested_by(step_down.cause) {
            Some(by) => format!("{by} named the members by hand"),
            None => "the members were named by hand".to_owned(),
        },
        Cause::TwoLeaders => format!(
            "{}. This must never happen: keep the data directories of both, and report it",
            step_down.reason
        ),
        _ => return None,
    };
    Some((step_down.cause, text))
}

fn removed(case: &TermEnd<'_>) -> String {
    let by = case.requested_by(Cause::Removed).map_or_else(String::new, |by| format!(" by {by}"));
    format!("it was removed from the group{by}")
}

/// It remembers nothing of the end, and its machine refuses connections.
fn killed(case: &TermEnd<'_>) -> Option<Finding> {
    let saw_closed_port = |follower: &FollowerView<'_>| follower.cause == Cause::Killed;
    (case.step_down().is_none() && case.follower_views().any(|follower| saw_closed_port(&follower))).then(|| {
        let text =
            "its process ended without a word: it was killed, has crashed, or had no memory left";
        (Cause::Killed, text.to_owned())
    })
}

/// The last requests to a majority failed over certificates.
fn certificate_rejected(case: &TermEnd<'_>) -> Option<Finding> {
    let (_, step_down) = case.step_down()?;
    let error = step_down.certificate_error.as_ref()?;
    Some((Cause::Tls, format!("its connections were refused: {error}")))
}

/// One side heard the other until the end, and the other did not.
fn asymmetric_partition(case: &TermEnd<'_>) -> Option<Finding> {
    let (at, step_down) = case.step_down()?;
    let unresponsive = unresponsive_peers(step_down)?;
    let span = Millis(longest_silence(step_down));
    // A leader without answers asks again, but not often.
    let received_from_leader = |peer: &&PeerId| {
        let mut follower_views = case.follower_views().filter(|follower| follower.by == *peer);
        follower_views.any(|follower| follower.last_contact + longest_silence(step_down) > at + step_down.timeout_ms / 2)
    };
    if unresponsive.iter().all(received_from_leader) {
        let peers = join_peers(unresponsive);
        let text = format!(
            "it did not hear {peers} for {span}, though they heard it: the way back is broken or slow"
        );
        return Some((Cause::AsymmetricPartition, text));
    }
    let peer = unresponsive.iter().find(|peer| is_inbound_only(case, peer, at, step_down))?;
    let text =
        format!("{peer} did not hear it, though it heard {peer}: the way there is broken or slow");
    Some((Cause::AsymmetricPartition, text))
}

/// Whether messages of `peer` reached the old leader while those of the old leader did not reach `peer`: before the end, or afterwards, when
/// `peer` led.
fn is_inbound_only(case: &TermEnd<'_>, peer: &PeerId, end: u64, step_down: &StepDown) -> bool {
    let silences = case.records_of(peer).filter_map(|record| match &record.kind {
        RecordKind::PeerUnresponsive { peer, last_contact_ms } if *peer == case.old.leader && record.at > end => {
            // A new leader counts from its election, and is followed at the same time.
            Some(record.at.saturating_sub(last_contact_ms + CLOCK_TOLERANCE_MS)..record.at.saturating_sub(CLOCK_TOLERANCE_MS))
        }
        _ => None,
    });
    let before = end.saturating_sub(longest_silence(step_down)) + CLOCK_TOLERANCE_MS..end.saturating_sub(CLOCK_TOLERANCE_MS);
    let mut silences: Vec<_> = silences.collect();
    silences.push(before);
    case.leader_records().any(|record| {
        let is_from_peer = match &record.kind {
            RecordKind::VoteRejected { candidate } | RecordKind::VoteGranted { candidate, .. } => candidate == peer,
            RecordKind::StartedFollowing { leader, .. } => leader == peer,
            _ => false,
        };
        is_from_peer && silences.iter().any(|silence| silence.contains(&record.at))
    })
}

/// Too few members answered.
fn quorum_lost(case: &TermEnd<'_>) -> Option<Finding> {
    let (at, step_down) = case.step_down()?;
    if !matches!(step_down.cause, Cause::QuorumLost | Cause::HigherTerm) {
        return None;
    }
    let Some(unresponsive) = unresponsive_peers(step_down) else {
        return (step_down.cause == Cause::HigherTerm).then(|| (step_down.cause, step_down.reason.clone()));
    };
    let silence = longest_silence(step_down);
    let who = join_peers(unresponsive.iter().copied());
    let text = format!("no answer from {who} for {} (limit {})", Millis(silence), Millis(step_down.timeout_ms));
    if unresponsive.iter().all(|peer| case.was_running(peer, at.saturating_sub(silence), at)) {
        let text = format!("{text}, though they lived: the network between them was broken");
        return Some((Cause::Partitioned, text));
    }
    Some((Cause::QuorumLost, text))
}

/// Its followers heard it no more, and it says nothing.
fn leader_unresponsive(case: &TermEnd<'_>) -> Option<Finding> {
    let is_lost = |follower: FollowerView<'_>| follower.cause == Cause::Unresponsive;
    (case.step_down().is_none() && case.follower_views().any(is_lost)).then(|| {
        let text = "it stopped answering, and has not told why so far: its process, its machine or the way to it is gone";
        (Cause::Unresponsive, text.to_owned())
    })
}

fn unknown(case: &TermEnd<'_>) -> Finding {
    let leader = &case.old.leader;
    let text = match case.leader_records().next() {
        Some(first) => format!(
            "the cause is not known; {leader} remembers nothing from before {}",
            TimeOfDay(first.at)
        ),
        None => format!("the cause is not known; {leader} does not tell"),
    };
    (Cause::Unknown, text)
}

/// The peers that were silent for too long, if there are any.
fn unresponsive_peers(step_down: &StepDown) -> Option<Vec<&PeerId>> {
    let unresponsive = step_down.peers.iter().filter(|(_, elapsed, _)| *elapsed > step_down.timeout_ms);
    let unresponsive: Vec<&PeerId> = unresponsive.map(|(peer, ..)| peer).collect();
    (!unresponsive.is_empty()).then_some(unresponsive)
}

/// How long a peer was silent at most, in milliseconds.
fn longest_silence(step_down: &StepDown) -> u64 {
    step_down.peers.iter().map(|(_, elapsed, _)| *elapsed).max().unwrap_or_default()
}

/// Clocks of different members agree within so many milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 150;
