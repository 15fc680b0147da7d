//! Checks that `INVARIANTS.md` lists every invariant that the sources reference.

use std::collections::BTreeSet;

use super::source::Source;
use super::{assert_clean, assert_finds, repository};

const PAGE: &str = "tests/sim/INVARIANTS.md";

/// Returns the line and number of each invariant ID, such as `I-7`, in `text`.
fn invariant_ids(text: &str) -> Vec<(usize, u32)> {
    let mut ids = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        for (offset, _) in text.match_indices("I-") {
            let is_inside_word = text[..offset].ends_with(|before: char| before.is_alphanumeric());
            let digits: String =
                text[offset + 2..].chars().take_while(char::is_ascii_digit).collect();
            if let Ok(number) = digits.parse()
                && !is_inside_word
            {
                ids.push((line, number));
            }
        }
    }
    ids
}

/// Returns the documented invariants. Each table row starts with its ID.
fn documented_ids(page: &str) -> BTreeSet<u32> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| "));
    rows.filter_map(|row| invariant_ids(row.split(" |").next()?).first().map(|&(_, number)| number))
        .collect()
}

fn undocumented_invariants(files: &[Source]) -> Vec<String> {
    let all_files = repository();
    let page = all_files.iter().find(|file| file.path == PAGE).expect("INVARIANTS.md exists");
    let documented_ids = documented_ids(&page.text);
    let mut findings = Vec::new();
    for file in files {
        for (line, number) in invariant_ids(&file.text) {
            if !documented_ids.contains(&number) {
                findings.push(format!("{}:{line}: {PAGE} does not list I-{number}", file.path));
            }
        }
    }
    findings
}

/// The `documents` module separately checks that every file named in `INVARIANTS.md` exists.
#[test]
fn every_invariant_is_documented() {
    assert_clean(&undocumented_invariants(repository()));
    // The undocumented ID is split into two literals, so that the check does not find it in this
    // file.
    let unknown = concat!("// I-1, I-2 and I", "-999, but not API", "-999");
    assert_finds(/* expected */ 1, "x.rs", unknown, undocumented_invariants);
}
