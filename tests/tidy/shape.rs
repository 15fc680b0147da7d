//! Checks file and function lengths, module docs, lint attributes and public signatures.

use super::source::{Source, has_word};
use super::{assert_clean, assert_finds, repository};

/// Maximum lines per file, including tests.
const MAX_FILE_LINES: usize = 600;
/// Maximum lines per function.
const MAX_FUNCTION_LINES: usize = 70;
/// Maximum lines per test or test helper.
const MAX_TEST_LINES: usize = 100;

fn files_are_short(files: &[Source]) -> Vec<String> {
    // Generated protobuf code is exempt.
    let long = files.iter().filter(|file| file.is_rust() && !is_generated(file));
    long.map(|file| (file, file.text.lines().count()))
        .filter(|(_, lines)| *lines > MAX_FILE_LINES)
        .map(|(file, lines)| format!("{} has {lines} lines, more than {MAX_FILE_LINES}", file.path))
        .collect()
}

fn functions_are_short(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        for function in file.functions() {
            let in_tests = function.is_test || file.is_test();
            let limit = if in_tests { MAX_TEST_LINES } else { MAX_FUNCTION_LINES };
            if function.lines > limit {
                let (path, line, name) = (&file.path, function.line, &function.name);
                found.push(format!(
                    "{path}:{line}: {name} has {} lines, more than {limit}",
                    function.lines
                ));
            }
        }
    }
    found
}

fn files_have_module_docs(files: &[Source]) -> Vec<String> {
    let silent = files.iter().filter(|file| {
        // An example that the README prints is exempt, to keep it short.
        let listing = file.path == "jraft-example/examples/counter.rs";
        file.is_rust() && !listing && !file.text.starts_with("//! ") && !is_generated(file)
    });
    silent
        .map(|file| format!("{}: the first line must be a module doc comment", file.path))
        .collect()
}

fn is_generated(file: &Source) -> bool {
    file.text.starts_with("// This file is @generated")
}

/// Reports suppressed lints without a reason. The reason may be in the attribute, or in a comment
/// on the same or the preceding line.
fn silenced_lints_have_reasons(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.is_rust()) {
        for word in ["allow(", "expect("] {
            for (at, _) in file.code.match_indices(word) {
                let Some(attribute) = attribute_around(&file.code, at) else { continue };
                let line = file.line_of(attribute.start);
                let lines: Vec<&str> = file.text.lines().collect();
                let last = file.line_of(attribute.end);
                let comment = lines[last - 1].contains("// ")
                    || line >= 2 && lines[line - 2].trim_start().starts_with("//");
                if !comment && !has_word(&file.code[attribute], "reason") {
                    found
                        .push(format!("{}:{line}: lint is suppressed without a reason", file.path));
                }
            }
        }
    }
    found
}

/// Returns the range of the attribute that contains byte `at`.
fn attribute_around(code: &str, at: usize) -> Option<std::ops::Range<usize>> {
    let start = [code[..at].rfind("#["), code[..at].rfind("#![")].into_iter().flatten().max()?;
    let mut depth = 0;
    for (offset, byte) in code[start..].bytes().enumerate() {
        match byte {
            b'[' => depth += 1,
            b']' => {
                depth -= 1;
                if depth == 0 {
                    let range = start..start + offset + 1;
                    return range.contains(&at).then_some(range);
                }
            }
            _ => {}
        }
    }
    None
}

/// Crates whose types must not appear in the public API, so that upgrading them is not a breaking
/// change.
const HIDDEN: [&str; 7] =
    ["tokio", "prost", "parking_lot", "toml", "rand", "rand_xoshiro", "rmp_serde"];

fn signatures_use_no_hidden_crates(files: &[Source]) -> Vec<String> {
    let users = ["jraft-core/src/", "jraft-core/spi/src/"];
    let mut found = Vec::new();
    for file in files {
        let seen = users.iter().any(|folder| file.path.starts_with(folder));
        // The wire messages are public only for the adapters. They are hidden and have no stability
        // guarantee.
        if !seen
            || !file.is_rust()
            || file.is_test()
            || file.path.starts_with("jraft-core/spi/src/pb/")
        {
            continue;
        }
        let borrowed = imports_from_hidden_crates(file);
        for (line, signature) in file.public_signatures() {
            for name in HIDDEN.iter().copied().chain(borrowed.iter().map(String::as_str)) {
                if has_word(signature, name) {
                    found.push(format!("{}:{line}: the public API exposes {name}", file.path));
                }
            }
        }
    }
    found
}

/// Returns the names that a file imports from the [`HIDDEN`] crates.
fn imports_from_hidden_crates(file: &Source) -> Vec<String> {
    // Imports inside a function cannot appear in a signature.
    let inside = |line: &&str| !line.starts_with(' ') || !line.trim_start().starts_with("use ");
    let outside: Vec<&str> = file.product_code().lines().filter(inside).collect();
    let uses = Source::new("x.rs", &outside.join("\n")).uses().into_iter();
    let hidden =
        uses.filter(|path| HIDDEN.iter().any(|name| path.starts_with(&format!("{name}::"))));
    hidden
        .filter_map(|path| path.rsplit("::").next().map(str::to_owned))
        .filter(|name| name != "self")
        .collect()
}

/// Markers of unfinished work, split so that this file does not match. Clippy checks the macros.
const MARKERS: [&str; 3] = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];

/// Reports markers of unfinished work. Missing features belong in the README and
/// `docs/sofajraft.md`, where users see them.
fn unfinished_work_markers(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files {
        for (line, text) in (1..).zip(file.text.lines()) {
            if let Some(marker) = MARKERS.iter().find(|marker| has_word(text, marker)) {
                found.push(format!("{}:{line}: {marker}", file.path));
            }
        }
    }
    found
}

#[test]
fn no_comment_marks_unfinished_work() {
    assert_clean(&unfinished_work_markers(repository()));
    for marker in MARKERS {
        assert_finds(1, "x.rs", &format!("// {marker}: later"), unfinished_work_markers);
    }
}

#[test]
fn files_respect_the_line_limit() {
    assert_clean(&files_are_short(repository()));
    assert_finds(1, "x.rs", &"\n".repeat(MAX_FILE_LINES + 1), files_are_short);
    assert_finds(0, "x.rs", &"\n".repeat(MAX_FILE_LINES), files_are_short);
    let generated = "// This file is @generated".to_owned() + &"\n".repeat(MAX_FILE_LINES + 1);
    assert_finds(0, "x.rs", &generated, files_are_short);
}

#[test]
fn functions_respect_the_line_limit() {
    assert_clean(&functions_are_short(repository()));
    let of = |lines: usize| format!("fn f() {{\n{}}}\n", "x;\n".repeat(lines - 2));
    assert_finds(0, "a/src/x.rs", &of(MAX_FUNCTION_LINES), functions_are_short);
    assert_finds(1, "a/src/x.rs", &of(MAX_FUNCTION_LINES + 1), functions_are_short);
    assert_finds(0, "a/tests/x.rs", &of(MAX_TEST_LINES), functions_are_short);
    assert_finds(
        1,
        "a/src/x.rs",
        &format!("#[test]\n{}", of(MAX_TEST_LINES + 1)),
        functions_are_short,
    );
}

#[test]
fn every_file_has_a_module_doc() {
    assert_clean(&files_have_module_docs(repository()));
    assert_finds(1, "x.rs", "use a::b;\n//! Late.", files_have_module_docs);
}

#[test]
fn every_silenced_lint_has_a_reason() {
    assert_clean(&silenced_lints_have_reasons(repository()));
    assert_finds(1, "x.rs", "\n#[allow(dead_code)]\nfn f() {}", silenced_lints_have_reasons);
    assert_finds(
        1,
        "x.rs",
        "#![expect(a,\n b)]\n\nfn f() { g.expect(\"h\") }",
        silenced_lints_have_reasons,
    );
    assert_finds(1, "x.rs", "\n#[cfg_attr(a, allow(b))]\nfn f() {}", silenced_lints_have_reasons);
    assert_finds(0, "x.rs", "#[allow(a, reason = \"b\")]\nfn f() {}", silenced_lints_have_reasons);
    assert_finds(0, "x.rs", "// Because.\n#[allow(a)]\nfn f() {}", silenced_lints_have_reasons);
}

#[test]
fn public_api_exposes_no_hidden_crates() {
    assert_clean(&signatures_use_no_hidden_crates(repository()));
    let path = "jraft-core/src/x.rs";
    assert_finds(1, path, "pub fn f() -> tokio::sync::Notify {}", signatures_use_no_hidden_crates);
    assert_finds(
        1,
        path,
        "use parking_lot::{Mutex};\npub struct S {\n pub m: Mutex<u8>,\n}",
        signatures_use_no_hidden_crates,
    );
    assert_finds(
        1,
        path,
        "pub trait T {\n fn f() -> prost::X;\n}",
        signatures_use_no_hidden_crates,
    );
    assert_finds(2, path, "pub use toml::Value;", signatures_use_no_hidden_crates);
    assert_finds(
        0,
        path,
        "use tokio::sync::Notify;\npub struct S {\n m: Notify,\n}\npub(crate) fn f(a: Notify) {}",
        signatures_use_no_hidden_crates,
    );
}
