//! A minimal Rust scanner for the checks. It blanks comments and literals, and extracts imports,
//! functions and public signatures.

use std::fs;
use std::path::PathBuf;
use std::sync::{LazyLock, OnceLock};

pub(crate) use jraft_tests::programs::root;
use jraft_tests::sources;

/// A file of the repository.
pub(crate) struct Source {
    /// Relative to the repository root.
    pub(crate) path: String,
    pub(crate) text: String,
    /// The Rust source with comments and literals replaced by spaces. Line numbers are preserved.
    pub(crate) code: String,
    /// The byte offset of each line.
    lines: Vec<usize>,
    functions: OnceLock<Vec<Function>>,
}

/// A function with its first line and its length in lines.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) line: usize,
    pub(crate) lines: usize,
    /// Whether it has `#[test]` or a similar attribute.
    pub(crate) is_test: bool,
}

impl Source {
    pub(crate) fn new(path: &str, text: &str) -> Self {
        let code = if path.ends_with(".rs") { blank(text) } else { String::new() };
        let ends = text.match_indices('\n').map(|(at, _)| at + 1);
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
            code,
            lines: std::iter::once(0).chain(ends).collect(),
            functions: OnceLock::new(),
        }
    }

    pub(crate) fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns whether the file is compiled only for tests and benchmarks.
    pub(crate) fn is_test(&self) -> bool {
        let folders = ["/tests/", "/benches/", "/suites/", "/testing/"];
        self.path.starts_with("tests/")
            || self.path.starts_with("jraft-core/sim/")
            || folders.iter().any(|folder| self.path.contains(folder))
            || ["tests.rs", "testing.rs"].iter().any(|end| self.path.ends_with(end))
    }

    /// Returns the code that precedes the trailing test module.
    pub(crate) fn product_code(&self) -> &str {
        for (at, cfg) in self.code.match_indices("#[cfg(") {
            let condition = &self.code[at + cfg.len()..];
            let is_test = condition.starts_with("test)") || condition.starts_with("all(test,");
            let mut rest = condition.split_once(']').map_or("", |(_, rest)| rest.trim_start());
            // There may be more attributes.
            while let Some((_, after)) =
                rest.strip_prefix("#[").and_then(|more| more.split_once(']'))
            {
                rest = after.trim_start();
            }
            let inline =
                rest.starts_with("mod ") && rest.find('{') < rest.find(';').or(Some(usize::MAX));
            if is_test && inline {
                return &self.code[..at];
            }
        }
        &self.code
    }

    /// Returns the full path of every import in the non-test code.
    pub(crate) fn uses(&self) -> Vec<String> {
        self.imports().into_iter().map(|(path, _)| path).collect()
    }

    /// Like [`Self::uses`], but also returns whether each path is re-exported.
    pub(crate) fn imports(&self) -> Vec<(String, bool)> {
        let mut all = Vec::new();
        for statement in self.product_code().split(';') {
            let Some((is_public, tree)) = use_tree(statement) else { continue };
            let tree: String = tree.split_whitespace().collect::<Vec<_>>().join(" ");
            let mut paths = Vec::new();
            expand("", &tree, &mut paths);
            all.extend(paths.into_iter().map(|path| (path, is_public)));
        }
        all
    }

    /// Returns the functions that have a body.
    pub(crate) fn functions(&self) -> &[Function] {
        self.functions.get_or_init(|| self.find_functions())
    }

    fn find_functions(&self) -> Vec<Function> {
        let bytes = self.code.as_bytes();
        let mut found = Vec::new();
        for (at, word) in words(&self.code) {
            if word != "fn" {
                continue;
            }
            let Some((name_at, name)) = words(&self.code[at + 2..]).next() else { continue };
            if !self.code[at + 2..at + 2 + name_at].trim().is_empty() {
                // The type `fn(..)`.
                continue;
            }
            let Some(body) = body_of(bytes, at) else { continue };
            let line = self.line_of(at);
            found.push(Function {
                name: name.to_owned(),
                line,
                lines: self.line_of(body) - line + 1,
                is_test: self.has_test_attribute(line),
            });
        }
        found
    }

    /// Returns each public signature with its line. Traits and enums include their bodies.
    pub(crate) fn public_signatures(&self) -> Vec<(usize, &str)> {
        let code = self.product_code();
        let mut found = Vec::new();
        for (at, word) in words(code) {
            if word != "pub" || code[at + 3..].starts_with('(') {
                continue;
            }
            let rest = &code[at..];
            let kind = words(rest).nth(1).map_or("", |(_, kind)| kind);
            let end = match kind {
                "trait" | "enum" => body_of(code.as_bytes(), at).map(|end| end - at),
                "use" => rest.find(';'),
                // Tuple fields are private by default, and `pub` fields are matched separately.
                "struct" => rest.find(['{', ';', '(']),
                "fn" | "const" | "async" | "type" | "static" | "mod" => rest.find(['{', ';']),
                _ => rest.find('\n'),
            };
            found.push((self.line_of(at), &rest[..end.unwrap_or(rest.len())]));
        }
        found
    }

    /// Returns the 1-based number of the line that contains byte `at`.
    pub(crate) fn line_of(&self, at: usize) -> usize {
        self.lines.partition_point(|&begin| begin <= at)
    }

    fn has_test_attribute(&self, line: usize) -> bool {
        let before = self.lines[..line].windows(2).rev().map(|ends| &self.code[ends[0]..ends[1]]);
        let mut attributes = before.take_while(|line| {
            let line = line.trim();
            line.starts_with("#[") || line.is_empty() || line.starts_with("//")
        });
        attributes.any(|line| line.contains("test]") || line.contains("test("))
    }
}

/// Returns the repository's Rust, Markdown, TOML and script files. All checks share one copy.
pub(crate) fn repository() -> &'static [Source] {
    static FILES: LazyLock<Vec<Source>> = LazyLock::new(read_repository);
    &FILES
}

fn read_repository() -> Vec<Source> {
    let root = root();
    let wanted = |path: &PathBuf| {
        path.starts_with(".ci")
            || path.extension().is_some_and(|end| end == "rs" || end == "md" || end == "toml")
    };
    let read = |path: PathBuf| {
        let text = fs::read_to_string(root.join(&path)).unwrap();
        Source::new(&path.to_string_lossy(), &text)
    };
    let mut files: Vec<Source> =
        sources::files(&root).into_iter().filter(wanted).map(read).collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    assert!(files.len() > 100, "found only {} files; the repository root is wrong", files.len());
    files
}

/// Returns the identifiers in `text` with their byte offsets.
pub(crate) fn words(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let bytes = text.as_bytes();
    let mut at = 0;
    std::iter::from_fn(move || {
        while at < bytes.len() && !is_word(bytes[at]) {
            at += 1;
        }
        let from = at;
        while at < bytes.len() && is_word(bytes[at]) {
            at += 1;
        }
        (from < at).then(|| (from, &text[from..at]))
    })
}

pub(crate) fn has_word(text: &str, word: &str) -> bool {
    words(text).any(|(_, found)| found == word)
}

fn use_tree(statement: &str) -> Option<(bool, &str)> {
    // Any preceding text in the statement ends with a brace or an attribute.
    let at = words(statement).find(|(_, word)| *word == "use")?.0;
    let before = statement[..at].trim_end();
    let fresh =
        before.is_empty() || before.ends_with(['}', '{', ']', ')']) || before.ends_with("pub");
    // `pub`, or a restricted visibility such as `pub(crate)`.
    let is_public = before.ends_with("pub") || before.ends_with(')');
    fresh.then(|| (is_public, statement[at + 3..].trim()))
}

/// Expands `a::{b, c::{d, e}}` to `a::b`, `a::c::d` and `a::c::e`.
fn expand(prefix: &str, tree: &str, all: &mut Vec<String>) {
    let tree = tree.trim();
    let Some(open) = tree.find('{') else {
        let name = tree.split(" as ").next().unwrap_or(tree);
        if !name.is_empty() {
            all.push(format!("{prefix}{name}"));
        }
        return;
    };
    let prefix = format!("{prefix}{}", &tree[..open]);
    let rest = &tree[open + 1..];
    let inside = rest.strip_suffix('}').unwrap_or(rest);
    let (mut depth, mut from) = (0, 0);
    for (at, byte) in inside.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            b',' if depth == 0 => {
                expand(&prefix, &inside[from..at], all);
                from = at + 1;
            }
            _ => {}
        }
    }
    expand(&prefix, &inside[from..], all);
}

/// Returns the offset of the closing brace of the item at `from`, or `None` if it has no body.
fn body_of(code: &[u8], from: usize) -> Option<usize> {
    let (mut depth, mut around) = (0_usize, 0_isize);
    for (at, byte) in code.iter().enumerate().skip(from) {
        match byte {
            b'(' | b'[' => around += 1,
            b')' | b']' => around -= 1,
            b'{' => depth += 1,
            b'}' if depth == 1 => return Some(at),
            b'}' => depth = depth.checked_sub(1)?,
            b';' if depth == 0 && around == 0 => return None,
            _ => {}
        }
    }
    None
}

/// Replaces comments and literals with spaces.
fn blank(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let end = match bytes[at] {
            b'/' if bytes.get(at + 1) == Some(&b'/') => end_of_line(bytes, at),
            b'/' if bytes.get(at + 1) == Some(&b'*') => end_of_comment(bytes, at),
            b'"' => end_of_string(bytes, at),
            b'r' if is_raw(bytes, at) => end_of_raw(bytes, at),
            b'\'' => end_of_char(text, at),
            _ => at,
        };
        if end == at {
            out.push(bytes[at]);
            at += 1;
        } else {
            let blanked = bytes[at..end].iter();
            out.extend(blanked.map(|&byte| if byte == b'\n' { b'\n' } else { b' ' }));
            at = end;
        }
    }
    String::from_utf8(out).expect("blanked ranges start and end at ASCII characters")
}

fn end_of_line(bytes: &[u8], from: usize) -> usize {
    bytes[from..].iter().position(|&byte| byte == b'\n').map_or(bytes.len(), |at| from + at)
}

fn end_of_comment(bytes: &[u8], from: usize) -> usize {
    let (mut depth, mut at) = (0, from);
    while at + 1 < bytes.len() {
        match &bytes[at..at + 2] {
            b"/*" => depth += 1,
            b"*/" if depth == 1 => return at + 2,
            b"*/" => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }
        at += 2;
    }
    bytes.len()
}

fn end_of_string(bytes: &[u8], from: usize) -> usize {
    let mut at = from + 1;
    while at < bytes.len() && bytes[at] != b'"' {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(bytes.len())
}

fn is_raw(bytes: &[u8], at: usize) -> bool {
    let before = at.checked_sub(1).map_or(b' ', |before| bytes[before]);
    let fresh = !before.is_ascii_alphanumeric() && before != b'_' || before == b'b';
    let hashes = bytes[at + 1..].iter().take_while(|&&byte| byte == b'#').count();
    fresh && bytes.get(at + 1 + hashes) == Some(&b'"')
}

fn end_of_raw(bytes: &[u8], from: usize) -> usize {
    let hashes = bytes[from + 1..].iter().take_while(|&&byte| byte == b'#').count();
    let end = [&b"\""[..], &b"#".repeat(hashes)].concat();
    let inside = from + 2 + hashes;
    let at = bytes[inside..].windows(end.len()).position(|window| window == end);
    at.map_or(bytes.len(), |at| inside + at + end.len())
}

/// Returns the end of a character literal. A lifetime is not skipped.
fn end_of_char(text: &str, from: usize) -> usize {
    let bytes = text.as_bytes();
    if bytes.get(from + 1) == Some(&b'\\') {
        let rest = &bytes[(from + 3).min(bytes.len())..];
        return rest.iter().position(|&byte| byte == b'\'').map_or(from, |at| from + 4 + at);
    }
    let mut chars = text[from + 1..].chars();
    match (chars.next(), chars.next()) {
        (Some(char), Some('\'')) => from + 2 + char.len_utf8(),
        _ => from,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_literals_are_blanked() {
        let text = "a /* b /* c */ */ \"d\\\"\" r#\"e\"f\"# 'g' '\\'' <'h> // i\nj";
        let code = Source::new("x.rs", text).code;
        let kept: Vec<&str> = words(&code).map(|(_, word)| word).collect();
        assert_eq!(kept, ["a", "h", "j"], "{code}");
        assert_eq!(code.len(), text.len());
    }

    #[test]
    fn uses_are_expanded_and_tests_left_out() {
        let text = "use a::{b, c::{d as e, self}};\nfn f() { use g::h; }\n#[cfg(test)]\nmod t {\nuse i::j;\n}";
        for text in [text, &text.replace("(test)", "(all(test, not(x)))")] {
            assert_eq!(Source::new("x.rs", text).uses(), ["a::b", "a::c::d", "a::c::self", "g::h"]);
        }
    }

    #[test]
    fn functions_have_lengths() {
        let text = "trait T {\n fn none(&self);\n fn some(&self) {\n }\n}\n#[test]\nfn two(a: [u8; 2]) -> fn() {\n if x {\n }\n}\n";
        let source = Source::new("x.rs", text);
        let found: Vec<_> = source
            .functions()
            .iter()
            .map(|f| (f.name.as_str(), f.line, f.lines, f.is_test))
            .collect();
        assert_eq!(found, [("some", 3, 2, false), ("two", 7, 4, true)]);
    }

    #[test]
    fn signatures_end_where_bodies_begin() {
        let text = "pub fn f(a: A) -> B {\n c()\n}\npub(crate) fn g() {}\npub struct S {\n pub d: D,\n e: E,\n}\npub trait T {\n fn h(i: I);\n}\n";
        let source = Source::new("x.rs", text);
        let all: Vec<&str> = source.public_signatures().iter().map(|(_, text)| *text).collect();
        assert_eq!(all.len(), 4, "{all:?}");
        assert!(has_word(all[0], "B") && !has_word(all[0], "c"));
        assert!(has_word(all[2], "D") && has_word(all[3], "I"));
    }
}
