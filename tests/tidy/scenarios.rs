//! Checks that every row of `tests/SCENARIOS.md` names existing tests or is marked not applicable.

use std::collections::BTreeSet;

use super::source::{Source, words};
use super::{assert_clean, assert_finds, repository};

const PAGE: &str = "tests/SCENARIOS.md";

fn uncovered_scenarios(files: &[Source]) -> Vec<String> {
    // Match any identifier, because a macro generates the test functions of simulator scripts.
    let sources = files.iter().filter(|file| file.is_rust());
    let names: BTreeSet<&str> =
        sources.flat_map(|file| words(&file.code)).map(|(_, word)| word).collect();
    let mut findings = Vec::new();
    let pages = files.iter().filter(|file| file.path == PAGE);
    for row in pages.flat_map(|page| page.text.lines()) {
        let cells: Vec<&str> = row.split(" | ").collect();
        let [id, _, coverage] = cells[..] else { continue };
        let is_header = !id.contains(|char: char| char.is_ascii_digit());
        if is_header || coverage.starts_with("*Not applicable:") {
            continue;
        }
        // A remark in italics may follow the tests.
        let tests = coverage.split('*').next().unwrap_or_default();
        let tests: Vec<&str> = tests.split('`').skip(1).step_by(2).collect();
        if tests.is_empty() {
            findings.push(format!("{PAGE}: {id} names no test"));
        }
        let missing = tests.iter().filter(|test| !names.contains(*test));
        findings.extend(missing.map(|test| format!("{PAGE}: {id}: test {test} does not exist")));
    }
    findings
}

#[test]
fn every_scenario_names_existing_tests() {
    assert_clean(&uncovered_scenarios(repository()));
    let check = uncovered_scenarios;
    assert_finds(1, PAGE, "| T-1 | requirement | `deleted_test`. *Differs: `x`* |", check);
    assert_finds(1, PAGE, "| T-1 | requirement | *Differs: x* |", check);
    assert_finds(0, PAGE, "| T-1 | requirement | *Not applicable: `x`* |", check);
}
