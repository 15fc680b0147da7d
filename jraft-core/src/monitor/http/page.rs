//! Renders what the status pages have in common. The HTML is complete without scripts: `page.js`
//! only reloads it every second and swaps in the new content.

use std::time::Duration;

use maud::{DOCTYPE, Markup, html};

use crate::status::format::{format_bytes, format_count, format_micros, format_seconds};
use crate::status::transfers::{TransferRow, TransferTable};
use crate::status::{GroupHealth, Load, MemberCall, Overview, Problem, Verdict};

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

pub(super) fn summary(verdict: Verdict, text: &str) -> Markup {
    html! { p #summary aria-live="polite" class=(verdict.name()) { strong { (verdict) "." } " " (text) } }
}

/// Renders the problems with their advice, the warnings, and the state of an upgrade.
pub(super) fn problems(overview: &Overview) -> Markup {
    let Overview { problems, warnings, .. } = overview;
    html! {
        section #problems {
            @if !problems.is_empty() || !warnings.is_empty() {
                h2 { @if problems.is_empty() { "Warnings" } @else { "Problems" } }
                ul.card {
                    @for listed in problems { (problem(listed)) }
                    @for warning in warnings {
                        li { span.label { "Warning" } " " (with_code(warning)) }
                    }
                }
            }
            @for line in overview.describe_versions() { p { (line) } }
        }
    }
}

fn problem(problem: &Problem) -> Markup {
    html! {
        li data-kind=(problem.kind.name()) {
            span.label.(problem.severity.name()) { (problem.severity) }
            " " strong { (problem.summary) }
            @for detail in &problem.details { p.muted { (detail) } }
            p { (with_code(problem.advice)) " See " code { (problem.page) } "." }
        }
    }
}

/// Renders the parts of `text` that are between backticks as code.
fn with_code(text: &str) -> Markup {
    html! {
        @for (position, part) in text.split('`').enumerate() {
            @if position % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

pub(super) fn slow_calls(overview: &Overview) -> Markup {
    let calls = &overview.load.slow_calls;
    html! {
        section #slow-calls { @if !calls.is_empty() {
            h2 { "Slow calls " small { "The slowest of the last 10 minutes" } }
            table aria-label="Slow calls" {
                thead { tr {
                    th scope="col" { "Call" }
                    @for name in ["Took", "Ended"] { th.number scope="col" { (name) } }
                    @for name in ["Group", "Member"] { th.wide scope="col" { (name) } }
                } }
                tbody { @for call in calls { (slow_call(call, overview.group(&call.group))) } }
            }
        } }
    }
}

fn slow_call(MemberCall { peer, call, .. }: &MemberCall, group: Option<&GroupHealth>) -> Markup {
    html! {
        tr {
            td.address {
                (call.kind.name()) " " strong { (call.name) }
                @if let Some(statement) = &call.statement { br; code.muted { (statement) } }
            }
            td.number { (format_micros(call.duration_us)) }
            td.number { (format_age(call.age_ms)) }
            td.wide { @if let Some(group) = group { (group_link(group)) } }
            td.wide { (peer) }
        }
    }
}

pub(super) fn transfers(overview: &Overview) -> Markup {
    let table = TransferTable::new(&overview.groups);
    let [kind, group, from, to, sent, age, restarts, holds] = TransferTable::COLUMNS;
    html! {
        section #transfers { @if !table.rows.is_empty() {
            h2 { "Transfers " small { (table.rows.len() + table.omitted) } }
            table aria-label="Transfers" {
                thead { tr {
                    @for name in [kind, group] { th scope="col" { (name) } }
                    @for name in [from, to] { th.wide scope="col" { (name) } }
                    @for name in [sent, age] { th.number scope="col" { (name) } }
                    @for name in [restarts, holds] { th.number.wide scope="col" { (name) } }
                } }
                tbody { @for row in &table.rows { (transfer(row)) } }
            }
        } }
    }
}

fn transfer(row: &TransferRow<'_>) -> Markup {
    let [kind, _, from, to, sent, age, restarts, holds] = row.cells();
    let report = row.report;
    html! {
        tr {
            td { (kind) }
            td.address { (group_link(row.group)) }
            @for address in [from, to] { td.address.wide { (address) } }
            td.number {
                (sent)
                @if report.total_bytes > 0 {
                    progress.wide value=(report.sent_bytes) max=(report.total_bytes) {}
                }
            }
            td.number { (age) }
            td.number.wide.bad[report.restarts > 0] { (restarts) }
            td.number.wide { (holds) }
        }
    }
}

/// A group's name has only letters, digits, `-` and `_`, so it needs no percent-encoding.
pub(super) fn group_link(group: &GroupHealth) -> Markup {
    html! { a href={ "?group=" (group.group) } { (group.label) } }
}

/// Renders the rates, the size of the database and the age of the last backup.
pub(super) fn load_cards(load: &Load, history: &[Load]) -> Markup {
    let commits = |load: &Load| Some(load.commits_per_s?.round() as u64);
    let reads = |load: &Load| Some(load.reads_per_s?.round() as u64);
    html! {
        (card("Commits per second", load, history, commits, format_count))
        (card("Reads per second", load, history, reads, format_count))
        @if load.database_bytes.is_some() {
            (card("Database", load, history, |load| load.database_bytes, format_bytes))
        }
        (card("Last backup", load, /* history */ &[], |load| load.last_backup_age_ms, format_age))
    }
}

/// Renders one value of `load`, with a sparkline of its `history`.
pub(super) fn card(
    name: &str,
    load: &Load,
    history: &[Load],
    read: fn(&Load) -> Option<u64>,
    format: fn(u64) -> String,
) -> Markup {
    let samples: Vec<_> = history.iter().map(|load| Some(read(load)? as f64)).collect();
    let value = read(load).map_or_else(|| "–".to_owned(), format);
    html! { div { dt { (name) } dd { (value) (sparkline(&samples)) } } }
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

fn format_age(millis: u64) -> String {
    format!("{} ago", format_seconds(Duration::from_millis(millis)))
}
