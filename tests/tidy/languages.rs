//! Checks that the Chinese pages have the structure of the English ones, and that the Java/Rust
//! comparison table contains only code that is compiled.

use super::documents::{code_blocks, find_file};
use super::{assert_clean, repository};

/// Each English page and its Chinese translation.
const PAGES: [(&str, &str); 4] = [
    ("README.md", "docs/README.zh.md"),
    ("docs/concepts/election.md", "docs/concepts/election.zh.md"),
    ("docs/concepts/handovers.md", "docs/concepts/handovers.zh.md"),
    ("docs/reference/sofajraft.md", "docs/reference/sofajraft.zh.md"),
];
/// The page with the Java/Rust comparison table. Each code cell of the table must appear in the
/// `JAVA_SOURCE` or the `RUST_PATH` program.
const TABLE_PAGE: &str = "docs/reference/sofajraft.md";
const JAVA_SOURCE: &str = include_str!("../interop/java/src/main/java/demo/Snippets.java");
const RUST_PATH: &str = "jraft-core/tests/sofajraft_snippets.rs";
const MIN_TABLE_ROWS: usize = 12;

/// Returns the level of each heading. Lines in code blocks are skipped, because there `#` starts a
/// comment.
fn heading_levels(text: &str) -> Vec<usize> {
    let mut in_code = false;
    let mut levels = Vec::new();
    for line in text.lines() {
        in_code ^= line.starts_with("```");
        let depth = line.bytes().take_while(|byte| *byte == b'#').count();
        if !in_code && depth > 0 {
            levels.push(depth);
        }
    }
    levels
}

/// Returns the code blocks with shell comments removed, because a translation may change the
/// comments.
fn code(text: &str) -> Vec<Vec<&str>> {
    code_blocks(text).map(|(_, block)| block.into_iter().map(without_comment).collect()).collect()
}

fn without_comment(line: &str) -> &str {
    let comment_start = if line.starts_with("# ") { Some(0) } else { line.find(" # ") };
    line[..comment_start.unwrap_or(line.len())].trim_end()
}

/// Reports the structural differences between a page and its translation.
fn differences(english: &str, chinese: &str) -> Vec<String> {
    let mut findings = Vec::new();
    let expected = heading_levels(english);
    let actual = heading_levels(chinese);
    if expected != actual {
        findings.push(format!("heading levels are {actual:?}, expected {expected:?}"));
    }
    let expected = code(english);
    let actual = code(chinese);
    if expected.len() != actual.len() {
        findings.push(format!("found {} code blocks, expected {}", actual.len(), expected.len()));
    }
    for (expected, actual) in
        expected.iter().zip(&actual).filter(|(expected, actual)| expected != actual)
    {
        findings.push(format!("code block is {actual:#?}, expected {expected:#?}"));
    }
    findings
}

/// Reports each code cell that is missing from the program in its language. Whitespace is ignored,
/// because a formatter may have wrapped the lines.
fn uncompiled_table_lines(table: &str, java: &str, rust: &str) -> Vec<String> {
    let strip_whitespace = |text: &str| text.split_whitespace().collect::<String>();
    let java = strip_whitespace(java);
    let rust = strip_whitespace(rust);
    let mut findings = Vec::new();
    let mut row_count = 0;
    let rows = table.lines().skip_while(|line| *line != "| Java | Rust |").skip(2);
    for row in rows.take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = row.split('`').skip(1).step_by(2).collect();
        let [java_cell, rust_cell] = cells[..] else { panic!("expected two code cells in {row}") };
        row_count += 1;
        if !java.contains(&strip_whitespace(java_cell)) {
            findings.push(format!("not in the Java program: {java_cell}"));
        }
        if !rust.contains(&strip_whitespace(rust_cell)) {
            findings.push(format!("not in the Rust program: {rust_cell}"));
        }
    }
    if row_count < MIN_TABLE_ROWS {
        findings
            .push(format!("the table has {row_count} rows, expected at least {MIN_TABLE_ROWS}"));
    }
    findings
}

#[test]
fn translations_match_english_structure() {
    let files = repository();
    for (english, chinese) in PAGES {
        let findings =
            differences(&find_file(files, english).text, &find_file(files, chinese).text);
        let findings: Vec<String> =
            findings.iter().map(|finding| format!("{chinese}: {finding}")).collect();
        assert_clean(&findings);
    }
    let english = "# A\n```sh\nls # all\n# x\n```\n## B\n";
    let check = |chinese: &str| differences(english, chinese).len();
    assert_eq!(check("# 一\n```sh\nls # 全部\n# 甲\n```\n## 二\n"), 0);
    assert_eq!(check("# 一\n```sh\nls -l # 全部\n\n```\n## 二\n"), 1, "code must match");
    assert_eq!(check("# 一\n```sh\nls\n\n```\n### 二\n"), 1, "levels must match");
    assert_eq!(check("# 一\n## 二\n"), 1, "must detect a missing code block");
}

#[test]
fn comparison_table_contains_only_compiled_code() {
    let files = repository();
    let table = &find_file(files, TABLE_PAGE).text;
    assert_clean(&uncompiled_table_lines(table, JAVA_SOURCE, &find_file(files, RUST_PATH).text));
    let table = "| Java | Rust |\n| - | - |\n| `a.b();` | `a.b()?;` |\n".to_owned();
    let extra_rows = "| `a.b();` | `a.b()?;` |\n".repeat(MIN_TABLE_ROWS - 1);
    let check = |table: &str, java, rust| uncompiled_table_lines(table, java, rust).len();
    assert_eq!(check(&(table.clone() + &extra_rows), "a .b();", "a\n.b()?;"), 0);
    assert_eq!(check(&(table.clone() + &extra_rows), "", "a.b()?;"), MIN_TABLE_ROWS);
    assert_eq!(check(&table, "a.b();", "a.b()?;"), 1);
}
