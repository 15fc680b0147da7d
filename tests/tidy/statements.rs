//! Checks that the libraries, programs and examples have one statement per line, and a name for
//! each value.

use super::source::{Source, words};
use super::{assert_clean, assert_finds, repository};

/// Returns the Rust files that users build or read. These include the simulator, which is
/// published.
fn production_files(files: &[Source]) -> impl Iterator<Item = &Source> {
    files.iter().filter(|file| file.is_rust() && !file.is_in_test_suite())
}

/// Reports each variable that is named `it`.
fn unnamed_values(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in production_files(files) {
        for (offset, word) in words(file.non_test_code()) {
            if word == "it" {
                let line = file.line_number(offset);
                findings.push(format!("{}:{line}: name `it` after what it holds", file.path));
            }
        }
    }
    findings
}

/// Reports `(a, b) = ..;` and `let (a, b) = (x, y);`. A `let` may still destructure the result of a
/// call, or match several values against a refutable pattern.
fn tuple_assignments(files: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for file in production_files(files) {
        let code = file.non_test_code();
        for (offset, _) in code.match_indices('(') {
            if is_tuple_assignment(&code[..offset], &code[offset..]) {
                let line = file.line_number(offset);
                findings.push(format!("{}:{line}: assign one value per statement", file.path));
            }
        }
    }
    findings
}

/// `before` is the code up to an opening parenthesis, and `rest` the code from there on.
fn is_tuple_assignment(before: &str, rest: &str) -> bool {
    let before = before.trim_end();
    let is_let = before.ends_with("let");
    let starts_statement = before.ends_with([';', '{', '}']) || before.ends_with("=>");
    // `() = future => ..` is an arm of `select!`.
    if !(is_let || starts_statement) || rest.starts_with("()") {
        return false;
    }
    let after_pattern = after_parentheses(rest);
    let is_assignment = after_pattern.starts_with("= ") || after_pattern.starts_with("=\n");
    if !is_let || !is_assignment {
        return is_assignment;
    }
    let value = after_pattern[1..].trim_start();
    value.starts_with('(') && after_parentheses(value).starts_with(';')
}

/// Skips the parenthesized group at the start of `code`, and the white space after it.
fn after_parentheses(code: &str) -> &str {
    let mut depth = 0;
    for (offset, byte) in code.bytes().enumerate() {
        match byte {
            b'(' => depth += 1,
            b')' if depth == 1 => return code[offset + 1..].trim_start(),
            b')' => depth -= 1,
            _ => {}
        }
    }
    ""
}

#[test]
fn no_value_is_named_it() {
    assert_clean(&unnamed_values(repository()));
    assert_finds(2, "a/src/x.rs", "fn f() { peers.map(|it| it.id); }", unnamed_values);
    assert_finds(0, "a/src/x.rs", "// Drops it.\nfn f() { item(\"it\"); }", unnamed_values);
}

#[test]
fn each_statement_assigns_one_value() {
    assert_clean(&tuple_assignments(repository()));
    for (count, body) in [
        (1, "(self.a, self.b) = (1, f(2));"),
        (1, "x(); (self.a, self.b) = split();"),
        (1, "match x { A => (a, b) = (1, 2), }"),
        (1, "let (a, mut b) =\n(f(1), 2);"),
        (0, "select! { () = stop => {} }"),
        (0, "let (sender, receiver) = channel();"),
        (0, "let (Some(a), Some(b)) = (a, b) else { return };"),
        (0, "if let (Some(a), None) = (a, b) { f(); }"),
        (0, "match x { (a, b) => (a, b) == (b, a), }"),
    ] {
        assert_finds(count, "a/src/x.rs", &format!("fn f() {{ {body} }}"), tuple_assignments);
    }
}
