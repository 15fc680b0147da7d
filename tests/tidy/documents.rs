//! Checks the README's samples and quick start, and the links and paths in all documents.
//! Also checks that every option has an effect, and that the runbook covers every cause of a leader
//! change.
//!
//! `assert_finds(count, path, text, check)` tests the check function itself: `check` must report
//! `count` findings for a sample file with that path and text.

use std::collections::BTreeSet;

use jraft_core::admin::Cause;
use jraft_tests::env_setting;

use super::source::{Source, root};
use super::{assert_clean, assert_finds, repository};

const EXAMPLE: &str = "jraft-example/src/bin/counter.rs";

pub(super) fn find_file<'a>(files: &'a [Source], path: &str) -> &'a Source {
    files.iter().find(|file| file.path == path).unwrap_or_else(|| panic!("{path} does not exist"))
}

/// Returns the opening fence and the lines of each code block in a document.
pub(super) fn code_blocks(text: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    let mut lines = text.lines();
    std::iter::from_fn(move || {
        let fence = lines.find(|line| line.starts_with("```"))?;
        Some((fence, lines.by_ref().take_while(|line| !line.starts_with("```")).collect()))
    })
}

/// Compares the last section of a page with `content`. Set `JRAFT_WRITE_TABLES=1` to rewrite it.
pub(super) fn assert_generated_section(path: &str, heading: &str, content: &str) {
    let page = &find_file(repository(), path).text;
    let (introduction, _) = page.split_once(heading).expect("the page has the heading");
    let expected = format!("{introduction}{heading}\n{content}");
    if env_setting("JRAFT_WRITE_TABLES").is_some() {
        std::fs::write(root().join(path), &expected).unwrap();
    } else {
        assert!(*page == expected, "{path} is out of date: rerun with JRAFT_WRITE_TABLES=1");
    }
}

/// Checks that the quick start is one code block with exactly two commands.
fn quick_start_errors(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path == "README.md") {
        let runs_tests =
            |block: &Vec<&str>| block.iter().any(|line| line.starts_with("cargo test"));
        let first =
            code_blocks(&file.text).map(|(_, block)| block).find(runs_tests).unwrap_or_default();
        let is_valid = matches!(first[..], ["cargo run", "cargo test"]);
        if !is_valid {
            findings.push(format!(
                "the README quick start must be one run and one test command, found {first:?}"
            ));
        }
    }
    findings
}

/// The pages that `jraft-example` compiles as doctests.
pub(crate) const DOCTESTED_PAGES: [&str; 2] = ["README.md", "docs/develop/README.md"];

/// Reports Rust samples in the [`DOCTESTED_PAGES`] that the doctests would skip, or that need
/// hidden lines and therefore do not compile when pasted.
fn uncompiled_samples(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| DOCTESTED_PAGES.contains(&file.path.as_str())) {
        for (fence, block) in code_blocks(&file.text) {
            let is_compiled = matches!(fence, "```rust" | "```rust,no_run");
            let has_hidden_line = block.iter().any(|line| line.trim_start().starts_with("# "));
            if fence.starts_with("```rust") && (!is_compiled || has_hidden_line) {
                findings.push(format!("{}: not compiled as shown: {fence} {block:?}", file.path));
            }
        }
    }
    findings
}

/// Reports relative links whose target file or heading does not exist.
fn broken_links(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        for link in links(&file.text) {
            if link.contains("://") {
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

/// Returns the targets of inline links, of link definitions, and of HTML links and images.
fn links(text: &str) -> Vec<&str> {
    let mut links = Vec::new();
    for (start, end) in [("](", ')'), (" href=\"", '"'), (" src=\"", '"')] {
        links.extend(text.split(start).skip(1).filter_map(|rest| rest.split(end).next()));
    }
    for line in text.lines().filter(|line| line.starts_with('[')) {
        let (_label, rest) = line.split_once(']').unwrap_or_default();
        links.extend(rest.strip_prefix(": ").and_then(|target| target.split(' ').next()));
    }
    links
}

/// Returns the GitHub anchor of a heading, or an empty string for any other line.
pub(super) fn anchor(line: &str) -> String {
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
    let has_own_paths = |path: &str| path.contains("/tests/") || path.starts_with("docs/tutorial/");
    for file in files.iter().filter(|file| file.path.ends_with(".md") && !has_own_paths(&file.path))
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
        let packages = [
            "jraft-core/src/",
            "jraft-core/consensus/src/",
            "jraft-rpc/src/",
            "jraft-storage/src/",
        ];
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
fn readme_has_two_command_quick_start() {
    assert_clean(&quick_start_errors(repository()));
    let readme = |commands: &str| format!("# x\n\n```sh\n{commands}\n```\n");
    let check = quick_start_errors;
    assert_finds(0, "README.md", &readme("cargo run\ncargo test"), check);
    assert_finds(1, "README.md", &readme("cargo run\ncargo test\nls"), check);
    assert_finds(1, "README.md", &readme("cd x\ncargo test"), check);
}

#[test]
fn readme_counter_matches_program() {
    let files = repository();
    // The README omits the header, which has the module's documentation and its lint settings.
    let (_header, program) = find_file(files, EXAMPLE).text.split_once("\n\n").unwrap();
    let mut readme_blocks = code_blocks(&find_file(files, "README.md").text);
    let lines: Vec<&str> = program.lines().collect();
    assert!(
        readme_blocks.any(|(_, block)| block == lines),
        "the README's counter differs from {EXAMPLE}"
    );
}

#[test]
fn every_readme_sample_is_compiled() {
    let files = repository();
    let doctests = &find_file(files, "jraft-example/src/lib.rs").text;
    for page in DOCTESTED_PAGES {
        assert!(doctests.contains(&format!(r#"#[doc = include_str!("../../{page}")]"#)), "{page}");
    }
    assert_clean(&uncompiled_samples(files));
    let samples = "```rust\nf();\n```\n```rust,ignore\nf();\n```\n```rust\n# fn f() {}\n```\n";
    assert_finds(2, "README.md", samples, uncompiled_samples);
}

#[test]
fn links_and_paths_in_documents_exist() {
    let files = repository();
    assert_clean(&broken_links(files));
    assert_clean(&missing_paths(files));
    let links = "# It\u{2019}s `here`\n[a](../README.md#quick-start) [b](nowhere.md) [c](https://d#e)\n\
        [d](#its-here) [e](#there) [f](../README.md#nowhere)";
    assert_finds(3, "tests/x.md", links, broken_links);
    let other_forms = "[a]: README.md\n[b]: README.md#nowhere\n<img src=\"nowhere.png\">";
    assert_finds(2, "x.md", other_forms, broken_links);
    assert_finds(1, "x.md", "`tests/Cargo.toml` and `tests/nothing.rs`", missing_paths);
}

/// Reports each reference such as ``[`elect_self`][campaign]`` whose file is missing, or does not
/// define the function or type that the link names.
fn stale_code_references(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for page in files.iter().filter(|file| file.path.starts_with("docs/concepts/")) {
        for (offset, _) in page.text.match_indices("][") {
            let text = page.text[..offset].rsplit('[').next().unwrap_or_default();
            let label = page.text[offset + 2..].split(']').next().unwrap_or_default();
            let definition = format!("[{label}]: ");
            let path = page.text.lines().find_map(|line| line.strip_prefix(&definition));
            let code = path.and_then(|path| {
                std::fs::read_to_string(root().join("docs/concepts").join(path)).ok()
            });
            let name = text.strip_prefix('`').and_then(|text| text.strip_suffix('`'));
            if !code.is_some_and(|code| name.is_none_or(|name| defines(&code, name))) {
                findings.push(format!("{}: {text} is not at [{label}]", page.path));
            }
        }
    }
    findings
}

fn defines(code: &str, name: &str) -> bool {
    let words: Vec<&str> = super::source::words(code).map(|(_, word)| word).collect();
    words.windows(2).any(|pair| matches!(pair[0], "fn" | "struct" | "trait") && pair[1] == name)
}

#[test]
fn concepts_link_to_existing_code() {
    assert_clean(&stale_code_references(repository()));
    let page = "[`step_down`][role] [`step_up`][role] [the roles][role] [a file][gone]\n\
        [role]: ../../jraft-core/consensus/src/role.rs\n[gone]: nowhere.rs\n";
    assert_finds(2, "docs/concepts/election.md", page, stale_code_references);
}

/// Checks the table in `node_impl.rs`, which leads from SOFAJRaft's methods to their counterparts.
#[test]
fn each_java_method_of_the_election_is_named_at_its_counterpart() {
    let files = repository();
    let table = &find_file(files, "jraft-core/src/node/node_impl.rs").text;
    let rows: Vec<&str> = table.lines().filter(|line| line.starts_with("//! | `")).collect();
    assert!(rows.len() >= 6, "{rows:?}");
    for row in rows {
        let cells: Vec<&str> = row.split('`').skip(1).step_by(2).collect();
        let [java, rust, path] = cells[..] else { panic!("expected three names in {row}") };
        let code = &find_file(files, &format!("jraft-core/consensus/src/{path}")).text;
        let (before, _) = code.split_once(&format!("fn {rust}(")).expect(row);
        let comment = before.rsplit("\n\n").next().unwrap();
        assert!(comment.contains(&format!("`{java}`")), "{rust} does not name {java}");
    }
}

#[test]
fn every_option_is_read() {
    assert_clean(&unused_options(repository()));
    let table = "\noptions! {\n pub struct O {\n /// A.\n idle: u32 = 1, Any;\n }\n}";
    assert_finds(1, "jraft-core/spi/src/option/x.rs", table, unused_options);
}

/// Compares the causes of leader changes with the runbook (`docs/tasks/leader-changes.md`). Reports
/// each cause without a section, and each section without a cause.
fn runbook_mismatches(files: &[Source]) -> Vec<String> {
    let causes: BTreeSet<&str> = Cause::ALL.iter().map(|cause| cause.as_str()).collect();
    // A heading that names a cause starts with a lowercase letter; all others are capitalized.
    let is_cause = |heading: &&str| heading.starts_with(|first: char| first.is_ascii_lowercase());
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path == "docs/tasks/leader-changes.md") {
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
    assert_finds(cause_count, "docs/tasks/leader-changes.md", "# x", runbook_mismatches);
    assert_finds(cause_count + 1, "docs/tasks/leader-changes.md", "### rain", runbook_mismatches);
}
