//! Checks that the Chinese pages have the structure of the English ones, and that the Java/Rust
//! comparison table contains only code that is compiled.

use super::documents::{blocks, get};
use super::{assert_clean, repository};

/// Each English page and its Chinese translation.
const PAGES: [(&str, &str); 2] =
    [("README.md", "docs/README.zh.md"), ("docs/sofajraft.md", "docs/sofajraft.zh.md")];
/// The page with the Java/Rust comparison table. The two programs below contain its lines.
const TABLE: &str = "docs/sofajraft.md";
const JAVA: &str = include_str!("../interop/java/src/main/java/demo/Lines.java");
const RUST: &str = "jraft-core/tests/beside_java.rs";
const MIN_TABLE_ROWS: usize = 12;

/// Returns the level of each heading. Inside a code block, `#` starts a comment.
fn headings(text: &str) -> Vec<usize> {
    let mut in_code = false;
    let mut found = Vec::new();
    for line in text.lines() {
        in_code ^= line.starts_with("```");
        let depth = line.bytes().take_while(|byte| *byte == b'#').count();
        if !in_code && depth > 0 {
            found.push(depth);
        }
    }
    found
}

/// Returns the code blocks without shell comments, which may be translated.
fn code(text: &str) -> Vec<Vec<&str>> {
    blocks(text).into_iter().map(|block| block.into_iter().map(without_comment).collect()).collect()
}

fn without_comment(line: &str) -> &str {
    let begins = if line.starts_with("# ") { Some(0) } else { line.find(" # ") };
    line[..begins.unwrap_or(line.len())].trim_end()
}

/// Reports the structural differences between a page and its translation.
fn differences(english: &str, chinese: &str) -> Vec<String> {
    let mut found = Vec::new();
    let ours = headings(english);
    let theirs = headings(chinese);
    if ours != theirs {
        found.push(format!("heading levels are {theirs:?}, expected {ours:?}"));
    }
    let ours = code(english);
    let theirs = code(chinese);
    if ours.len() != theirs.len() {
        found.push(format!("found {} code blocks, expected {}", theirs.len(), ours.len()));
    }
    for (ours, theirs) in ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != theirs) {
        found.push(format!("code block is {theirs:#?}, expected {ours:#?}"));
    }
    if !names_a_commit(chinese) {
        found.push("the last line must name the commit that was translated".to_owned());
    }
    found
}

/// Returns whether the text has `提交` followed by an abbreviated commit hash.
fn names_a_commit(text: &str) -> bool {
    let last = text.lines().last().unwrap_or_default();
    let hash = last.split("提交 `").nth(1).and_then(|rest| rest.split('`').next());
    hash.is_some_and(|hash| hash.len() >= 7 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Reports table cells that neither program contains. `rustfmt` may have wrapped the lines.
fn uncompiled_table_lines(table: &str, java: &str, rust: &str) -> Vec<String> {
    let dense = |text: &str| text.split_whitespace().collect::<String>();
    let java = dense(java);
    let rust = dense(rust);
    let mut found = Vec::new();
    let mut lines = 0;
    let rows = table.lines().skip_while(|line| *line != "| Java | Rust |").skip(2);
    for row in rows.take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = row.split('`').skip(1).step_by(2).collect();
        let [ours, theirs] = cells[..] else { panic!("expected two code cells in {row}") };
        lines += 1;
        if !java.contains(&dense(ours)) {
            found.push(format!("not in the Java program: {ours}"));
        }
        if !rust.contains(&dense(theirs)) {
            found.push(format!("not in the Rust program: {theirs}"));
        }
    }
    if lines < MIN_TABLE_ROWS {
        found.push(format!("the table has {lines} rows, not {MIN_TABLE_ROWS}"));
    }
    found
}

#[test]
fn translations_match_the_english_structure() {
    let files = repository();
    for (english, chinese) in PAGES {
        let found = differences(&get(files, english).text, &get(files, chinese).text);
        let found: Vec<String> = found.iter().map(|what| format!("{chinese}: {what}")).collect();
        assert_clean(&found);
    }
    let english = "# A\n```sh\nls # all\n# x\n```\n## B\n";
    let end = "提交 `0123abc`。\n";
    let check = |chinese: &str| differences(english, chinese).len();
    assert_eq!(check(&format!("# 一\n```sh\nls # 全部\n# 甲\n```\n## 二\n{end}")), 0);
    assert_eq!(check(&format!("# 一\n```sh\nls -l # 全部\n\n```\n## 二\n{end}")), 1, "other code");
    assert_eq!(check(&format!("# 一\n```sh\nls\n\n```\n### 二\n{end}")), 1, "another depth");
    assert_eq!(check(&format!("# 一\n## 二\n{end}")), 1, "no code");
    assert_eq!(check("# 一\n```sh\nls\n\n```\n## 二\n"), 1, "no commit");
}

#[test]
fn comparison_table_contains_only_compiled_code() {
    let files = repository();
    let table = &get(files, TABLE).text;
    assert_clean(&uncompiled_table_lines(table, JAVA, &get(files, RUST).text));
    let table = "| Java | Rust |\n| - | - |\n| `a.b();` | `a.b()?;` |\n".to_owned();
    let more = "| `a.b();` | `a.b()?;` |\n".repeat(MIN_TABLE_ROWS - 1);
    let check = |table: &str, java, rust| uncompiled_table_lines(table, java, rust).len();
    assert_eq!(check(&(table.clone() + &more), "a .b();", "a\n.b()?;"), 0);
    assert_eq!(check(&(table.clone() + &more), "", "a.b()?;"), MIN_TABLE_ROWS);
    assert_eq!(check(&table, "a.b();", "a.b()?;"), 1);
}
