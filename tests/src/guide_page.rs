//! The steps of a guide, from the code blocks of its page.

/// How the comment before a block that no test runs begins; the reason follows.
const NOT_RUN: &str = "<!-- not run:";

/// What the reader of a guide does.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Saves a file.
    File {
        /// Its path, from the shell's folder.
        name: String,
        /// The whole block, so that line numbers in messages agree with the page.
        text: String,
    },
    /// Types a command.
    Command(Command),
}

/// A command of a `console` block.
#[derive(Debug, PartialEq, Eq)]
pub struct Command {
    /// Its line on the page.
    pub line: usize,
    /// The command without the prompt.
    pub text: String,
    /// The output that the page shows.
    pub expected: String,
}

/// A fenced code block.
struct Block<'a> {
    /// The line of its opening fence.
    line: usize,
    language: &'a str,
    lines: Vec<&'a str>,
    /// Whether the comment before it says why it is not run.
    is_excused: bool,
}

fn blocks(text: &str) -> Vec<Block<'_>> {
    let mut blocks = Vec::new();
    let mut before = "";
    let mut lines = text.lines().zip(1..);
    while let Some((text, line)) = lines.next() {
        let opening = text.trim();
        if opening.starts_with("```") || opening.starts_with("~~~") {
            let language = opening.trim_start_matches(['`', '~']);
            let fence = &opening[..opening.len() - language.len()];
            // A block in a list is indented.
            let indent = &text[..text.len() - text.trim_start().len()];
            let inside = lines.by_ref().map(|(text, _)| text).take_while(|text| text.trim() != fence);
            let reason = before.strip_prefix(NOT_RUN).and_then(|rest| rest.strip_suffix("-->"));
            blocks.push(Block {
                line,
                language: language.trim(),
                lines: inside.map(|text| text.strip_prefix(indent).unwrap_or(text)).collect(),
                is_excused: reason.is_some_and(|reason| !reason.trim().is_empty()),
            });
        }
        if !opening.is_empty() {
            before = opening;
        }
    }
    blocks
}

impl Block<'_> {
    /// The name in a first line such as `# stack.yaml`.
    fn file_name(&self) -> Option<&str> {
        let name = self.lines.first()?.strip_prefix("# ")?;
        // Commands under a comment of one word must not pass as a file.
        let is_named = !matches!(self.language, "" | "sh" | "bash" | "shell") || name.contains('.');
        (is_named && !name.is_empty() && !name.contains(' ') && !name.starts_with('/')).then_some(name)
    }

    /// `None` if the block does not begin with a prompt.
    fn commands(&self) -> Option<Vec<Command>> {
        let mut commands: Vec<Command> = Vec::new();
        for (text, line) in self.lines.iter().zip(self.line + 1..) {
            match (commands.last_mut(), text.strip_prefix("$ ")) {
                (Some(last), _) if last.text.ends_with('\\') => last.text.extend(["\n", text]),
                (_, Some(text)) => commands.push(Command { line, text: text.to_owned(), expected: String::new() }),
                (last, None) => last?.expected.extend([text, "\n"]),
            }
        }
        Some(commands)
    }
}

/// Whether a page has a `console` block.
#[must_use]
pub fn has_commands(page: &str) -> bool {
    blocks(page).iter().any(|block| block.language == "console")
}

/// The steps of a guide, in order.
///
/// # Errors
/// One finding for each block that is no step and does not say why.
pub fn steps(path: &str, page: &str) -> Result<Vec<Step>, Vec<String>> {
    let (mut steps, mut findings) = (Vec::new(), Vec::new());
    for block in blocks(page).iter().filter(|block| !block.is_excused) {
        let mut refuse = |why: &str| findings.push(format!("{path}:{}: {why}", block.line));
        if block.language == "console" {
            match block.commands() {
                Some(commands) => steps.extend(commands.into_iter().map(Step::Command)),
                None => refuse("a `console` block begins with `$ COMMAND`"),
            }
        } else if let Some(name) = block.file_name() {
            steps.push(Step::File { name: name.to_owned(), text: block.lines.join("\n") + "\n" });
        } else {
            refuse(&format!("mark this block `console`, begin it with `# FILE`, or put `{NOT_RUN} WHY -->` before it"));
        }
    }
    if findings.is_empty() { Ok(steps) } else { Err(findings) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_become_files_and_commands() {
        let text = "```yaml\n# a.yaml\nb: 1\n```\n<!-- not run: needs two hosts -->\n\n```console\n$ no\n```\n\
                    - item\n  ```console\n  $ one \\\n    two\n  out\n  $ three\n  ```\n";
        let command = |line, text: &str, expected: &str| {
            Step::Command(Command { line, text: text.to_owned(), expected: expected.to_owned() })
        };
        let file = Step::File { name: "a.yaml".to_owned(), text: "# a.yaml\nb: 1\n".to_owned() };
        let expected = vec![file, command(12, "one \\\n  two", "out\n"), command(15, "three", "")];
        assert_eq!(steps("a.md", text), Ok(expected));
    }
}
