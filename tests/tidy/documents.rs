//! Checks the README's size, example and quick start, and the links and paths in all documents.
//! Also checks that every option has an effect.

use std::collections::BTreeSet;

use jraft_core::admin::Cause;

use super::source::{Source, has_word, root};
use super::{assert_clean, assert_finds, repository};

const EXAMPLE: &str = "jraft-example/examples/counter.rs";
/// Maximum lines of the complete example, a durable replicated counter.
const MAX_EXAMPLE_LINES: usize = 35;
/// Maximum bytes of the README. Details belong in `docs`.
const MAX_README_BYTES: usize = 9000;

pub(super) fn get<'a>(files: &'a [Source], path: &str) -> &'a Source {
    files.iter().find(|file| file.path == path).unwrap_or_else(|| panic!("{path} does not exist"))
}

/// Returns the lines of each code block in a document.
pub(super) fn blocks(text: &str) -> Vec<Vec<&str>> {
    let mut blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.starts_with("```") {
            blocks.push(lines.by_ref().take_while(|line| !line.starts_with("```")).collect());
        }
    }
    blocks
}

/// Checks that the quick start is one code block with exactly two commands.
fn quickstart_has_two_commands(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path == "README.md") {
        let tests = |block: &Vec<&str>| block.iter().any(|line| line.starts_with("cargo test"));
        let first = blocks(&file.text).into_iter().find(tests).unwrap_or_default();
        let good =
            matches!(first[..], ["cargo run --release", test] if test.starts_with("cargo test"));
        if !good {
            found.push(format!(
                "the README quick start must be one run and one test command, found {first:?}"
            ));
        }
    }
    found
}

fn the_readme_is_short(files: &[Source]) -> Vec<String> {
    let readme = files.iter().filter(|file| file.path == "README.md");
    let too_long = readme.filter(|file| file.text.len() > MAX_README_BYTES);
    too_long.map(|file| format!("README has {} bytes", file.text.len())).collect()
}

/// Reports relative links whose target file or heading does not exist.
fn broken_links(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        for (at, _) in file.text.match_indices("](") {
            let link = file.text[at + 2..].split(')').next().unwrap_or_default();
            // Rustdoc checks intra-doc links.
            if link.contains("::") || link.contains("://") {
                continue;
            }
            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            let here = file.path.rsplit_once('/').map_or("", |(folder, _)| folder);
            let path = root().join(here).join(target);
            let is_page = target.is_empty() || target.ends_with(".md");
            let text = match target {
                "" => Some(file.text.clone()),
                _ if is_page => std::fs::read_to_string(&path).ok(),
                _ => path.exists().then(String::new),
            };
            let has_heading = |text: String| {
                heading.is_empty() || !is_page || text.lines().any(|line| anchor(line) == heading)
            };
            if !text.is_some_and(has_heading) {
                found.push(format!("{}: broken link {link}", file.path));
            }
        }
    }
    found
}

/// Returns the GitHub anchor of a heading, or an empty string for any other line.
fn anchor(line: &str) -> String {
    let Some((signs, heading)) = line.split_once(' ') else { return String::new() };
    if signs.is_empty() || signs.contains(|sign| sign != '#') {
        return String::new();
    }
    let kept = |char: &char| char.is_alphanumeric() || " -_".contains(*char);
    heading.to_lowercase().chars().filter(kept).collect::<String>().replace(' ', "-")
}

/// Reports repository paths in documents that do not exist.
fn named_files_exist(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    let folders =
        ["jraft-core/", "jraft-rpc/", "jraft-storage/", "jraft-example/", "tests/", ".ci/"];
    for file in
        files.iter().filter(|file| file.path.ends_with(".md") && !file.path.contains("/tests/"))
    {
        for piece in file.text.split('`').skip(1).step_by(2) {
            let is_path = folders.iter().any(|folder| piece.starts_with(folder))
                && !piece.contains([' ', '*', '{', '<']);
            if is_path && !root().join(piece).exists() {
                found.push(format!("{}: {piece} does not exist", file.path));
            }
        }
    }
    found
}

/// Reports options that are never read and are not marked `no_effect`.
fn unused_options(files: &[Source]) -> Vec<String> {
    let is_product = |file: &&Source| {
        let packages = ["jraft-core/src/", "jraft-rpc/src/", "jraft-storage/src/"];
        packages.iter().any(|folder| file.path.starts_with(folder)) && !file.is_test()
    };
    let read: BTreeSet<&str> = files
        .iter()
        .filter(is_product)
        .flat_map(|file| super::source::words(file.product_code()).map(|(_, word)| word))
        .collect();
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("jraft-core/spi/src/option/")) {
        let Some(at) = file.code.find("\noptions! {") else { continue };
        let table = file.code[at..].split("\n}").next().unwrap_or_default();
        for row in table.split(';').filter(|row| row.contains(" = ")) {
            let Some(name) = row.rsplit('\n').find_map(|line| line.trim().split_once(": ")) else {
                continue;
            };
            let name = name.0;
            let certain = row.contains("AlwaysTrue") || has_word(row, "no_effect");
            if !certain && !read.contains(name) {
                found.push(format!("{}: option {name} is never read", file.path));
            }
        }
    }
    found
}

#[test]
fn the_readme_is_short_and_has_exactly_two_commands() {
    assert_clean(&the_readme_is_short(repository()));
    assert_finds(1, "README.md", &"x".repeat(MAX_README_BYTES + 1), the_readme_is_short);
    assert_clean(&quickstart_has_two_commands(repository()));
    let with = |commands: &str| format!("# x\n\n```sh\n{commands}\n```\n");
    let check = quickstart_has_two_commands;
    assert_finds(0, "README.md", &with("cargo run --release\ncargo test --workspace"), check);
    assert_finds(1, "README.md", &with("cargo run --release\ncargo test\nls"), check);
    assert_finds(1, "README.md", &with("cd x\ncargo test"), check);
}

#[test]
fn readme_counter_is_short_and_matches_the_example() {
    let files = repository();
    let example = get(files, EXAMPLE);
    let lines: Vec<&str> = example.text.lines().collect();
    assert!(lines.len() <= MAX_EXAMPLE_LINES, "{EXAMPLE} has {} lines", lines.len());
    // The first line suppresses workspace lints, which users do not have.
    assert!(lines[0].starts_with("#![allow("), "{}", lines[0]);
    let printed = blocks(&get(files, "README.md").text);
    assert!(printed.contains(&lines[1..].to_vec()), "the README example differs from {EXAMPLE}");
}

#[test]
fn options_example_of_the_readme_is_a_doctest() {
    let files = repository();
    let examples = blocks(&get(files, "README.md").text);
    let example = examples.iter().find(|block| block.concat().contains("RaftOptions")).unwrap();
    let code = example.iter().map(|line| line.split(" // ").next().unwrap_or_default());
    let doctest: String =
        code.map(|line| format!("//! {line}").trim_end().to_owned() + "\n").collect();
    assert!(get(files, "jraft-core/src/lib.rs").text.contains(&doctest), "missing:\n{doctest}");
}

#[test]
fn links_and_paths_in_documents_exist() {
    let files = repository();
    assert_clean(&broken_links(files));
    assert_clean(&named_files_exist(files));
    let links = "# It\u{2019}s `here`\n[a](../README.md#quick-start) [b](nowhere.md) [c](https://d#e)\n\
        [d](#its-here) [e](#there) [f](../README.md#nowhere)";
    assert_finds(3, "tests/x.md", links, broken_links);
    assert_finds(1, "x.md", "`tests/Cargo.toml` and `tests/nothing.rs`", named_files_exist);
}

#[test]
fn every_option_is_read_or_marked_no_effect() {
    assert_clean(&unused_options(repository()));
    let table = "\noptions! {\n pub struct O {\n /// A.\n idle: u32 = 1, Any;\n later: u32 = 1, Any, no_effect \"x\";\n }\n}";
    assert_finds(1, "jraft-core/spi/src/option/x.rs", table, unused_options);
}

/// Reports leader change causes without a runbook section, and sections without a cause.
fn causes_have_advice(files: &[Source]) -> Vec<String> {
    let known: BTreeSet<&str> = Cause::ALL.iter().map(|cause| cause.as_str()).collect();
    // Other headings are capitalized.
    let is_word = |heading: &&str| heading.starts_with(|first: char| first.is_ascii_lowercase());
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path == "docs/operations.md") {
        let mut told: BTreeSet<&str> = file
            .text
            .lines()
            .filter_map(|line| line.strip_prefix("### "))
            .filter(is_word)
            .collect();
        // This cause has no remedy to document.
        told.insert(Cause::Unknown.as_str());
        found.extend(
            told.symmetric_difference(&known)
                .map(|word| format!("{word}: needs both a cause and a runbook section")),
        );
    }
    found
}

#[test]
fn every_leader_change_cause_has_a_runbook_section() {
    assert_clean(&causes_have_advice(repository()));
    let all = Cause::ALL.len() - 1;
    assert_finds(all, "docs/operations.md", "# x", causes_have_advice);
    assert_finds(all + 1, "docs/operations.md", "### rain", causes_have_advice);
}
