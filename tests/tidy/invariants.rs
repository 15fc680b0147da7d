//! Checks that `INVARIANTS.md` lists every invariant that the sources reference.

use std::collections::BTreeSet;

use super::source::Source;
use super::{assert_clean, assert_finds, repository};

const PAGE: &str = "tests/sim/INVARIANTS.md";

/// Returns the line and number of each invariant ID, such as `I-7`, in `text`.
fn named(text: &str) -> Vec<(usize, u32)> {
    let mut found = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        for (at, _) in text.match_indices("I-") {
            let inside_a_word = text[..at].ends_with(|before: char| before.is_alphanumeric());
            let digits: String = text[at + 2..].chars().take_while(char::is_ascii_digit).collect();
            if let Ok(number) = digits.parse()
                && !inside_a_word
            {
                found.push((line, number));
            }
        }
    }
    found
}

/// Returns the documented invariants. Each table row starts with its ID.
fn listed(page: &str) -> BTreeSet<u32> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| "));
    rows.filter_map(|row| named(row.split(" |").next()?).first().map(|&(_, number)| number))
        .collect()
}

fn invariants_are_listed(files: &[Source]) -> Vec<String> {
    let all = repository();
    let page = all.iter().find(|file| file.path == PAGE).expect("INVARIANTS.md exists");
    let listed = listed(&page.text);
    let mut found = Vec::new();
    for file in files {
        for (line, number) in named(&file.text) {
            if !listed.contains(&number) {
                found.push(format!("{}:{line}: {PAGE} does not list I-{number}", file.path));
            }
        }
    }
    found
}

/// The `documents` module checks that the files which the page references exist.
#[test]
fn every_invariant_is_documented() {
    assert_clean(&invariants_are_listed(repository()));
    let unknown = concat!("// I-1, I-2 and I", "-999, but not API", "-999");
    assert_finds(1, "x.rs", unknown, invariants_are_listed);
}
