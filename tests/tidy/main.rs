//! The rules of this repository that no compiler checks. Each check is shown, by a planted mistake, to find it.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod cycles;
mod documents;
mod invariants;
mod languages;
mod layering;
mod log_fields;
mod manifests;
mod monitoring;
mod packages;
mod scenarios;
mod shape;
mod source;

use source::{Source, repository};

/// Fails with all findings at once.
fn assert_clean(findings: &[String]) {
    assert!(findings.is_empty(), "{} findings:\n{}", findings.len(), findings.join("\n"));
}

/// A check must find exactly `expected` mistakes in a planted file.
fn assert_finds(expected: usize, path: &str, text: &str, check: fn(&[Source]) -> Vec<String>) {
    let findings = check(&[Source::new(path, text)]);
    assert_eq!(findings.len(), expected, "in {path}: {findings:?}\n{text}");
}
