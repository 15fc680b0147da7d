//! A minimal Rust scanner for the source checks. It replaces comments and literals with spaces, and
//! extracts imports, functions and public signatures.

use std::fs;
use std::path::PathBuf;
use std::sync::{LazyLock, OnceLock};

pub(crate) use jraft_tests::programs::root;
use jraft_tests::sources;

/// Its subdirectories hold copies from earlier commits, to which no current rule applies.
pub(crate) const RELEASES: &str = "tests/releases";

/// A file of the repository.
pub(crate) struct Source {
    /// Relative to the repository root.
    pub(crate) path: String,
    /// The unmodified content of the file.
    pub(crate) text: String,
    /// The Rust source with comments and literals replaced by spaces. Line numbers are preserved.
    pub(crate) code: String,
    /// The byte offset at which each line starts.
    line_starts: Vec<usize>,
    functions: OnceLock<Vec<Function>>,
}

/// A function with its first line and its length in lines.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) line: usize,
    pub(crate) line_count: usize,
    /// Whether it has `#[test]` or a similar attribute.
    pub(crate) is_test: bool,
}

impl Source {
    pub(crate) fn new(path: &str, text: &str) -> Self {
        let code =
            if path.ends_with(".rs") { blank_comments_and_literals(text) } else { String::new() };
        let next_starts = text.match_indices('\n').map(|(offset, _)| offset + 1);
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
            code,
            line_starts: std::iter::once(0).chain(next_starts).collect(),
            functions: OnceLock::new(),
        }
    }

    pub(crate) fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns whether the file is compiled only for tests and benchmarks.
    pub(crate) fn is_test(&self) -> bool {
        self.is_in_test_suite() || self.path.starts_with("jraft-core/sim/")
    }

    /// Like [`is_test`](Self::is_test), but without the simulator, which is a published library.
    pub(crate) fn is_in_test_suite(&self) -> bool {
        let dirs = ["/tests/", "/benches/", "/suites/", "/testing/"];
        self.path.starts_with("tests/")
            || dirs.iter().any(|dir| self.path.contains(dir))
            || ["tests.rs", "testing.rs"].iter().any(|end| self.path.ends_with(end))
    }

    /// Returns the code that precedes the trailing test module.
    pub(crate) fn non_test_code(&self) -> &str {
        for (offset, cfg) in self.code.match_indices("#[cfg(") {
            let condition = &self.code[offset + cfg.len()..];
            let is_test = condition.starts_with("test)") || condition.starts_with("all(test,");
            let mut rest = condition.split_once(']').map_or("", |(_, rest)| rest.trim_start());
            // Skip any further attributes.
            while let Some((_, after)) =
                rest.strip_prefix("#[").and_then(|more| more.split_once(']'))
            {
                rest = after.trim_start();
            }
            let is_inline =
                rest.starts_with("mod ") && rest.find('{') < rest.find(';').or(Some(usize::MAX));
            if is_test && is_inline {
                return &self.code[..offset];
            }
        }
        &self.code
    }

    /// Returns the full path of every import in the non-test code.
    pub(crate) fn import_paths(&self) -> Vec<String> {
        let mut imports = Vec::new();
        for statement in self.non_test_code().split(';') {
            let Some(tree) = use_tree(statement) else { continue };
            let tree: String = tree.split_whitespace().collect::<Vec<_>>().join(" ");
            expand("", &tree, &mut imports);
        }
        imports
    }

    /// Returns the functions that have a body.
    pub(crate) fn functions(&self) -> &[Function] {
        self.functions.get_or_init(|| self.find_functions())
    }

    fn find_functions(&self) -> Vec<Function> {
        let bytes = self.code.as_bytes();
        let mut functions = Vec::new();
        for (offset, word) in words(&self.code) {
            if word != "fn" {
                continue;
            }
            let Some((name_offset, name)) = words(&self.code[offset + 2..]).next() else {
                continue;
            };
            if !self.code[offset + 2..offset + 2 + name_offset].trim().is_empty() {
                // This is a function pointer type, `fn(..)`.
                continue;
            }
            let Some(end) = body_end(bytes, offset) else { continue };
            let line = self.line_number(offset);
            functions.push(Function {
                name: name.to_owned(),
                line,
                line_count: self.line_number(end) - line + 1,
                is_test: self.has_test_attribute(line),
            });
        }
        functions
    }

    /// Returns each public signature with its line number. Traits and enums include their bodies.
    pub(crate) fn public_signatures(&self) -> Vec<(usize, &str)> {
        let code = self.non_test_code();
        let mut signatures = Vec::new();
        for (offset, word) in words(code) {
            if word != "pub" || code[offset + 3..].starts_with('(') {
                continue;
            }
            let rest = &code[offset..];
            let kind = words(rest).nth(1).map_or("", |(_, kind)| kind);
            let end = match kind {
                "trait" | "enum" => body_end(code.as_bytes(), offset).map(|end| end - offset),
                "use" => rest.find(';'),
                // End before the fields. Those that are `pub` are found as signatures of their own.
                "struct" => rest.find(['{', ';', '(']),
                "fn" | "const" | "async" | "type" | "static" | "mod" => rest.find(['{', ';']),
                _ => rest.find('\n'),
            };
            signatures.push((self.line_number(offset), &rest[..end.unwrap_or(rest.len())]));
        }
        signatures
    }

    /// Returns the 1-based number of the line that contains byte `offset`.
    pub(crate) fn line_number(&self, offset: usize) -> usize {
        self.line_starts.partition_point(|&start| start <= offset)
    }

    fn has_test_attribute(&self, line: usize) -> bool {
        let before = self.line_starts[..line]
            .windows(2)
            .rev()
            .map(|bounds| &self.code[bounds[0]..bounds[1]]);
        let mut attributes = before.take_while(|line| {
            let line = line.trim();
            line.starts_with("#[") || line.is_empty() || line.starts_with("//")
        });
        attributes.any(|line| line.contains("test]") || line.contains("test("))
    }
}

const EXTENSIONS: [&str; 9] = ["rs", "md", "toml", "sh", "py", "java", "go", "yml", "yaml"];

/// Returns the repository's source files, documents and manifests. All checks share one copy.
pub(crate) fn repository() -> &'static [Source] {
    static FILES: LazyLock<Vec<Source>> = LazyLock::new(read_repository);
    &FILES
}

fn read_repository() -> Vec<Source> {
    let root = root();
    let is_checked = |path: &PathBuf| {
        let is_frozen =
            path.parent().is_some_and(|dir| dir.starts_with(RELEASES) && dir != RELEASES);
        let is_text =
            EXTENSIONS.iter().any(|extension| path.extension() == Some(extension.as_ref()));
        path.starts_with(".ci") || (is_text && !is_frozen)
    };
    let read = |path: PathBuf| {
        let text = fs::read_to_string(root.join(&path)).unwrap();
        Source::new(&path.to_string_lossy(), &text)
    };
    let mut files: Vec<Source> =
        sources::files(&root).into_iter().filter(is_checked).map(read).collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));
    assert!(files.len() > 100, "found only {} files; the repository root is wrong", files.len());
    files
}

/// Returns the identifiers in `text` with their byte offsets.
pub(crate) fn words(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let bytes = text.as_bytes();
    let mut offset = 0;
    std::iter::from_fn(move || {
        while offset < bytes.len() && !is_word(bytes[offset]) {
            offset += 1;
        }
        let from = offset;
        while offset < bytes.len() && is_word(bytes[offset]) {
            offset += 1;
        }
        (from < offset).then(|| (from, &text[from..offset]))
    })
}

pub(crate) fn has_word(text: &str, word: &str) -> bool {
    words(text).any(|(_, candidate)| candidate == word)
}

/// Returns the text after `use`, or `None` if `statement` is not a `use` declaration.
fn use_tree(statement: &str) -> Option<&str> {
    // Statements are split at `;`, so the text before `use` can be the end of a block, an attribute
    // or a visibility.
    let offset = words(statement).find(|(_, word)| *word == "use")?.0;
    let before = statement[..offset].trim_end();
    let is_statement_start =
        before.is_empty() || before.ends_with(['}', '{', ']', ')']) || before.ends_with("pub");
    is_statement_start.then(|| statement[offset + 3..].trim())
}

/// Expands `a::{b, c::{d, e}}` to `a::b`, `a::c::d` and `a::c::e`.
fn expand(prefix: &str, tree: &str, paths: &mut Vec<String>) {
    let tree = tree.trim();
    let Some(open) = tree.find('{') else {
        let name = tree.split(" as ").next().unwrap_or(tree);
        if !name.is_empty() {
            paths.push(format!("{prefix}{name}"));
        }
        return;
    };
    let prefix = format!("{prefix}{}", &tree[..open]);
    let rest = &tree[open + 1..];
    let items = rest.strip_suffix('}').unwrap_or(rest);
    let (mut depth, mut from) = (0, 0);
    for (offset, byte) in items.bytes().enumerate() {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            b',' if depth == 0 => {
                expand(&prefix, &items[from..offset], paths);
                from = offset + 1;
            }
            _ => {}
        }
    }
    expand(&prefix, &items[from..], paths);
}

/// Returns the offset of the closing brace of the item at `from`, or `None` if it has no body.
fn body_end(code: &[u8], from: usize) -> Option<usize> {
    let (mut depth, mut bracket_depth) = (0_usize, 0_isize);
    for (offset, byte) in code.iter().enumerate().skip(from) {
        match byte {
            b'(' | b'[' => bracket_depth += 1,
            b')' | b']' => bracket_depth -= 1,
            b'{' => depth += 1,
            b'}' if depth == 1 => return Some(offset),
            b'}' => depth = depth.checked_sub(1)?,
            b';' if depth == 0 && bracket_depth == 0 => return None,
            _ => {}
        }
    }
    None
}

/// Replaces comments and literals with spaces.
fn blank_comments_and_literals(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut offset = 0;
    while offset < bytes.len() {
        let end = match bytes[offset] {
            b'/' if bytes.get(offset + 1) == Some(&b'/') => end_of_line(bytes, offset),
            b'/' if bytes.get(offset + 1) == Some(&b'*') => end_of_comment(bytes, offset),
            b'"' => end_of_string(bytes, offset),
            b'r' if is_raw_string_start(bytes, offset) => end_of_raw_string(bytes, offset),
            b'\'' => end_of_char(text, offset),
            _ => offset,
        };
        if end == offset {
            out.push(bytes[offset]);
            offset += 1;
        } else {
            let blanked = bytes[offset..end].iter();
            out.extend(blanked.map(|&byte| if byte == b'\n' { b'\n' } else { b' ' }));
            offset = end;
        }
    }
    String::from_utf8(out).expect("blanked ranges start and end at ASCII characters")
}

fn end_of_line(bytes: &[u8], from: usize) -> usize {
    bytes[from..].iter().position(|&byte| byte == b'\n').map_or(bytes.len(), |offset| from + offset)
}

fn end_of_comment(bytes: &[u8], from: usize) -> usize {
    let (mut depth, mut offset) = (0, from);
    while offset + 1 < bytes.len() {
        match &bytes[offset..offset + 2] {
            b"/*" => depth += 1,
            b"*/" if depth == 1 => return offset + 2,
            b"*/" => depth -= 1,
            _ => {
                offset += 1;
                continue;
            }
        }
        offset += 2;
    }
    bytes.len()
}

fn end_of_string(bytes: &[u8], from: usize) -> usize {
    let mut offset = from + 1;
    while offset < bytes.len() && bytes[offset] != b'"' {
        offset += if bytes[offset] == b'\\' { 2 } else { 1 };
    }
    (offset + 1).min(bytes.len())
}

/// Returns whether the `r` at `offset` starts a raw string literal.
fn is_raw_string_start(bytes: &[u8], offset: usize) -> bool {
    let before = offset.checked_sub(1).map_or(b' ', |before| bytes[before]);
    let is_token_start = !before.is_ascii_alphanumeric() && before != b'_' || before == b'b';
    let hashes = bytes[offset + 1..].iter().take_while(|&&byte| byte == b'#').count();
    is_token_start && bytes.get(offset + 1 + hashes) == Some(&b'"')
}

fn end_of_raw_string(bytes: &[u8], from: usize) -> usize {
    let hashes = bytes[from + 1..].iter().take_while(|&&byte| byte == b'#').count();
    let end = [&b"\""[..], &b"#".repeat(hashes)].concat();
    let content_start = from + 2 + hashes;
    let offset = bytes[content_start..].windows(end.len()).position(|window| window == end);
    offset.map_or(bytes.len(), |offset| content_start + offset + end.len())
}

/// Returns the end of the character literal at `from`, or `from` itself if the quote starts a
/// lifetime.
fn end_of_char(text: &str, from: usize) -> usize {
    let bytes = text.as_bytes();
    if bytes.get(from + 1) == Some(&b'\\') {
        let rest = &bytes[(from + 3).min(bytes.len())..];
        return rest
            .iter()
            .position(|&byte| byte == b'\'')
            .map_or(from, |offset| from + 4 + offset);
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
        let identifiers: Vec<&str> = words(&code).map(|(_, word)| word).collect();
        assert_eq!(identifiers, ["a", "h", "j"], "{code}");
        assert_eq!(code.len(), text.len());
    }

    #[test]
    fn imports_are_expanded_and_exclude_tests() {
        let text = "use a::{b, c::{d as e, self}};\nfn f() { use g::h; }\n#[cfg(test)]\nmod t {\nuse i::j;\n}";
        for text in [text, &text.replace("(test)", "(all(test, not(x)))")] {
            assert_eq!(
                Source::new("x.rs", text).import_paths(),
                ["a::b", "a::c::d", "a::c::self", "g::h"]
            );
        }
    }

    #[test]
    fn functions_have_lengths() {
        let text = "trait T {\n fn none(&self);\n fn some(&self) {\n }\n}\n#[test]\nfn two(a: [u8; 2]) -> fn() {\n if x {\n }\n}\n";
        let source = Source::new("x.rs", text);
        let functions: Vec<_> = source
            .functions()
            .iter()
            .map(|f| (f.name.as_str(), f.line, f.line_count, f.is_test))
            .collect();
        assert_eq!(functions, [("some", 3, 2, false), ("two", 7, 4, true)]);
    }

    #[test]
    fn signatures_end_where_bodies_begin() {
        let text = "pub fn f(a: A) -> B {\n c()\n}\npub(crate) fn g() {}\npub struct S {\n pub d: D,\n e: E,\n}\npub trait T {\n fn h(i: I);\n}\n";
        let source = Source::new("x.rs", text);
        let signatures: Vec<&str> =
            source.public_signatures().iter().map(|(_, text)| *text).collect();
        assert_eq!(signatures.len(), 4, "{signatures:?}");
        assert!(has_word(signatures[0], "B") && !has_word(signatures[0], "c"));
        assert!(has_word(signatures[2], "D") && has_word(signatures[3], "I"));
    }
}
