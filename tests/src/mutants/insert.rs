//! Inserts mutants (deliberate bugs that the tests must detect) into the text of a source file,
//! each behind a runtime switch.

use std::cmp::Reverse;
use std::ops::Range;

use super::{Edit, MUTANTS_FILE};

/// A range of a file and the mutant's replacement for it.
struct Change<'a> {
    range: Range<usize>,
    mutant: &'a str,
    mutated_code: &'a str,
}

/// Returns the source with each edit inserted as `if jraft_spi::is_mutant_active(NAME) { mutated }
/// else { original }`. Each element of `edits` is the name of a mutant, and one of
/// its edits.
///
/// # Errors
///
/// Returns an error message that lists each edit that does not match the file, with its text.
pub(super) fn insert_mutants(source: &str, edits: &[(&str, &Edit)]) -> Result<String, String> {
    let code = non_whitespace(source);
    let (mut changes, mut errors) = (Vec::new(), Vec::new());
    for &(mutant, edit) in edits {
        match locate(&code, mutant, edit) {
            Ok(change) => changes.push(change),
            Err(reason) => {
                let Edit { file, line, text } = edit;
                errors.push(format!("{mutant}: {file} {reason} ({MUTANTS_FILE}:{line}):\n{text}"));
            }
        }
    }
    if !errors.is_empty() {
        return Err(errors.join("\n"));
    }
    // A nested change sorts after the change that contains it.
    changes.sort_by_key(|change| (change.range.start, Reverse(change.range.end)));
    insert_switches(source, 0..source.len(), &changes)
}

/// Returns the non-whitespace bytes with their offsets.
fn non_whitespace(text: &str) -> Vec<(usize, u8)> {
    text.bytes().enumerate().filter(|(_, byte)| !byte.is_ascii_whitespace()).collect()
}

/// Locates the code that an edit changes. Whitespace is ignored, so reformatting does not break a
/// pattern.
fn locate<'a>(code: &[(usize, u8)], mutant: &'a str, edit: &'a Edit) -> Result<Change<'a>, String> {
    let marked = split_edit(&edit.text);
    let [before, original, mutated_code, after] =
        marked.ok_or("needs exactly one change, marked as [-original-]{+mutated+}")?;
    let pattern = non_whitespace(&[before, original, after].concat());
    let (before_len, original_len) = (non_whitespace(before).len(), non_whitespace(original).len());
    if pattern.is_empty() {
        return Err("needs existing code as context for the insertion".to_owned());
    }
    let is_match = |window: &&[(usize, u8)]| window.iter().zip(&pattern).all(|(a, b)| a.1 == b.1);
    let found: Vec<_> = code.windows(pattern.len()).filter(is_match).collect();
    let window = match found[..] {
        [window] => window,
        [] => return Err("does not contain this code".to_owned()),
        _ => return Err(format!("contains this code {} times; add more context", found.len())),
    };
    // An insertion goes directly after its leading context. Without leading context, it goes
    // directly before its trailing context.
    let start = match (original_len, before_len) {
        (0, 1..) => window[before_len - 1].0 + 1,
        _ => window[before_len].0,
    };
    let end = if original_len == 0 { start } else { window[before_len + original_len - 1].0 + 1 };
    Ok(Change { range: start..end, mutant, mutated_code: mutated_code.trim() })
}

/// Splits an edit of the form `before [-original-]{+mutated+} after` into those four parts. Either
/// of the two marked parts may be absent.
fn split_edit(text: &str) -> Option<[&str; 4]> {
    let (before, original, rest) = match text.split_once("[-") {
        Some((before, rest)) => {
            let (original, rest) = rest.split_once("-]")?;
            (before, original, rest)
        }
        None => {
            let (before, rest) = text.split_at(text.find("{+")?);
            (before, "", rest)
        }
    };
    let (mutated_code, after) = match rest.strip_prefix("{+") {
        Some(rest) => rest.split_once("+}")?,
        None => ("", rest),
    };
    let has_single_change = ["[-", "-]", "{+", "+}"].iter().all(|mark| !after.contains(mark));
    has_single_change.then_some([before, original, mutated_code, after])
}

/// Returns the text of `range` with its changes applied. Changes may be nested or have identical
/// ranges.
fn insert_switches(
    source: &str,
    range: Range<usize>,
    changes: &[Change<'_>],
) -> Result<String, String> {
    let (mut text, mut offset, mut rest) = (String::new(), range.start, changes);
    while let [Change { range: span, mutant, mutated_code }, others @ ..] = rest {
        let nested_count = others.iter().take_while(|other| other.range.start < span.end).count();
        let (inner, following) = others.split_at(nested_count);
        if let Some(other) = inner.iter().find(|other| other.range.end > span.end) {
            let overlap = &source[span.start..other.range.end];
            let other = other.mutant;
            return Err(format!("{mutant} and {other} overlap: both must mark all of\n{overlap}"));
        }
        let fallback = insert_switches(source, span.clone(), inner)?;
        text.push_str(&source[offset..span.start]);
        text.push_str(&switch(mutant, &source[span.clone()], &fallback, mutated_code));
        (offset, rest) = (span.end, following);
    }
    text.push_str(&source[offset..range.end]);
    Ok(text)
}

/// Returns code that runs `mutated_code` if the mutant is active, and `fallback` otherwise.
/// `fallback` is `original` with the switches of any nested mutants.
fn switch(mutant: &str, original: &str, fallback: &str, mutated_code: &str) -> String {
    // If an edit inserts a `let` statement or a `pub`, other edits of the same mutant depend on
    // that declaration. It is therefore inserted unconditionally, not inside an `if`.
    let is_declaration = ["let ", "pub"].iter().any(|word| mutated_code.starts_with(word));
    if original.is_empty() && is_declaration {
        return format!(" {mutated_code} ");
    }
    let switch = format!(
        "if jraft_spi::is_mutant_active({mutant:?}) {{ {mutated_code} }} else {{ {fallback} }}"
    );
    let is_statement = original.is_empty() || original.ends_with([';', '}']);
    if is_statement { format!(" {switch} ") } else { format!("({switch})") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies one mutant per text, named M1, M2 and so on.
    fn apply_mutants(source: &str, texts: &[&str]) -> Result<String, String> {
        let edit =
            |text: &&str| Edit { file: "a.rs".to_owned(), line: 7, text: (*text).to_owned() };
        let edits: Vec<Edit> = texts.iter().map(edit).collect();
        let names = ["M1", "M2", "M3"];
        insert_mutants(source, &names.into_iter().zip(&edits).collect::<Vec<_>>())
    }

    #[test]
    fn inactive_mutant_keeps_original_code() {
        for (edit, mutated) in [
            (
                "if [-a < b-]{+true+} {",
                "if (if jraft_spi::is_mutant_active(\"M1\") { true } else { a < b }) { c(); }",
            ),
            (
                "[-c();-]",
                "if a < b {  if jraft_spi::is_mutant_active(\"M1\") {  } else { c(); }  }",
            ),
            (
                "c(); {+d();+}",
                "if a < b { c(); if jraft_spi::is_mutant_active(\"M1\") { d(); } else {  }  }",
            ),
            ("{+let d = 1;+} c();", "if a < b {  let d = 1; c(); }"),
            (
                "b\n  {[-c();-]{+d();+}}",
                "if a < b {  if jraft_spi::is_mutant_active(\"M1\") { d(); } else { c(); }  }",
            ),
        ] {
            assert_eq!(
                apply_mutants("if a < b { c(); }", &[edit]).as_deref(),
                Ok(mutated),
                "{edit}"
            );
        }
    }

    #[test]
    fn mutant_ranges_may_be_equal_or_nested_but_not_overlap_partly() {
        let mutated =
            apply_mutants("x = a + b;", &["[-a + b-]{+1+}", "[-a + b-]{+2+}", "[-a-]{+3+} + b"]);
        let part = "(if jraft_spi::is_mutant_active(\"M3\") { 3 } else { a }) + b";
        let second = format!("(if jraft_spi::is_mutant_active(\"M2\") {{ 2 }} else {{ {part} }})");
        let expected =
            format!("x = (if jraft_spi::is_mutant_active(\"M1\") {{ 1 }} else {{ {second} }});");
        assert_eq!(mutated, Ok(expected));
        let error = apply_mutants("a + b + c", &["[-a + b-]{+1+}", "[-b + c-]{+2+}"]).unwrap_err();
        assert_eq!(error, "M1 and M2 overlap: both must mark all of\na + b + c");
    }

    #[test]
    fn mismatched_edit_is_reported_with_its_pattern() {
        for (edit, reason) in [
            ("[-b-]{+c+}", "does not contain this code"),
            ("[-a-]{+c+}", "contains this code 2 times"),
            ("a = 1", "exactly one change"),
            ("[-a-]{+b+} = [-1-]{+2+}", "exactly one change"),
            ("{+b();+}", "needs existing code"),
        ] {
            let error = apply_mutants("a = a;", &[edit]).unwrap_err();
            assert!(error.starts_with("M1: a.rs ") && error.contains(reason), "{error}");
            assert!(error.ends_with(&format!("(tests/sim/mutants.txt:7):\n{edit}")), "{error}");
        }
    }
}
