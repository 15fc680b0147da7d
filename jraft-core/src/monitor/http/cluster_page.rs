//! Renders the status page of a process with several groups. Its size does not depend on their
//! number.

use super::page::{document_with_header, escape_html, format_count, percent_encode};
use crate::admin::{ClusterOverview, GroupRow, ProcessRow, SharedProblem};

/// The maximum number of groups in the page and in the JSON.
const MAX_LISTED_GROUPS: usize = 50;
/// The maximum number of problems in the page.
const MAX_LISTED_PROBLEMS: usize = 20;

/// Returns the worst groups whose name contains `search`, and the number of all such groups.
pub(super) fn select_groups<'a>(
    cluster: &'a ClusterOverview,
    search: &str,
) -> (Vec<&'a GroupRow>, usize) {
    let mut groups: Vec<_> =
        cluster.groups.iter().filter(|row| row.group.contains(search)).collect();
    let matches = groups.len();
    groups.truncate(MAX_LISTED_GROUPS);
    (groups, matches)
}

pub(super) fn render(cluster: &ClusterOverview, search: &str, auto_refresh: bool) -> String {
    let class = if cluster.unhealthy_groups > 0 { " class=\"bad\"" } else { "" };
    let summary = escape_html(&cluster.summary);
    let mut body =
        format!("<h1>All groups</h1><p id=\"summary\" aria-live=\"polite\"{class}>{summary}</p>");
    body += &totals(cluster);
    if !cluster.problems.is_empty() {
        let items: String =
            cluster.problems.iter().take(MAX_LISTED_PROBLEMS).map(problem_item).collect();
        body += &format!("<h2>Problems</h2><ul>{items}</ul>");
    }
    let rows: String = cluster.processes.iter().map(process_row).collect();
    body += &format!("<h2>Processes</h2>{PROCESS_TABLE_HEAD}<tbody>{rows}</tbody></table>");
    body += &group_table(cluster, search);
    let form = format!(
        "<form role=\"search\"><input type=\"search\" name=\"q\" value=\"{}\" \
         aria-label=\"Find a group\" placeholder=\"Find a group\"></form>",
        escape_html(search)
    );
    document_with_header(&cluster.summary, &form, &body, auto_refresh)
}

fn totals(cluster: &ClusterOverview) -> String {
    let cards = [
        ("Groups", count(cluster.total_groups)),
        ("Unhealthy", count(cluster.unhealthy_groups)),
        ("Without a leader", count(cluster.leaderless_groups)),
        ("Commits per second", rate(cluster.commits_per_s)),
    ];
    let cards = cards.map(|(name, value)| format!("<div><dt>{name}</dt><dd>{value}</dd></div>"));
    format!("<dl class=\"numbers\">{}</dl>", cards.concat())
}

fn problem_item(shared: &SharedProblem) -> String {
    let (cause, example) = (escape_html(&shared.problem.cause), link(&shared.example));
    let groups = match shared.groups {
        1 => example,
        groups => format!("{} groups, such as {example}", count(groups)),
    };
    let separator = if shared.problem.detail.is_empty() { "" } else { ": " };
    let detail = escape_html(&shared.problem.detail);
    format!("<li><span class=\"bad\">{cause}</span> in {groups}{separator}{detail}</li>")
}

const PROCESS_TABLE_HEAD: &str = "<table aria-label=\"Processes\"><thead><tr>\
    <th scope=\"col\">Address</th><th scope=\"col\" class=\"number\">Groups</th>\
    <th scope=\"col\" class=\"number\">Leaders</th>\
    <th scope=\"col\" class=\"number\">Unhealthy</th></tr></thead>";

fn process_row(process: &ProcessRow) -> String {
    let class = if process.unhealthy > 0 { " class=\"bad\"" } else { "" };
    let cells = [process.groups, process.leaders, process.unhealthy]
        .map(|number| format!("<td class=\"number\">{}</td>", count(number)));
    let address = escape_html(&process.address);
    let mut html = format!("<tr{class}><th scope=\"row\">{address}</th>{}</tr>", cells.concat());
    let removed = (process.removed > 0)
        .then(|| format!("{} removed: destroy these groups on this process", process.removed));
    if let Some(error) = process.error.as_ref().or(removed.as_ref()) {
        html +=
            &format!("<tr><td colspan=\"4\" class=\"warning\">{}</td></tr>", escape_html(error));
    }
    html
}

const GROUP_TABLE_HEAD: &str = "<table aria-label=\"Groups\"><thead><tr>\
    <th scope=\"col\">Group</th><th scope=\"col\" class=\"wide\">Leader</th>\
    <th scope=\"col\" class=\"number\">Commits/s</th><th scope=\"col\">Status</th></tr></thead>";

fn group_table(cluster: &ClusterOverview, search: &str) -> String {
    let (groups, matches) = select_groups(cluster, search);
    let mut title = if groups.len() < matches {
        format!("The {} worst or busiest of {} groups", groups.len(), count(matches))
    } else if matches == 0 {
        "No groups".to_owned()
    } else {
        "Groups".to_owned()
    };
    if !search.is_empty() {
        title += &format!(" that match “{}”", escape_html(search));
    }
    let rows: String = groups.into_iter().map(group_row).collect();
    format!("<h2>{title}</h2>{GROUP_TABLE_HEAD}<tbody>{rows}</tbody></table>")
}

fn group_row(group: &GroupRow) -> String {
    let causes: Vec<&str> = group.problems.iter().map(|problem| &*problem.cause).collect();
    let status = if causes.is_empty() {
        "<td>healthy</td>".to_owned()
    } else {
        format!("<td class=\"bad\">✕ {}</td>", escape_html(&causes.join("; ")))
    };
    format!(
        "<tr><th scope=\"row\">{}</th><td class=\"wide\">{}</td><td class=\"number\">{}</td>{status}</tr>",
        link(&group.group),
        escape_html(group.leader.as_deref().unwrap_or("–")),
        rate(group.commits_per_s),
    )
}

fn link(group: &str) -> String {
    format!("<a href=\"?group={}\">{}</a>", percent_encode(group), escape_html(group))
}

fn count(number: usize) -> String {
    format_count(number as u64)
}

fn rate(rate: Option<f64>) -> String {
    rate.map_or_else(|| "–".to_owned(), |rate| format_count(rate.round() as u64))
}
