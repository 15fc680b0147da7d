//! Checks that the book lists all its pages, that its samples are compiled, and that its table of
//! options is current. Also checks the pages that source files name, and the commands of the
//! examples.

use std::path::Path;

use jraft_core::NodeOptions;

use super::documents::{DOCTESTED_PAGES, anchor, assert_generated_section, code_blocks, find_file};
use super::source::Source;
use super::{assert_clean, assert_finds, repository};

fn pages(files: &[Source]) -> impl Iterator<Item = &Source> {
    files.iter().filter(|file| file.path.starts_with("docs/") && file.path.ends_with(".md"))
}

/// Reports each Rust sample whose paragraphs do not all appear in one source file.
fn uncompiled_samples(files: &[Source]) -> Vec<String> {
    let sources: Vec<String> = files
        .iter()
        .filter(|file| file.path.ends_with(".rs") || DOCTESTED_PAGES.contains(&file.path.as_str()))
        .map(|file| normalize(&file.text))
        .collect();
    let mut findings = Vec::new();
    // `.ci/run tutorial` compiles the tutorial from its pages.
    for page in pages(files).filter(|page| !page.path.starts_with("docs/tutorial/")) {
        for (_, lines) in code_blocks(&page.text).filter(|(fence, _)| fence.starts_with("```rust"))
        {
            let paragraphs: Vec<String> = lines
                .split(|line| matches!(line.trim(), "" | "// ..."))
                .map(|paragraph| normalize(&paragraph.join("\n")))
                .collect();
            if !sources.iter().any(|source| paragraphs.iter().all(|text| source.contains(text))) {
                findings.push(format!("{}: no source file has {:?}", page.path, lines.first()));
            }
        }
    }
    findings
}

/// Removes whitespace, doc comments and `pub(crate)`, which a sample may omit.
fn normalize(code: &str) -> String {
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("///"));
    lines.flat_map(str::split_whitespace).filter(|word| *word != "pub(crate)").collect()
}

#[test]
fn every_sample_is_compiled() {
    assert_clean(&uncompiled_samples(repository()));
    let check = |sample: &str| {
        let page = Source::new("docs/a.md", &format!("```rust\n{sample}\n```\n"));
        uncompiled_samples(&[page, Source::new("a.rs", "a();\nhidden();\nb();")]).len()
    };
    assert_eq!(check("a();\n\nb();"), 0);
    assert_eq!(check("a();\n\nc();"), 1);
}

/// Reports pages and headings that a comment or a message names, but that do not exist.
///
/// A source file may name a page by the end of its path, such as `tasks/backup.md`. In a document,
/// such a name is usually a relative link, which `documents.rs` checks.
fn missing_pages(files: &[Source]) -> Vec<String> {
    let is_separator = |char: char| !char.is_ascii_alphanumeric() && !"/._-#{}".contains(char);
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| !file.path.starts_with("tests/tidy/")) {
        // In a string literal, the `n` of an escaped line break is not a part of the next word.
        let text = file.text.replace("\\n", " ");
        for word in text.split(is_separator) {
            let name = word.trim_end_matches(['.', '}']);
            let (path, heading) = name.split_once('#').unwrap_or((name, ""));
            let is_pattern = path.starts_with(".md") || path.contains('{');
            let is_link = file.path.ends_with(".md") && !path.starts_with("docs/");
            if path.ends_with(".md") && !is_pattern && !is_link && !page_exists(path, heading) {
                findings.push(format!("{}: {name} does not exist", file.path));
            }
        }
    }
    findings
}

/// Returns whether the path of a page ends with `path`, and that page has `heading`, if any.
fn page_exists(path: &str, heading: &str) -> bool {
    let path = path.trim_start_matches("../");
    let has_heading =
        |page: &Source| heading.is_empty() || page.text.lines().any(|line| anchor(line) == heading);
    repository().iter().any(|page| Path::new(&page.path).ends_with(path) && has_heading(page))
}

#[test]
fn every_named_page_and_heading_exists() {
    assert_clean(&missing_pages(repository()));
    for (count, text) in [
        (1, "// See docs/README.md and docs/nothing.md."),
        (1, "// See docs/README.md#the-api-reference and docs/README.md#nothing."),
        (2, "// `reference/faq.md`, `faq.md`, `aq.md` and `faq.md#nothing`"),
        (1, "{@code docs/nothing.md}"),
        (0, r#"("*.md", "docs/{page}.md", "../README.md", "\ndocs/README.md")"#),
    ] {
        assert_finds(count, "a.rs", text, missing_pages);
    }
    assert_finds(1, "a.md", "[a](nothing.md) and `docs/nothing.md`", missing_pages);
}

/// Reports commands in the header of an example that cannot be pasted into a shell, because they
/// are outside a code block, or have been wrapped like prose.
fn broken_example_commands(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.starts_with("jraft-example/examples/")) {
        let mut is_fenced = false;
        let mut is_shell = false;
        let mut is_continued = false;
        for line in file.text.lines().map_while(|line| line.strip_prefix("//!")).map(str::trim) {
            if let Some(language) = line.strip_prefix("```") {
                is_fenced = !is_fenced;
                is_shell = language == "sh";
            } else if !is_fenced && line.split(' ').next().is_some_and(is_program) {
                findings.push(format!("{}: not in a code block: {line}", file.path));
            } else if is_shell && !is_continued && !is_one_command(line) {
                findings.push(format!("{}: not one whole command: {line}", file.path));
            }
            is_continued = line.ends_with('\\');
        }
    }
    findings
}

fn is_program(word: &str) -> bool {
    matches!(word, "cargo" | "curl") || word.starts_with("target/")
}

/// Returns whether `line` neither starts nor ends within the arguments of a command, and has no
/// second command.
fn is_one_command(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().take_while(|word| *word != "#").collect();
    let Some((program, arguments)) = words.split_first() else { return true };
    program.starts_with(char::is_alphabetic)
        && !program.starts_with("data/")
        && arguments.last() != Some(&"--")
        && !arguments.iter().copied().any(is_program)
}

#[test]
fn commands_of_examples_can_be_pasted() {
    assert_clean(&broken_example_commands(repository()));
    for (count, header) in [
        (0, "Run `cargo run`:\n```sh\ncargo run -- \\\n  --data x\n\ncurl a # not cargo\n```"),
        (1, "Run:\ncargo run"),
        (1, "```sh\ncargo run -- a\n127.0.0.1:8081\n```"),
        (1, "```sh\ncargo run -- a\ndata/kv1\n```"),
        (1, "```sh\ncargo run -- a cargo run -- b\n```"),
        (1, "```sh\ncargo run --\nserve\n```"),
    ] {
        let text = format!("//! {}", header.replace('\n', "\n//! "));
        assert_finds(count, "jraft-example/examples/a.rs", &text, broken_example_commands);
    }
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let files = repository();
    let contents = &find_file(files, "docs/SUMMARY.md").text;
    let unlisted: Vec<&str> = pages(files)
        .map(|page| page.path.trim_start_matches("docs/"))
        .filter(|path| !contents.contains(&format!("]({path})")))
        .collect();
    assert_eq!(unlisted, ["SUMMARY.md"]);
}

#[test]
fn table_of_options_is_up_to_date() {
    let mut table = "| Option | Default | Meaning |\n| - | - | - |\n".to_owned();
    for row in NodeOptions::default().rows() {
        table += &format!("| `{}` | {} | {} |\n", row.name, row.default, row.doc.trim());
    }
    assert_generated_section("docs/reference/options.md", "## All options\n", &table);
}
