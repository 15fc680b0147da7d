//! Checks the repository rules that the compiler cannot enforce. Most checks also run on a sample
//! that violates the rule, to prove that they detect it.
#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod book;
mod documents;
mod generated;
mod languages;
mod layering;
mod manifests;
mod monitoring;
mod packages;
mod releases;
mod shape;
mod source;
mod statements;
mod topics;
mod writing;

use source::{Source, repository};

/// Fails the test and lists all findings, if there are any.
fn assert_clean(findings: &[String]) {
    assert!(findings.is_empty(), "{} findings:\n{}", findings.len(), findings.join("\n"));
}

/// Asserts that `check` reports exactly `expected` findings for a sample file.
fn assert_finds(expected: usize, path: &str, text: &str, check: fn(&[Source]) -> Vec<String>) {
    let findings = check(&[Source::new(path, text)]);
    assert_eq!(findings.len(), expected, "in {path}: {findings:?}\n{text}");
}
