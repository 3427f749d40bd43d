//! Argument parsing for tools with subcommands, each of which has its own options.

use std::process::ExitCode;

use milena_cli::output::{print, print_error};
use milena_kafka_tools::jopt_simple::{Flag, Options, usage};
use milena_kafka_tools::{JavaException, ToolError, VERSION};

/// A subcommand of a tool.
pub(crate) struct Command {
    /// The name on the command line.
    pub name: &'static str,
    /// One line of help.
    pub help: &'static str,
    /// The options that it accepts.
    pub flags: &'static [Flag],
    /// Names of the required options.
    pub required: &'static [&'static str],
}

/// Requires exactly one of the bootstrap server and bootstrap controller options. `names` are their names in the error
/// message.
pub(crate) fn check_bootstrap(options: &Options, names: [&str; 2]) -> Result<(), String> {
    let [server, controller] = names;
    let bootstrap_options = ["bootstrap-server", "bootstrap-controller"];
    let given: Vec<&str> = options
        .names()
        .filter_map(|given| bootstrap_options.iter().position(|option| *option == given).map(|at| names[at]))
        .collect();
    match given[..] {
        [] => Err(format!("one of the arguments {server} {controller} is required")),
        [first, .., last] if first != last => Err(format!("argument {last}: not allowed with argument {first}")),
        _ => Ok(()),
    }
}

/// Runs a tool. `common` are the options before the subcommand, and `report` prints an exception.
pub(crate) fn run(
    tool: &str,
    common: &'static [Flag],
    commands: &'static [Command],
    arguments: &[String],
    execute: impl FnOnce(&str, &Options) -> Result<(), ToolError>,
    report: impl FnOnce(&JavaException),
) -> ExitCode {
    let names = commands.iter().map(|command| command.name).collect::<Vec<_>>().join(",");
    let usage_error = |message: &str| {
        print_error(&format!("usage: {tool} [-h] {{{names}}} ...\n{tool}: error: {message}\n"));
        ExitCode::FAILURE
    };
    let front = match Options::parse_front(common, arguments) {
        Ok((front, _)) if front.has("help") => {
            print(&help(tool, common, commands));
            return ExitCode::FAILURE;
        }
        Ok((front, _)) if front.has("version") => {
            print(&format!("{VERSION} (Commit:unknown)\n"));
            return ExitCode::SUCCESS;
        }
        Ok(front) => front,
        Err(error) => return usage_error(&error.message),
    };
    let (front, rest) = front;
    let Some((name, rest)) = rest.split_first() else { return usage_error("too few arguments") };
    let Some(command) = commands.iter().find(|command| command.name == name) else {
        return usage_error(&format!("invalid choice: '{name}' (choose from {names})"));
    };
    let options = match Options::parse(command.flags, rest) {
        Ok(options) if options.has("help") => {
            print(&format!("usage: {tool} {name}\n\n{}\n\n{}", command.help, usage(command.flags)));
            return ExitCode::FAILURE;
        }
        Ok(options) => options.and(front),
        Err(error) => return usage_error(&error.message),
    };
    if let Some(missing) = command.required.iter().find(|required| !options.has(required)) {
        return usage_error(&format!("argument --{missing} is required"));
    }
    match execute(name, &options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(ToolError::Usage(message)) => usage_error(&message),
        Err(error @ ToolError::Failed(_)) => milena_kafka_tools::end(Err(error), &[], |_| 1),
        Err(ToolError::Version) => ExitCode::SUCCESS,
        Err(ToolError::Exception(exception)) => {
            report(&exception);
            ExitCode::FAILURE
        }
        Err(ToolError::Stopped(signal)) => signal.code().into(),
    }
}

fn help(tool: &str, common: &[Flag], commands: &[Command]) -> String {
    let width = commands.iter().map(|command| command.name.len()).max().unwrap_or(0);
    let lines: String =
        commands.iter().map(|command| format!("  {:<width$}  {}\n", command.name, command.help)).collect();
    format!("usage: {tool} [options] <command> [options]\n\n{}\nCommands:\n{lines}", usage(common))
}
