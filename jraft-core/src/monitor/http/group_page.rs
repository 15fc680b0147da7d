//! Renders the status page of one group.

use std::time::Duration;

use maud::{Markup, html};

use super::page::{card, document, load_cards, problems, slow_calls, summary, transfers};
use crate::explain::Diagnosis;
use crate::status::format::{format_count, format_duration, format_micros};
use crate::status::{GroupHealth, Load, MemberHealth, MemberRole, Overview};

/// `overview` has only `group`. `history` has its load of the last five minutes.
pub(super) fn render(
    overview: &Overview,
    group: &GroupHealth,
    diagnoses: &[Diagnosis],
    history: &[Load],
    auto_refresh: bool,
) -> String {
    let options = group.metrics.as_ref().map(|(_, metrics)| &metrics.options);
    let load = &group.load;
    let body = html! {
        h1 { (group.group) }
        (summary(overview.verdict, &group.summary))
        (problems(overview))
        h2 { "Members" }
        (member_table(&group.members))
        dl.numbers {
            (load_cards(load, history))
            (card("Proposal p99", load, history, |load| load.proposal_p99_us, format_micros))
            (card("Fsync p99", load, history, |load| load.fsync_p99_us, format_micros))
            (card("Queued proposals", load, history, |load| load.queued, format_count))
        }
        (slow_calls(overview))
        (transfers(overview))
        @if !diagnoses.is_empty() {
            h2 { "Leader changes" }
            ol { @for diagnosis in diagnoses { li { (diagnosis.text) } } }
        }
        @if let Some(options) = options.filter(|options| !options.is_empty()) {
            h2 { "Non-default options of the leader" }
            ul { @for (name, value) in options { li { code { (name) " = " (value) } } } }
        }
    };
    document(&format!("{}: {}", group.group, group.summary), html! {}, body, auto_refresh)
}

/// Cells of class `wide` are hidden on narrow screens.
fn member_table(members: &[MemberHealth]) -> Markup {
    html! {
        table aria-label="Members" {
            thead { tr {
                th scope="col" { "Member" }
                th scope="col" { "Role" }
                th.number scope="col" { "Lag (entries)" }
                th.number.wide scope="col" { "Last contact" }
                th.number.wide scope="col" { "Round trip" }
                th.number.wide scope="col" { "Fsync p99" }
                th.wide scope="col" { "Version" }
                th.number.wide scope="col" { "App version" }
            } }
            tbody { @for member in members { (member_row(member)) } }
        }
    }
}

fn member_row(member: &MemberHealth) -> Markup {
    // The symbols differ in shape, so the state is readable without colour.
    let symbol = match member.role {
        _ if member.unhealthy => "✕",
        MemberRole::Leader => "●",
        _ => "○",
    };
    let replication = member.replication.as_ref();
    let last_contact = replication.map(|peer| Duration::from_millis(peer.last_contact_ms));
    let is_reachable = member.role != MemberRole::Unreachable;
    let round_trip =
        if is_reachable { replication.and_then(|peer| peer.round_trip_us) } else { None };
    let micros = |micros: Option<u64>| micros.map(format_micros).unwrap_or_default();
    html! {
        tr.bad[member.unhealthy] {
            th scope="row" { (member.peer) }
            td { (symbol) " " (member.label()) }
            td.number { (member.describe_lag(format_count).unwrap_or_default()) }
            td.number.wide { @if let Some(time) = last_contact { (format_duration(time)) " ago" } }
            td.number.wide { (micros(round_trip)) }
            td.number.wide { (micros(member.fsync_p99_us)) }
            td.wide { (member.version.as_deref().unwrap_or_default()) }
            td.number.wide { @if let Some(version) = member.app_version { (version) } }
        }
    }
}
