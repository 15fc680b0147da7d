//! Checks the README's size, example and quick start, and the links and paths in all documents.
//! Also checks that every option has an effect, and that the runbook covers every cause of a leader
//! change.
//!
//! `assert_finds(count, path, text, check)` tests the check function itself: `check` must report
//! `count` findings for a sample file with that path and text.

use std::collections::BTreeSet;

use jraft_core::admin::Cause;

use super::source::{Source, root};
use super::{assert_clean, assert_finds, repository};

const EXAMPLE: &str = "jraft-example/examples/counter.rs";
/// Maximum lines of the complete example, a durable replicated counter.
const MAX_EXAMPLE_LINES: usize = 35;
/// Maximum bytes of the README. Details belong in `docs`.
const MAX_README_BYTES: usize = 9000;

pub(super) fn find_file<'a>(files: &'a [Source], path: &str) -> &'a Source {
    files.iter().find(|file| file.path == path).unwrap_or_else(|| panic!("{path} does not exist"))
}

/// Returns the lines of each code block in a document.
pub(super) fn code_blocks(text: &str) -> Vec<Vec<&str>> {
    let mut code_blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.starts_with("```") {
            code_blocks.push(lines.by_ref().take_while(|line| !line.starts_with("```")).collect());
        }
    }
    code_blocks
}

/// Checks that the quick start is one code block with exactly two commands.
fn quick_start_errors(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path == "README.md") {
        let runs_tests =
            |block: &Vec<&str>| block.iter().any(|line| line.starts_with("cargo test"));
        let first = code_blocks(&file.text).into_iter().find(runs_tests).unwrap_or_default();
        let is_valid =
            matches!(first[..], ["cargo run --release", test] if test.starts_with("cargo test"));
        if !is_valid {
            findings.push(format!(
                "the README quick start must be one run and one test command, found {first:?}"
            ));
        }
    }
    findings
}

fn oversized_readme(files: &[Source]) -> Vec<String> {
    let readme = files.iter().filter(|file| file.path == "README.md");
    let too_long = readme.filter(|file| file.text.len() > MAX_README_BYTES);
    too_long.map(|file| format!("README has {} bytes", file.text.len())).collect()
}

/// Reports relative links whose target file or heading does not exist.
fn broken_links(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        for (offset, _) in file.text.match_indices("](") {
            let link = file.text[offset + 2..].split(')').next().unwrap_or_default();
            // Rustdoc checks intra-doc links.
            if link.contains("::") || link.contains("://") {
                continue;
            }
            let (target, heading) = link.split_once('#').unwrap_or((link, ""));
            let parent_dir = file.path.rsplit_once('/').map_or("", |(dir, _)| dir);
            let path = root().join(parent_dir).join(target);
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
                findings.push(format!("{}: broken link {link}", file.path));
            }
        }
    }
    findings
}

/// Returns the GitHub anchor of a heading, or an empty string for any other line.
fn anchor(line: &str) -> String {
    let Some((hashes, heading)) = line.split_once(' ') else { return String::new() };
    if hashes.is_empty() || hashes.contains(|char| char != '#') {
        return String::new();
    }
    let is_anchor_char = |char: &char| char.is_alphanumeric() || " -_".contains(*char);
    heading.to_lowercase().chars().filter(is_anchor_char).collect::<String>().replace(' ', "-")
}

/// Reports repository paths that a document mentions but that do not exist.
fn missing_paths(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    let dirs = ["jraft-core/", "jraft-rpc/", "jraft-storage/", "jraft-example/", "tests/", ".ci/"];
    for file in
        files.iter().filter(|file| file.path.ends_with(".md") && !file.path.contains("/tests/"))
    {
        for code_span in file.text.split('`').skip(1).step_by(2) {
            let is_path = dirs.iter().any(|dir| code_span.starts_with(dir))
                && !code_span.contains([' ', '*', '{', '<']);
            if is_path && !root().join(code_span).exists() {
                findings.push(format!("{}: {code_span} does not exist", file.path));
            }
        }
    }
    findings
}

/// Reports options that are never read.
fn unused_options(files: &[Source]) -> Vec<String> {
    let is_library_code = |file: &&Source| {
        let packages = ["jraft-core/src/", "jraft-rpc/src/", "jraft-storage/src/"];
        packages.iter().any(|dir| file.path.starts_with(dir)) && !file.is_test()
    };
    let used_names: BTreeSet<&str> = files
        .iter()
        .filter(is_library_code)
        .flat_map(|file| super::source::words(file.non_test_code()).map(|(_, word)| word))
        .collect();
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("jraft-core/spi/src/option/")) {
        let Some(offset) = file.code.find("\noptions! {") else { continue };
        let table = file.code[offset..].split("\n}").next().unwrap_or_default();
        for row in table.split(';').filter(|row| row.contains(" = ")) {
            let Some(name) = row.rsplit('\n').find_map(|line| line.trim().split_once(": ")) else {
                continue;
            };
            let name = name.0;
            if !used_names.contains(name) {
                findings.push(format!("{}: option {name} is never read", file.path));
            }
        }
    }
    findings
}

#[test]
fn readme_is_short_with_two_command_quick_start() {
    assert_clean(&oversized_readme(repository()));
    assert_finds(1, "README.md", &"x".repeat(MAX_README_BYTES + 1), oversized_readme);
    assert_clean(&quick_start_errors(repository()));
    let readme = |commands: &str| format!("# x\n\n```sh\n{commands}\n```\n");
    let check = quick_start_errors;
    assert_finds(0, "README.md", &readme("cargo run --release\ncargo test --workspace"), check);
    assert_finds(1, "README.md", &readme("cargo run --release\ncargo test\nls"), check);
    assert_finds(1, "README.md", &readme("cd x\ncargo test"), check);
}

#[test]
fn readme_counter_is_short_and_matches_example() {
    let files = repository();
    let example = find_file(files, EXAMPLE);
    let lines: Vec<&str> = example.text.lines().collect();
    // The README omits the example's first line, which only suppresses this workspace's lints.
    assert!(lines[0].starts_with("#![allow("), "{}", lines[0]);
    assert!(lines[1..].len() <= MAX_EXAMPLE_LINES, "{EXAMPLE} has {} lines", lines.len());
    let readme_blocks = code_blocks(&find_file(files, "README.md").text);
    assert!(
        readme_blocks.contains(&lines[1..].to_vec()),
        "the README example differs from {EXAMPLE}"
    );
}

#[test]
fn readme_options_example_is_doctested() {
    let files = repository();
    let examples = code_blocks(&find_file(files, "README.md").text);
    let example = examples.iter().find(|block| block.concat().contains("RaftOptions")).unwrap();
    let code = example.iter().map(|line| line.split(" // ").next().unwrap_or_default());
    let doctest: String =
        code.map(|line| format!("//! {line}").trim_end().to_owned() + "\n").collect();
    assert!(
        find_file(files, "jraft-core/src/lib.rs").text.contains(&doctest),
        "missing:\n{doctest}"
    );
}

#[test]
fn links_and_paths_in_documents_exist() {
    let files = repository();
    assert_clean(&broken_links(files));
    assert_clean(&missing_paths(files));
    let links = "# It\u{2019}s `here`\n[a](../README.md#quick-start) [b](nowhere.md) [c](https://d#e)\n\
        [d](#its-here) [e](#there) [f](../README.md#nowhere)";
    assert_finds(3, "tests/x.md", links, broken_links);
    assert_finds(1, "x.md", "`tests/Cargo.toml` and `tests/nothing.rs`", missing_paths);
}

#[test]
fn every_option_is_read() {
    assert_clean(&unused_options(repository()));
    let table = "\noptions! {\n pub struct O {\n /// A.\n idle: u32 = 1, Any;\n }\n}";
    assert_finds(1, "jraft-core/spi/src/option/x.rs", table, unused_options);
}

/// Compares the causes of leader changes with the runbook (`docs/operations.md`). Reports each
/// cause without a section, and each section without a cause.
fn runbook_mismatches(files: &[Source]) -> Vec<String> {
    let causes: BTreeSet<&str> = Cause::ALL.iter().map(|cause| cause.as_str()).collect();
    // A heading that names a cause starts with a lowercase letter; all others are capitalized.
    let is_cause = |heading: &&str| heading.starts_with(|first: char| first.is_ascii_lowercase());
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path == "docs/operations.md") {
        let mut documented: BTreeSet<&str> = file
            .text
            .lines()
            .filter_map(|line| line.strip_prefix("### "))
            .filter(is_cause)
            .collect();
        // `Cause::Unknown` needs no section, because there is no remedy to document.
        documented.insert(Cause::Unknown.as_str());
        findings.extend(
            documented
                .symmetric_difference(&causes)
                .map(|name| format!("{name}: needs both a cause and a runbook section")),
        );
    }
    findings
}

#[test]
fn every_leader_change_cause_has_runbook_section() {
    assert_clean(&runbook_mismatches(repository()));
    // The count excludes `Cause::Unknown`.
    let cause_count = Cause::ALL.len() - 1;
    assert_finds(cause_count, "docs/operations.md", "# x", runbook_mismatches);
    assert_finds(cause_count + 1, "docs/operations.md", "### rain", runbook_mismatches);
}
