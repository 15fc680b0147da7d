//! Renders the status page. The HTML is complete without scripts: `page.js` only reloads the HTML
//! every second and swaps in the new content.

use std::fmt::Write;
use std::time::Duration;

use super::group::History;
use crate::admin::{LeaderLoad, MemberRole, MemberRow, Overview, format_duration};
use crate::explain::Diagnosis;

pub(super) const STYLE: &str = include_str!("page.css");
pub(super) const SCRIPT: &str = include_str!("page.js");

/// Renders the page for a process that has no nodes, or none in the requested group.
pub(super) fn no_nodes(group: Option<&str>, auto_refresh: bool) -> String {
    let text = match group {
        Some(group) => format!("This process has no node in group {}.", escape_html(group)),
        None => "This process has no node yet. It may still be recovering its log.".to_owned(),
    };
    document("jraft", &format!("<h1>jraft</h1><p id=\"summary\">{text}</p>"), auto_refresh)
}

/// Renders the page of one group.
pub(super) fn group_details(
    group: &Overview,
    diagnoses: &[Diagnosis],
    history: &History,
    auto_refresh: bool,
) -> String {
    let name = escape_html(&group.group);
    let class = if group.unhealthy { " class=\"bad\"" } else { "" };
    let mut body = format!(
        "<h1>{name}</h1><p id=\"summary\" aria-live=\"polite\"{class}>{}</p>",
        escape_html(&group.summary)
    );
    append(&mut body, &member_table(&group.members));
    append(&mut body, &load_cards(&group.load, history));
    if !diagnoses.is_empty() {
        let list_item =
            |diagnosis: &Diagnosis| format!("<li>{}</li>", escape_html(&diagnosis.text));
        let items: String = diagnoses.iter().map(list_item).collect();
        append(&mut body, &format!("<h2>Leader changes</h2><ol>{items}</ol>"));
    }
    let options = group.report.iter().flat_map(|report| &report.options);
    let options: String = options
        .map(|(option, value)| {
            format!("<li><code>{} = {}</code></li>", escape_html(option), escape_html(value))
        })
        .collect();
    if !options.is_empty() {
        append(&mut body, &format!("<h2>Non-default options of the leader</h2><ul>{options}</ul>"));
    }
    document(&format!("{}: {}", group.group, group.summary), &body, auto_refresh)
}

const MEMBER_TABLE_HEAD: &str = "<table aria-label=\"Members\"><thead><tr><th scope=\"col\">Member</th><th scope=\"col\">Role</th>\
    <th scope=\"col\" class=\"number\">Lag (entries)</th><th scope=\"col\" class=\"number\">Last contact</th>\
    <th scope=\"col\" class=\"number wide\">Round trip</th><th scope=\"col\" class=\"number wide\">Fsync p99</th>\
    <th scope=\"col\" class=\"wide\">Version</th></tr></thead>";

fn member_table(members: &[MemberRow]) -> String {
    let mut rows = String::new();
    for member in members {
        let class = if member.unhealthy { " class=\"bad\"" } else { "" };
        // The symbols differ in shape, so the state is readable without colour.
        let symbol = match member.role {
            _ if member.unhealthy => "✕",
            MemberRole::Leader => "●",
            _ => "○",
        };
        let last_contact = member
            .last_contact_ms
            .map(|ms| format!("{} ago", format_duration(Duration::from_millis(ms))));
        // Each cell's CSS classes and text. Cells of class `wide` are hidden on narrow screens.
        let cells = [
            ("number", member.describe_lag(format_count)),
            ("number", last_contact),
            ("number wide", member.round_trip_us.map(format_micros)),
            ("number wide", member.fsync_p99_us.map(format_micros)),
            ("wide", member.version.clone()),
        ];
        append(
            &mut rows,
            &format!("<tr{class}><th scope=\"row\">{}</th>", escape_html(&member.peer)),
        );
        append(&mut rows, &format!("<td>{symbol} {}</td>", escape_html(&member.label())));
        for (class, text) in cells {
            let text = text.unwrap_or_default();
            append(&mut rows, &format!("<td class=\"{class}\">{}</td>", escape_html(&text)));
        }
        append(&mut rows, "</tr>");
        for warning in &member.warnings {
            append(
                &mut rows,
                &format!(
                    "<tr><td colspan=\"7\" class=\"warning\">{}</td></tr>",
                    escape_html(warning)
                ),
            );
        }
    }
    format!("{MEMBER_TABLE_HEAD}<tbody>{rows}</tbody></table>")
}

/// Renders the leader's current load, with sparklines of the last five minutes.
fn load_cards(load: &LeaderLoad, history: &History) -> String {
    let count = |number: f64| format_count(number.round() as u64);
    let trend = |value: fn(&LeaderLoad) -> Option<f64>| {
        sparkline(&history.samples.iter().map(value).collect::<Vec<_>>())
    };
    let cards = [
        ("Commits per second", load.commits_per_s.map(count), trend(|load| load.commits_per_s)),
        (
            "Proposal p99",
            load.proposal_p99_us.map(format_micros),
            trend(|load| load.proposal_p99_us.map(|micros| micros as f64)),
        ),
        (
            "Fsync p99",
            load.fsync_p99_us.map(format_micros),
            trend(|load| load.fsync_p99_us.map(|micros| micros as f64)),
        ),
        (
            "Queued proposals",
            load.queued.map(format_count),
            trend(|load| load.queued.map(|count| count as f64)),
        ),
    ];
    let card = |(name, value, line): (&str, Option<String>, String)| {
        let value = value.unwrap_or_else(|| "–".to_owned());
        format!("<div><dt>{name}</dt><dd>{}{line}</dd></div>", escape_html(&value))
    };
    format!("<dl class=\"numbers\">{}</dl>", cards.into_iter().map(card).collect::<String>())
}

/// Renders the samples as an SVG line, skipping missing ones.
fn sparkline(samples: &[Option<f64>]) -> String {
    let max = samples.iter().flatten().copied().fold(0.0, f64::max);
    if max <= 0.0 {
        return String::new();
    }
    // The image is 60 samples wide. A shorter history is aligned with its right edge.
    let offset = 60_usize.saturating_sub(samples.len());
    let coordinate = |(i, sample): (usize, &Option<f64>)| {
        sample.map(|sample| format!("{},{:.1}", (offset + i) * 2, 24.0 - sample / max * 22.0))
    };
    let coordinates: Vec<String> = samples.iter().enumerate().filter_map(coordinate).collect();
    format!(
        "<svg viewBox=\"0 0 120 25\" preserveAspectRatio=\"none\" aria-hidden=\"true\"><polyline points=\"{}\"/></svg>",
        coordinates.join(" ")
    )
}

fn document(title: &str, body: &str, auto_refresh: bool) -> String {
    document_with_header(title, "", body, auto_refresh)
}

/// Renders a page. Unlike `body`, `header` is not replaced when the page refreshes.
pub(super) fn document_with_header(
    title: &str,
    header: &str,
    body: &str,
    auto_refresh: bool,
) -> String {
    let script = if auto_refresh { "<script src=\"page.js\" defer></script>" } else { "" };
    let title = escape_html(title);
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>{title}</title><link rel=\"icon\" href=\"data:,\"><link rel=\"stylesheet\" href=\"page.css\">{script}</head>\n\
         <body>{header}<main id=\"live\">{body}</main>\n<p id=\"age\" role=\"status\" hidden></p>\n\
         <footer>jraft {version} · <a href=\"./\">all groups</a> · <a href=\"metrics\">metrics</a> · <a href=\"status.json\">JSON</a> · \
         <a href=\"readyz\">checks</a></footer></body></html>\n",
        version = env!("CARGO_PKG_VERSION")
    )
}

fn append(html: &mut String, fragment: &str) {
    // Writes to a `String` cannot fail.
    let _ = html.write_str(fragment);
}

/// Formats microseconds in a suitable unit.
fn format_micros(micros: u64) -> String {
    match micros {
        0..1000 => format!("{micros} µs"),
        1000..10_000 => format!("{:.1} ms", micros as f64 / 1000.0),
        10_000..10_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{} s", micros / 1_000_000),
    }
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

pub(super) fn escape_html(text: &str) -> String {
    let mut html = String::with_capacity(text.len());
    for char in text.chars() {
        match char {
            '&' => html.push_str("&amp;"),
            '<' => html.push_str("&lt;"),
            '>' => html.push_str("&gt;"),
            '"' => html.push_str("&quot;"),
            '\'' => html.push_str("&#39;"),
            char => html.push(char),
        }
    }
    html
}

/// Encodes `text` as a URL query value.
pub(super) fn percent_encode(text: &str) -> String {
    let mut url = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            url.push(char::from(byte));
        } else {
            let _ = write!(url, "%{byte:02X}");
        }
    }
    url
}
