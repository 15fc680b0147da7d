//! Checks `docs/monitoring`: every referenced metric exists, every alert has a test, and the
//! metrics table is current.

use std::fs;

use jraft_core::Runtime;
use jraft_core::internal::health::{Advice, list};
use jraft_core::status::ProblemKind;

use super::assert_clean;
use super::documents::assert_generated_section;
use super::source::{root, words};

const DIR: &str = "docs/monitoring";
/// The heading of the metrics table, which is the last section of `docs/monitoring/README.md`.
const TABLE_HEADING: &str = "## All metrics\n";

/// A metric as `/metrics` describes it.
struct Metric {
    name: String,
    kind: String,
    help: String,
}

/// Returns all metrics. A runtime exports their descriptions even if it runs no node.
fn metrics() -> Vec<Metric> {
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let runtime = Runtime::builder().logger(log).build().unwrap();
    jraft_cluster::describe_metrics(&runtime);
    let text = runtime.prometheus_text();
    let help_text = |name: &str| {
        let start = format!("# HELP {name} ");
        text.lines().find_map(|line| line.strip_prefix(&start)).unwrap_or_default().to_owned()
    };
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    types
        .map(|(name, kind)| Metric { name: name.into(), kind: kind.into(), help: help_text(name) })
        .collect()
}

fn read(file: &str) -> String {
    fs::read_to_string(root().join(DIR).join(file)).unwrap()
}

/// Returns a finding for each metric name in `text` that is not exported. The tests use
/// `assert_clean` to assert that there are no findings.
fn unknown_metrics(text: &str, metrics: &[Metric]) -> Vec<String> {
    let is_known = |word: &str| {
        metrics.iter().any(|metric| match word.strip_prefix(metric.name.as_str()) {
            Some("") => metric.kind != "histogram",
            Some("_bucket" | "_sum" | "_count") => metric.kind == "histogram",
            _ => false,
        })
    };
    let names = words(text).map(|(_, word)| word);
    let names = names.filter(|word| word.starts_with("jraft_") || word.starts_with("process_"));
    names.filter(|word| !is_known(word)).map(|word| format!("unknown metric {word}")).collect()
}

#[test]
fn alerts_and_dashboard_use_existing_metrics() {
    let metrics = metrics();
    assert!(metrics.len() > 40, "{} metrics", metrics.len());
    for file in ["alerts.yml", "alerts_test.yml", "dashboard.json", "dashboard-groups.json"] {
        assert_clean(&unknown_metrics(&read(file), &metrics));
    }
    // Test `unknown_metrics` itself. In each text below, the first name is unknown and the second
    // is exported.
    assert_eq!(unknown_metrics("rate(jraft_terms[5m]) > jraft_term", &metrics).len(), 1);
    assert_eq!(
        unknown_metrics(
            "jraft_wal_fsync_duration_seconds, jraft_wal_fsync_duration_seconds_bucket",
            &metrics
        )
        .len(),
        1
    );
}

#[test]
fn metrics_table_is_up_to_date() {
    let mut table = "| metric | type | meaning |\n| - | - | - |\n".to_owned();
    for Metric { name, kind, help } in metrics().iter().filter(|metric| !metric.help.is_empty()) {
        table += &format!("| `{name}` | {kind} | {help} |\n");
    }
    assert_generated_section(&format!("{DIR}/README.md"), TABLE_HEADING, &table);
}

#[test]
fn table_of_problems_has_the_advice_for_each_kind() {
    let rules = read("alerts.yml");
    let mut table = "| `kind` | Alerts | Advice | Procedure |\n| - | - | - | - |\n".to_owned();
    for kind in ProblemKind::all() {
        let Advice { alerts, page, action, in_cluster, without_quorum } = Advice::of(kind);
        for alert in alerts {
            assert!(rules.contains(&format!("- alert: {alert}\n")), "there is no alert {alert}");
        }
        let alerts = list(alerts.iter().map(|alert| format!("`{alert}`")));
        let mut advice = action.to_owned();
        advice.extend(in_cluster.map(|text| format!(" *In a cluster:* {text}")));
        advice
            .extend(without_quorum.map(|text| format!(" *While writes do not complete:* {text}")));

        let text = fs::read_to_string(root().join(page)).unwrap();
        let title = text.lines().next().unwrap().trim_start_matches("# ");
        let link = page.strip_prefix("docs/tasks/").unwrap();
        table += &format!("| `{}` | {alerts} | {advice} | [{title}]({link}) |\n", kind.name());
    }
    assert_generated_section("docs/tasks/troubleshooting.md", "## Kinds of problems\n", &table);
}

/// Every alert that pages an on-call operator must be in the table of
/// `docs/tasks/troubleshooting.md`.
#[test]
fn every_paging_alert_has_runbook_entry() {
    let page = fs::read_to_string(root().join("docs/tasks/troubleshooting.md")).unwrap();
    let alerts = read("alerts.yml");
    let alerts = alerts.split("- alert: ").skip(1);
    let paging_alerts = alerts.filter(|alert| alert.contains("severity: page"));
    let names: Vec<&str> = paging_alerts.filter_map(|alert| alert.lines().next()).collect();
    assert!(names.len() > 5, "{names:?}");
    let undocumented = names.iter().filter(|name| !page.contains(&format!("`{name}`")));
    assert_clean(&undocumented.map(|name| format!("{name}: no runbook entry")).collect::<Vec<_>>());
}

/// `.ci/run promtool` runs those tests.
#[test]
fn every_alert_has_test() {
    let tests = read("alerts_test.yml");
    let alerts = read("alerts.yml");
    let names = alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let is_tested = |name: &&str| tests.contains(&format!("alertname=\"{name}\""));
    let untested =
        names.filter(|name| !is_tested(name)).map(|name| format!("alert {name} has no test"));
    assert_clean(&untested.collect::<Vec<_>>());
}
