//! kafka-dump-log and kafka-storage, which are aliases of `milena log dump` and `milena storage`. Failures use Kafka's
//! exit code.

use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;
use milena_cli::output::print;

use super::VERSION;

/// kafka-dump-log.
pub fn dump_log(arguments: &[String]) -> ExitCode {
    if arguments.iter().any(|argument| argument == "--version") {
        print(&format!("{VERSION}\n"));
        return ExitCode::SUCCESS;
    }
    // Kafka's tool exits with 1 after printing its help.
    run(&["log", "dump"], arguments, 1)
}

/// kafka-storage.
pub fn storage(arguments: &[String]) -> ExitCode {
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
        Err(error) => {
            let _ = error.print();
            let is_help = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
            if is_help { help.into() } else { ExitCode::FAILURE }
        }
    }
}
