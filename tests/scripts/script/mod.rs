//! Scenario scripts: text files with commands for a simulated group and their expected output.
//!
//! A script is a list of paragraphs. Each has commands and, after a line of dashes, their output. A
//! script runs with a fixed seed and with all invariant checks enabled. No faults occur other than
//! those that the script injects. `tests/scripts/README.md` lists the commands.

mod inspect;
mod interpreter;
mod latency;
mod messages;
mod nodes;
mod proposals;
mod text;
mod waits;
mod words;

use self::interpreter::Interpreter;
use self::text::{Paragraph, Script};

/// The number of timeline lines shown with a failure.
const TIMELINE_LINES: usize = 80;

const WITH_TIMELINE: bool = true;
const WITHOUT_TIMELINE: bool = false;

/// Runs a script and compares its actual output with the expected output.
///
/// Recording the timeline of events is slow, so the first run omits it. If the script fails, it is
/// run again with recording enabled.
///
/// # Errors
/// Returns the line number, the violation or unexpected output, and the end of the timeline.
pub(crate) fn run_script(text: &str) -> Result<(), String> {
    let script = Script::parse(text)?;
    let execute = |with_timeline| -> Result<(), String> {
        let mut interpreter = Interpreter::new(with_timeline);
        script.paragraphs().try_for_each(|paragraph| check_paragraph(&mut interpreter, paragraph))
    };
    let Err(first_error) = execute(WITHOUT_TIMELINE) else { return Ok(()) };
    execute(WITH_TIMELINE)?;
    Err(format!("determinism: the script fails only without a timeline: {first_error}"))
}

/// Returns the script with the expected output replaced by the actual output.
///
/// # Errors
/// Returns an error if the script is invalid, a command fails, or an invariant is violated.
pub(crate) fn rewrite(text: &str) -> Result<String, String> {
    let mut script = Script::parse(text)?;
    let mut interpreter = Interpreter::new(WITH_TIMELINE);
    for paragraph in script.paragraphs_mut() {
        paragraph.output = execute_paragraph(&mut interpreter, paragraph)?;
    }
    Ok(script.to_string())
}

fn check_paragraph(interpreter: &mut Interpreter, paragraph: &Paragraph) -> Result<(), String> {
    let output = execute_paragraph(interpreter, paragraph)?;
    if output == paragraph.output {
        return Ok(());
    }
    let (line, expected) = (paragraph.line, &paragraph.output);
    let timeline = interpreter.timeline(TIMELINE_LINES);
    Err(format!(
        "line {line}: actual output:\n{}\nexpected output:\n{}\n{timeline}",
        output.join("\n"),
        expected.join("\n")
    ))
}

/// Executes a paragraph and returns its output. All rounds of a `repeat` block must print the same
/// output, which is returned once.
fn execute_paragraph(
    interpreter: &mut Interpreter,
    paragraph: &Paragraph,
) -> Result<Vec<String>, String> {
    let mut output = Vec::new();
    for block in &paragraph.blocks {
        let mut first: Option<Vec<String>> = None;
        for round in 1..=block.rounds {
            let mut lines = Vec::new();
            for command in &block.commands {
                let command_output = interpreter.execute(&command.text).map_err(|error| {
                    let (line, text, timeline) =
                        (command.line, &command.text, interpreter.timeline(TIMELINE_LINES));
                    let round =
                        if block.rounds > 1 { format!(", round {round}") } else { String::new() };
                    format!("{error}\n(line {line}: {text}{round})\n{timeline}")
                })?;
                lines.extend(command_output.lines().map(str::to_owned));
            }
            let first_output = first.get_or_insert_with(|| lines.clone());
            if *first_output != lines {
                return Err(format!(
                    "line {}: round {round} prints\n{}\nbut the first round printed\n{}\n{}",
                    paragraph.line,
                    lines.join("\n"),
                    first_output.join("\n"),
                    interpreter.timeline(TIMELINE_LINES)
                ));
            }
        }
        output.extend(first.unwrap_or_default());
    }
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID_SCRIPT: &str = "# One.\n\ngroup 1\nleader as L\nrepeat 2\n  propose L\n  outcomes\nend\n----\none leader\n1 committed\n";

    #[test]
    fn compares_and_rewrites_output() {
        run_script(VALID_SCRIPT).unwrap();
        let modified = VALID_SCRIPT.replace("1 committed", "2 committed");
        let error = run_script(&modified).unwrap_err();
        assert!(error.starts_with("line 3: actual output:\none leader\n1 committed\n"), "{error}");
        assert!(
            error.contains("to leader (term 1)"),
            "the error must include the timeline: {error}"
        );
        assert_eq!(rewrite(&modified).unwrap(), VALID_SCRIPT);
    }

    #[test]
    fn rejects_rounds_with_different_output() {
        let error =
            run_script("group 1\nelect a\nrepeat 2\n  propose a\n  outcomes\n  log a\nend\n");
        assert!(error.unwrap_err().contains("round 2 prints"));
    }

    #[test]
    fn error_includes_line_number() {
        for (script, message) in [
            ("run 1s\n", "must begin with `group`"),
            ("group 1\ngroup 1\n", "already has a group"),
            ("group 9\n", "expected 1 to 7"),
            ("group 1 raft.no_such_option=1\n", "no_such_option"),
            ("group 1\njump\n", "unknown command \"jump\""),
            ("group 1\nrun 1s 2s\n", "unexpected argument \"2s\""),
            ("group 1\ncrash b kill\n", "unknown node \"b\""),
            ("group 1\ncrash-at a kill 1 nowhere\n", "unknown crash point"),
            ("group 1\nsnapshot a\n", "needs the setting `snapshots`"),
            ("group 1\nrelease vote\n", "only 0 matching messages are held"),
            ("group 3\nuntil a failed within 1s\n", "condition not met within 1s"),
        ] {
            let error = run_script(script).unwrap_err();
            let line = format!("(line {}: ", script.lines().count());
            assert!(error.contains(message) && error.contains(&line), "{script}: {error}");
        }
    }
}
