//! Inserts mutants into the text of a source file, each behind a runtime switch.

use std::cmp::Reverse;
use std::ops::Range;

use super::{BUGS, Edit};

/// A range of a file and the mutant's replacement for it.
struct Change<'a> {
    place: Range<usize>,
    bug: &'a str,
    wrong: &'a str,
}

/// Returns the source with `if jraft_spi::is_mutant_active("M7") { wrong } else { right }` at each
/// edit.
///
/// # Errors
/// Returns the edits that do not match the file, each with its pattern.
pub(super) fn weave(source: &str, edits: &[(&str, &Edit)]) -> Result<String, String> {
    let code = dense(source);
    let (mut changes, mut misfits) = (Vec::new(), Vec::new());
    for &(bug, edit) in edits {
        match locate(&code, bug, edit) {
            Ok(change) => changes.push(change),
            Err(why) => {
                let Edit { file, line, text } = edit;
                misfits.push(format!("{bug}: {file} {why} ({BUGS}:{line}):\n{text}"));
            }
        }
    }
    if !misfits.is_empty() {
        return Err(misfits.join("\n"));
    }
    // A nested change sorts after the change that contains it.
    changes.sort_by_key(|change| (change.place.start, Reverse(change.place.end)));
    with_switches(source, 0..source.len(), &changes)
}

/// Returns the non-whitespace bytes with their offsets.
fn dense(text: &str) -> Vec<(usize, u8)> {
    text.bytes().enumerate().filter(|(_, byte)| !byte.is_ascii_whitespace()).collect()
}

/// Locates the code that an edit changes. Whitespace is ignored, so reformatting does not break a
/// pattern.
fn locate<'a>(code: &[(usize, u8)], bug: &'a str, edit: &'a Edit) -> Result<Change<'a>, String> {
    let marked = parts(&edit.text);
    let [before, right, wrong, after] =
        marked.ok_or("needs exactly one change, marked as [-right-]{+wrong+}")?;
    let wanted = dense(&[before, right, after].concat());
    let (first, length) = (dense(before).len(), dense(right).len());
    if wanted.is_empty() {
        return Err("cannot be changed without some code that is there".to_owned());
    }
    let fits = |here: &&[(usize, u8)]| here.iter().zip(&wanted).all(|(a, b)| a.1 == b.1);
    let found: Vec<_> = code.windows(wanted.len()).filter(fits).collect();
    let here = match found[..] {
        [here] => here,
        [] => return Err("does not hold this code".to_owned()),
        _ => return Err(format!("holds this code {} times; name more of it", found.len())),
    };
    // An insertion goes directly after its leading context, or before its trailing context if there
    // is none.
    let start = match (length, first) {
        (0, 1..) => here[first - 1].0 + 1,
        _ => here[first].0,
    };
    let end = if length == 0 { start } else { here[first + length - 1].0 + 1 };
    Ok(Change { place: start..end, bug, wrong: wrong.trim() })
}

/// Splits an edit into leading context, original code, mutated code and trailing context.
fn parts(text: &str) -> Option<[&str; 4]> {
    let (before, right, rest) = match text.split_once("[-") {
        Some((before, rest)) => {
            let (right, rest) = rest.split_once("-]")?;
            (before, right, rest)
        }
        None => {
            let (before, rest) = text.split_at(text.find("{+")?);
            (before, "", rest)
        }
    };
    let (wrong, after) = match rest.strip_prefix("{+") {
        Some(rest) => rest.split_once("+}")?,
        None => ("", rest),
    };
    let is_one = ["[-", "-]", "{+", "+}"].iter().all(|mark| !after.contains(mark));
    is_one.then_some([before, right, wrong, after])
}

/// Returns the text of `place` with its changes applied. Changes may be identical in range or
/// nested.
fn with_switches(
    source: &str,
    place: Range<usize>,
    changes: &[Change<'_>],
) -> Result<String, String> {
    let (mut text, mut at, mut rest) = (String::new(), place.start, changes);
    while let [Change { place: here, bug, wrong }, others @ ..] = rest {
        let inside = others.iter().take_while(|other| other.place.start < here.end).count();
        let (inner, behind) = others.split_at(inside);
        if let Some(other) = inner.iter().find(|other| other.place.end > here.end) {
            let both = &source[here.start..other.place.end];
            let other = other.bug;
            return Err(format!("{bug} and {other} overlap: both must mark all of\n{both}"));
        }
        let right = with_switches(source, here.clone(), inner)?;
        text.push_str(&source[at..here.start]);
        text.push_str(&switch(bug, &source[here.clone()], &right, wrong));
        (at, rest) = (here.end, behind);
    }
    text.push_str(&source[at..place.end]);
    Ok(text)
}

/// Returns code that selects `wrong` or `right`. `right` is `original` with any switches of other
/// mutants.
fn switch(bug: &str, original: &str, right: &str, wrong: &str) -> String {
    let is_preparation = ["let ", "pub"].iter().any(|word| wrong.starts_with(word));
    if original.is_empty() && is_preparation {
        return format!(" {wrong} ");
    }
    let switch =
        format!("if jraft_spi::is_mutant_active({bug:?}) {{ {wrong} }} else {{ {right} }}");
    let is_statement = original.is_empty() || original.ends_with([';', '}']);
    if is_statement { format!(" {switch} ") } else { format!("({switch})") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies one mutant per text, named M1, M2 and so on.
    fn mutated(source: &str, texts: &[&str]) -> Result<String, String> {
        let edit =
            |text: &&str| Edit { file: "a.rs".to_owned(), line: 7, text: (*text).to_owned() };
        let edits: Vec<Edit> = texts.iter().map(edit).collect();
        let names = ["M1", "M2", "M3"];
        weave(source, &names.into_iter().zip(&edits).collect::<Vec<_>>())
    }

    #[test]
    fn inactive_mutant_keeps_the_original_code() {
        for (edit, woven) in [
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
            assert_eq!(mutated("if a < b { c(); }", &[edit]).as_deref(), Ok(woven), "{edit}");
        }
    }

    #[test]
    fn mutants_may_be_identical_in_range_or_nested() {
        let woven = mutated("x = a + b;", &["[-a + b-]{+1+}", "[-a + b-]{+2+}", "[-a-]{+3+} + b"]);
        let part = "(if jraft_spi::is_mutant_active(\"M3\") { 3 } else { a }) + b";
        let second = format!("(if jraft_spi::is_mutant_active(\"M2\") {{ 2 }} else {{ {part} }})");
        let all =
            format!("x = (if jraft_spi::is_mutant_active(\"M1\") {{ 1 }} else {{ {second} }});");
        assert_eq!(woven, Ok(all));
        let wrong = mutated("a + b + c", &["[-a + b-]{+1+}", "[-b + c-]{+2+}"]).unwrap_err();
        assert_eq!(wrong, "M1 and M2 overlap: both must mark all of\na + b + c");
    }

    #[test]
    fn mismatched_edit_is_reported_with_its_pattern() {
        for (edit, why) in [
            ("[-b-]{+c+}", "does not hold this code"),
            ("[-a-]{+c+}", "holds this code 2 times"),
            ("a = 1", "exactly one change"),
            ("[-a-]{+b+} = [-1-]{+2+}", "exactly one change"),
            ("{+b();+}", "without some code"),
        ] {
            let told = mutated("a = a;", &[edit]).unwrap_err();
            assert!(told.starts_with("M1: a.rs ") && told.contains(why), "{told}");
            assert!(told.ends_with(&format!("(tests/sim/mutants.txt:7):\n{edit}")), "{told}");
        }
    }
}
