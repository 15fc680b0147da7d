//! Scenario scripts: text files that say what happens to a group, and what is seen of it then.
//!
//! A script is a list of paragraphs: commands, and behind a line of dashes what they print. It runs in the simulator, with
//! a fixed seed and everything quiet unless it says otherwise, and all checks judge all of it. The commands are described in
//! `tests/sim/scripts/README.md`.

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

/// How much of the timeline is shown with a failure.
const LINES: usize = 80;

/// Runs a script.
///
/// The timeline costs, so that only what fails is played a second time, with one.
///
/// # Errors
/// Where it went wrong, what a check said or what was printed instead, and the end of the timeline.
pub fn run_script(text: &str) -> Result<(), String> {
    let script = Script::parse(text)?;
    let perform = |with_timeline| -> Result<(), String> {
        let mut interpreter = Interpreter::new(with_timeline);
        script.paragraphs().try_for_each(|paragraph| compare(&mut interpreter, paragraph))
    };
    let Err(first) = perform(false) else { return Ok(()) };
    perform(true)?;
    Err(format!("I-34: it fails without a timeline only: {first}"))
}

/// The script with what its commands print now.
///
/// # Errors
/// As [`run_script`], but for what is printed.
pub fn rewrite(text: &str) -> Result<String, String> {
    let mut script = Script::parse(text)?;
    let mut interpreter = Interpreter::new(true);
    for paragraph in script.paragraphs_mut() {
        paragraph.printed = print(&mut interpreter, paragraph)?;
    }
    Ok(script.to_string())
}

fn compare(interpreter: &mut Interpreter, paragraph: &Paragraph) -> Result<(), String> {
    let printed = print(interpreter, paragraph)?;
    if printed == paragraph.printed {
        return Ok(());
    }
    let (line, expected) = (paragraph.line, &paragraph.printed);
    let timeline = interpreter.timeline(LINES);
    Err(format!(
        "line {line}: printed is\n{}\nwhere the script says\n{}\n{timeline}",
        printed.join("\n"),
        expected.join("\n")
    ))
}

/// Carries out a paragraph: the lines that it prints.
fn print(interpreter: &mut Interpreter, paragraph: &Paragraph) -> Result<Vec<String>, String> {
    let mut printed = Vec::new();
    for block in &paragraph.blocks {
        let mut first: Option<Vec<String>> = None;
        for round in 1..=block.rounds {
            let mut lines = Vec::new();
            for command in &block.commands {
                let output = interpreter.execute(&command.text).map_err(|error| {
                    let (line, text, timeline) =
                        (command.line, &command.text, interpreter.timeline(LINES));
                    let round =
                        if block.rounds > 1 { format!(", round {round}") } else { String::new() };
                    format!("{error}\n(line {line}: {text}{round})\n{timeline}")
                })?;
                lines.extend(output.lines().map(str::to_owned));
            }
            let known = first.get_or_insert_with(|| lines.clone());
            if *known != lines {
                return Err(format!(
                    "line {}: round {round} prints\n{}\nwhere the first one printed\n{}\n{}",
                    paragraph.line,
                    lines.join("\n"),
                    known.join("\n"),
                    interpreter.timeline(LINES)
                ));
            }
        }
        printed.extend(first.unwrap_or_default());
    }
    Ok(printed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "# One.\n\ngroup 1\nleader as L\nrepeat 2\n  propose L\n  outcomes\nend\n----\none leader\n1 committed\n";

    #[test]
    fn compares_and_rewrites_output() {
        run_script(GOOD).unwrap();
        let other = GOOD.replace("1 committed", "2 committed");
        let error = run_script(&other).unwrap_err();
        assert!(error.starts_with("line 3: printed is\none leader\n1 committed\n"), "{error}");
        assert!(error.contains("leader of term 1"), "the timeline: {error}");
        assert_eq!(rewrite(&other).unwrap(), GOOD);
    }

    #[test]
    fn rejects_rounds_with_different_output() {
        let error = run_script("group 1\nelect a\nrepeat 2\n  propose a\n  outcomes\n  log a\nend\n");
        assert!(error.unwrap_err().contains("round 2 prints"));
    }

    #[test]
    fn error_includes_line_number() {
        for (script, message) in [
            ("run 1s\n", "a script begins with a group"),
            ("group 1\ngroup 1\n", "there is a group already"),
            ("group 9\n", "from 1 to 7"),
            ("group 1 raft.no_such_option=1\n", "no_such_option"),
            ("group 1\njump\n", "\"jump\" is no command"),
            ("group 1\nrun 1s 2s\n", "\"2s\" is too much"),
            ("group 1\ncrash b kill\n", "\"b\" is no node"),
            ("group 1\ncrash-at a kill 1 nowhere\n", "no node passes"),
            ("group 1\nrelease vote\n", "0 such messages are held"),
            ("group 3\nuntil a failed within 1s\n", "it is not so within 1s"),
        ] {
            let error = run_script(script).unwrap_err();
            let line = format!("(line {}: ", script.lines().count());
            assert!(error.contains(message) && error.contains(&line), "{script}: {error}");
        }
    }
}
