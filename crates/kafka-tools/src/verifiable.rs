//! The verifiable clients of Kafka's system tests, which print each event as a line of JSON.

pub(crate) mod consumer;
mod consuming;
pub(crate) mod producer;
pub(crate) mod share_consumer;

use std::path::Path;
use std::process::ExitCode;

use milena_cli::connect::{Properties, properties_in};
use milena_cli::output::print;
use serde::Serialize;

use crate::argparse4j::{ParseExit, Parser, Values};
use crate::{ToolError, java, now_ms};

/// Parses the command line and runs a tool.
fn run_tool(parser: &Parser, arguments: &[String], execute: fn(&Values) -> Result<(), ToolError>) -> ExitCode {
    match parser.parse(arguments).map(|values| execute(&values)) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(ToolError::Usage(message))) => parser.usage_error(&message),
        Ok(Err(error)) => java::uncaught(error),
        Err(ParseExit::Invalid(message)) if !arguments.is_empty() => parser.usage_error(&message),
        Err(exit) => {
            parser.print_help();
            if exit == ParseExit::Help { ExitCode::FAILURE } else { ExitCode::SUCCESS }
        }
    }
}

/// The configs in the file of `--command-config`, or of the option that it replaces.
fn file_properties(values: &Values) -> Result<Properties, ToolError> {
    let deprecated = ["producer.config", "consumer.config"].into_iter().find(|name| values.has(name));
    if let Some(name) = deprecated {
        if values.has("command-config") {
            return Err(ToolError::Usage(format!("Options --{name} and --command-config are mutually exclusive.")));
        }
        print(&format!(
            "Option --{name} has been deprecated and will be removed in a future version. Use --command-config instead.\n"
        ));
    }
    let Some(file) = values.get(deprecated.unwrap_or("command-config")) else { return Ok(Properties::new()) };
    properties_in(Path::new(file)).map_err(|error| ToolError::Usage(format!("{error:#}")))
}

/// One line of output.
#[derive(Serialize)]
struct Event<T: Serialize> {
    timestamp: i64,
    name: &'static str,
    #[serde(flatten)]
    fields: T,
}

fn print_event(name: &'static str, fields: impl Serialize) {
    let event = Event { timestamp: now_ms(), name, fields };
    print(&format!("{}\n", serde_json::to_string(&event).expect("an event has only string keys")));
}
