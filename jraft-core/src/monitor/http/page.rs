//! Renders the status page of one group. The HTML is complete without scripts: `page.js` only
//! reloads the HTML every second and swaps in the new content.

use std::time::Duration;

use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::explain::Diagnosis;
use crate::internal::health::{
    ClusterView, GroupHealth, Load, MemberHealth, MemberRole, UpgradeState, format_duration,
};
use crate::status::Verdict;

pub(super) const STYLE: &str = include_str!("page.css");
pub(super) const SCRIPT: &str = include_str!("page.js");

/// Renders the page for a process that has no nodes, or none in the requested group.
pub(super) fn no_nodes(group: Option<&str>, auto_refresh: bool) -> String {
    let body = html! {
        h1 { "jraft" }
        p #summary {
            @if let Some(group) = group { "This process has no node in group " (group) "." }
            @else { "This process has no node yet. It may still be recovering its log." }
        }
    };
    document("jraft", html! {}, body, auto_refresh)
}

pub(super) fn render(
    group: &GroupHealth,
    diagnoses: &[Diagnosis],
    history: &[Load],
    auto_refresh: bool,
) -> String {
    let options = group.metrics.as_ref().map(|(_, metrics)| &metrics.options);
    let body = html! {
        h1 { (group.group) }
        (summary(group.verdict, &group.summary))
        (app_versions(group.app_versions))
        (member_table(&group.members))
        section #transfers { (GroupHealth::transfer_table(std::slice::from_ref(group))) }
        (load_cards(&group.load, history))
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

/// Renders the page of a sharded cluster.
pub(super) fn of_cluster(cluster: &dyn ClusterView, auto_refresh: bool) -> String {
    document(&cluster.title(), html! {}, PreEscaped(cluster.html()), auto_refresh)
}

pub(super) fn summary(verdict: Verdict, text: &str) -> Markup {
    html! { p #summary aria-live="polite" class=(verdict.name()) { strong { (verdict) "." } " " (text) } }
}

pub(super) fn app_versions(versions: Option<UpgradeState>) -> Markup {
    let relevant = versions.filter(UpgradeState::is_relevant);
    html! { @if let Some(versions) = relevant { p { (versions.to_string()) } } }
}

/// Cells of class `wide` are hidden on narrow screens.
fn member_table(members: &[MemberHealth]) -> Markup {
    html! {
        table aria-label="Members" {
            thead { tr {
                th scope="col" { "Member" }
                th scope="col" { "Role" }
                th.number scope="col" { "Lag (entries)" }
                th.number scope="col" { "Last contact" }
                th.number.wide scope="col" { "Round trip" }
                th.number.wide scope="col" { "Fsync p99" }
                th.wide scope="col" { "Version" }
                th.number.wide scope="col" { "App version" }
            } }
            tbody { @for member in members { (member_rows(member)) } }
        }
    }
}

fn member_rows(member: &MemberHealth) -> Markup {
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
            td.number { @if let Some(time) = last_contact { (format_duration(time)) " ago" } }
            td.number.wide { (micros(round_trip)) }
            td.number.wide { (micros(member.fsync_p99_us)) }
            td.wide { (member.version.as_deref().unwrap_or_default()) }
            td.number.wide { @if let Some(version) = member.app_version { (version) } }
        }
        @for warning in &member.warnings { tr { td.warning colspan="8" { (warning) } } }
    }
}

/// Renders the leader's current load, with sparklines of the last five minutes.
fn load_cards(load: &Load, history: &[Load]) -> Markup {
    let card = |name: &str, read: fn(&Load) -> Option<u64>, format: fn(u64) -> String| {
        let samples: Vec<_> = history.iter().map(|load| Some(read(load)? as f64)).collect();
        let value = read(load).map_or_else(|| "–".to_owned(), format);
        html! { div { dt { (name) } dd { (value) (sparkline(&samples)) } } }
    };
    let commits = |load: &Load| Some(load.commits_per_s?.round() as u64);
    html! {
        dl.numbers {
            (card("Commits per second", commits, format_count))
            (card("Proposal p99", |load| load.proposal_p99_us, format_micros))
            (card("Fsync p99", |load| load.fsync_p99_us, format_micros))
            (card("Queued proposals", |load| load.queued, format_count))
        }
    }
}

/// Renders the samples as an SVG line, skipping missing ones.
fn sparkline(samples: &[Option<f64>]) -> Markup {
    let max = samples.iter().flatten().copied().fold(0.0, f64::max);
    if max <= 0.0 {
        return html! {};
    }
    // The image is 60 samples wide. A shorter history is aligned with its right edge.
    let offset = 60_usize.saturating_sub(samples.len());
    let mut coordinates = Vec::new();
    for (index, sample) in samples.iter().enumerate() {
        let Some(sample) = sample else { continue };
        let x = (offset + index) * 2;
        let y = 24.0 - sample / max * 22.0;
        coordinates.push(format!("{x},{y:.1}"));
    }
    html! {
        svg viewBox="0 0 120 25" preserveAspectRatio="none" aria-hidden="true" {
            polyline points=(coordinates.join(" ")) {}
        }
    }
}

/// Renders a page. Unlike `body`, `header` is not replaced when the page refreshes.
pub(super) fn document(title: &str, header: Markup, body: Markup, auto_refresh: bool) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width";
                title { (title) }
                link rel="icon" href="data:,";
                link rel="stylesheet" href="page.css";
                @if auto_refresh { script src="page.js" defer {} }
            }
            body {
                (header)
                p #age role="status" hidden {}
                main #live { (body) }
                footer {
                    "jraft " (env!("CARGO_PKG_VERSION"))
                    " · " a href="./" { "overview" }
                    " · " a href="metrics" { "metrics" }
                    " · " a href="status.json" { "JSON" }
                    " · " a href="readyz" { "checks" }
                }
            }
        }
    };
    page.into_string()
}

fn format_micros(micros: u64) -> String {
    format_duration(Duration::from_micros(micros))
}

/// Formats `71200` as `71,200`.
pub(super) fn format_count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}
