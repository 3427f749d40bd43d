//! Selects one of Kafka's tools by the program name, with or without `.sh`, or by the first argument.

mod server_start;
mod server_stop;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;
use milena_cli::output::{print, print_error};
use milena_kafka_admin_tools::TOOLS as ADMIN_TOOLS;
use milena_kafka_tools::{TOOLS, Tool, VERSION};
use milena_storage_tools::metadata_shell;

/// The tools that work on this machine's files and processes. Failures use Kafka's exit code.
const LOCAL_TOOLS: &[Tool] = &[
    Tool { name: "kafka-dump-log", run: dump_log },
    Tool { name: "kafka-metadata-shell", run: |arguments| parse_and_run(arguments, metadata_shell::run) },
    Tool { name: server_start::NAME, run: server_start::run },
    Tool { name: "kafka-server-stop", run: |arguments| parse_and_run(arguments, server_stop::run) },
    Tool { name: "kafka-storage", run: storage },
];

/// All tools.
pub fn all() -> impl Iterator<Item = &'static Tool> {
    let mut tools = Vec::from_iter(TOOLS.iter().chain(ADMIN_TOOLS));
    tools.sort_by_key(|tool| tool.name);
    tools.into_iter().chain(LOCAL_TOOLS)
}

/// Runs the tool named in a full command line, program name included. Returns `None` if it names no tool.
pub fn run_tool(line: &[String]) -> Option<ExitCode> {
    find(line).map(|(tool, arguments)| (tool.run)(arguments))
}

/// The tool named in a full command line, and its arguments.
fn find(line: &[String]) -> Option<(&'static Tool, &[String])> {
    let find = |name: &str| {
        let name = Path::new(name).file_name()?.to_str()?;
        let name = name.strip_suffix(".sh").unwrap_or(name);
        all().find(|tool| tool.name == name)
    };
    let by_name = line.first().and_then(|program| find(program)).map(|tool| (tool, 1));
    let (tool, skipped) = by_name.or_else(|| Some((find(line.get(1)?)?, 2)))?;
    Some((tool, &line[skipped..]))
}

fn dump_log(arguments: &[String]) -> ExitCode {
    if arguments.iter().any(|argument| argument == "--version") {
        print(&format!("{VERSION}\n"));
        return ExitCode::SUCCESS;
    }
    // Kafka's tool exits with 1 after printing its help.
    run(&["log", "dump"], arguments, 1)
}

fn storage(arguments: &[String]) -> ExitCode {
    run(&["storage"], arguments, 0)
}

fn run(command: &[&str], arguments: &[String], help: u8) -> ExitCode {
    let line = ["milena"].iter().chain(command).map(|word| (*word).to_owned()).chain(arguments.iter().cloned());
    match crate::Arguments::try_parse_from(line) {
        Ok(arguments) => {
            if crate::run(arguments) == ExitCode::SUCCESS {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(error) => usage(error, arguments, help),
    }
}

/// Runs a tool that has its own arguments.
fn parse_and_run<A: Parser>(arguments: &[String], tool: fn(A) -> anyhow::Result<ExitCode>) -> ExitCode {
    match A::try_parse_from(arguments) {
        Ok(parsed) => exit_code(tool(parsed)),
        Err(error) => usage(error, arguments, 1),
    }
}

fn exit_code(outcome: anyhow::Result<ExitCode>) -> ExitCode {
    outcome.unwrap_or_else(|error| {
        print_error(&crate::node_failure::text(&error));
        ExitCode::FAILURE
    })
}

/// Prints a usage error or the help, whose exit code is `help`.
fn usage(error: clap::Error, arguments: &[String], help: u8) -> ExitCode {
    let error = milena_cli::command_line::without_secrets(error, arguments);
    let _ = error.print();
    let is_help = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
    if is_help { help.into() } else { ExitCode::FAILURE }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tools_have_the_names_of_kafkas_scripts_in_order() {
        assert!(TOOLS.is_sorted_by_key(|tool| tool.name));
        assert!(ADMIN_TOOLS.is_sorted_by_key(|tool| tool.name));
        assert!(all().all(|tool| tool.name.starts_with("kafka-")));
    }

    #[test]
    fn the_cli_page_lists_every_tool() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/cli.md")).unwrap();
        for Tool { name, .. } in all() {
            assert!(page.contains(&format!("`{name}`")), "{name}");
        }
    }

    #[test]
    fn other_names_select_no_tool() {
        for line in [vec![], vec!["milena"], vec!["milena", "start"], vec!["/usr/bin/milena", "topic", "kafka-topics"]]
        {
            assert_eq!(run_tool(&line.into_iter().map(str::to_owned).collect::<Vec<_>>()), None);
        }
    }
}
