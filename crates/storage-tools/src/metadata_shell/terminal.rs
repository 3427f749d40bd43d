//! Line editing, with a history and the completion of commands and paths.

use milena_cli::output::escape;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::{Context, Editor, Result};

use super::shell::{COMMANDS, PROMPT, Shell};
use super::tree::Location;

pub(super) fn run(mut shell: Shell<'_>) -> Result<()> {
    let mut editor = Editor::new()?;
    while !shell.has_exited {
        editor.set_helper(Some(Completion(shell.directory.clone())));
        match editor.readline(PROMPT) {
            Ok(line) => {
                shell.run_line(&line);
                editor.add_history_entry(line)?;
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Completes in this working directory.
struct Completion<'t>(Location<'t>);

impl Completer for Completion<'_> {
    type Candidate = String;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> Result<(usize, Vec<String>)> {
        let line = &line[..cursor];
        let start = line.rfind([' ', '/']).map_or(0, |at| at + 1);
        let mut names: Vec<_> = match line[..start].trim_start().rsplit_once(' ') {
            None | Some(("man", _)) => COMMANDS.iter().map(|(name, ..)| format!("{name} ")).collect(),
            Some((_, parent)) => {
                let children = self.0.resolve(parent).into_iter().flat_map(|it| it.node().children());
                children
                    .map(|(name, node)| escape(name).replace(' ', "\\ ") + if node.is_directory() { "/" } else { "" })
                    .collect()
            }
        };
        names.retain(|name| name.starts_with(&line[start..]));
        Ok((start, names))
    }
}

impl rustyline::Helper for Completion<'_> {}
impl rustyline::highlight::Highlighter for Completion<'_> {}
impl rustyline::validate::Validator for Completion<'_> {}
impl rustyline::hint::Hinter for Completion<'_> {
    type Hint = String;
}
