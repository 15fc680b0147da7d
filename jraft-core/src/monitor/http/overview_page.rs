//! Renders the status page of several groups or of a sharded cluster. The size of its own tables is
//! limited, whatever the number of groups.

use maud::{Markup, PreEscaped, html};

use super::page::{document, group_link, load_cards, problems, slow_calls, summary, transfers};
use crate::service::ClusterOverview;
use crate::status::format::format_count;
use crate::status::{Overview, ProcessHealth};

/// The maximum number of groups in the page and in the JSON.
pub(super) const MAX_LISTED_GROUPS: usize = 50;

/// Lists only the groups whose name contains `search`.
pub(super) fn of_groups(overview: &Overview, search: &str, auto_refresh: bool) -> String {
    let form = html! {
        form role="search" {
            input type="search" name="q" value=(search) aria-label="Find a group"
                placeholder="Find a group";
        }
    };
    let tables = html! { (process_table(&overview.processes)) (group_table(overview, search)) };
    let body = render(html! { "All groups" }, overview, tables);
    document(&overview.summary, form, body, auto_refresh)
}

pub(super) fn of_cluster(cluster: &ClusterOverview, auto_refresh: bool) -> String {
    let ClusterOverview { overview, name, observer, sections, .. } = cluster;
    let heading = html! {
        (name) @if let Some(observer) = observer { " " small { "as seen from " (observer) } }
    };
    let body = render(heading, overview, PreEscaped(sections.clone()));
    document(&format!("{} · {name}", overview.verdict), html! {}, body, auto_refresh)
}

/// Each section exists even if it is empty, so that a refresh leaves the others in place.
fn render(heading: Markup, overview: &Overview, tables: Markup) -> Markup {
    html! {
        h1 { (heading) }
        (summary(overview.verdict, &overview.summary))
        (problems(overview))
        section #totals { @if !overview.groups.is_empty() { (totals(overview)) } }
        (slow_calls(overview))
        (transfers(overview))
        (tables)
    }
}

fn totals(overview: &Overview) -> Markup {
    let processes = overview.processes.len();
    let reachable = overview.processes.iter().filter(|process| process.reachable).count();
    let can_restart = overview.restart_problems(/* process */ None).is_empty();
    html! {
        dl.numbers {
            div {
                dt { "Processes up" }
                dd.at_risk[reachable < processes] { (reachable) " of " (processes) }
            }
            div {
                dt { "Safe to restart one" }
                dd.at_risk[!can_restart] { @if can_restart { "Yes" } @else { "No" } }
            }
            (load_cards(&overview.load, /* history */ &[]))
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
            } }
        }
    }
}

fn group_table(overview: &Overview, search: &str) -> Markup {
    let matches: Vec<_> =
        overview.groups.iter().filter(|health| health.group.as_str().contains(search)).collect();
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
                th scope="row" { (group_link(group)) }
                td.wide { @if let Some(leader) = &group.leader { (leader) } @else { "–" } }
                td.number { (rate(group.load.commits_per_s)) }
                @if group.problems.is_empty() { td { "healthy" } }
                @else { td.bad { "✕ " (group.causes()) } }
            } } }
        }
    }
}

fn count(number: usize) -> String {
    format_count(number as u64)
}

fn rate(rate: Option<f64>) -> String {
    rate.map_or_else(|| "–".to_owned(), |rate| format_count(rate.round() as u64))
}
