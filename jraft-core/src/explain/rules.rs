//! Why a leadership ended. The rules are tried in their order. The first one counts that has all its evidence. What a member says of itself comes
//! before what others guess.

use jraft_spi::{Cause, PeerId};

use super::leader_terms::{Case, Witness};
use super::record::{Fact, Fall};
use super::text::{Clock, Span, names};

/// A cause, and the same in a sentence that begins behind a colon.
pub(super) type Found = (Cause, String);

type Rule = fn(&Case<'_>) -> Option<Found>;

pub(super) fn cause(case: &Case<'_>) -> Found {
    let rules: [Rule; 9] = [
        failed,
        stood_still,
        handed_over,
        told,
        killed,
        refused_by_tls,
        one_way,
        not_answered,
        silent,
    ];
    rules.iter().find_map(|rule| rule(case)).unwrap_or_else(|| unknown(case))
}

/// The leader, its disk or its state machine failed. It says so itself, or has said so to its successor.
fn failed(case: &Case<'_>) -> Option<Found> {
    const FAILURES: [Cause; 5] = [
        Cause::InternalError,
        Cause::StorageFailed,
        Cause::StateMachineFailed,
        Cause::DiskFull,
        Cause::DiskHung,
    ];
    let fall = case.fall().map(|(_, fall)| fall);
    let own = fall.filter(|fall| FAILURES.contains(&fall.cause));
    let cause = own.map(|fall| fall.cause).or_else(|| case.handed_over())?;
    let what = match cause {
        Cause::InternalError => "it broke an invariant",
        Cause::StorageFailed => "its disk failed",
        Cause::StateMachineFailed => "its state machine failed",
        Cause::DiskFull => "its disk is full",
        Cause::DiskHung => "its disk finished no write",
        _ => return None,
    };
    let why = match cause {
        Cause::StateMachineFailed => machine_fails(case),
        _ => own.map(|fall| fall.why.clone()),
    };
    let text = match (cause, why) {
        // That is a whole sentence.
        (Cause::DiskFull | Cause::DiskHung, Some(why)) => why,
        (_, Some(why)) => format!("{what}: {why}"),
        (_, None) => what.to_owned(),
    };
    Some((cause, text))
}

fn machine_fails(case: &Case<'_>) -> Option<String> {
    let until = case.until();
    let why =
        case.own().filter(|record| record.at <= until).filter_map(|record| match &record.fact {
            Fact::MachineFails { why } => Some(why.clone()),
            _ => None,
        });
    why.last()
}

/// The process of the leader did not run, its machine was suspended, or its clock jumped. Its timers were late, and the last word that its
/// followers heard tells which.
fn stood_still(case: &Case<'_>) -> Option<Found> {
    let (at, fall) = case.fall()?;
    let silence = longest(fall);
    let late = case.own().filter_map(|record| match record.fact {
        Fact::Late { by, suspended } if record.at <= at + DOUBT => Some((record.at, by, suspended)),
        _ => None,
    });
    let (woke, by, suspended) = late.last()?;
    // It must explain the end: an older one does not, nor one that is short beside the silence of the others.
    if woke + fall.limit < at || 2 * by < silence.max(fall.limit) {
        return None;
    }
    let span = Span(by);
    if suspended {
        return Some((Cause::Suspended, format!("its machine was suspended for {span}")));
    }
    let heard = case.witnesses().map(|witness| witness.heard).max()?;
    if heard + by / 2 > woke {
        return Some((Cause::ClockJumped, format!("its clock jumped ahead by {span}")));
    }
    let text = format!("its process did not run for {span}: stopped, swapped out, or without CPU");
    Some((Cause::Paused, text))
}

/// The leader gave its leadership away.
fn handed_over(case: &Case<'_>) -> Option<Found> {
    let cause = case.handed_over()?;
    let to = case.next.map_or_else(String::new, |next| format!(" to {}", next.leader));
    let text = match cause {
        Cause::Transfer => match case.asked_by(cause) {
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
fn told(case: &Case<'_>) -> Option<Found> {
    let (_, fall) = case.fall()?;
    let text = match fall.cause {
        Cause::ShutDown => "it was shut down".to_owned(),
        Cause::Removed => removed(case),
        Cause::ResetPeers => match case.asked_by(fall.cause) {
            Some(by) => format!("{by} named the members by hand"),
            None => "the members were named by hand".to_owned(),
        },
        Cause::TwoLeaders => format!(
            "{}. This must never happen: keep the data directories of both, and report it",
            fall.why
        ),
        _ => return None,
    };
    Some((fall.cause, text))
}

fn removed(case: &Case<'_>) -> String {
    let by = case.asked_by(Cause::Removed).map_or_else(String::new, |by| format!(" by {by}"));
    format!("it was removed from the group{by}")
}

/// It remembers nothing of the end, and its machine refuses connections.
fn killed(case: &Case<'_>) -> Option<Found> {
    let is_gone = |witness: &Witness<'_>| witness.cause == Cause::Killed;
    (case.fall().is_none() && case.witnesses().any(|witness| is_gone(&witness))).then(|| {
        let text =
            "its process ended without a word: it was killed, has crashed, or had no memory left";
        (Cause::Killed, text.to_owned())
    })
}

/// The last requests to a majority failed over certificates.
fn refused_by_tls(case: &Case<'_>) -> Option<Found> {
    let (_, fall) = case.fall()?;
    let error = fall.certificate_error.as_ref()?;
    Some((Cause::Tls, format!("its connections were refused: {error}")))
}

/// One side heard the other until the end, and the other did not.
fn one_way(case: &Case<'_>) -> Option<Found> {
    let (at, fall) = case.fall()?;
    let silent = silent_ones(fall)?;
    let span = Span(longest(fall));
    // A leader without answers asks again, but not often.
    let heard_it = |peer: &&PeerId| {
        let mut witnesses = case.witnesses().filter(|witness| witness.by == *peer);
        witnesses.any(|witness| witness.heard + longest(fall) > at + fall.limit / 2)
    };
    if silent.iter().all(heard_it) {
        let who = names(silent);
        let text = format!(
            "it did not hear {who} for {span}, though they heard it: the way back is broken or slow"
        );
        return Some((Cause::AsymmetricPartition, text));
    }
    let who = silent.iter().find(|peer| is_heard_only(case, peer, at, fall))?;
    let text =
        format!("{who} did not hear it, though it heard {who}: the way there is broken or slow");
    Some((Cause::AsymmetricPartition, text))
}

/// Whether messages of `peer` reached the old leader while those of the old leader did not reach `peer`: before the end, or afterwards, when
/// `peer` led.
fn is_heard_only(case: &Case<'_>, peer: &PeerId, end: u64, fall: &Fall) -> bool {
    let silences = case.of(peer).filter_map(|record| match &record.fact {
        Fact::PeerSilent { peer, silent } if *peer == case.old.leader && record.at > end => {
            // A new leader counts from its election, and is followed at the same time.
            Some(record.at.saturating_sub(silent + DOUBT)..record.at.saturating_sub(DOUBT))
        }
        _ => None,
    });
    let before = end.saturating_sub(longest(fall)) + DOUBT..end.saturating_sub(DOUBT);
    let mut silences: Vec<_> = silences.collect();
    silences.push(before);
    case.own().any(|record| {
        let hears = match &record.fact {
            Fact::Refuses { candidate } | Fact::Votes { candidate, .. } => candidate == peer,
            Fact::Follows { leader, .. } => leader == peer,
            _ => false,
        };
        hears && silences.iter().any(|silence| silence.contains(&record.at))
    })
}

/// Too few members answered.
fn not_answered(case: &Case<'_>) -> Option<Found> {
    let (at, fall) = case.fall()?;
    if !matches!(fall.cause, Cause::QuorumLost | Cause::HigherTerm) {
        return None;
    }
    let Some(silent) = silent_ones(fall) else {
        return (fall.cause == Cause::HigherTerm).then(|| (fall.cause, fall.why.clone()));
    };
    let silence = longest(fall);
    let who = names(silent.iter().copied());
    let text = format!("no answer from {who} for {} (limit {})", Span(silence), Span(fall.limit));
    if silent.iter().all(|peer| case.lived(peer, at.saturating_sub(silence), at)) {
        let text = format!("{text}, though they lived: the network between them was broken");
        return Some((Cause::Partitioned, text));
    }
    Some((Cause::QuorumLost, text))
}

/// Its followers heard it no more, and it says nothing.
fn silent(case: &Case<'_>) -> Option<Found> {
    let is_lost = |witness: Witness<'_>| witness.cause == Cause::Unresponsive;
    (case.fall().is_none() && case.witnesses().any(is_lost)).then(|| {
        let text = "it stopped answering, and has not told why so far: its process, its machine or the way to it is gone";
        (Cause::Unresponsive, text.to_owned())
    })
}

fn unknown(case: &Case<'_>) -> Found {
    let leader = &case.old.leader;
    let text = match case.own().next() {
        Some(first) => format!(
            "the cause is not known; {leader} remembers nothing from before {}",
            Clock(first.at)
        ),
        None => format!("the cause is not known; {leader} does not tell"),
    };
    (Cause::Unknown, text)
}

/// The peers that were silent for too long, if there are any.
fn silent_ones(fall: &Fall) -> Option<Vec<&PeerId>> {
    let silent = fall.silent.iter().filter(|(_, silent, _)| *silent > fall.limit);
    let silent: Vec<&PeerId> = silent.map(|(peer, ..)| peer).collect();
    (!silent.is_empty()).then_some(silent)
}

/// How long a peer was silent at most, in milliseconds.
fn longest(fall: &Fall) -> u64 {
    fall.silent.iter().map(|(_, silent, _)| *silent).max().unwrap_or_default()
}

/// Clocks of different members agree within so many milliseconds.
const DOUBT: u64 = 150;
