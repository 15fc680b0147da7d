//! Mutation testing: parses `tests/sim/mutants.txt` and applies the mutants to a copy of the
//! sources.

pub mod copy;
mod insert;

use std::fmt;

/// The file that defines the mutants. It documents its own syntax.
pub const MUTANTS_FILE: &str = "tests/sim/mutants.txt";

/// A mutant: a deliberate bug that the tests must detect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// The name, such as `early_ack`.
    pub name: String,
    /// A description of the bug.
    pub description: String,
    /// The plans, scripts and tests that are expected to detect the mutant. Each of them must fail.
    pub detectors: Vec<Detector>,
    pub(crate) edits: Vec<Edit>,
}

/// A plan, script or test that detects a mutant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Detector {
    /// The kind of detector.
    pub kind: DetectorKind,
    /// The name, without directory or extension.
    pub name: String,
    /// The expected prefix of the failure message, usually the violated invariant.
    pub expected_prefix: String,
}

/// A kind of detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DetectorKind {
    /// A plan of `tests/sim/corpus`.
    Plan,
    /// A script of `tests/scripts/scenarios`.
    Script,
    /// A test of `jraft-core/consensus/src/tests`.
    Test,
    /// The test that runs the Raft core under random event schedules. This detector has no name.
    Schedules,
}

/// An edit of one source file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Edit {
    pub(crate) file: String,
    /// The line number of the edit in [`MUTANTS_FILE`].
    pub(crate) line: usize,
    /// The code to find and its replacement, in the form `before [-original-]{+mutated+} after`.
    /// `before` and `after` are unchanged context.
    pub(crate) text: String,
}

impl fmt::Display for Detector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            DetectorKind::Plan => write!(f, "plan {}", self.name),
            DetectorKind::Script => write!(f, "script {}", self.name),
            DetectorKind::Test => write!(f, "test {}", self.name),
            DetectorKind::Schedules => f.write_str("schedules"),
        }
    }
}

/// Parses mutant definitions.
///
/// # Errors
///
/// Returns a message that quotes the first invalid line.
pub fn parse(text: &str) -> Result<Vec<Mutant>, String> {
    let mut mutants: Vec<Mutant> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line_number = index + 1;
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        // The indentation determines the meaning of a line: 0 spaces start a mutant, 2 give a
        // detector or the file of an edit, and 4 or more give the text of that edit.
        let depth = line.len() - line.trim_start().len();
        let parsed = match (depth, mutants.last_mut()) {
            (0, _) => line.split_once(": ").map(|(name, description)| {
                let (name, description) = (name.to_owned(), description.to_owned());
                mutants.push(Mutant {
                    name,
                    description,
                    detectors: Vec::new(),
                    edits: Vec::new(),
                });
            }),
            (2, Some(mutant)) => match line.trim().strip_prefix("found by ") {
                Some(detector) => {
                    parse_detector(detector).map(|detector| mutant.detectors.push(detector))
                }
                None => {
                    let file = line.trim().to_owned();
                    mutant.edits.push(Edit { file, line: line_number, text: String::new() });
                    Some(())
                }
            },
            (4.., Some(mutant)) => mutant.edits.last_mut().map(|edit| {
                edit.text.push_str(line);
                edit.text.push('\n');
            }),
            _ => None,
        };
        parsed.ok_or_else(|| format!("{MUTANTS_FILE}:{line_number}: invalid line: {line}"))?;
    }
    Ok(mutants)
}

/// Parses a detector such as `plan early-vote: durable_vote`.
fn parse_detector(text: &str) -> Option<Detector> {
    let (detector, expected_prefix) = text.split_once(": ").unwrap_or((text, ""));
    let (kind, name) = detector.split_once(' ').unwrap_or((detector, ""));
    let kind = match kind {
        "plan" => DetectorKind::Plan,
        "script" => DetectorKind::Script,
        "test" => DetectorKind::Test,
        "schedules" => DetectorKind::Schedules,
        _ => return None,
    };
    let is_valid = name.is_empty() == (kind == DetectorKind::Schedules);
    is_valid.then(|| Detector {
        kind,
        name: name.to_owned(),
        expected_prefix: expected_prefix.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_detectors_and_edits() {
        let text = "# Note\n\nM1: too early\n  found by plan early: append_only\n  found by schedules\n  a.rs\n    if [-a-]\n      {+b+}\n";
        let mutants = parse(text).unwrap();
        assert_eq!(
            (mutants[0].name.as_str(), mutants[0].description.as_str()),
            ("M1", "too early")
        );
        let detectors: Vec<_> = mutants[0].detectors.iter().map(ToString::to_string).collect();
        assert_eq!(
            (detectors, mutants[0].detectors[0].expected_prefix.as_str()),
            (vec!["plan early".to_owned(), "schedules".to_owned()], "append_only")
        );
        let edit = &mutants[0].edits[0];
        assert_eq!((edit.file.as_str(), edit.line), ("a.rs", 6));
        assert_eq!(edit.text, "    if [-a-]\n      {+b+}\n");
    }

    #[test]
    fn rejects_invalid_line_with_its_number() {
        for text in [
            "M1",
            "  a.rs",
            "M1: a\n    b",
            "M1: a\n  found by luck",
            "M1: a\n  found by plan",
            "M1: a\n   b",
        ] {
            let line = format!("{MUTANTS_FILE}:{}: ", text.lines().count());
            assert!(parse(text).unwrap_err().starts_with(&line), "{text}");
        }
    }
}
