//! Generates the references of the settings and the commands from their definitions, and checks that released command
//! lines still fit those.

use std::fmt::Write;

use clap::{Arg, Command};
use milena_cli::command_line;
use milena_testkit::generated::{assert_current, cell};

const HEAD: &str = "\
# Commands

<!-- Generated from the help texts: cargo xtask regenerate -->

This page has the text of `--help` for each command. [The command line](../use/cli.md) has examples, and
[Command behaviour](cli.md) the rules. The options of a command apply to its subcommands too.
";

/// The heading of the options that all client commands share.
const SHARED: &str = "Connection options";

#[test]
fn the_reference_has_every_setting() {
    assert_current("docs/reference/configuration.md", &milena_config::documentation::page());
}

#[test]
fn the_reference_has_every_command_and_option() {
    let mut definition = crate::definition().disable_help_subcommand(true);
    definition.build();

    let mut page = HEAD.to_owned();
    let topic = definition.find_subcommand("topic").unwrap();
    writeln!(page, "\n## {SHARED}\n\nEvery command that connects to a cluster has these.").unwrap();
    write_table(&mut page, topic.get_arguments().filter(|it| it.get_help_heading() == Some(SHARED)));

    for command in definition.get_subcommands().filter(|it| !it.is_hide_set()) {
        write_command(&mut page, command, None);
    }
    assert_current("docs/reference/commands.md", &page);
}

/// The file has the words of each command line in the manual of the previous release, with values for the placeholders.
#[test]
fn the_command_lines_of_the_released_manual_are_accepted() {
    let lines = Vec::from_iter(include_str!("../tests/data/manual/commands.jsonl").lines());
    let mut definition = crate::definition();

    let mut rejected = Vec::new();
    for line in &lines {
        let words: Vec<String> = serde_json::from_str(line).unwrap();
        let words = command_line::command_first(words.into_iter().map(Into::into).collect());
        // Clap returns the help and the version as errors too.
        if let Err(error) = definition.try_get_matches_from_mut(words)
            && error.use_stderr()
        {
            rejected.push(format!("{line}\n{error}"));
        }
    }
    assert!(!lines.is_empty() && rejected.is_empty(), "{}", rejected.join("\n"));
}

fn write_command(page: &mut String, command: &Command, parent: Option<&Command>) {
    let level = if parent.is_some() { "###" } else { "##" };
    let name = command.get_bin_name().unwrap();
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "").replace("\n   ", "\n");
    writeln!(page, "\n{level} {name}\n\n{}.\n\n    {usage}", cell(about.trim_end_matches('.'))).unwrap();

    let is_inherited =
        |arg: &Arg| arg.is_global_set() && parent.is_some_and(|it| it.get_arguments().any(|it| it == arg));
    let is_own = |arg: &&Arg| arg.get_help_heading() != Some(SHARED) && arg.get_id() != "help" && !is_inherited(arg);
    write_table(page, command.get_arguments().filter(is_own));

    for child in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        write_command(page, child, Some(command));
    }
}

fn write_table<'a>(page: &mut String, arguments: impl Iterator<Item = &'a Arg>) {
    for (index, arg) in arguments.filter(|it| !it.is_hide_set()).enumerate() {
        if index == 0 {
            page.push_str("\n| option | meaning |\n|---|---|\n");
        }

        let short = arg.get_short().filter(|_| arg.get_long().is_some());
        let name = short.map_or_else(|| format!("`{arg}`"), |short| format!("`-{short}`, `{arg}`"));
        writeln!(page, "| {} | {} |", cell(&name), cell(&meaning(arg))).unwrap();
    }
}

fn meaning(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut sentences = vec![help.trim_end_matches('.').to_owned()];
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values: Vec<_> = values.iter().filter(|it| !it.is_hide_set()).map(|it| it.get_name()).collect();
        if !values.is_empty() {
            sentences.push(format!("One of `{}`", values.join("`, `")));
        }
        if let [default] = arg.get_default_values() {
            sentences.push(format!("Default: `{}`", default.display()));
        }
    }
    sentences.join(". ")
}
