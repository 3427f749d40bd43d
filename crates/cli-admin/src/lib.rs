//! The commands of `milena` that administer a cluster, with one file for each. This is not a stable API.
//!
//! They wait for brokers, so the `release` profile does not optimize them. Work for each record belongs in `milena-cli`.

pub mod acl;
pub mod apply;
pub mod client;
pub mod cluster;
pub mod completion;
pub mod config;
pub mod doctor;
pub mod export;
pub mod group;
mod lockout;
pub mod mirror;
pub mod offsets;
pub mod policy;
pub mod profile;
pub mod quota;
mod relay;
pub mod schema;
mod state_file;
mod stranding;
mod tiers;
pub mod top;
pub mod topic;
pub mod txn;
pub mod user;

use std::process::ExitCode;

use anyhow::{Result, anyhow};
use milena_cli::output::{Output, Table, print_error};
use milena_cli::{advertised, failure};
use milena_client::Error;
use milena_protocol::ErrorCode;
use serde_json::json;

fn has_error_code<T>(outcome: &Result<T, Error>, code: ErrorCode) -> bool {
    outcome.as_ref().is_err_and(|error| error.code() == Some(code))
}

/// The outcome for each item that a command operates on.
struct ItemResults {
    verb: &'static str,
    table: Table,
    failed: Option<Error>,
}

impl ItemResults {
    /// `verb` is the word printed after an item that succeeded.
    fn new(verb: &'static str) -> Self {
        Self { verb, table: Table::new(["what", "done", "error"]), failed: None }
    }

    /// Records one outcome. An error is printed to standard error immediately.
    fn add(&mut self, output: Output, item: &str, outcome: Result<(), Error>) {
        let error = outcome.as_ref().err().map(ToString::to_string);
        match outcome {
            Ok(()) => output.note(&format!("{item} {}", self.verb)),
            Err(error) => {
                print_error(&failure::text(&anyhow!(error.clone()).context(item.to_owned())));
                self.failed.get_or_insert(error);
            }
        }
        self.table.row([json!(item), json!(error.is_none()), json!(error)]);
    }

    /// The exit code of the first error, or success.
    fn code(&self) -> ExitCode {
        self.failed.as_ref().map_or(ExitCode::SUCCESS, |error| failure::client_error_code(error).into())
    }

    /// Prints the outcomes if the output is JSON or YAML, and returns the exit code.
    fn end(&self, output: Output) -> ExitCode {
        if !output.is_table() {
            output.table(&self.table);
        }
        self.code()
    }
}

/// Fails if the totals of these topics lack a partition, so that a script does not take them as complete.
fn check_complete(mut incomplete: Vec<String>) -> Result<()> {
    if incomplete.is_empty() {
        return Ok(());
    }
    incomplete.sort();
    incomplete.dedup();
    let advice = advertised::diagnosis().unwrap_or_else(|| "`milena offsets TOPIC` shows the cause.".to_owned());
    let message = format!("some offsets are unavailable in {}", milena_operations::abbreviate(incomplete));
    Err(failure::Multiple(vec![message, format!("  {advice}")]).into())
}
