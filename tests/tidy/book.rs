//! Checks that the book lists all its pages, that its samples are compiled, and that its table of
//! options is current.

use jraft_core::NodeOptions;

use super::documents::{DOCTESTED_PAGES, assert_generated_section, code_blocks, find_file};
use super::source::{Source, root};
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

/// Reports pages that a comment or a message names, but that do not exist.
fn missing_pages(files: &[Source]) -> Vec<String> {
    let is_separator = |char: char| !char.is_ascii_alphanumeric() && !"/._-".contains(char);
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| !file.path.starts_with("tests/tidy/")) {
        for word in file.text.split(is_separator).filter(|word| word.starts_with("docs/")) {
            let path = word.trim_end_matches('.');
            if path.ends_with(".md") && !root().join(path).exists() {
                findings.push(format!("{}: {path} does not exist", file.path));
            }
        }
    }
    findings
}

#[test]
fn every_named_page_exists() {
    assert_clean(&missing_pages(repository()));
    assert_finds(1, "a.rs", "// See docs/README.md and docs/nothing.md.", missing_pages);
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
