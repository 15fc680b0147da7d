//! Mutation testing: parses `tests/sim/mutants.txt` and applies the mutants to a copy of the
//! sources.

pub mod copy;
mod weave;

use std::fmt;

/// The file that defines the mutants. It documents its own syntax.
pub const BUGS: &str = "tests/sim/mutants.txt";

/// A mutant: a deliberate bug that the tests must detect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bug {
    /// The mutant ID, such as `M7`.
    pub name: String,
    /// A description of the bug.
    pub what: String,
    /// The detectors, each of which must detect the mutant.
    pub found_by: Vec<Finder>,
    pub(crate) edits: Vec<Edit>,
}

/// A plan, script or test that detects a mutant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finder {
    /// The kind of detector.
    pub kind: Kind,
    /// The name, without directory or extension.
    pub name: String,
    /// The expected prefix of the failure message, usually the violated invariant.
    pub says: String,
}

/// A kind of detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A plan of `tests/sim/corpus`.
    Plan,
    /// A script of `tests/sim/scripts`.
    Script,
    /// A test of `jraft-core/src/raft/tests`.
    Test,
    /// The randomized schedule test of the Raft core.
    Schedules,
}

/// A change of one source file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Edit {
    pub(crate) file: String,
    /// Its line in [`BUGS`].
    pub(crate) line: usize,
    /// `before [-right-]{+wrong+} after`.
    pub(crate) text: String,
}

impl fmt::Display for Finder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Plan => write!(f, "plan {}", self.name),
            Kind::Script => write!(f, "script {}", self.name),
            Kind::Test => write!(f, "test {}", self.name),
            Kind::Schedules => f.write_str("schedules"),
        }
    }
}

/// Parses mutant definitions.
///
/// # Errors
/// Returns the first invalid line.
pub fn parse(text: &str) -> Result<Vec<Bug>, String> {
    let mut bugs: Vec<Bug> = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let number = at + 1;
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        let depth = line.len() - line.trim_start().len();
        let known = match (depth, bugs.last_mut()) {
            (0, _) => line.split_once(": ").map(|(name, what)| {
                let (name, what) = (name.to_owned(), what.to_owned());
                bugs.push(Bug { name, what, found_by: Vec::new(), edits: Vec::new() });
            }),
            (2, Some(bug)) => match line.trim().strip_prefix("found by ") {
                Some(finder) => parse_finder(finder).map(|finder| bug.found_by.push(finder)),
                None => {
                    let file = line.trim().to_owned();
                    bug.edits.push(Edit { file, line: number, text: String::new() });
                    Some(())
                }
            },
            (4.., Some(bug)) => bug.edits.last_mut().map(|edit| {
                edit.text.push_str(line);
                edit.text.push('\n');
            }),
            _ => None,
        };
        known.ok_or_else(|| format!("{BUGS}:{number}: invalid line: {line}"))?;
    }
    Ok(bugs)
}

/// Parses a detector such as `plan early-vote: I-12`.
fn parse_finder(text: &str) -> Option<Finder> {
    let (finder, says) = text.split_once(": ").unwrap_or((text, ""));
    let (kind, name) = finder.split_once(' ').unwrap_or((finder, ""));
    let kind = match kind {
        "plan" => Kind::Plan,
        "script" => Kind::Script,
        "test" => Kind::Test,
        "schedules" => Kind::Schedules,
        _ => return None,
    };
    let is_whole = name.is_empty() == (kind == Kind::Schedules);
    is_whole.then(|| Finder { kind, name: name.to_owned(), says: says.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_detectors_and_edits() {
        let text = "# Note\n\nM1: too early\n  found by plan early: I-2\n  found by schedules\n  a.rs\n    if [-a-]\n      {+b+}\n";
        let bugs = parse(text).unwrap();
        assert_eq!((bugs[0].name.as_str(), bugs[0].what.as_str()), ("M1", "too early"));
        let finders: Vec<_> = bugs[0].found_by.iter().map(ToString::to_string).collect();
        assert_eq!(
            (finders, bugs[0].found_by[0].says.as_str()),
            (vec!["plan early".to_owned(), "schedules".to_owned()], "I-2")
        );
        let edit = &bugs[0].edits[0];
        assert_eq!((edit.file.as_str(), edit.line), ("a.rs", 6));
        assert_eq!(edit.text, "    if [-a-]\n      {+b+}\n");
    }

    #[test]
    fn rejects_invalid_line_with_its_number() {
        for wrong in [
            "M1",
            "  a.rs",
            "M1: a\n    b",
            "M1: a\n  found by luck",
            "M1: a\n  found by plan",
            "M1: a\n   b",
        ] {
            let line = format!("{BUGS}:{}: ", wrong.lines().count());
            assert!(parse(wrong).unwrap_err().starts_with(&line), "{wrong}");
        }
    }
}
