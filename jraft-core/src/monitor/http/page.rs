//! The status page as HTML. It is complete without scripts. `page.js` loads it again each second and shows what is new, so this file alone decides
//! how things look.

use std::fmt::Write;
use std::time::Duration;

use super::group::History;
use crate::cli::{LeaderLoad, MemberRole, MemberRow, Overview, format_duration};
use crate::explain::Diagnosis;

pub(super) const STYLE: &str = include_str!("page.css");
pub(super) const SCRIPT: &str = include_str!("page.js");

/// No group has a node in this process, or none of this name.
pub(super) fn nothing(group: Option<&str>, live: bool) -> String {
    let text = match group {
        Some(group) => format!("This process has no node of a group {}.", escaped(group)),
        None => "This process has no node yet. It may be reading its log.".to_owned(),
    };
    whole("jraft", &format!("<h1>jraft</h1><p id=\"summary\">{text}</p>"), live)
}

/// Several groups: those with trouble first.
pub(super) fn of_groups(groups: &[Overview], live: bool) -> String {
    let mut sorted: Vec<&Overview> = groups.iter().collect();
    sorted.sort_by_key(|group| !group.unhealthy);
    let troubled = groups.iter().filter(|group| group.unhealthy).count();
    let summary = match troubled {
        0 => format!("All {} groups are well.", groups.len()),
        _ => format!("{troubled} of {} groups need somebody to look at them.", groups.len()),
    };
    let mut rows = String::new();
    for group in sorted {
        let name = escaped(&group.group);
        let class = if group.unhealthy { " class=\"bad\"" } else { "" };
        put(
            &mut rows,
            &format!(
                "<tr{class}><th scope=\"row\"><a href=\"?group={}\">{name}</a></th>",
                in_url(&group.group)
            ),
        );
        put(&mut rows, &format!("<td>{}</td></tr>", escaped(&group.summary)));
    }
    let body = format!(
        "<h1>jraft</h1><p id=\"summary\" aria-live=\"polite\">{summary}</p>\
         <table><thead><tr><th scope=\"col\">Group</th><th scope=\"col\">How it is</th></tr></thead><tbody>{rows}</tbody></table>"
    );
    whole(&summary, &body, live)
}

/// One group.
pub(super) fn of_group(
    group: &Overview,
    stories: &[Diagnosis],
    history: &History,
    live: bool,
) -> String {
    let name = escaped(&group.group);
    let class = if group.unhealthy { " class=\"bad\"" } else { "" };
    let mut body = format!(
        "<h1>{name}</h1><p id=\"summary\" aria-live=\"polite\"{class}>{}</p>",
        escaped(&group.summary)
    );
    put(&mut body, &members(&group.members));
    put(&mut body, &numbers(&group.load, history));
    if !stories.is_empty() {
        let story = |story: &Diagnosis| format!("<li>{}</li>", escaped(&story.text));
        let items: String = stories.iter().map(story).collect();
        put(&mut body, &format!("<h2>Who led before, and why not any more</h2><ol>{items}</ol>"));
    }
    let options = group.report.iter().flat_map(|report| &report.options);
    let options: String = options
        .map(|(option, value)| {
            format!("<li><code>{} = {}</code></li>", escaped(option), escaped(value))
        })
        .collect();
    if !options.is_empty() {
        put(
            &mut body,
            &format!(
                "<h2>Options of the leader that differ from the default</h2><ul>{options}</ul>"
            ),
        );
    }
    whole(&format!("{}: {}", group.group, group.summary), &body, live)
}

const HEADS: &str = "<table aria-label=\"Members\"><thead><tr><th scope=\"col\">Member</th><th scope=\"col\">Role</th>\
    <th scope=\"col\" class=\"number\">Entries behind</th><th scope=\"col\" class=\"number\">Last heard</th>\
    <th scope=\"col\" class=\"number wide\">Round trip</th><th scope=\"col\" class=\"number wide\">Sync, p99</th>\
    <th scope=\"col\" class=\"wide\">Version</th></tr></thead>";

fn members(members: &[MemberRow]) -> String {
    let mut rows = String::new();
    for member in members {
        let class = if member.unhealthy { " class=\"bad\"" } else { "" };
        // The shape of the sign says the same as the word: nobody needs to see colours.
        let sign = match member.role {
            _ if member.unhealthy => "✕",
            MemberRole::Leader => "●",
            _ => "○",
        };
        let heard = member
            .last_contact_ms
            .map(|ms| format!("{} ago", format_duration(Duration::from_millis(ms))));
        let cells = [
            ("number", member.lag.map(grouped)),
            ("number", heard),
            ("number wide", member.round_trip_us.map(time)),
            ("number wide", member.fsync_p99_us.map(time)),
            ("wide", member.version.clone()),
        ];
        put(&mut rows, &format!("<tr{class}><th scope=\"row\">{}</th>", escaped(&member.peer)));
        put(&mut rows, &format!("<td>{sign} {}</td>", escaped(&member.label())));
        for (class, text) in cells {
            let text = text.unwrap_or_default();
            put(&mut rows, &format!("<td class=\"{class}\">{}</td>", escaped(&text)));
        }
        put(&mut rows, "</tr>");
        for trouble in &member.warnings {
            put(
                &mut rows,
                &format!("<tr><td colspan=\"7\" class=\"why\">{}</td></tr>", escaped(trouble)),
            );
        }
    }
    format!("{HEADS}<tbody>{rows}</tbody></table>")
}

/// What the leader does now, and what this process did in the last five minutes.
fn numbers(work: &LeaderLoad, history: &History) -> String {
    let count = |number: f64| grouped(number.round() as u64);
    let line = |value: fn(&LeaderLoad) -> Option<f64>| {
        line(&history.points.iter().map(value).collect::<Vec<_>>())
    };
    let cards = [
        ("Commits a second", work.commits_per_s.map(count), line(|work| work.commits_per_s)),
        (
            "Proposal, p99",
            work.proposal_p99_us.map(time),
            line(|work| work.proposal_p99_us.map(|micros| micros as f64)),
        ),
        (
            "Sync, p99",
            work.fsync_p99_us.map(time),
            line(|work| work.fsync_p99_us.map(|micros| micros as f64)),
        ),
        (
            "Proposals waiting",
            work.queued.map(grouped),
            line(|work| work.queued.map(|count| count as f64)),
        ),
    ];
    let card = |(name, value, line): (&str, Option<String>, String)| {
        let value = value.unwrap_or_else(|| "–".to_owned());
        format!("<div><dt>{name}</dt><dd>{}{line}</dd></div>", escaped(&value))
    };
    format!("<dl class=\"numbers\">{}</dl>", cards.into_iter().map(card).collect::<String>())
}

/// The points of five minutes as a line. Points that are not known leave it out there.
fn line(points: &[Option<f64>]) -> String {
    let highest = points.iter().flatten().copied().fold(0.0, f64::max);
    if highest <= 0.0 {
        return String::new();
    }
    let first = 60_usize.saturating_sub(points.len());
    let place = |(at, point): (usize, &Option<f64>)| {
        point.map(|point| format!("{},{:.1}", (first + at) * 2, 24.0 - point / highest * 22.0))
    };
    let places: Vec<String> = points.iter().enumerate().filter_map(place).collect();
    format!(
        "<svg viewBox=\"0 0 120 25\" preserveAspectRatio=\"none\" aria-hidden=\"true\"><polyline points=\"{}\"/></svg>",
        places.join(" ")
    )
}

fn whole(title: &str, body: &str, live: bool) -> String {
    let script = if live { "<script src=\"page.js\" defer></script>" } else { "" };
    let title = escaped(title);
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>{title}</title><link rel=\"icon\" href=\"data:,\"><link rel=\"stylesheet\" href=\"page.css\">{script}</head>\n\
         <body><main id=\"live\">{body}</main>\n<p id=\"age\" role=\"status\" hidden></p>\n\
         <footer>jraft {version} · <a href=\"./\">all groups</a> · <a href=\"metrics\">metrics</a> · <a href=\"status.json\">JSON</a> · \
         <a href=\"readyz\">checks</a></footer></body></html>\n",
        version = env!("CARGO_PKG_VERSION")
    )
}

fn put(html: &mut String, more: &str) {
    // Writes to a `String` cannot fail.
    let _ = html.write_str(more);
}

/// Microseconds as people read them.
fn time(micros: u64) -> String {
    match micros {
        0..1000 => format!("{micros} µs"),
        1000..10_000 => format!("{:.1} ms", micros as f64 / 1000.0),
        10_000..10_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{} s", micros / 1_000_000),
    }
}

/// `71200` as `71,200`.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn escaped(text: &str) -> String {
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

/// As the value of an argument in a link.
fn in_url(text: &str) -> String {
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
