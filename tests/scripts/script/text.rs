//! Parses and prints simulator scripts: text files that contain commands and their expected output.

use std::fmt;

/// A command and its line number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) line: usize,
    pub(super) text: String,
}

/// A sequence of commands that is executed `rounds` times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Block {
    pub(super) rounds: u64,
    pub(super) commands: Vec<Command>,
}

/// Consecutive non-blank lines of a script: commands, optionally followed by `----` and their
/// combined output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Paragraph {
    /// The number of the first line.
    pub(super) line: usize,
    pub(super) blocks: Vec<Block>,
    pub(super) output: Vec<String>,
    /// The command lines, verbatim.
    source_lines: Vec<String>,
}

enum Part {
    Paragraph(Paragraph),
    /// A blank line, or a comment between paragraphs.
    Other(String),
}

/// A parsed script. `Display` reproduces its comments and layout.
pub(super) struct Script(Vec<Part>);

/// Separates commands from their output.
const DASHES: &str = "----";

impl Script {
    /// Parses a script.
    ///
    /// # Errors
    /// Returns an error if a `repeat` block is unterminated, is nested, or has an invalid count.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut lines = text.lines().enumerate().peekable();
        while let Some((line_index, line)) = lines.next() {
            if line.trim().is_empty() || line.starts_with('#') {
                parts.push(Part::Other(line.to_owned()));
                continue;
            }
            let mut source_lines = vec![line.to_owned()];
            let mut output = Vec::new();
            let mut is_output = false;
            while let Some((_, line)) = lines.next_if(|(_, line)| !line.trim().is_empty()) {
                if !is_output && line == DASHES {
                    is_output = true;
                } else {
                    let section = if is_output { &mut output } else { &mut source_lines };
                    section.push(line.trim_end().to_owned());
                }
            }
            let blocks = parse_blocks(line_index + 1, &source_lines)?;
            let paragraph = Paragraph { line: line_index + 1, blocks, output, source_lines };
            parts.push(Part::Paragraph(paragraph));
        }
        Ok(Self(parts))
    }

    pub(super) fn paragraphs(&self) -> impl Iterator<Item = &Paragraph> {
        self.0.iter().filter_map(|part| match part {
            Part::Paragraph(paragraph) => Some(paragraph),
            Part::Other(_) => None,
        })
    }

    pub(super) fn paragraphs_mut(&mut self) -> impl Iterator<Item = &mut Paragraph> {
        self.0.iter_mut().filter_map(|part| match part {
            Part::Paragraph(paragraph) => Some(paragraph),
            Part::Other(_) => None,
        })
    }
}

fn parse_blocks(first_line: usize, source_lines: &[String]) -> Result<Vec<Block>, String> {
    let mut blocks = Vec::new();
    let mut open_block: Option<Block> = None;
    for (line, text) in (first_line..).zip(source_lines) {
        let text = text.trim();
        let command = Command { line, text: text.to_owned() };
        match (text.strip_prefix("repeat "), &mut open_block) {
            (Some(rounds), None) => {
                let rounds =
                    rounds.parse().map_err(|_| format!("line {line}: invalid repeat count"))?;
                open_block = Some(Block { rounds, commands: Vec::new() });
            }
            (Some(_), Some(_)) => {
                return Err(format!("line {line}: repeat blocks cannot be nested"));
            }
            _ if text.starts_with('#') => {}
            (None, Some(_)) if text == "end" => blocks.extend(open_block.take()),
            (None, Some(block)) => block.commands.push(command),
            (None, None) => blocks.push(Block { rounds: 1, commands: vec![command] }),
        }
    }
    match open_block {
        None => Ok(blocks),
        Some(_) => Err(format!("line {first_line}: repeat block without `end`")),
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for part in &self.0 {
            match part {
                Part::Other(line) => writeln!(f, "{line}")?,
                Part::Paragraph(paragraph) => {
                    paragraph.source_lines.iter().try_for_each(|line| writeln!(f, "{line}"))?;
                    if !paragraph.output.is_empty() {
                        writeln!(f, "{DASHES}")?;
                    }
                    paragraph.output.iter().try_for_each(|line| writeln!(f, "{line}"))?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# A story.\n\ngroup 3\nleader\n----\none leader\n\nrepeat 3\n  run 1s\n  # Why.\n  terms\nend\n----\none term\n\nheal\n";

    #[test]
    fn script_round_trips() {
        let script = Script::parse(TEXT).unwrap();
        assert_eq!(script.to_string(), TEXT);
        let paragraphs: Vec<_> = script.paragraphs().collect();
        assert_eq!((paragraphs.len(), paragraphs[1].line), (3, 8));
        let [block] = &paragraphs[1].blocks[..] else {
            panic!("the paragraph must have one block")
        };
        assert_eq!((block.rounds, block.commands.len()), (3, 2));
        assert_eq!(block.commands[1], Command { line: 11, text: "terms".to_owned() });
        assert_eq!(paragraphs[2].output, Vec::<String>::new());
    }

    #[test]
    fn new_output_replaces_expected_output() {
        let mut script = Script::parse(TEXT).unwrap();
        for paragraph in script.paragraphs_mut() {
            paragraph.output = vec!["new".to_owned()];
        }
        let text = TEXT.replace("one leader", "new").replace("one term", "new");
        assert_eq!(script.to_string(), text.replace("heal\n", "heal\n----\nnew\n"));
    }

    #[test]
    fn rejects_malformed_repeat_blocks() {
        assert!(Script::parse("repeat 3\nrun 1s\n").is_err());
        assert!(Script::parse("repeat 3\nrepeat 3\nend\nend\n").is_err());
        assert!(Script::parse("repeat x\nend\n").is_err());
    }
}
