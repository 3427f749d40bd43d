//! `milena completion`, and the responses to a shell that asks for names.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Command, FromArgMatches};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompletionCandidate, Shell, engine};
use milena_cli::command_line::command_first;
use milena_cli::output::{print, print_raw};
use milena_cli::{connect, profiles};
use milena_operations::mirror::Report;

/// The script runs `milena -- WORDS` with the shell's name in this variable.
const SHELL_VARIABLE: &str = "MILENA_COMPLETE";
/// How long a key press may wait for the cluster, unless the line has `--timeout`.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Builds all commands of the program.
pub type Definition = fn() -> Command;

/// Arguments of `milena completion`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The shell to generate completions for.
    shell: Shell,
    /// Also completes the names of topics, groups, mirrors and profiles, by running milena at each Tab.
    #[arg(long)]
    names: bool,
}

/// Prints the completion script.
pub fn run(arguments: &Arguments, definition: Definition) -> Result<ExitCode> {
    let mut script = Vec::new();
    let shells = Shells::builtins();
    match shells.completer(&arguments.shell.to_string()).filter(|_| arguments.names) {
        Some(shell) => shell.write_registration(SHELL_VARIABLE, "milena", "milena", "milena", &mut script)?,
        None => clap_complete::generate(arguments.shell, &mut definition(), "milena", &mut script),
    }
    print(&String::from_utf8(script)?);
    Ok(ExitCode::SUCCESS)
}

/// Prints the candidates, if the completion script has started this process.
pub fn respond(line: &[String], definition: Definition) -> Option<ExitCode> {
    let shell = std::env::var(SHELL_VARIABLE).ok().filter(|_| line.len() > 2 && line[1] == "--")?;
    let candidates =
        if shell == "bash" { complete_bash(&line[2..], definition) } else { complete(&shell, &line[2..], definition) };
    print_raw(&candidates.unwrap_or_default());
    Some(ExitCode::SUCCESS)
}

fn complete(shell: &str, words: &[String], definition: Definition) -> Option<String> {
    let words = Vec::from_iter(words.iter().map(OsString::from));
    let mut text = Vec::new();
    let mut command = with_names(definition(), &words, definition);
    let dir = std::env::current_dir().ok();
    Shells::builtins().completer(shell)?.write_complete(&mut command, words, dir.as_deref(), &mut text).ok()?;
    String::from_utf8(text).ok()
}

/// Bash splits `host:9092` and `--flag=value` into three parts, and replaces only the part at the cursor.
fn complete_bash(parts: &[String], definition: Definition) -> Option<String> {
    let cursor: usize = std::env::var("_CLAP_COMPLETE_INDEX").ok()?.parse().ok()?;
    let join = |parts: &[String]| -> Vec<OsString> {
        let is_break = |part: &String| part == ":" || part == "=";
        parts.chunk_by(|left, right| is_break(left) || is_break(right)).map(|word| word.concat().into()).collect()
    };
    let typed = join(parts.get(..=cursor)?);
    let (index, kept) = (typed.len() - 1, typed.last()?.len() - parts[cursor].len());
    let mut command = with_names(definition(), &join(parts), definition);
    let dir = std::env::current_dir().ok();
    let candidates = engine::complete(&mut command, typed, index, dir.as_deref()).ok()?;
    Some(Vec::from_iter(candidates.iter().filter_map(|it| it.get_value().to_str()?.get(kept..))).join("\x0b"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Names {
    Topics,
    Groups,
    Mirrors,
    Profiles,
}

/// Adds candidates to the arguments that take the name of something that exists.
fn with_names(command: Command, words: &[OsString], definition: Definition) -> Command {
    let is_create = command.get_name() == "create";
    let has = |word: &str| words.iter().any(|it| it == word);
    let command = command.mut_args(|argument| {
        let kind = match argument.get_id().as_str() {
            "topic" | "topics" if !is_create => Names::Topics,
            "group" | "groups" if !is_create => Names::Groups,
            "name" if has("config") && has("topic") => Names::Topics,
            "name" if has("config") && has("group") => Names::Groups,
            "mirror" => Names::Mirrors,
            "profile" | "from_profile" => Names::Profiles,
            _ => return argument,
        };
        let words = words.to_vec();
        argument.add(ArgValueCandidates::new(move || {
            // Any client can name a group, and a shell inserts a candidate without quotes.
            let is_plain = |name: &String| {
                !name.starts_with('-') && name.chars().all(|c| c.is_alphanumeric() || "._-/".contains(c))
            };
            Vec::from_iter(
                names(kind, &words, definition).into_iter().flatten().filter(is_plain).map(CompletionCandidate::new),
            )
        }))
    });
    command.mut_subcommands(|subcommand| with_names(subcommand, words, definition))
}

/// Lists names in the cluster that the incomplete command line selects.
fn names(kind: Names, words: &[OsString], definition: Definition) -> Result<Vec<String>> {
    if kind == Names::Profiles {
        return profiles::names();
    }
    let matches = definition().ignore_errors(true).try_get_matches_from(command_first(words.to_vec()))?;
    let (_, matches) = matches.subcommand().context("the line has no command")?;
    let flags = connect::Arguments::from_arg_matches(matches)?;
    let has_timeout = matches.value_source("timeout") == Some(clap::parser::ValueSource::CommandLine);
    let timeout = if has_timeout { flags.timeout()? } else { TIMEOUT };
    let (sender, receiver) = std::sync::mpsc::channel();
    let connection = flags.quiet_connection()?;
    // A thread, so that the timeout covers name resolution and the login too.
    std::thread::spawn(move || {
        let listed = connect::run(&connection, async |admin| match kind {
            Names::Groups => Ok(admin.list_groups(&[], &[]).await?.into_iter().map(|it| it.id).collect()),
            Names::Mirrors => Ok(Report::read_metadata(admin).await?.mirrors.into_keys().collect()),
            _ => Ok(milena_cli::patterns::list(admin, &[], true).await?.into_iter().map(|it| it.name).collect()),
        });
        drop(sender.send(listed));
    });
    receiver.recv_timeout(timeout)?
}
