//! Renders the status page of a process with several groups. Its size is limited, whatever their
//! number.

use jraft_spi::GroupId;
use maud::{Markup, html};

use super::page::{app_versions, document, format_count, summary};
use crate::internal::health::{GroupHealth, InventoryHealth, ProcessHealth, SharedProblem};

/// The maximum number of groups in the page and in the JSON.
pub(super) const MAX_LISTED_GROUPS: usize = 50;
/// The maximum number of problems in the page.
const MAX_LISTED_PROBLEMS: usize = 20;

/// Lists only the groups whose name contains `search`.
pub(super) fn render(overall: &InventoryHealth, search: &str, auto_refresh: bool) -> String {
    let form = html! {
        form role="search" {
            input type="search" name="q" value=(search) aria-label="Find a group"
                placeholder="Find a group";
        }
    };
    let body = html! {
        h1 { "All groups" }
        (summary(overall.verdict, &overall.summary))
        (app_versions(overall.app_versions))
        dl.numbers {
            div { dt { "Groups" } dd { (count(overall.total_groups)) } }
            div { dt { "Unhealthy" } dd { (count(overall.unhealthy_groups)) } }
            div { dt { "Unavailable" } dd { (count(overall.unavailable_groups)) } }
            div { dt { "Commits per second" } dd { (rate(overall.commits_per_s)) } }
        }
        @if !overall.problems.is_empty() {
            h2 { "Problems" }
            ul { @for shared in overall.problems.iter().take(MAX_LISTED_PROBLEMS) {
                (problem(shared))
            } }
        }
        (process_table(&overall.processes))
        section #transfers { (GroupHealth::transfer_table(&overall.groups)) }
        (group_table(overall, search))
    };
    document(&overall.summary, form, body, auto_refresh)
}

fn problem(shared: &SharedProblem) -> Markup {
    html! {
        li {
            span.bad { (shared.problem.cause) } " in "
            @if shared.groups > 1 { (count(shared.groups)) " groups, such as " }
            (link(&shared.example))
            @if !shared.problem.detail.is_empty() { ": " (shared.problem.detail) }
        }
    }
}

fn process_table(processes: &[ProcessHealth]) -> Markup {
    html! {
        h2 { "Processes" }
        table aria-label="Processes" {
            thead { tr {
                th scope="col" { "Address" }
                @for name in ["Groups", "Leaders", "Unhealthy"] { th.number scope="col" { (name) } }
                th.number scope="col" { "App version" }
            } }
            tbody { @for process in processes {
                tr.bad[process.unhealthy > 0] {
                    th scope="row" { (process.address) }
                    @for number in [process.groups, process.leaders, process.unhealthy] {
                        td.number { (count(number)) }
                    }
                    td.number { @if let Some(version) = process.app_version { (version) } }
                }
                @for warning in &process.warnings { tr { td.warning colspan="5" { (warning) } } }
            } }
        }
    }
}

fn group_table(overall: &InventoryHealth, search: &str) -> Markup {
    let matches: Vec<_> =
        overall.groups.iter().filter(|health| health.group.as_str().contains(search)).collect();
    html! {
        h2 {
            @if matches.len() > MAX_LISTED_GROUPS {
                "The " (MAX_LISTED_GROUPS) " worst or busiest of " (count(matches.len())) " groups"
            } @else if matches.is_empty() { "No groups" } @else { "Groups" }
            @if !search.is_empty() { " that match “" (search) "”" }
        }
        table aria-label="Groups" {
            thead { tr {
                th scope="col" { "Group" }
                th.wide scope="col" { "Leader" }
                th.number scope="col" { "Commits/s" }
                th scope="col" { "Status" }
            } }
            tbody { @for group in matches.iter().take(MAX_LISTED_GROUPS) { tr {
                th scope="row" { (link(&group.group)) }
                td.wide { @if let Some(leader) = &group.leader { (leader) } @else { "–" } }
                td.number { (rate(group.load.commits_per_s)) }
                @if group.problems.is_empty() { td { "healthy" } }
                @else { td.bad { "✕ " (group.causes()) } }
            } } }
        }
    }
}

/// A group's name has only letters, digits, `-` and `_`, so it needs no percent-encoding.
fn link(group: &GroupId) -> Markup {
    html! { a href={ "?group=" (group) } { (group) } }
}

fn count(number: usize) -> String {
    format_count(number as u64)
}

fn rate(rate: Option<f64>) -> String {
    rate.map_or_else(|| "–".to_owned(), |rate| format_count(rate.round() as u64))
}
