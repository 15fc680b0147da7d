//! Rules that determine why a node lost leadership.
//!
//! Each rule examines a `TermEnd`: the events (called records) that the members logged around the
//! end of one leader's term. The rules are tried in order, and the first one whose evidence is
//! complete determines the cause. What a member reports about itself takes precedence over what
//! other members infer. All times are in milliseconds.

use jraft_spi::{Cause, PeerId};

use super::leader_terms::TermEnd;
use super::record::{RecordKind, StepDown};
use super::text::{Millis, TimeOfDay, join_peers};

/// A cause and its description. The description is printed after a colon, so it starts in lower
/// case, and "it" refers to the former leader.
pub(super) type Finding = (Cause, String);

type Rule = fn(&TermEnd<'_>) -> Option<Finding>;

/// Returns the finding of the first rule that matches.
pub(super) fn find_cause(term_end: &TermEnd<'_>) -> Finding {
    let rules: [Rule; 9] = [
        local_failure,
        process_stall,
        leadership_transfer,
        self_reported_cause,
        process_exit,
        certificate_rejected,
        asymmetric_partition,
        quorum_lost,
        leader_unresponsive,
    ];
    rules.iter().find_map(|rule| rule(term_end)).unwrap_or_else(|| unknown_cause(term_end))
}

/// Matches if the leader had an internal error, or its disk or state machine failed. The evidence
/// is in the leader's own records, or in the TimeoutNow request to its successor, which includes
/// the cause of the transfer.
fn local_failure(term_end: &TermEnd<'_>) -> Option<Finding> {
    const FAILURES: [Cause; 8] = [
        Cause::InternalError,
        Cause::StorageFailed,
        Cause::StateMachineFailed,
        Cause::DiskFull,
        Cause::DiskHung,
        Cause::NoProgress,
        Cause::PoorlyConnected,
        Cause::Slow,
    ];
    let step_down = term_end.step_down_record().map(|(_, step_down)| step_down);
    let self_reported = step_down.filter(|step_down| FAILURES.contains(&step_down.cause));
    let cause =
        self_reported.map(|step_down| step_down.cause).or_else(|| term_end.transfer_cause())?;
    let summary = match cause {
        Cause::InternalError => "an internal invariant was violated",
        Cause::StorageFailed => "its disk failed",
        Cause::StateMachineFailed => "its state machine failed",
        Cause::DiskFull => "its disk is full",
        Cause::DiskHung => "its disk stalled",
        Cause::NoProgress => "its entries did not reach a quorum, or its database stalled",
        Cause::PoorlyConnected => "another member was connected to more voters",
        Cause::Slow => "another member could commit at least four times as fast",
        _ => return None,
    };
    let reason = match cause {
        Cause::StateMachineFailed => state_machine_error(term_end),
        _ => self_reported.map(|step_down| step_down.reason.clone()),
    };
    let text = match (cause, reason) {
        // The reason already names the failure.
        (Cause::DiskFull | Cause::DiskHung, Some(reason)) => reason,
        (Cause::NoProgress | Cause::PoorlyConnected | Cause::Slow, _) => summary.to_owned(),
        (_, Some(reason)) => format!("{summary}: {reason}"),
        (_, None) => summary.to_owned(),
    };
    Some((cause, text))
}

fn state_machine_error(term_end: &TermEnd<'_>) -> Option<String> {
    let end_time = term_end.ended_at();
    let records = term_end.leader_records().filter(|record| record.at <= end_time);
    let reasons = records.filter_map(|record| match &record.kind {
        RecordKind::StateMachineFailed { reason } => Some(reason.clone()),
        _ => None,
    });
    reasons.last()
}

/// Matches if the leader's timers fired late: its process was paused, its machine was suspended, or
/// its clock jumped. A pause and a clock jump are distinguished by the followers' records. A paused
/// leader sends nothing, so a message from the leader shortly before its timers fired indicates a
/// clock jump.
fn process_stall(term_end: &TermEnd<'_>) -> Option<Finding> {
    let (step_down_at, step_down) = term_end.step_down_record()?;
    let silence_ms = longest_silence(step_down);
    let timer_delays = term_end.leader_records().filter_map(|record| match record.kind {
        RecordKind::TimersLate { delay_ms, suspended }
            if record.at <= step_down_at + CLOCK_TOLERANCE_MS =>
        {
            Some((record.at, delay_ms, suspended))
        }
        _ => None,
    });
    let (woke_at, delay_ms, suspended) = timer_delays.last()?;
    // Ignore a delay that is too old or too short to explain the step-down.
    if woke_at + step_down.timeout_ms < step_down_at
        || 2 * delay_ms < silence_ms.max(step_down.timeout_ms)
    {
        return None;
    }
    let duration = Millis(delay_ms);
    if suspended {
        return Some((Cause::Suspended, format!("its machine was suspended for {duration}")));
    }
    let last_contact = term_end.follower_views().map(|follower| follower.last_contact).max()?;
    if last_contact + delay_ms / 2 > woke_at {
        return Some((Cause::ClockJumped, format!("its clock jumped forward by {duration}")));
    }
    let text =
        format!("its process was paused for {duration} (stopped, swapped out or starved of CPU)");
    Some((Cause::Paused, text))
}

/// Matches if the leader transferred its leadership.
fn leadership_transfer(term_end: &TermEnd<'_>) -> Option<Finding> {
    let cause = term_end.transfer_cause()?;
    let target = term_end.next_term.map_or_else(String::new, |next| format!(" to {}", next.leader));
    let text = match cause {
        Cause::Transfer => match term_end.admin_requester(cause) {
            Some(caller) => format!("{caller} requested a leadership transfer{target}"),
            None => format!("it was asked to transfer leadership{target}"),
        },
        Cause::Priority => {
            format!("it transferred leadership{target}, which has a higher priority")
        }
        Cause::ShutDown => format!("it was shut down and transferred leadership{target}"),
        Cause::Removed => {
            format!("{} and transferred leadership{target}", describe_removal(term_end))
        }
        _ => return None,
    };
    Some((cause, text))
}

/// Matches if the leader recorded a cause that needs no further evidence.
fn self_reported_cause(term_end: &TermEnd<'_>) -> Option<Finding> {
    let (_, step_down) = term_end.step_down_record()?;
    let text = match step_down.cause {
        Cause::ShutDown => "it was shut down".to_owned(),
        Cause::Removed => describe_removal(term_end),
        Cause::ResetPeers => match term_end.admin_requester(step_down.cause) {
            Some(caller) => format!("{caller} forced a new configuration"),
            None => "a new configuration was forced".to_owned(),
        },
        Cause::TwoLeaders => format!(
            "{}. This is a safety violation: keep the data directories of both nodes and \
             report a bug",
            step_down.reason
        ),
        _ => return None,
    };
    Some((step_down.cause, text))
}

fn describe_removal(term_end: &TermEnd<'_>) -> String {
    let caller_suffix = term_end
        .admin_requester(Cause::Removed)
        .map_or_else(String::new, |caller| format!(" by {caller}"));
    format!("it was removed from the group{caller_suffix}")
}

/// Matches if the leader has no step-down record, and a follower found the leader's port closed.
fn process_exit(term_end: &TermEnd<'_>) -> Option<Finding> {
    // A follower records `Killed` when it finds the leader's port closed.
    if !is_reported_only_by_follower(term_end, Cause::Killed) {
        return None;
    }
    let text = "its process exited without shutting down (killed, crashed or out of memory)";
    Some((Cause::Killed, text.to_owned()))
}

/// Returns whether the leader has no step-down record, and a follower lost it because of `cause`.
fn is_reported_only_by_follower(term_end: &TermEnd<'_>, cause: Cause) -> bool {
    term_end.step_down_record().is_none()
        && term_end.follower_views().any(|follower| follower.cause == cause)
}

/// Matches if the last request to an unresponsive peer failed because a certificate was rejected.
fn certificate_rejected(term_end: &TermEnd<'_>) -> Option<Finding> {
    let (_, step_down) = term_end.step_down_record()?;
    let error = step_down.certificate_error.as_ref()?;
    Some((Cause::Tls, format!("a TLS certificate was rejected: {error}")))
}

/// Matches if messages between the leader and its peers arrived in one direction only.
fn asymmetric_partition(term_end: &TermEnd<'_>) -> Option<Finding> {
    let (step_down_at, step_down) = term_end.step_down_record()?;
    let unresponsive_peers = find_unresponsive_peers(step_down)?;
    // A paused peer reads the leader's queued messages when it resumes. Its records then show
    // recent contact with the leader, although no link was down.
    if find_paused_peers(term_end, &unresponsive_peers).len() == unresponsive_peers.len() {
        return None;
    }

    if unresponsive_peers
        .iter()
        .all(|peer| has_kept_receiving(term_end, peer, step_down_at, step_down))
    {
        let peers = join_peers(unresponsive_peers);
        let duration = Millis(longest_silence(step_down));
        let text = format!(
            "it received nothing from {peers} for {duration}, although its own messages \
             arrived: the inbound link is down or slow"
        );
        return Some((Cause::AsymmetricPartition, text));
    }
    let peer = unresponsive_peers
        .iter()
        .find(|peer| is_link_one_way_from_peer(term_end, peer, step_down_at, step_down))?;
    let text = format!(
        "its messages did not reach {peer}, although messages from {peer} arrived: the \
         outbound link is down or slow"
    );
    Some((Cause::AsymmetricPartition, text))
}

/// Returns whether `peer` kept receiving from the leader after its responses had stopped.
///
/// A leader that gets no responses retries infrequently, so even a reachable peer may have received
/// nothing just before the step-down. Any message therefore counts if it arrived more than half a
/// timeout after the start of the longest silence (see `longest_silence`).
fn has_kept_receiving(
    term_end: &TermEnd<'_>,
    peer: &PeerId,
    step_down_at: u64,
    step_down: &StepDown,
) -> bool {
    let silence_ms = longest_silence(step_down);
    let mut views = term_end.follower_views().filter(|follower| follower.member == peer);
    views.any(|view| view.last_contact + silence_ms > step_down_at + step_down.timeout_ms / 2)
}

/// Returns whether the link to `peer` worked in one direction only: the old leader received a
/// message from `peer` while `peer` received nothing from the old leader. Two kinds of period are
/// examined: the silence just before the step-down, and any later silence that `peer` reported
/// after becoming leader itself.
fn is_link_one_way_from_peer(
    term_end: &TermEnd<'_>,
    peer: &PeerId,
    step_down_at: u64,
    step_down: &StepDown,
) -> bool {
    let silences = term_end.member_records(peer).filter_map(|record| match &record.kind {
        RecordKind::PeerUnresponsive { peer, last_contact_ms }
            if *peer == term_end.old_term.leader && record.at > step_down_at =>
        {
            // The reported silence may begin when `peer` is elected. At about the same time, the
            // old leader logs a `StartedFollowing` record. Start the period earlier by the clock
            // tolerance, to include that record.
            let start = record.at.saturating_sub(last_contact_ms + CLOCK_TOLERANCE_MS);
            let end = record.at.saturating_sub(CLOCK_TOLERANCE_MS);
            Some(start..end)
        }
        _ => None,
    });
    let mut silences: Vec<_> = silences.collect();
    let start = step_down_at.saturating_sub(longest_silence(step_down)) + CLOCK_TOLERANCE_MS;
    let end = step_down_at.saturating_sub(CLOCK_TOLERANCE_MS);
    silences.push(start..end);

    term_end.leader_records().any(|record| {
        let is_from_peer = match &record.kind {
            RecordKind::VoteRejected { candidate } | RecordKind::VoteGranted { candidate, .. } => {
                candidate == peer
            }
            RecordKind::StartedFollowing { leader, .. } => leader == peer,
            _ => false,
        };
        is_from_peer && silences.iter().any(|silence| silence.contains(&record.at))
    })
}

/// Matches if the leader lost contact with a quorum, or saw a higher term.
fn quorum_lost(term_end: &TermEnd<'_>) -> Option<Finding> {
    let (step_down_at, step_down) = term_end.step_down_record()?;
    if !matches!(step_down.cause, Cause::QuorumLost | Cause::HigherTerm) {
        return None;
    }
    let Some(unresponsive_peers) = find_unresponsive_peers(step_down) else {
        if step_down.cause == Cause::HigherTerm {
            return Some((Cause::HigherTerm, step_down.reason.clone()));
        }
        return None;
    };

    let silence_ms = longest_silence(step_down);
    let peers = join_peers(unresponsive_peers.iter().copied());
    let text = format!(
        "no response from {peers} for {} (timeout {})",
        Millis(silence_ms),
        Millis(step_down.timeout_ms)
    );
    let silence_start = step_down_at.saturating_sub(silence_ms);
    if unresponsive_peers.iter().all(|peer| term_end.was_running(peer, silence_start, step_down_at))
    {
        let text = format!("{text}, although they were running: the network was partitioned");
        return Some((Cause::Partitioned, text));
    }
    let paused_peers = find_paused_peers(term_end, &unresponsive_peers);
    if paused_peers.is_empty() {
        return Some((Cause::QuorumLost, text));
    }
    let text = format!(
        "{text}; {} had been paused (stopped, swapped out or starved of CPU)",
        join_peers(paused_peers)
    );
    Some((Cause::QuorumLost, text))
}

/// Returns those of `peers` that were paused while the leader waited for their responses.
fn find_paused_peers<'a>(term_end: &TermEnd<'_>, peers: &[&'a PeerId]) -> Vec<&'a PeerId> {
    let Some((end, step_down)) = term_end.step_down_record() else { return Vec::new() };
    let start = end.saturating_sub(step_down.timeout_ms);
    peers.iter().copied().filter(|peer| term_end.was_paused(peer, start, end)).collect()
}

/// Matches if the leader has no step-down record, and a follower lost contact with it.
fn leader_unresponsive(term_end: &TermEnd<'_>) -> Option<Finding> {
    if !is_reported_only_by_follower(term_end, Cause::Unresponsive) {
        return None;
    }
    let text = "it stopped responding and has not reported a cause: its process, machine or \
                network link is down";
    Some((Cause::Unresponsive, text.to_owned()))
}

fn unknown_cause(term_end: &TermEnd<'_>) -> Finding {
    let leader = &term_end.old_term.leader;
    let text = match term_end.leader_records().next() {
        Some(first_record) => {
            format!(
                "the cause is unknown; {leader} has no records before {}",
                TimeOfDay(first_record.at)
            )
        }
        None => format!("the cause is unknown; {leader} provided no records"),
    };
    (Cause::Unknown, text)
}

/// Returns the peers that had not responded within the timeout when the leader stepped down, or
/// `None` if there are none.
fn find_unresponsive_peers(step_down: &StepDown) -> Option<Vec<&PeerId>> {
    let contacts = step_down.peers.iter();
    let overdue = contacts.filter(|contact| contact.last_contact_ms > step_down.timeout_ms);
    let peers: Vec<&PeerId> = overdue.map(|contact| &contact.peer).collect();
    if peers.is_empty() { None } else { Some(peers) }
}

/// Returns the longest time, in milliseconds, for which any peer had not responded when the leader
/// stepped down.
fn longest_silence(step_down: &StepDown) -> u64 {
    step_down.peers.iter().map(|contact| contact.last_contact_ms).max().unwrap_or_default()
}

/// Assumed maximum clock skew between members.
const CLOCK_TOLERANCE_MS: u64 = 150;
